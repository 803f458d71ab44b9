//! Serves other nodes' Raft RPCs, forwarded proposals, join requests, and requests for its status and state.

use super::codec::{decode, decode_extended, encode, encode_extended};
use super::propose::WriteError;
use super::seeds::new_log::waits_for;
use super::shared::{STALLED_AFTER, SharedLog};
use super::storage::{AppliedState, TypeConfig, Vote};
use super::tasks::{admission, rebuilds, recovery};
use super::wire::{
    Envelope, Join, Kind, LogView, Process, Proposed, RebuildCall, RecoveryCall, Release, ServeError, Status,
    probe_request,
};
use bytes::Bytes;
use mks_logic::cluster::Duty;
use mks_logic::model::id::NodeId;
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest, VoteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The most proposals and joins that a node serves concurrently. It rejects further ones as busy.
pub(super) const SERVED_MAX: usize = 64;
/// The size limit of a Raft message between nodes. The largest valid messages are a snapshot chunk, and a log entry
/// that assigns 16,384 partitions to 5 owners each.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The size limit of a received snapshot. The largest state (rings, members and keyspaces at their limits) is 2 MiB.
const SNAPSHOT_BYTES_MAX: u64 = 16 << 20;
/// How long a call waits for a stalled disk before it is refused. The leader then sends its entries again.
const STALLED_PAUSE: Duration = Duration::from_secs(1);

impl SharedLog {
    pub(super) async fn serve(self: &Arc<Self>, kind: Kind, body: Bytes) -> Result<Vec<u8>, ServeError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(ServeError::TooLarge { bytes: body.len() as u64, max: BODY_BYTES_MAX as u64 });
        }
        match kind {
            Kind::Append => {
                let request: AppendEntriesRequest<TypeConfig> = self.open_envelope(&body)?;
                self.follow(request.vote, self.raft.append_entries(request)).await
            }
            Kind::Vote => match self.open_envelope::<VoteRequest<u64>>(&body)? {
                request if request == probe_request() => self.serve_probe(),
                request => self.serve_vote(request).await,
            },
            Kind::Snapshot => {
                let piece: InstallSnapshotRequest<TypeConfig> = self.open_envelope(&body)?;
                let bytes = piece.offset.saturating_add(piece.data.len() as u64);
                if bytes > SNAPSHOT_BYTES_MAX {
                    return Err(ServeError::TooLarge { bytes, max: SNAPSHOT_BYTES_MAX });
                }
                self.follow(piece.vote, self.raft.install_snapshot(piece)).await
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
            Kind::Rebuild => match decode("control message", &body)? {
                RebuildCall::IsRequested(node) => answer(&self.state.borrow().rebuilds.requested.contains(&node)),
                RebuildCall::Permit(node) => {
                    let _permit = self.served.try_acquire().map_err(|_| ServeError::Busy(SERVED_MAX))?;
                    answer(&rebuilds::permit(self, node).await?)
                }
            },
            Kind::Recovery => {
                let _permit = self.served.try_acquire().map_err(|_| ServeError::Busy(SERVED_MAX))?;
                answer(&self.serve_recovery(decode("control message", &body)?).await?)
            }
            Kind::Fetch => {
                let latest = self.machine.latest();
                let is_member = latest.state.members.contains_key(&self.open_envelope::<NodeId>(&body)?);
                answer(&is_member.then(|| latest.encode()).transpose()?)
            }
        }
    }

    async fn serve_recovery(&self, call: RecoveryCall) -> Result<Option<Vec<u8>>, ServeError> {
        let state = match call {
            RecoveryCall::LastState(envelope) => {
                self.check_envelope(envelope)?;
                Some(recovery::last_state(self).await.map_err(stopped)?)
            }
            RecoveryCall::Begin(envelope) => {
                let first = AppliedState::decode(&self.check_envelope(envelope)?)?;
                recovery::begin(self, first).await.map_err(stopped)?;
                None
            }
            RecoveryCall::Lacks(envelope) => {
                self.check_envelope(envelope)?;
                return recovery::lacks(self).await.map_err(stopped)?.as_ref().map(answer).transpose();
            }
            RecoveryCall::Follow { log, node, directory } => {
                Some(self.machine.latest()).filter(|latest| waits_for(&latest.state, log, node, directory))
            }
        };
        Ok(state.map(|state| state.encode()).transpose()?)
    }

    /// Passes the call of a leader with `vote` to Raft. The time that the disk takes is no silence of that leader.
    async fn follow(
        &self,
        vote: Vote,
        call: impl Future<Output = Result<impl Serialize, impl std::error::Error>>,
    ) -> Result<Vec<u8>, ServeError> {
        self.leadership.hear(vote, self.stored_vote());
        self.check_raft_runs().await?;
        let response = call.await.map_err(stopped)?;
        self.leadership.hear(vote, self.stored_vote());
        answer(&response)
    }

    async fn serve_vote(&self, request: VoteRequest<u64>) -> Result<Vec<u8>, ServeError> {
        self.check_raft_runs().await?;
        if !self.voter_status().may(Duty::Elect) && request.last_log_id < self.lost_up_to {
            return answer(&self.refusal_to_vote());
        }
        let response = self.raft.vote(request).await.map_err(stopped)?;
        if response.vote_granted {
            self.leadership.hear(response.vote, self.stored_vote());
        }
        answer(&response)
    }

    /// Refuses a call while the disk blocks Raft's task, because the queue of that task has no limit.
    async fn check_raft_runs(&self) -> Result<(), ServeError> {
        let is_blocked = || self.leadership.raft_wait() >= STALLED_AFTER;
        if is_blocked() {
            sleep(STALLED_PAUSE).await;
        }
        if is_blocked() { Err(ServeError::Stalled) } else { Ok(()) }
    }

    fn serve_probe(&self) -> Result<Vec<u8>, ServeError> {
        let is_heard = self.silence() <= Duration::from_millis(self.options.timing.election_ms);
        let view = LogView {
            has_leader: is_heard || self.leader() == Some(self.options.node),
            is_stalled: self.is_stalled(),
            applied: self.machine.latest().applied,
        };
        Ok(encode_extended("control answer", &self.refusal_to_vote(), &Some(view))?)
    }

    fn refusal_to_vote(&self) -> VoteResponse<u64> {
        VoteResponse {
            vote: self.stored_vote(),
            vote_granted: false,
            last_log_id: self.last_log().max(self.lost_up_to),
        }
    }

    /// Decodes a message from another member. Rejects it if it is from another cluster or for another node.
    ///
    /// A member that lost its disk has forgotten its Raft vote, and could vote twice in one term. So a node rejects
    /// every message until it has joined a cluster.
    fn open_envelope<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ServeError> {
        self.check_envelope(decode("control message", body)?)
    }

    fn check_envelope<T>(&self, Envelope { cluster, to, message }: Envelope<T>) -> Result<T, ServeError> {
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
