//! Runs and calls etcd, for the measurements that compare with it. The messages have only the fields that those need.

use mks_client::{Channel, Credentials, connect};
use mks_tests_cluster::{Cluster, SHORT_DEADLINE, run};
use std::process::{Child, Stdio};
use tonic::Status;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

pub(crate) const IDS: [u64; 3] = [1, 2, 3];

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    range_end: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<Pair>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Pair {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    /// The revision of the key's last change. Zero if it is absent.
    #[prost(uint64, tag = "3")]
    pub(crate) changed: u64,
    #[prost(string, tag = "5")]
    pub(crate) value: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

/// It holds if the key's last change has this revision.
#[derive(Clone, PartialEq, prost::Message)]
struct Compare {
    #[prost(uint32, tag = "2")]
    target: u32,
    #[prost(string, tag = "3")]
    key: String,
    #[prost(uint64, optional, tag = "6")]
    changed: Option<u64>,
}

/// The target of a comparison with the revision of the last change.
const MOD: u32 = 2;

#[derive(Clone, PartialEq, prost::Message)]
struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseOp {
    #[prost(message, required, tag = "1")]
    range: RangeResponse,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

async fn call<Q, A>(channel: Channel, method: &'static str, request: Q) -> Result<A, Status>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let answer = grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(method), ProstCodec::default());
    answer.await.map(tonic::Response::into_inner)
}

pub(crate) async fn put(channel: Channel, key: String, value: String) -> Result<(), Status> {
    call(channel, "/etcdserverpb.KV/Put", PutRequest { key, value }).await
}

pub(crate) async fn put_if_absent(channel: Channel, key: String, value: String) -> Result<(), Status> {
    let is_stored = put_if_unchanged(channel, vec![Pair { key, changed: 0, value }]).await?;
    if is_stored { Ok(()) } else { Err(Status::failed_precondition("the key exists")) }
}

/// Stores all pairs in one transaction. Returns false, and stores none, if a key has another revision than its pair.
pub(crate) async fn put_if_unchanged(channel: Channel, pairs: Vec<Pair>) -> Result<bool, Status> {
    let parts = |Pair { key, changed, value }| {
        let compare = Compare { target: MOD, key: key.clone(), changed: Some(changed) };
        (compare, RequestOp { range: None, put: Some(PutRequest { key, value }) })
    };
    let (compare, success) = pairs.into_iter().map(parts).unzip();
    let response: TxnResponse = call(channel, "/etcdserverpb.KV/Txn", TxnRequest { compare, success }).await?;
    Ok(response.succeeded)
}

/// Reads keys in one transaction.
pub(crate) async fn read_together(channel: Channel, keys: &[String]) -> Result<Vec<Pair>, Status> {
    let range = |key: &String| RangeRequest { key: key.clone(), range_end: String::new() };
    let success = keys.iter().map(|key| RequestOp { range: Some(range(key)), put: None }).collect();
    let request = TxnRequest { compare: Vec::new(), success };
    let response: TxnResponse = call(channel, "/etcdserverpb.KV/Txn", request).await?;
    Ok(response.responses.into_iter().flat_map(|response| response.range.pairs).collect())
}

/// Reads `key`, or with an `end` the keys from `key` to before `end`. Fails if there is none.
pub(crate) async fn read(channel: Channel, key: String, end: Option<String>) -> Result<(), Status> {
    let request = RangeRequest { key, range_end: end.unwrap_or_default() };
    let response: RangeResponse = call(channel, "/etcdserverpb.KV/Range", request).await?;
    if response.pairs.is_empty() { Err(Status::not_found("no such key")) } else { Ok(()) }
}

pub(crate) fn is_installed() -> bool {
    run("etcd", &["--version"], b"").status == 0
}

/// A member of etcd with its default timeouts, on the machine of a stopped node. Dropping it kills the process.
pub(crate) struct Member(pub(crate) Child);

impl Member {
    pub(crate) fn start(cluster: &Cluster, id: u64) -> Self {
        let node = cluster.node(id);
        let peer = |id| format!("http://{}", cluster.node(id).peer_address());
        let client = format!("http://{}", node.client_address());
        Self(node.spawn_on_host(|command| {
            // `ETCD_*` variables could point to the data directory or the members of a real cluster.
            command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            command.args(["etcd", "--name", &format!("m{id}"), "--data-dir"]).arg(cluster.path(&format!("etcd-{id}")));
            command.args(["--initial-cluster", &IDS.map(|id| format!("m{id}={}", peer(id))).join(",")]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer(id), "--initial-advertise-peer-urls", &peer(id)]);
            command.stderr(Stdio::null());
        }))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Both fail only for a process that has ended.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Waits until all members know a leader. Returns its index in [`IDS`], and a connection to each member.
pub(crate) async fn wait_for_leader(cluster: &Cluster) -> (usize, Vec<Channel>) {
    let mut found = None;
    let has_leader = async |cluster: &Cluster| {
        found = tokio::time::timeout(SHORT_DEADLINE, find_leader(cluster)).await.ok().flatten();
        found.is_some()
    };
    cluster.eventually("etcd has a leader", has_leader).await;
    found.unwrap()
}

async fn find_leader(cluster: &Cluster) -> Option<(usize, Vec<Channel>)> {
    let (mut leader, mut channels) = (None, Vec::new());
    for (index, id) in IDS.into_iter().enumerate() {
        let channel = connect(&cluster.node(id).client_address().to_string(), &Credentials::default()).await.ok()?;
        let status: StatusResponse = call(channel.clone(), "/etcdserverpb.Maintenance/Status", ()).await.ok()?;
        if status.leader == 0 {
            return None;
        }
        leader = leader.or((status.leader == status.header.member).then_some(index));
        channels.push(channel);
    }
    Some((leader?, channels))
}
