//! Serves other nodes' Raft RPCs, forwarded proposals, join requests and status requests.

use super::codec::{decode, decode_extended, encode, encode_extended};
use super::propose::WriteError;
use super::shared::SharedLog;
use super::storage::TypeConfig;
use super::tasks::admission;
use super::wire::{Envelope, Join, Kind, Process, Proposed, Release, ServeError, Status};
use bytes::Bytes;
use openraft::raft::InstallSnapshotRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// The most proposals and joins that a node serves concurrently. It rejects further ones as busy.
pub(super) const SERVED_MAX: usize = 64;
/// The size limit of a Raft message between nodes. The largest valid messages are a snapshot chunk, and a log entry
/// that assigns 16,384 partitions to 5 owners each.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The size limit of a received snapshot. The largest state (rings, members and keyspaces at their limits) is 2 MiB.
const SNAPSHOT_BYTES_MAX: u64 = 16 << 20;

impl SharedLog {
    pub(super) async fn serve(self: &Arc<Self>, kind: Kind, body: Bytes) -> Result<Vec<u8>, ServeError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(ServeError::TooLarge { bytes: body.len() as u64, max: BODY_BYTES_MAX as u64 });
        }
        match kind {
            Kind::Append => answer(&self.raft.append_entries(self.open_envelope(&body)?).await.map_err(stopped)?),
            Kind::Vote => answer(&self.raft.vote(self.open_envelope(&body)?).await.map_err(stopped)?),
            Kind::Snapshot => {
                let piece: InstallSnapshotRequest<TypeConfig> = self.open_envelope(&body)?;
                let bytes = piece.offset.saturating_add(piece.data.len() as u64);
                if bytes > SNAPSHOT_BYTES_MAX {
                    return Err(ServeError::TooLarge { bytes, max: SNAPSHOT_BYTES_MAX });
                }
                answer(&self.raft.install_snapshot(piece).await.map_err(stopped)?)
            }
            Kind::Propose => {
                let _permit = self.served.try_acquire().map_err(|_| ServeError::Busy(SERVED_MAX))?;
                let proposed = match self.write(self.open_envelope(&body)?).await {
                    Ok((result, index)) => Proposed::Applied { result, index },
                    Err(WriteError::NotNow) => Proposed::NotNow,
                    Err(WriteError::Unconfirmed) => Proposed::Unconfirmed,
                };
                answer(&proposed)
            }
            Kind::Join => {
                let _permit = self.served.try_acquire().map_err(|_| ServeError::Busy(SERVED_MAX))?;
                let (join, release): (Join, Release) = decode_extended("join", &body)?;
                answer(&admission::receive(self, join, release).await)
            }
            Kind::Status => {
                let status = Status { node: self.options.node, cluster: *self.cluster.borrow() };
                let process = Process { release: self.release(), others: self.discovered.all(&self.state.borrow()) };
                Ok(encode_extended("control answer", &status, &process)?)
            }
        }
    }

    /// Decodes a message from another member. Rejects it if it is from another cluster or for another node.
    ///
    /// A member that lost its disk has forgotten its Raft vote, and could vote twice in one term. So a node rejects
    /// every message until it has joined a cluster.
    fn open_envelope<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ServeError> {
        let Envelope { cluster, to, message } = decode("control message", body)?;
        let ours = *self.cluster.borrow();
        if ours == 0 || ours != cluster {
            let name = |cluster| if cluster == 0 { "no cluster".to_owned() } else { format!("cluster {cluster:032x}") };
            return Err(ServeError::OtherCluster { ours: name(ours), theirs: name(cluster) });
        }
        if to != self.options.node {
            return Err(ServeError::OtherNode { ours: self.options.node, theirs: to });
        }
        Ok(message)
    }
}

fn answer(message: &impl Serialize) -> Result<Vec<u8>, ServeError> {
    Ok(encode("control answer", message)?)
}

fn stopped(error: impl std::error::Error) -> ServeError {
    ServeError::Stopped(error.to_string())
}
