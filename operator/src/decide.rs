//! What the operator does next. The rules are tried in their order, and the first one that applies decides.
//!
//! No action deletes a volume or a Secret. The rules go on from the state that any of the actions leaves.

mod members;
mod objects;
mod restarts;

use crate::resource::{Number, Spec};
use crate::seen::{Cluster, Secret, Seen, Stage};

/// One change in Kubernetes or in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a Secret, or renews its certificate.
    Issue(Secret),
    /// Creates the Service of a node, or that of clients.
    CreateService(Option<Number>),
    /// Deletes the Service of a node.
    DeleteService(Number),
    /// Creates or deletes the `PodDisruptionBudget`.
    SetBudget(bool),
    /// Creates an empty volume.
    CreateVolume(Number, Stage),
    /// Moves a volume to a later stage.
    Mark(Number, Stage),
    /// Records the highest number of a node on the Secret with the key, which outlives each volume.
    Record(Number),
    /// Requests `storage.size` for a volume.
    Expand(Number),
    /// Creates the `StatefulSet` of a node.
    Start(Number),
    /// Gives a `StatefulSet` the present template, so that its pod is replaced.
    Restart(Number),
    /// Deletes the `StatefulSet` of a node.
    Stop(Number),
    /// Changes the members, if the cluster is still in this epoch.
    Change(Vec<Wish>, u64),
    /// Adds the user `monitor`.
    AddMonitor,
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Sets the zone of a member.
    Place(Number, String),
    /// Gives a joining node its share.
    Accept(Number),
    /// Lets a member hand over its data and leave.
    Leave(Number),
    /// Removes a member that is dead.
    Forget(Number),
    /// Gives the share of a dead member to a joining node.
    Replace {
        /// The dead member.
        gone: Number,
        /// The joining node.
        by: Number,
    },
}

/// The state of a store, for its status. `docs/operations/kubernetes.md` explains each.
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
    Degraded,
    NodeFails,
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
    /// Whether the operator is at work, and needs no help.
    #[must_use]
    pub const fn is_progress(self) -> bool {
        matches!(
            self,
            Self::Forming | Self::Updating | Self::Scaling | Self::Moving | Self::Replacing | Self::Restarting
        )
    }

    /// Whether a user should look at the store.
    #[must_use]
    pub const fn is_trouble(self) -> bool {
        !self.is_progress() && !matches!(self, Self::Available | Self::Paused | Self::Suspended)
    }
}

/// What to report, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// For the status.
    pub phase: Phase,
    /// For the status.
    pub message: String,
    /// In this order. The first failure ends them.
    pub actions: Vec<Action>,
}

impl Phase {
    fn says(self, message: impl Into<String>) -> Decision {
        Decision { phase: self, message: message.into(), actions: Vec::new() }
    }

    /// `None` without actions.
    fn does(self, message: impl Into<String>, actions: impl IntoIterator<Item = Action>) -> Option<Decision> {
        Some(Decision { actions: actions.into_iter().collect(), ..self.says(message) })
            .filter(|decision| !decision.actions.is_empty())
    }
}

type Rule = fn(&Spec, &Seen) -> Option<Decision>;
type ClusterRule = fn(&Spec, &Seen, &Cluster) -> Option<Decision>;

/// These need no answer of a node. Nothing is created while a key or the data is missing.
const RULES: [Rule; 11] = [
    objects::pause,
    objects::suspend,
    objects::keep_keys,
    objects::keep_data,
    objects::found,
    objects::retire,
    objects::renew,
    objects::complete,
    objects::report_lost_disks,
    objects::expand,
    restarts::repair,
];

/// These need a leader. A dead member can hold up a move without end, so its replacement comes first.
const CLUSTER_RULES: [ClusterRule; 8] = [
    members::replace,
    members::await_moves,
    members::cancel,
    members::accept,
    members::grow,
    members::shrink,
    restarts::roll,
    members::finish,
];

/// The next step towards the spec.
#[must_use]
pub fn next(spec: &Spec, seen: &Seen) -> Decision {
    if let Some(decision) = RULES.iter().find_map(|rule| rule(spec, seen)) {
        return decision;
    }
    let Some(cluster) = seen.cluster.as_ref().filter(|cluster| cluster.leader.is_some()) else {
        return restarts::failing(seen).unwrap_or_else(|| match seen.cluster_id {
            None => Phase::Forming.says("waiting for the nodes to form a cluster"),
            Some(_) => Phase::Degraded.says("no node answers, or too few to elect a leader"),
        });
    };
    let decision = CLUSTER_RULES.iter().find_map(|rule| rule(spec, seen, cluster));
    decision.unwrap_or_else(|| Phase::Available.says("all nodes serve"))
}

/// `node 2`, or `nodes 2, 3`.
fn nodes(numbers: &[Number]) -> String {
    let list = numbers.iter().map(Number::to_string).collect::<Vec<_>>().join(", ");
    if numbers.len() == 1 { format!("node {list}") } else { format!("nodes {list}") }
}

#[cfg(test)]
mod tests;
