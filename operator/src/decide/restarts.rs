//! Rules for rolling restarts with a new pod template. A node that serves restarts only while all other nodes serve.

use super::{Action, Decision, Phase};
use crate::resource::{Number, Spec};
use crate::seen::{Cluster, Health, Pod, Seen};

/// Updates the template of a node that does not serve, so that a corrected setting reaches the node.
///
/// A failing node is updated immediately. The new template may itself be broken, so a node that may still recover waits
/// until all updated pods run. The template of another operator may lack a setting that the node's image needs.
pub(super) fn repair(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let mut updated = wanted(spec, seen).filter(|(_, pod)| pod.revision == seen.revision);
    let is_safe = updated.all(|(_, pod)| matches!(pod.health, Health::Running | Health::Ready));
    let inherited = wanted(spec, seen).filter(|(number, _)| seen.inherited.contains(number));
    let failing = outdated(spec, seen).chain(inherited).find(|(_, pod)| matches!(pod.health, Health::Failing(_)));
    let (number, _) =
        failing.or_else(|| outdated(spec, seen).find(|(_, pod)| is_safe && pod.health != Health::Ready))?;
    Phase::Restarting.act(format!("updating node {number}, which does not serve"), [Action::Restart(number)])
}

/// Restarts the next outdated node. The leader of the epoch log restarts last, so a rollout causes only one election.
pub(super) fn roll(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let (number, _) = outdated(spec, seen).max_by_key(|(number, _)| (cluster.leader != Some(*number), *number))?;
    let all_serve = wanted(spec, seen).all(|(_, pod)| pod.health == Health::Ready);
    if !all_serve || !cluster.is_stable {
        let message = format!("node {number} restarts when all nodes serve and have caught up");
        return failing(seen).or_else(|| Some(Phase::Restarting.report(message)));
    }
    Phase::Restarting.act(format!("restarting node {number}"), [Action::Restart(number)])
}

/// Reports the first pod that can't start, with the reason.
pub(super) fn failing(seen: &Seen) -> Option<Decision> {
    seen.pods.iter().find_map(|(number, pod)| match &pod.health {
        Health::Pending(reason) | Health::Failing(reason) if seen.volumes.contains_key(number) => {
            Some(Phase::NodeFails.report(format!("node {number} does not start: {reason}")))
        }
        _ => None,
    })
}

/// The pods of nodes that are not lost.
fn wanted<'a>(spec: &'a Spec, seen: &'a Seen) -> impl Iterator<Item = (Number, &'a Pod)> {
    seen.nodes()
        .filter(|number| !spec.lost.contains(number))
        .filter_map(|number| Some((number, seen.pods.get(&number)?)))
}

fn outdated<'a>(spec: &'a Spec, seen: &'a Seen) -> impl Iterator<Item = (Number, &'a Pod)> {
    wanted(spec, seen).filter(|(_, pod)| pod.revision != seen.revision)
}
