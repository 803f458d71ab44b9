//! Decides the operator's next step, as a pure function of the spec and the observed state. The first rule that applies
//! wins. The disruption budget is adjusted beside it.
//!
//! No action deletes a volume or a Secret. The rules can resume from the state after any action.

mod backups;
mod budget;
mod restarts;
mod members;
mod objects;

use crate::resource::{Number, Spec, Timing};
use crate::seen::{Cluster, Restore, Secret, Seen, Stage};

/// One change in Kubernetes or in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a Secret, or renews its certificate.
    Issue(Secret),
    /// Creates the Service of a node, or with `None` the Service for clients.
    CreateService(Option<Number>),
    DeleteService(Number),
    /// Sets `minAvailable` of the `PodDisruptionBudget`, or with `None` deletes the budget.
    SetBudget(Option<usize>),
    /// Creates an empty volume.
    CreateVolume(Number, Stage),
    /// Moves a volume to a later stage.
    Mark(Number, Stage),
    /// Records the highest node number on the Secret of the cluster key, which outlives all volumes.
    Record(Number),
    /// Requests `storage.size` for a volume.
    Expand(Number),
    /// Creates the `StatefulSet` of a node.
    Start(Number),
    /// Updates a node's `StatefulSet` to the current template, so that Kubernetes replaces the pod.
    Restart(Number),
    /// Deletes the `StatefulSet` of a node.
    Stop(Number),
    /// Requests membership changes. The cluster rejects them unless it is still in the given epoch.
    Change(Vec<ChangeRequest>, u64),
    /// Adds the user `monitor`, for Prometheus.
    AddMonitor,
    /// Creates or alters the schedule of backups, or with `None` removes it.
    Schedule(Option<Timing>),
    /// Records the state of the restore on a volume.
    MarkRestore(Number, Restore),
    /// Creates the Job that runs `mks restore`.
    StartRestore,
    /// Deletes the Job that runs `mks restore`, unless it has changed since it was read.
    StopRestore,
}

/// A membership change that the operator requests from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeRequest {
    /// Sets the zone of a member.
    Place(Number, String),
    /// Assigns partitions to a joining node.
    Accept(Number),
    /// Lets a member hand over its data and leave.
    Leave(Number),
    /// Removes a member that is dead.
    Forget(Number),
    /// Assigns the partitions of a dead member to a joining node.
    Replace {
        /// The dead member.
        gone: Number,
        /// The joining node.
        by: Number,
    },
}

/// The state of a store, as its status reports it. `docs/operations/kubernetes.md` explains each phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Available,
    Paused,
    Suspended,
    Forming,
    Updating,
    Scaling,
    Moving,
    Replacing,
    Restarting,
    Restoring,
    BackingUp,
    Degraded,
    NodeFails,
    RestoreFails,
    BackupFails,
    InvalidSpec,
    SecretMissing,
    KeyLost,
    DataLost,
    DiskLost,
    LostNodeAlive,
    ScaleRefused,
    ActionFailed,
}

impl Phase {
    /// Whether the operator is making a change that needs no help from the user.
    #[must_use]
    pub const fn is_progress(self) -> bool {
        let changes_nodes = matches!(self, Self::Scaling | Self::Moving | Self::Replacing | Self::Restarting);
        changes_nodes || matches!(self, Self::Forming | Self::Updating | Self::Restoring | Self::BackingUp)
    }

    /// Whether the store needs the user's attention.
    #[must_use]
    pub const fn needs_attention(self) -> bool {
        !self.is_progress() && !matches!(self, Self::Available | Self::Paused | Self::Suspended)
    }
}

/// The phase and message for a store's status, and the actions to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub phase: Phase,
    pub message: String,
    /// The operator executes the actions in this order, and stops at the first failure.
    pub actions: Vec<Action>,
}

impl Phase {
    /// A decision that only reports this phase.
    fn report(self, message: impl Into<String>) -> Decision {
        Decision { phase: self, message: message.into(), actions: Vec::new() }
    }

    /// A decision in this phase with `actions`, or `None` if there are no actions.
    fn act(self, message: impl Into<String>, actions: impl IntoIterator<Item = Action>) -> Option<Decision> {
        Some(Decision { actions: actions.into_iter().collect(), ..self.report(message) })
            .filter(|decision| !decision.actions.is_empty())
    }
}

type Rule = fn(&Spec, &Seen) -> Option<Decision>;
type ClusterRule = fn(&Spec, &Seen, &Cluster) -> Option<Decision>;

/// Rules that apply even if no node responds. Their order ensures that nothing is created while a key or the data is
/// missing.
const RULES: [Rule; 13] = [
    objects::pause,
    objects::suspend,
    objects::keep_tls,
    objects::require_keys,
    objects::report_lost_data,
    backups::mark_volumes,
    objects::bootstrap,
    objects::retire,
    objects::renew,
    objects::create_missing,
    objects::report_lost_disks,
    objects::expand,
    restarts::repair,
];

/// Rules that apply only while the epoch log has a leader. A dead member can block a move indefinitely, so its
/// replacement comes before other changes. The schedule comes after the restore, so an empty store is not backed up.
const CLUSTER_RULES: [ClusterRule; 13] = [
    backups::conclude_restore,
    members::replace,
    members::await_moves,
    members::cancel,
    members::accept,
    members::grow,
    members::shrink,
    backups::unschedule,
    restarts::roll,
    members::finish,
    backups::restore,
    backups::schedule,
    backups::report,
];

/// Returns the next step that brings the observed state closer to the spec.
#[must_use]
pub fn next(spec: &Spec, seen: &Seen) -> Decision {
    budget::adjust(spec, seen, first_rule(spec, seen))
}

fn first_rule(spec: &Spec, seen: &Seen) -> Decision {
    if let Some(decision) = RULES.iter().find_map(|rule| rule(spec, seen)) {
        return decision;
    }
    let Some(cluster) = seen.cluster.as_ref().filter(|cluster| cluster.leader.is_some()) else {
        return restarts::failing(seen).unwrap_or_else(|| match seen.cluster_id {
            None => Phase::Forming.report("waiting for the nodes to form a cluster"),
            Some(_) => Phase::Degraded.report("no node answers, or too few to elect a leader"),
        });
    };
    let decision = CLUSTER_RULES.iter().find_map(|rule| rule(spec, seen, cluster));
    decision.unwrap_or_else(|| Phase::Available.report("all nodes serve"))
}

/// Formats node numbers as `node 2` or `nodes 2, 3`.
fn nodes(numbers: &[Number]) -> String {
    let list = numbers.iter().map(Number::to_string).collect::<Vec<_>>().join(", ");
    if numbers.len() == 1 { format!("node {list}") } else { format!("nodes {list}") }
}

#[cfg(test)]
mod tests;
