//! etcd, for comparison: the command of a member, and its call `Put`.

use crate::call::Client;
use crate::meter::{Failure, Outcome};
use bytes::Bytes;
use std::net::SocketAddr;
use std::process::Command;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

/// The fields of etcd's `PutRequest` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

/// The command of the member that has the peer address `own`, which is one of `peers`.
pub(crate) fn member(client: SocketAddr, own: SocketAddr, peers: &[SocketAddr]) -> Command {
    let url = |address: &SocketAddr| format!("http://{address}");
    let name = |peer: &SocketAddr| format!("m{}", peer.port());
    let members = Vec::from_iter(peers.iter().map(|peer| format!("{}={}", name(peer), url(peer)))).join(",");
    let mut command = Command::new("etcd");
    // A variable could name the data directory or the members of a real cluster.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.args(["--name", &name(&own), "--initial-cluster", &members]);
    command.args(["--listen-client-urls", &url(&client), "--advertise-client-urls", &url(&client)]);
    command.args(["--listen-peer-urls", &url(&own), "--initial-advertise-peer-urls", &url(&own)]);
    command
}

pub(crate) async fn put(client: Client, request: tonic::Request<Put>) -> Outcome {
    let mut grpc = tonic::client::Grpc::new(client);
    grpc.ready().await.map_err(|error| Failure::Other(error.to_string()))?;
    let method = PathAndQuery::from_static("/etcdserverpb.KV/Put");
    grpc.unary(request, method, ProstCodec::<Put, ()>::default()).await?;
    Ok(())
}
