//! Starts the clusters of the measurement, and connects their clients.

use super::faults::Victim;
use super::load::{Kind, Outcome, Request, Route, fill, route};
use super::python::Python;
use crate::etcd;
use mks_client::v1::{Key, KeyspaceDefinition, RangeRequest};
use mks_client::{
    Channel, Client, Credentials, connect, get_request, if_absent, key, kv_client, put_if_request, put_request,
};
use mks_tests_cluster::{Cluster, Disk, NodeSetup, definition};
use std::fmt;

/// The victim among the nodes of mks. It leads the epoch log, and is the first address of both clients.
const VICTIM: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Mks { nodes: u8 },
    Etcd,
}

impl Store {
    pub(super) const NAMED: [(&str, Self); 3] =
        [("3", Self::Mks { nodes: 3 }), ("5", Self::Mks { nodes: 5 }), ("etcd", Self::Etcd)];

    pub(super) fn kinds(self) -> &'static [Kind] {
        match self {
            Self::Mks { .. } => &[Kind::Get, Kind::Put, Kind::Range, Kind::ConditionalPut, Kind::CausalPut],
            Self::Etcd => &[Kind::Get, Kind::Put, Kind::Range, Kind::ConditionalPut],
        }
    }

    /// The names of [`Deployment::routes`].
    pub(super) fn routes(self) -> &'static [&'static str] {
        match self {
            Self::Mks { .. } => &["good nodes", "Rust", "Python"],
            Self::Etcd => &["bad leader", "bad follower"],
        }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mks { nodes } => write!(out, "mks, {nodes} nodes"),
            Self::Etcd => write!(out, "etcd, {} members", etcd::IDS.len()),
        }
    }
}

/// Running servers with their clients. Fields drop in this order, so the network is removed last.
#[derive(Default)]
pub(super) struct Deployment {
    pub(super) routes: Vec<Route>,
    pub(super) victims: Vec<Victim>,
    etcd_members: Vec<etcd::Member>,
    clusters: Vec<Cluster>,
}

impl Deployment {
    pub(super) async fn mks(nodes: u8, python: &Python) -> Self {
        let disk = Disk::new().unwrap();
        let cluster = hosts(nodes).formed(nodes.into(), |id, setup| NodeSetup {
            disk: (id == VICTIM).then(|| disk.clone()),
            ..setup.with_default_partitions()
        });
        let name = Kind::ConditionalPut.keyspace().into();
        let linearizable = KeyspaceDefinition { name, linearizable: Some(true), ..KeyspaceDefinition::default() };
        for keyspace in [linearizable, definition(Kind::CausalPut.keyspace(), "keep-siblings")] {
            cluster.node(VICTIM).client().create_keyspace(keyspace).await.unwrap();
        }
        cluster.wait_same_epoch().await;
        cluster.wait_back(VICTIM).await;

        let addresses = cluster.addresses();
        let mut good_nodes = Vec::new();
        for id in (1..=nodes.into()).filter(|id| *id != VICTIM) {
            let address = cluster.node(id).client_address().to_string();
            good_nodes.push(connect(&address, &Credentials::default()).await.unwrap());
        }
        let direct = in_turn(good_nodes, send_to_node);
        fill(&direct).await;
        let client = Client::connect(addresses.split(',')).await.unwrap();
        let rust = route(move |request| send_with_client(client.clone(), request));
        Self {
            routes: vec![direct, rust, python.route(&addresses)],
            victims: vec![Victim::new(&cluster, VICTIM, cluster.node(VICTIM).pid(), disk)],
            etcd_members: Vec::new(),
            clusters: vec![cluster],
        }
    }

    /// Two clusters. The victim is the leader in the first one, and a follower in the second.
    pub(super) async fn etcd() -> Self {
        let mut deployment = Self::default();
        for places_after_leader in [0, 1] {
            let mut cluster = hosts(etcd::IDS.len() as u8);
            let disks = etcd::IDS.map(|id| {
                let disk = Disk::new().unwrap();
                cluster.add(id, &NodeSetup { disk: Some(disk.clone()), ..NodeSetup::default() });
                disk
            });
            let members = etcd::IDS.map(|id| etcd::Member::start(&cluster, id));
            let (leader, mut good_members) = etcd::wait_for_leader(&cluster).await;
            let index = (leader + places_after_leader) % members.len();
            good_members.remove(index);
            let direct = in_turn(good_members, send_to_etcd);
            fill(&direct).await;
            deployment.routes.push(direct);
            deployment.victims.push(Victim::new(
                &cluster,
                etcd::IDS[index],
                members[index].0.id(),
                disks[index].clone(),
            ));
            deployment.etcd_members.extend(members);
            deployment.clusters.push(cluster);
        }
        deployment
    }
}

fn hosts(count: u8) -> Cluster {
    Cluster::empty_on_hosts(count).expect("the measurement needs root, ip and nft")
}

/// Sends each request once, to the next of `servers`.
fn in_turn<F>(servers: Vec<Channel>, send: fn(Channel, Request) -> F) -> Route
where
    F: Future<Output = Outcome> + Send + 'static,
{
    route(move |request| send(servers[request.turn % servers.len()].clone(), request))
}

fn key_of(request: &Request) -> Key {
    Key { sort_key: request.sort_key.clone().into(), ..key(request.kind.keyspace(), request.partition_key.clone()) }
}

fn range_of(request: Request) -> RangeRequest {
    RangeRequest { key: Some(key(request.kind.keyspace(), request.partition_key)), ..RangeRequest::default() }
}

async fn send_to_node(channel: Channel, request: Request) -> Outcome {
    let (mut kv, key) = (kv_client(channel), key_of(&request));
    let result = match request.kind {
        Kind::Get => kv.get(get_request(key)).await.map(drop),
        Kind::Put | Kind::CausalPut => kv.put(put_request(key, request.value)).await.map(drop),
        Kind::Range => kv.range(range_of(request)).await.map(drop),
        Kind::ConditionalPut => kv.put_if(put_if_request(key, request.value, if_absent())).await.map(drop),
    };
    result.map_err(|status| status.message().to_owned())
}

async fn send_with_client(client: Client, request: Request) -> Outcome {
    let key = key_of(&request);
    let result = match request.kind {
        Kind::Get => client.get(get_request(key)).await.map(drop),
        Kind::Put | Kind::CausalPut => client.put(put_request(key, request.value)).await.map(drop),
        Kind::Range => client.range(range_of(request)).await.map(drop),
        Kind::ConditionalPut => client.put_if(put_if_request(key, request.value, if_absent())).await.map(drop),
    };
    result.map_err(|error| error.to_string())
}

async fn send_to_etcd(channel: Channel, Request { kind, partition_key, sort_key, value, .. }: Request) -> Outcome {
    let key = |sort_key: &str| format!("{partition_key}/{sort_key}");
    let result = match kind {
        Kind::Get => etcd::read(channel, key(&sort_key), None).await,
        Kind::Put => etcd::put(channel, key(&sort_key), value).await,
        Kind::Range => etcd::read(channel, key(""), Some(key("~"))).await,
        Kind::ConditionalPut => etcd::put_if_absent(channel, key(&sort_key), value).await,
        Kind::CausalPut => unreachable!("`Store::kinds` has no causal puts for etcd"),
    };
    result.map_err(|status| status.message().to_owned())
}
