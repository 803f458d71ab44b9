//! Cluster discovery: polls the members and the ring, and keeps a connection to each member.

use crate::client::{Client, Retry};
use crate::error::Error;
use crate::transport::connect::connect;
use crate::transport::pipeline::Pipeline;
use crate::transport::routes::{KeyspaceKind, MemberLink, Placement, Routes};
use futures_util::future::join_all;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{KeyspaceResponse, ListKeyspacesRequest, MemberStatus, RingRequest, StatusRequest};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How often the client refreshes the members and the ring, and opens missing connections.
const REFRESH_PERIOD: Duration = Duration::from_secs(3);
/// The shortest time between two refreshes. A request in a keyspace that the client does not know asks for one early.
const REFRESH_GAP: Duration = Duration::from_millis(100);
/// A member that takes longer to connect is left out until the next refresh.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Connects to the cluster of these nodes, `HOST:PORT` each. The client sends requests to the owners of their keys,
    /// and tracks membership changes until its last clone is dropped. If an owner is unreachable at its advertised
    /// address, the client uses another node.
    ///
    /// # Errors
    /// When an address is invalid, no node answers, or the cluster is still forming.
    pub async fn connect<T: AsRef<str>>(nodes: impl IntoIterator<Item = T>) -> Result<Self, Error> {
        Self::new(nodes)?.discover().await
    }

    /// Fetches the ring and connects to all members, like [`Self::connect`], with this client's addresses and
    /// credentials.
    ///
    /// # Errors
    /// When no node answers or accepts the credentials, or the cluster is still forming.
    pub async fn discover(self) -> Result<Self, Error> {
        let mut client = self;
        let discovery = Discovery { cluster: client.status().await?.cluster, seeds: client.clone() };
        let (sender, receiver) = watch::channel(Arc::new(discovery.routes(&client, &Routes::default()).await?));
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = discovery.follow(&sender) => {}
            }
        });
        client.routes = Some(receiver);
        Ok(client)
    }
}

struct Discovery {
    /// The id of the cluster.
    cluster: String,
    /// A client of the seed addresses. It holds no receiver of the routes, so it does not keep the discovery task
    /// alive.
    seeds: Client,
}

impl Discovery {
    async fn follow(&self, sender: &watch::Sender<Arc<Routes>>) {
        loop {
            sleep(REFRESH_GAP).await;
            let before = Arc::clone(&sender.borrow());
            let mut client = self.seeds.clone();
            let _ = timeout(REFRESH_PERIOD.saturating_sub(REFRESH_GAP), before.outdated.notified()).await;
            // Use the discovered nodes too, because all seed nodes may have left the cluster.
            client.routes = Some(watch::channel(Arc::clone(&before)).1);
            if let Ok(routes) = self.routes(&client, &before).await {
                sender.send_replace(Arc::new(routes));
            }
        }
    }

    async fn routes(&self, client: &Client, before: &Routes) -> Result<Routes, Error> {
        let list = |mut admin: AdminClient<_>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
        let keyspaces = client.admin(Retry::Read, list).await?.keyspaces;
        let ring =
            if keyspaces.iter().any(|keyspace| keyspace.epoch == before.ring.epoch) && before.ring.change.is_none() {
                before.ring.clone()
            } else {
                client.admin(Retry::Read, |mut admin| async move { admin.ring(RingRequest::default()).await }).await?
            };
        let members = client.members().await?;
        // Skip members that gossip reports as down, unless the reporting node is itself in a minority partition.
        let is_majority = 2 * members.iter().filter(|member| member.alive).count() > members.len();
        let usable = members.iter().filter(|member| member.alive || !is_majority);
        let links = join_all(usable.map(|member| self.link(member, before))).await;
        let links: HashMap<u64, MemberLink> = links.into_iter().flatten().collect();
        let seeds = self.seeds.addresses();
        let learned = links.values().map(|link| &link.address).filter(|address| !seeds.contains(address));
        let addresses = seeds.iter().chain(learned).cloned().collect();
        let keyspaces = keyspaces.into_iter().filter_map(placement).collect();
        Ok(Routes { addresses, ring, keyspaces, links, outdated: Arc::clone(&before.outdated) })
    }

    async fn link(&self, member: &MemberStatus, before: &Routes) -> Option<(u64, MemberLink)> {
        let address = member.client_address.clone();
        let is_usable = |link: &&MemberLink| link.address == address && link.pipeline.is_open();
        if let Some(link) = before.links.get(&member.node).filter(is_usable) {
            return Some((member.node, link.clone()));
        }
        let open = async {
            let channel = connect(&address, self.seeds.credentials()).await.ok()?;
            // Behind a tunnel or NAT, the advertised address may lead to a node of another cluster.
            let status = AdminClient::new(channel.clone()).status(StatusRequest {}).await.ok()?.into_inner();
            if status.cluster != self.cluster || status.node != member.node || !status.ready {
                return None;
            }
            let pipeline = Pipeline::open(channel.clone()).await.ok()?;
            Some((member.node, MemberLink { address, channel, pipeline }))
        };
        timeout(LINK_TIMEOUT, open).await.ok()?
    }
}

fn placement(KeyspaceResponse { id, keyspace, .. }: KeyspaceResponse) -> Option<(String, Placement)> {
    let keyspace = keyspace?;
    let kind = if keyspace.linearizable() { KeyspaceKind::Linearizable } else { KeyspaceKind::Plain };
    Some((keyspace.name, Placement { id, copies: keyspace.n? as usize, kind }))
}
