//! Rules for membership changes. Each change carries the epoch that the operator observed, so the cluster rejects a
//! change that is based on stale state.

use super::restarts::failing;
use super::{Action, ChangeRequest, Decision, Phase, nodes};
use crate::resource::{Number, Security, Spec};
use crate::seen::{Cluster, Health, Member, MemberState, Seen, Stage};

/// The maximum number of membership changes in one request.
const CHANGES_MAX: usize = 64;

/// Replaces a lost member with a new node, or removes the member if it is joining or leaving.
pub(super) fn replace(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    // A new node can join just as the operator retires its volume. That member must be removed too.
    let is_retired = |number: &Number| seen.volumes.get(number).is_some_and(|volume| volume.stage == Stage::Retired);
    let is_lost = |(number, member): &(&Number, &Member)| {
        spec.lost.contains(number) || is_retired(number) && !member.is_alive && member.state != MemberState::Up
    };
    let mut lost = cluster.members.iter().filter(is_lost);
    let (&gone, member) = lost.rfind(|(_, member)| member.state != MemberState::Dead)?;
    if member.is_alive {
        if seen.pods.get(&gone).is_none_or(|pod| !matches!(pod.health, Health::Running | Health::Ready)) {
            return Some(Phase::Replacing.report(format!("waiting until the cluster sees that node {gone} is down")));
        }
        let message =
            format!("node {gone} is listed in `lost`, but it still answers. Stop its pod, or remove it from `lost`");
        return Some(Phase::LostNodeAlive.report(message));
    }
    let message = format!("replacing node {gone}");
    if member.state != MemberState::Up {
        return Phase::Replacing.act(message, change(cluster, [ChangeRequest::Forget(gone)]));
    }
    if let Some(&by) = spare_nodes(spec, seen, cluster).first() {
        let changes = assign_zone(seen, cluster, by).into_iter().chain([ChangeRequest::Replace { gone, by }]);
        return Phase::Replacing
            .act(message, [Action::Mark(by, Stage::Member)].into_iter().chain(change(cluster, changes)));
    }
    match new_nodes(spec, seen, cluster).as_slice() {
        [] => Phase::Replacing.act(message, [Action::CreateVolume(next_number(spec, seen, cluster), Stage::New)]),
        coming => Some(await_join(Phase::Replacing, seen, coming)),
    }
}

pub(super) fn await_moves(_: &Spec, _: &Seen, cluster: &Cluster) -> Option<Decision> {
    let departing = [cluster.with(MemberState::Leaving), cluster.with(MemberState::Dead)].concat();
    let departs = (!departing.is_empty()).then(|| format!("removing {}", nodes(&departing)));
    cluster.moving.clone().or(departs).map(|message| Phase::Moving.report(message))
}

/// Retires new nodes that the spec no longer needs. These nodes have no data.
pub(super) fn cancel(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let wanted = spec.size.saturating_sub(cluster.with(MemberState::Up).len());
    let kept: Vec<_> = new_nodes(spec, seen, cluster).into_iter().take(wanted).collect();
    let is_spare = |number: &Number| !kept.contains(number);
    let message = "removing new nodes that are no longer needed";
    let joined = cluster.with(MemberState::Joining).into_iter().filter(is_spare);
    let removal = |number| {
        if cluster.members[&number].is_alive { ChangeRequest::Leave(number) } else { ChangeRequest::Forget(number) }
    };
    let is_unknown = |number: &Number| !cluster.members.contains_key(number);
    let unjoined = seen.volumes_in(&[Stage::New]).filter(is_unknown).filter(is_spare);
    let without_volume =
        seen.pods.keys().copied().filter(is_unknown).filter(|number| !seen.volumes.contains_key(number));
    let stopped = without_volume.flat_map(|number| [Action::DeleteService(number), Action::Stop(number)]);
    let actions = unjoined.map(|number| Action::Mark(number, Stage::Retired)).chain(stopped);
    Phase::Scaling.act(message, actions.chain(change(cluster, joined.map(removal))))
}

/// Accepts all new nodes in one change, together with their zones, so that data moves only once.
pub(super) fn accept(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let spares = spare_nodes(spec, seen, cluster);
    let coming = new_nodes(spec, seen, cluster);
    if cluster.with(MemberState::Up).len() + coming.len() < spec.size {
        return None;
    }
    let late: Vec<_> = coming.into_iter().filter(|number| !spares.contains(number)).collect();
    if !late.is_empty() {
        return Some(await_join(Phase::Scaling, seen, &late));
    }
    let placed = cluster.members.keys().filter_map(|number| assign_zone(seen, cluster, *number));
    let changes = placed.chain(spares.iter().copied().map(ChangeRequest::Accept));
    let marked = spares.iter().map(|number| Action::Mark(*number, Stage::Member));
    let message =
        if spares.is_empty() { "placing the nodes in zones".into() } else { format!("adding {}", nodes(&spares)) };
    Phase::Scaling.act(message, marked.chain(change(cluster, changes)))
}

pub(super) fn grow(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let missing = spec.size.saturating_sub(cluster.with(MemberState::Up).len() + new_nodes(spec, seen, cluster).len());
    let numbers: Vec<_> = (next_number(spec, seen, cluster)..).take(missing).collect();
    let created = numbers.iter().map(|number| Action::CreateVolume(*number, Stage::New));
    Phase::Scaling.act(format!("creating {}", nodes(&numbers)), created)
}

/// Makes the members with the highest numbers leave. All members must be alive, because a member that is down can't
/// hand over its data.
pub(super) fn shrink(spec: &Spec, _: &Seen, cluster: &Cluster) -> Option<Decision> {
    let up = cluster.with(MemberState::Up);
    let can = spec.size >= cluster.copies && cluster.members.values().all(|member| member.is_alive);
    if !can {
        return None;
    }
    let surplus = up.get(spec.size..)?;
    Phase::Scaling
        .act(format!("removing {}", nodes(surplus)), change(cluster, surplus.iter().copied().map(ChangeRequest::Leave)))
}

/// Reports members that are down or a refused scale-down, or else adds the user `monitor`.
pub(super) fn finish(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let is_ready = |number: &Number| seen.pods.get(number).is_some_and(|pod| pod.health == Health::Ready);
    let down = cluster.members.iter().filter(|(number, member)| !member.is_alive || !is_ready(number));
    let down: Vec<_> = down.map(|(number, _)| *number).collect();
    if !down.is_empty() {
        return failing(seen).or_else(|| Some(Phase::Degraded.report(format!("waiting for {}", nodes(&down)))));
    }
    if spec.size < cluster.with(MemberState::Up).len() {
        let message = format!(
            "a keyspace has {} copies of each key, so {} nodes are too few. Raise `size`, or lower its N with `mks \
             keyspace alter`",
            cluster.copies, spec.size
        );
        return Some(Phase::ScaleRefused.report(message));
    }
    let adds_monitor = spec.security == Security::Managed && cluster.lacks_monitor;
    Phase::Updating.act("adding the user monitor", adds_monitor.then_some(Action::AddMonitor))
}

fn change(cluster: &Cluster, requests: impl IntoIterator<Item = ChangeRequest>) -> Option<Action> {
    let requests: Vec<_> = requests.into_iter().take(CHANGES_MAX).collect();
    (!requests.is_empty()).then_some(Action::Change(requests, cluster.epoch))
}

/// Requests a zone for a member that has none. A zone is set only once, so rescheduling a pod moves no data.
fn assign_zone(seen: &Seen, cluster: &Cluster, number: Number) -> Option<ChangeRequest> {
    let zone = seen.pods.get(&number)?.zone.clone()?;
    (!cluster.members[&number].has_zone).then_some(ChangeRequest::Place(number, zone))
}

/// New nodes that own no partitions yet.
fn new_nodes(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Vec<Number> {
    let owns_nothing =
        |number: &Number| cluster.members.get(number).is_none_or(|member| member.state == MemberState::Joining);
    seen.nodes().filter(|number| !spec.lost.contains(number)).filter(owns_nothing).collect()
}

/// New nodes that have joined and are ready, but own no partitions yet.
fn spare_nodes(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Vec<Number> {
    let is_up = |number: &Number| {
        cluster.members.get(number).is_some_and(|member| member.is_alive)
            && seen.pods.get(number).is_some_and(|pod| pod.health == Health::Ready)
    };
    new_nodes(spec, seen, cluster).into_iter().filter(is_up).collect()
}

fn await_join(phase: Phase, seen: &Seen, late: &[Number]) -> Decision {
    failing(seen).unwrap_or_else(|| phase.report(format!("waiting for {} to join", nodes(late))))
}

/// A node number that is higher than any that this store has used.
fn next_number(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Number {
    let in_kubernetes =
        seen.volumes.keys().chain(&seen.lost_volumes).chain(seen.pods.keys()).chain(seen.services.iter().flatten());
    in_kubernetes
        .chain(cluster.members.keys())
        .chain(&cluster.removed)
        .chain(&spec.lost)
        .fold(seen.highest, |highest, number| highest.max(*number))
        + 1
}
