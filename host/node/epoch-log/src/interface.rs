//! The interface of the epoch log for the rest of the node. It exposes no openraft types.

use crate::marks::OldCopy;
use futures_util::future::BoxFuture;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Applied, Entry, Refusal, State};
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Hlc;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The replicated log of the cluster configuration. Every member applies the same entries in the same order.
pub trait EpochLog: Send + Sync {
    /// Appends an entry to the log, through the leader if necessary. Returns when this node has applied the entry.
    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<Applied, ProposeError>>;

    /// Subscribes to the cluster state.
    fn watch(&self) -> watch::Receiver<Arc<State>>;

    /// This node's view of Raft, for status pages.
    fn status(&self) -> LogStatus;

    /// Finds out which members answer, and begins a recovery if the request confirms the loss of the others.
    fn recover(&self, request: RecoveryRequest) -> BoxFuture<'_, Result<Survey, Fault>>;
}

/// An operator's request for a recovery, or for its plan.
#[derive(Clone, Debug)]
pub struct RecoveryRequest {
    /// The author, for the history of the configuration.
    pub who: String,
    /// A timestamp above all that the lost members can have issued.
    pub clock: Hlc,
    /// The members that the operator has given up. `None` asks only for the plan.
    pub lost: Option<BTreeSet<NodeId>>,
}

/// What a node has found by asking all members.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The latest state that any of them has.
    pub state: Arc<State>,
    /// The living members of that state that do not answer.
    pub silent: BTreeSet<NodeId>,
    /// The first state after a recovery. `None` if a majority of the voters answers.
    pub recovered: Option<Arc<State>>,
}

/// One node's view of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// The current leader, if this node has heard it lately. A leader that gives way names none.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// Members whose votes count.
    pub voters: Vec<NodeId>,
    /// Members that replicate the log but don't vote.
    pub learners: Vec<NodeId>,
    /// The members that kept the feature level from rising when this node last asked them.
    pub behind: Vec<(NodeId, Behind)>,
}

/// Why a member keeps the feature level from rising.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind {
    OlderRelease,
    Silent,
}

impl Behind {
    /// Names each of the members with its reason.
    #[must_use]
    pub fn describe(members: &[(NodeId, Self)]) -> String {
        let describe = |(node, reason): &(NodeId, Self)| match reason {
            Self::OlderRelease => format!("{node} runs an older release"),
            Self::Silent => format!("{node} does not answer"),
        };
        Vec::from_iter(members.iter().map(describe)).join(", ")
    }
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The entry was committed, but the cluster's state machine rejected the change as invalid.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No majority of the voters is reachable. Reads and writes of data still work.
    #[error(
        "no leader: the configuration can't change until {} is up. Requests for data need no leader",
        majorities(voters)
    )]
    NoLeader {
        /// While the voters change, the present and the next ones each need a majority.
        voters: Vec<Vec<NodeId>>,
    },
    /// This node can't follow the log, so it has not proposed the entry.
    #[error("{0} can't store the change, because its disk is stalled or full. Nothing was changed. Ask another node")]
    Stalled(NodeId),
    /// Raft did not confirm the proposed log entry before the timeout. The entry may still be applied later.
    #[error(
        "the configuration change was not confirmed in time and may still happen; check `mks epoch` before you repeat \
         it"
    )]
    Timeout,
}

fn majorities(voters: &[Vec<NodeId>]) -> String {
    match voters {
        [present, next] => format!("a majority of both the present voters ({present:?}) and the next ones ({next:?})"),
        _ => format!("a majority of the voters ({:?})", voters.concat()),
    }
}

impl From<ProposeError> for Fault {
    fn from(error: ProposeError) -> Self {
        let reason = match error {
            ProposeError::Refused(refusal) => return refusal.into(),
            ProposeError::NoLeader { .. } | ProposeError::Stalled(_) => Reason::NoLeader,
            ProposeError::Timeout => Reason::Unconfirmed,
        };
        Self::new(reason, error.to_string())
    }
}

/// Why this process must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fence {
    /// The node has handed over its data and left the cluster, as the operator requested.
    #[error("{0} has left this cluster, and other nodes hold all its data. You can delete its data directory")]
    Left(NodeId),
    #[error(transparent)]
    OldCopy(OldCopy),
    #[error("a recovery has started a new epoch log, which this node will follow after it restarts")]
    Recovered,
    /// This node needs access control, and has learned only at its admission that the cluster has none.
    #[error("the cluster does not require a credential")]
    NoAccessControl,
    /// Another process has this node's id or data directory, the cluster rejected the node, or Raft has failed.
    #[error("{0}")]
    MustStop(String),
}
