//! etcd: three members, and the calls `Put`, `Range` and `Txn` of its gRPC API.

use super::servers::{Servers, free_ports};
use crate::grpc;
use crate::load::op::{Action, Op, Operands, Outcome};
use bytes::Bytes;
use mks_client::Credentials;
use std::process::Command;
use tonic::Status;

pub(super) const PROGRAM: &str = "etcd";

/// etcd keeps every version, and refuses puts at its quota. This is the largest one that its manual recommends.
const QUOTA_BYTES: u64 = 8 << 30;

/// The fields of etcd's `PutRequest` and `RangeRequest` that the benchmark uses. A range of one key leaves field 2
/// empty.
#[derive(Clone, PartialEq, prost::Message)]
struct KvRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// The fields of `RangeResponse` and `PutResponse` that the benchmark uses. Only the former has `count`.
#[derive(Clone, PartialEq, prost::Message)]
struct KvResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Revision>,
    #[prost(int64, tag = "4")]
    count: i64,
}

/// A `RangeRequest` for several keys.
#[derive(Clone, PartialEq, prost::Message)]
struct ScanRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(uint32, tag = "3")]
    limit: u32,
}

/// A `RangeResponse` with several keys.
#[derive(Clone, PartialEq, prost::Message)]
struct ScanResponse {
    #[prost(message, repeated, tag = "2")]
    keys: Vec<Revision>,
}

/// Field 3 of `ResponseHeader` or `KeyValue`: the revision of the store, or of the key's last change.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Revision {
    #[prost(uint64, tag = "3")]
    revision: u64,
}

/// A transaction with one comparison, and one operation for each of its results.
#[derive(Clone, PartialEq, prost::Message)]
struct TxnRequest {
    #[prost(message, required, tag = "1")]
    compare: Compare,
    #[prost(message, required, tag = "2")]
    success: PutOp,
    #[prost(message, required, tag = "3")]
    failure: RangeOp,
}

/// A test for equality, which is the default of the omitted field 1. An absent key has revision 0.
#[derive(Clone, PartialEq, prost::Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(uint64, required, tag = "6")]
    mod_revision: u64,
}

/// The `Compare::target` that selects the revision of the key's last change.
const TARGET_MOD: i32 = 2;

/// A `RequestOp` that puts.
#[derive(Clone, PartialEq, prost::Message)]
struct PutOp {
    #[prost(message, required, tag = "2")]
    put: KvRequest,
}

/// A `RequestOp` that reads.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeOp {
    #[prost(message, required, tag = "1")]
    range: KvRequest,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnResponse {
    #[prost(message, required, tag = "1")]
    header: Revision,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, required, tag = "3")]
    response: ResponseOp,
}

/// The response to the one operation of a transaction. For a put, `range` is empty.
#[derive(Clone, PartialEq, prost::Message)]
struct ResponseOp {
    #[prost(message, required, tag = "1")]
    range: RangeResponse,
}

/// A `RangeResponse` with at most one key.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(message, required, tag = "2")]
    key: Revision,
}

/// A connection to one member. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection(grpc::Connection);

impl Connection {
    pub(crate) async fn open(address: &str) -> Option<Self> {
        grpc::Connection::open(address, &Credentials::default()).await.map(Self)
    }

    pub(crate) async fn call(&self, op: Op) -> Result<Outcome, Status> {
        let Operands { partition_key, sort_key, action } = op.into_operands();
        let key = match &sort_key[..] {
            [] => partition_key.clone(),
            sort_key => [&partition_key[..], b"/", sort_key].concat().into(),
        };
        Ok(match action {
            Action::PutIf { value, revision } => self.put_if(key, value, revision).await?,
            Action::Put(value) => {
                let written: KvResponse = self.0.call("/etcdserverpb.KV/Put", &KvRequest { key, value }).await?;
                Outcome::Written(written.header.unwrap_or_default().revision)
            }
            Action::Scan { limit } => {
                // "0" is the character after "/".
                let request = ScanRequest { key, range_end: [&partition_key[..], b"0"].concat().into(), limit };
                let found: ScanResponse = self.0.call("/etcdserverpb.KV/Range", &request).await?;
                Outcome::Page { records: found.keys.len() as u32, next: Bytes::new() }
            }
            Action::Get => match self.count(key).await? {
                0 => Outcome::Absent,
                _ => Outcome::Done,
            },
        })
    }

    /// Puts if the key has this revision, and otherwise reads the key, as a conditional put of mks does.
    async fn put_if(&self, key: Bytes, value: Bytes, mod_revision: u64) -> Result<Outcome, Status> {
        let request = TxnRequest {
            compare: Compare { target: TARGET_MOD, key: key.clone(), mod_revision },
            success: PutOp { put: KvRequest { key: key.clone(), value } },
            failure: RangeOp { range: KvRequest { key, value: Bytes::new() } },
        };
        let TxnResponse { header, succeeded, response } = self.0.call("/etcdserverpb.KV/Txn", &request).await?;
        Ok(if succeeded { Outcome::Written(header.revision) } else { Outcome::Conflict(response.range.key.revision) })
    }

    async fn count(&self, key: Bytes) -> Result<i64, Status> {
        let found: KvResponse = self.0.call("/etcdserverpb.KV/Range", &KvRequest { key, value: Bytes::new() }).await?;
        Ok(found.count)
    }
}

pub(super) async fn start(mut servers: Servers, syncs: bool) -> anyhow::Result<Servers> {
    let ports = free_ports::<6>()?;
    let (client_ports, peer_ports) = ports.split_at(3);
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let members: Vec<String> = peer_ports.iter().map(|port| format!("m{port}={}", url(*port))).collect();
    for (&client, &peer) in client_ports.iter().zip(peer_ports) {
        let mut command = Command::new(PROGRAM);
        // Remove `ETCD_*` variables, which could point to the data directory or the members of a real cluster.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_")) {
            command.env_remove(name);
        }
        command
            .args(["--name", &format!("m{peer}"), "--data-dir", "data", "--initial-cluster", &members.join(",")])
            .args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)])
            .args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)])
            .args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()])
            .args((!syncs).then_some("--unsafe-no-fsync"));
        servers.spawn(&mut command, client)?;
    }
    servers.ready(all_read).await
}

/// Whether every member serves a linearizable read, which needs a leader and a quorum.
async fn all_read(addresses: &[String]) -> bool {
    for address in addresses {
        let Some(connection) = Connection::open(address).await else { return false };
        if connection.count(Bytes::from_static(b"ready")).await.is_err() {
            return false;
        }
    }
    true
}
