//! The rule for the `PodDisruptionBudget`: Kubernetes may evict a node only while all others are ready.
//!
//! The budget uses `minAvailable`. With `maxUnavailable`, Kubernetes counts only the `StatefulSet`s that have a pod. It
//! would forget an evicted node until its new pod exists, and allow a second eviction.

use super::{Action, Decision};
use crate::resource::Spec;
use crate::seen::{Health, Seen};
use std::collections::BTreeSet;

/// With fewer nodes, a disruption budget of one pod would not protect a quorum.
const NODES_MIN: usize = 3;

/// Adds a change of the budget to `decision`, if one is needed. Pods then start and restart only in a later pass, which
/// sees each eviction that the old budget has allowed.
pub(super) fn adjust(spec: &Spec, seen: &Seen, mut decision: Decision) -> Decision {
    let wanted = min_available(spec, seen, &decision.actions);
    if wanted != seen.budget && !spec.paused && !spec.suspended {
        decision.actions.retain(|action| !matches!(action, Action::Start(_) | Action::Restart(_)));
        decision.actions.push(Action::SetBudget(wanted));
    }
    decision
}

fn min_available(spec: &Spec, seen: &Seen, actions: &[Action]) -> Option<usize> {
    let all_but_one = |nodes: usize| (nodes >= NODES_MIN).then(|| nodes - 1);
    // A member that is lost or leaves counts until its data has moved.
    let members = seen.cluster.iter().flat_map(|cluster| cluster.members.keys());
    let nodes: BTreeSet<_> = members.chain(seen.pods.keys()).copied().chain(seen.nodes()).collect();
    // Kubernetes counts a pod as available until its deletion begins.
    let ends_pod =
        |action: &&Action| matches!(action, Action::Restart(number) if seen.pods[number].health == Health::Ready);
    let ending = seen.ending_pods + actions.iter().filter(ends_pod).count();
    let needed = all_but_one(nodes.len()).map(|pods| pods + ending);
    if seen.cluster.is_some() {
        return needed;
    }
    // Only the cluster knows of a member that has lost all its objects. So the budget is not lowered without it.
    needed.max(seen.budget.filter(|pods| *pods > 0).or(all_but_one(spec.size)))
}
