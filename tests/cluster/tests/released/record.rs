//! Records the peer messages of a release, for the tests that replay them (`host/cli/tests`).
//!
//! Every node advertises the address of a recording proxy as its peer address. The proxy forwards calls and datagrams,
//! and keeps the shortest message of each shape.

use super::make::{FIRST, FROM_LEVEL_5, LAST, commands, perform, wait_same_epoch, without_plugin};
use super::regions::wait_members;
use super::{CASES, Case};
use crate::security::{installs, succeeds};
use mks_logic::port::Table;
use mks_proto::v1::peer_client::PeerClient;
use mks_proto::v1::peer_message::Body;
use mks_proto::v1::peer_server::{Peer, PeerServer};
use mks_proto::v1::{
    ComponentPiece, ComponentRequest, ControlRequest, ControlResponse, DiagnoseRequest, ForwardedReply,
    ForwardedRequest, Frame, LoadReport, LoadReportRequest, NodeReport, PeerMessage, PeerRepairRequest,
    PluginLogReport, PluginLogRequest, RepairProgress,
};
use mks_store::Options;
use mks_tests_cluster::{Cluster, NodeSetup, curl, mks_at, mks_json};
use prost::Message as _;
use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Extensions, Request, Response, Status, Streaming};

/// The environment variable with the output file.
const OUT: &str = "MKS_WIRE_OUT";
/// The fixed network for [`Cluster::at`].
const PLACE: u8 = 7;
/// A recorder's last address byte is that of its node plus this offset.
const HOST_OFFSET: u8 = 100;
/// Limit on the shapes that are kept for one kind of message.
const SHAPES_MAX: usize = 12;
/// Parts of rare shapes. Each makes a kind of its own, so that the limit does not drop it. A recording must have all.
const RARE: [&str; 11] = [
    "Offer(",
    "Touch(",
    "question: Some",
    "keeps_ttl: true",
    "validated_by: b_",
    "restores: true",
    "relay_to: [9",
    "coordinator: Some",
    "NamedRegion(",
    "AllRegions(",
    "overruled: true",
];

/// The recorded lines, by message kind and shape.
#[derive(Clone, Default)]
struct Kept(Arc<Mutex<BTreeMap<String, BTreeMap<String, String>>>>);

impl Kept {
    fn keep(&self, kind: String, shape: String, line: String) {
        let mut kinds = self.0.lock().unwrap();
        let shapes = kinds.entry(kind).or_default();
        let is_new = !shapes.contains_key(&shape);
        if is_new && shapes.len() >= SHAPES_MAX {
            return;
        }
        let known = shapes.entry(shape).or_insert_with(|| line.clone());
        if line.len() < known.len() {
            *known = line;
        }
    }

    fn message(&self, message: &PeerMessage) {
        let mut text = format!("{message:?}");
        // Forwarded requests and replies carry another message as bytes.
        match &message.body {
            Some(Body::Forward(forward)) => add(&mut text, ForwardedRequest::decode(forward.request.clone())),
            Some(Body::Forwarded(forwarded)) => add(&mut text, ForwardedReply::decode(forwarded.reply.clone())),
            _ => {}
        }
        let shape = shape(&text);
        let kind = RARE.into_iter().filter(|part| shape.contains(part)).fold(variants(&text), |kind, part| kind + part);
        self.keep(kind, shape, format!("message {}", hex(&message.encode_to_vec())));
    }
}

fn add(text: &mut String, inner: Result<impl Debug, impl Debug>) {
    write!(text, "{:?}", inner.expect("the inner message decodes")).unwrap();
}

/// The names of the variants in a debug text: `Sync Root`.
fn variants(text: &str) -> String {
    let names = text.split("Some(").skip(1).filter_map(|rest| {
        let (name, _) = rest.split_once('(')?;
        name.chars().all(char::is_alphanumeric).then_some(name)
    });
    names.take(3).collect::<Vec<_>>().join(" ")
}

/// Reduces a debug text to its shape by removing strings and numbers. Zero, false and empty strings stay distinct
/// from other values, because protobuf does not encode them.
fn shape(text: &str) -> String {
    let (mut shape, mut quoted, mut before) = (String::new(), false, ' ');
    for sign in text.chars() {
        match sign {
            '"' if before != '\\' => quoted = !quoted,
            _ if quoted && shape.ends_with('_') => {}
            _ if quoted => shape.push('_'),
            '1'..='9' if shape.ends_with('9') => {}
            '1'..='9' => shape.push('9'),
            '0' if shape.ends_with('9') => {}
            sign => shape.push(sign),
        }
        before = if before == '\\' { ' ' } else { sign };
    }
    shape
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// A recording proxy for the peer port of one node.
struct Recorder {
    node: PeerClient<Channel>,
    kept: Kept,
}

#[tonic::async_trait]
impl Peer for Recorder {
    type RepairStream = Streaming<RepairProgress>;
    type StreamStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

    async fn stream(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::StreamStream>, Status> {
        let (metadata, _, mut frames) = request.into_parts();
        let (sender, receiver) = mpsc::channel(16);
        let kept = self.kept.clone();
        tokio::spawn(async move {
            while let Ok(Some(frame)) = frames.message().await {
                frame.messages.iter().for_each(|message| kept.message(message));
                if sender.send(frame).await.is_err() {
                    break;
                }
            }
        });
        let onwards = Request::from_parts(metadata, Extensions::default(), ReceiverStream::new(receiver));
        Ok(Response::new(Box::pin(self.node.clone().stream(onwards).await?.into_inner())))
    }

    async fn control(&self, request: Request<ControlRequest>) -> Result<Response<ControlResponse>, Status> {
        let ControlRequest { kind, body } = request.get_ref().clone();
        let answer = self.node.clone().control(request).await?;
        let (request_hex, response_hex) = (hex(&body), hex(&answer.get_ref().body));
        let shape = format!("{} {}", body.len(), answer.get_ref().body.len());
        self.kept.keep(format!("control {kind}"), shape, format!("control {kind} {request_hex} {response_hex}"));
        Ok(answer)
    }

    async fn component(&self, request: Request<ComponentRequest>) -> Result<Response<ComponentPiece>, Status> {
        self.node.clone().component(request).await
    }

    async fn report(&self, request: Request<DiagnoseRequest>) -> Result<Response<NodeReport>, Status> {
        self.node.clone().report(request).await
    }

    async fn plugin_log(&self, request: Request<PluginLogRequest>) -> Result<Response<PluginLogReport>, Status> {
        self.node.clone().plugin_log(request).await
    }

    async fn repair(&self, request: Request<PeerRepairRequest>) -> Result<Response<Self::RepairStream>, Status> {
        self.node.clone().repair(request).await
    }

    async fn load(&self, request: Request<LoadReportRequest>) -> Result<Response<LoadReport>, Status> {
        let request_hex = hex(&request.get_ref().encode_to_vec());
        let answer = self.node.clone().load(request).await?;
        let line = format!("load {request_hex} {}", hex(&answer.get_ref().encode_to_vec()));
        self.kept.keep("load".into(), answer.get_ref().has_keyspaces.to_string(), line);
        Ok(answer)
    }
}

/// Starts a TCP and UDP recording proxy for the peer port `node`, and returns the proxy's address.
async fn start_recorder(node: SocketAddr, kept: Kept) -> SocketAddr {
    let SocketAddr::V4(own) = node else { unreachable!("test nodes have IPv4 addresses") };
    let [a, b, c, host] = own.ip().octets();
    let place = SocketAddr::from((Ipv4Addr::new(a, b, c, host + HOST_OFFSET), node.port()));
    let listener = TcpListener::bind(place).await.expect("the address is free");
    let client = PeerClient::new(Endpoint::from_shared(format!("http://{node}")).unwrap().connect_lazy());
    let recorder = PeerServer::new(Recorder { node: client, kept: kept.clone() });
    tokio::spawn(Server::builder().add_service(recorder).serve_with_incoming(TcpListenerStream::new(listener)));
    let socket = UdpSocket::bind(place).await.expect("the address is free");
    tokio::spawn(async move {
        let mut datagram = [0; 2_048];
        while let Ok((length, _)) = socket.recv_from(&mut datagram).await {
            let bytes = &datagram[..length];
            // The sender's id follows the version and the cluster id in the header.
            kept.keep(
                format!("gossip of {}", hex(&bytes[9..17])),
                length.to_string(),
                format!("gossip {}", hex(bytes)),
            );
            // Gossip tolerates lost datagrams.
            drop(socket.send_to(bytes, node).await);
        }
    });
    place
}

async fn add_node(cluster: &mut Cluster, id: u64, kept: &Kept) {
    let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
    let often = "[limits]\nsync_period_ms = 2000\nsync_quiet_ms = 200";
    let target = format!("[backup.targets.near]\nurl = {:?}\nplain = true", cluster.path("scheduled"));
    let address = cluster.add(id, &setup.with(often).with(&target)).peer_address();
    let place = start_recorder(address, kept.clone()).await;
    let advertised = format!("listen.advertise_peer={place}");
    let node = cluster.node_mut(id);
    node.set_arguments(&["--set", "cluster.partition_bits=3", "--set", &advertised]);
    node.start();
}

/// Runs paged queries, watches, session reads and retries through one node. The node owns only some keys of the
/// keyspace `pairs`.
fn query(cluster: &Cluster, id: u64) {
    let commands = format!(
        "MKS_ADDR={address}
        for i in 1 2 3 4; do
          mks put pair-$i sorted --sort {id} --keyspace pairs --session session-{id}
          mks get pair-$i --keyspace pairs --r 1 --session session-{id}
          mks range pair-$i --keyspace pairs --limit 1
          mks range pair-$i --keyspace pairs --reverse --keys
          mks watch pair-$i --keyspace pairs --existing --limit 1
        done
        mks put name-{id} value --if-absent --keyspace names
        mks put ada other --if-absent --keyspace names || [ $? = 6 ]
        mks put ada other --if-revision 7 --keyspace names || [ $? = 6 ]
        mks get ada --keyspace names
        mks del name-{id} --if-present --keyspace names
        mks apply show 'take 100' --keyspace tickets || true
        mks list --keyspace pairs
        mks list --keyspace carts --count
        mks watch --all --keyspace pairs --existing --limit 5
        mks counter add retried --keyspace hits --request-id 00112233-4455-6677-8899-aabbccddeeff",
        address = cluster.node(id).client_address()
    );
    succeeds(cluster, &commands);
}

/// Commands for each of four nodes, one of which owns no copy of a key and forwards its requests. The writes of `ada`
/// begin with the first phase of Paxos, because the ring has changed.
const FORWARDED: &str = r#"
for MKS_ADDR in ${MKS_ADDR//,/ }; do
  mks put ada again --keyspace names
  mks apply show 'add 1' --keyspace tickets
  mks view show --keyspace tickets
  mks counter add page --keyspace hits --ttl 1d
  mks export --states --keyspace views >states.jsonl
  mks import states.jsonl --keyspace views --overwrite
  mks put cart tea --keyspace carts
  mks get cart --keyspace carts || true
  mks touch ada --ttl 1d --keyspace names
  mks put ada kept --keep-ttl --keyspace names
  mks apply show 'add 1' --view --keyspace tickets
  mks put order '{"total": 1}' --keyspace checked
  mks range order --where /total=1 --keyspace checked --deadline 30s
  mks counter add window --keyspace hits --ttl 1d --keep-ttl
  mks del post --keyspace tags
  mks set add post red --keyspace tags
done
"#;

/// Deletes through each node: one that the resolver overrules, and one that erases.
const DELETES: &str = "
mks keyspace create drafts --resolver longest --deletes resolve
for deletes in resolve erase; do
  mks keyspace alter drafts --deletes $deletes
  for address in ${MKS_ADDR//,/ }; do
    until mks --addr $address put note 'a long text' --keyspace drafts; do sleep 0.2; done
    mks --addr $address del note --keyspace drafts || true
  done
done
";

/// The validator goes first, so that the nodes of the second region need not compile it.
const FIRST_REGION: &str = r#"
mks keyspace alter checked --no-validator
mks plugin remove "$(mks plugin list | grep -o 'json-schema@[0-9a-f.+]*' | head -n 1)"
mks region add eu --wait
"#;
const SECOND_REGION: &str = "
mks region add us --nodes 5,6,7 --wait
mks keyspace create regional --resolver keep-siblings --regions 2
for MKS_ADDR in ${MKS_ADDR//,/ }; do
  for region in all us; do
    mks put $region value --keyspace regional --region $region --deadline 30s
  done
done
";

async fn add_regions(cluster: &mut Cluster, kept: &Kept) {
    succeeds(cluster, FIRST_REGION);
    for id in 5..=7 {
        add_node(cluster, id, kept).await;
    }
    wait_members(cluster, 7).await;
    succeeds(cluster, SECOND_REGION);
}

/// Commands that create epoch log entries for a dropped keyspace, access control, backups and restores.
const ADMINISTRATION: &str = r#"
mks keyspace drop letters --yes
root() { mks --cluster-key cluster.key "$@"; }
root role grant reader read:pairs observe
echo 'a long password' | root user add report --role reader --password --operations-per-second 500
root token create report
root token revoke "$(root token create report 2>/dev/null | cut -d. -f2)"
root user alter report --disable
mks keygen backup.key
repository='--from by-hand --key-file backup.key'
root backup create first --to by-hand --key-file backup.key
root restore first $repository --keyspace names --as restored --users
root restore first $repository --keyspace carts --as siblings
mks backup schedule near --every 1d --at 02:30 --keep 2
until mks status | grep 'last backup: near'; do sleep 0.2; done
mks backup schedule near --off
mks backup schedule near --every 7d
root access trial
"#;

/// The rows of the epoch log in the store of a stopped node.
fn log_rows(cluster: &Cluster) -> Vec<String> {
    let directory = cluster.node(1).data_dir().join("store");
    let store = mks_store::open(&Options { directory, ..Options::default() }).unwrap();
    let mut rows = Vec::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.push(format!("log {} {}", hex(key), hex(value)));
        ControlFlow::Continue(())
    };
    store.scan(Table::Log, &[], None, visit).unwrap();
    rows
}

/// Writes the messages and the epoch log of the stopped cluster with this id.
fn write_recording(out: &Path, cluster: &Cluster, id: &str, kept: &Kept) {
    let mut text = String::from("# Written by `./dev keep-release`. See host/cli/tests/released/wire.rs.\n");
    writeln!(text, "key {}", fs::read_to_string(cluster.key_path()).unwrap().trim()).unwrap();
    writeln!(text, "cluster {id}").unwrap();
    let kinds = kept.0.lock().unwrap();
    let missing = Vec::from_iter(RARE.into_iter().filter(|part| !kinds.keys().any(|kind| kind.contains(part))));
    let lines = kinds.values().flat_map(BTreeMap::values).cloned().chain(log_rows(cluster));
    lines.for_each(|line| writeln!(text, "{line}").unwrap());
    fs::write(out, text).unwrap();
    assert!(missing.is_empty(), "no recorded message has {missing:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes a file for a release"]
async fn write_what_nodes_say() {
    let out = PathBuf::from(std::env::var_os(OUT).expect("MKS_WIRE_OUT names a file"));
    let (kept, mut cluster) = (Kept::default(), Cluster::at(PLACE));
    let case = &Case { name: "wire", ..CASES[0] };
    for id in 1..=3 {
        add_node(&mut cluster, id, &kept).await;
    }
    cluster.wait_ready();
    case.wait_linked(&cluster).await;
    let long = cluster.path("long");
    fs::write(&long, "a value of a file").unwrap();
    perform(&cluster.addresses(), &commands(&without_plugin(&format!("{FIRST}{FROM_LEVEL_5}")), case, &long));
    wait_same_epoch(&cluster, &[1, 2, 3]).await;
    assert!(cluster.node_mut(3).terminate().success());
    let up = [1, 2].map(|id| cluster.node(id).client_address().to_string()).join(",");
    perform(&up, &commands(&without_plugin(&format!("{LAST}put ada third --keyspace names")), case, &long));
    for i in 0..30 {
        let done = mks_at(&up, &["put", &format!("pair-{i}"), "stands in", "--keyspace", "pairs", "--sloppy"]);
        assert_eq!(done.status, 0, "{done:?}");
    }
    cluster.node_mut(3).start();
    cluster.wait_ready();
    cluster.wait_back(3).await;
    // Send requests through every node, so that non-owners forward them.
    for (i, id) in (0..30).zip([1, 2, 3].into_iter().cycle()) {
        let address = cluster.node(id).client_address().to_string();
        drop(mks_at(&address, &["get", &format!("pair-{i}"), "--keyspace", "pairs"]));
        drop(mks_at(&address, &["put", &format!("pair-{i}"), "again", "--keyspace", "pairs"]));
        drop(mks_at(&address, &["get", &format!("none-{i}"), "--keyspace", "pairs"]));
    }
    (1..=3).for_each(|id| query(&cluster, id));
    // A fourth node takes over partitions, and then all owners run anti-entropy.
    add_node(&mut cluster, 4, &kept).await;
    cluster.wait_ready();
    let accepted = mks_at(&cluster.addresses(), &["node", "accept", "4", "--wait"]);
    assert_eq!(accepted.status, 0, "{accepted:?}");
    succeeds(
        &cluster,
        "mks keyspace create checked --resolver keep-siblings --validator json-schema --validator-param schema=true",
    );
    succeeds(&cluster, FORWARDED);
    succeeds(&cluster, DELETES);
    installs(&cluster, "mks node rebuild 4 --wait");
    cluster.wait_back(4).await;
    let has_load = async |cluster: &Cluster| {
        let asked = ["history", "traffic"].map(|page| curl(&[&cluster.node(1).url(&format!("/v1/admin/{page}"))]));
        assert!(asked.iter().all(|answer| answer.status == 200), "{asked:?}");
        kept.0.lock().unwrap().get("load").is_some_and(|shapes| shapes.contains_key("true"))
    };
    cluster.eventually("a node asks the others for their load", has_load).await;
    add_regions(&mut cluster, &kept).await;
    succeeds(&cluster, ADMINISTRATION);
    let status = mks_json(&cluster.addresses(), &["status"]);
    for id in 1..=4 {
        drop(mks_at(&cluster.node(id).client_address().to_string(), &["repair"]));
        assert!(cluster.node_mut(id).terminate().success(), "node {id} stops cleanly");
    }
    write_recording(&out, &cluster, status["cluster"].as_str().unwrap(), &kept);
}
