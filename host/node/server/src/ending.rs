//! The errors that tell what must happen after this process has ended.

use anyhow::anyhow;
use mks_epoch_log::{Fence, StartError};
use mks_logic::cluster::Refusal;
use mks_logic::model::id::NodeId;
use tokio::sync::watch;

/// The cluster has rejected this data directory. A restart alone can't help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Expelled(pub(super) String);

/// The node would be open to other machines, and `security.insecure` is not set. A restart alone can't help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct Insecure(StartError);

/// The store has the order for a rebuild or a recovery, which the next process carries out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node will continue its rebuild or recovery at its next start")]
pub struct Restart;

pub(super) fn start_error(error: StartError) -> anyhow::Error {
    match error {
        StartError::OldCopy(_) | StartError::StillRuns { .. } | StartError::NoRebuild(_) | StartError::Removed(_) => {
            Expelled(error.to_string()).into()
        }
        StartError::NoAccessControl | StartError::NoUsers => Insecure(error).into(),
        StartError::Recovered => Restart.into(),
        error => error.into(),
    }
}

/// Returns the error with which a fenced process exits. Returns `None` if the node has left the cluster on request.
pub(super) fn fence(node: NodeId, fence: Option<watch::Ref<'_, Option<Fence>>>) -> Option<anyhow::Error> {
    let is_final = |reason: &str| {
        let refusals = [Refusal::Removed { node }, Refusal::IdTaken { node }, Refusal::RolledBack { node }];
        refusals.iter().any(|refusal| refusal.to_string() == reason)
    };
    match fence.and_then(|fence| fence.clone()) {
        Some(Fence::Left(_)) => None,
        Some(Fence::Recovered) => Some(Restart.into()),
        Some(Fence::NoAccessControl) => Some(start_error(StartError::NoAccessControl)),
        Some(Fence::OldCopy(old_copy)) => Some(Expelled(old_copy.to_string()).into()),
        Some(Fence::MustStop(reason)) if is_final(&reason) => Some(Expelled(reason).into()),
        Some(fence) => Some(fence.into()),
        None => Some(anyhow!("the epoch log has stopped")),
    }
}
