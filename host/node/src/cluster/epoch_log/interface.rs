//! The interface of the epoch log for the rest of the node. It has no types of openraft.

use futures_util::future::BoxFuture;
use mks_logic::cluster::{Applied, Entry, Refusal, State};
use mks_logic::model::id::NodeId;
use std::sync::Arc;
use tokio::sync::watch;

/// The log, as the rest of the node sees it: the same entries in the same order on every member.
pub trait EpochLog: Send + Sync {
    /// Adds an entry, from any node: it finds the leader itself. Returns when the entry is applied here.
    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<Applied, ProposeError>>;

    /// The latest state, now and whenever it changes.
    fn watch(&self) -> watch::Receiver<Arc<State>>;

    /// For status pages.
    fn status(&self) -> LogStatus;
}

/// See [`EpochLog::status`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// Who leads; `None` while nobody does.
    pub leader: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// Index of the last entry applied here.
    pub applied: u64,
    /// Members whose votes count.
    pub voters: Vec<NodeId>,
    /// Members that only follow.
    pub learners: Vec<NodeId>,
}

/// Why an entry did not make it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The state machine said no.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No majority of voters answers; reads and writes of data go on, configuration waits.
    #[error(
        "no leader: the configuration can't change until a majority of the voters ({voters:?}) is up. Requests for \
         data need no leader"
    )]
    NoLeader {
        /// Whose majority is missing.
        voters: Vec<NodeId>,
    },
    /// It took too long; the entry may still be applied later.
    #[error(
        "the configuration change was not confirmed in time and may still happen; check `mks epoch` before you repeat \
         it"
    )]
    Timeout,
}

/// Why this process must not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fence {
    /// Its operator asked for it: the node has handed over what it held, and is no member any more.
    #[error("{0} has left this cluster, and other nodes hold all its data. You can delete its data directory")]
    Left(NodeId),
    /// Something is wrong: another process has its id or directory, it was refused, or the log can't go on.
    #[error("{0}")]
    MustStop(String),
}
