//! Functions that propose an entry to the epoch log. The leader appends the entry itself. Any other node forwards the
//! entry to the leader.

use super::interface::ProposeError;
use super::shared::SharedLog;
use super::wire::{Kind, Propose, Proposed, WireError};
use mks_logic::cluster::{Applied, Entry, Refusal};
use mks_logic::model::id::NodeId;
use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, RaftMetrics};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a proposal waits for a leader, and then for the commit.
const LEADER_WAIT: Duration = Duration::from_secs(6);
pub(super) const CONFIRM_WAIT: Duration = Duration::from_secs(6);
/// The leader rejects proposals if it has not heard from a majority of the voters for this long.
const QUORUM_SILENCE_MAX_MS: u64 = 3_000;
/// The pause between two attempts to reach a leader.
const RETRY: Duration = Duration::from_millis(100);

/// Why the leader did not commit an entry.
pub(super) enum WriteError {
    /// The entry was not appended to the epoch log. Either this node is not the leader, or it has no quorum, or the
    /// entry would remove a node that is still a voter.
    NotNow,
    /// The outcome is unknown: the entry may still be committed.
    Unconfirmed,
}

impl SharedLog {
    /// Commits an entry as the leader. Returns the result of applying it, and its log index.
    pub(super) async fn write(&self, entry: Entry) -> Result<(Result<Applied, Refusal>, u64), WriteError> {
        let metrics = self.metrics();
        let leads = self.leader() == Some(self.options.node) && !self.is_stalled();
        if !leads || !has_majority(&metrics) || leaves_too_early(&entry, &metrics) {
            return Err(WriteError::NotNow);
        }
        match timeout(CONFIRM_WAIT, self.raft.client_write(entry)).await {
            Ok(Ok(done)) => Ok((done.data, done.log_id.index)),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(WriteError::NotNow),
            Ok(Err(_)) | Err(_) => Err(WriteError::Unconfirmed),
        }
    }

    pub(super) async fn propose(&self, entry: Entry) -> Result<Applied, ProposeError> {
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let proposed = if self.is_stalled() || self.leader().is_none() {
                Proposed::NotNow
            } else if self.is_leader() {
                match self.write(entry.clone()).await {
                    Ok((result, index)) => Proposed::Applied { result, index },
                    Err(WriteError::NotNow) => Proposed::NotNow,
                    Err(WriteError::Unconfirmed) => Proposed::Unconfirmed,
                }
            } else if let Some((to, leader)) = self.leader_address() {
                let message = Propose { cluster: *self.cluster.borrow(), to, message: entry.clone() };
                match self.call(&leader, Kind::Propose, &message, CONFIRM_WAIT + RETRY).await {
                    Ok(proposed) => proposed,
                    Err(WireError::Unreachable { .. } | WireError::Refused(_)) => Proposed::NotNow,
                    Err(WireError::Timeout | WireError::Broken { .. }) => Proposed::Unconfirmed,
                }
            } else {
                Proposed::NotNow
            };
            match proposed {
                Proposed::Applied { result, index } => {
                    let here = self.raft.wait(Some(CONFIRM_WAIT));
                    here.applied_index_at_least(Some(index), "proposed").await.map_err(|_| ProposeError::Timeout)?;
                    return Ok(result?);
                }
                Proposed::Unconfirmed => return Err(ProposeError::Timeout),
                Proposed::NotNow if self.disk_wait() >= LEADER_WAIT => {
                    return Err(ProposeError::Stalled(self.options.node));
                }
                Proposed::NotNow if Instant::now() < deadline => sleep(RETRY).await,
                Proposed::NotNow if self.is_stalled() => return Err(ProposeError::Stalled(self.options.node)),
                Proposed::NotNow => {
                    let ids = |voters: &BTreeSet<u64>| voters.iter().copied().map(NodeId).collect();
                    let voters = self.membership().membership().get_joint_config().iter().map(ids).collect();
                    return Err(ProposeError::NoLeader { voters });
                }
            }
        }
    }
}

/// Whether a majority of the voters has recently acknowledged this leader.
pub(super) fn has_majority(metrics: &RaftMetrics<u64, BasicNode>) -> bool {
    let alone = metrics.membership_config.membership().voter_ids().count() == 1;
    alone || metrics.millis_since_quorum_ack.is_some_and(|silence| silence <= QUORUM_SILENCE_MAX_MS)
}

/// Whether `entry` would remove a node that is still a Raft voter. A removed node shuts down, so Raft could lose its
/// quorum.
fn leaves_too_early(entry: &Entry, metrics: &RaftMetrics<u64, BasicNode>) -> bool {
    match entry {
        Entry::Signed { entry, .. } => leaves_too_early(entry, metrics),
        Entry::Left { node } => metrics.membership_config.membership().voter_ids().any(|voter| voter == node.0),
        _ => false,
    }
}
