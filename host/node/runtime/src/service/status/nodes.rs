//! Warnings about other nodes and clocks.

use crate::service::handle::Handle;
use crate::service::view::PeerView;
use mks_format::warning::{Code, SHOW_LOG, Warning};
use mks_logic::cluster::{Copies, Keyspace, MemberState, Region, State};
use mks_logic::model::id::NodeId;

/// The command that shows whether NTP synchronizes the clock.
pub(super) const SHOW_CLOCK: &str = "timedatectl status";

pub(super) fn warnings(handle: &Handle, state: &State) -> Vec<Warning> {
    let view = handle.view.load();
    let mut warnings = Vec::new();
    let last_id = state.members.keys().chain(state.removed.keys()).max().map_or(0, |last| last.0);
    // A node that waits for its share may have been started because of this advice.
    let is_alive = |node: NodeId| handle.is_alive(node) == Some(true);
    let waiting =
        state.members.iter().filter(|(node, member)| member.state == MemberState::Joining && is_alive(**node));
    let mut replacements = waiting.map(|(node, _)| node.0).chain((1..).map(|offset| last_id.saturating_add(offset)));
    // Skip members that were declared dead. The "node is down" warning advises a restart, but a dead member must not be
    // restarted.
    for peer in view.peers.iter().filter(|peer| state.has_living(peer.node)) {
        warnings.extend(clock_offset(peer, handle.limits.clock_offset_max_ms));
        if !peer.alive {
            let replacement = if is_replaceable(state, peer.node) { replacements.next() } else { None };
            warnings.push(node_down_warning(handle, state, peer.node, replacement));
        } else if !peer.linked {
            let text = format!(
                "{} answers gossip, but this node has no connection to it. Check its peer port (TCP); the log has \
                 the reason",
                peer.node
            );
            warnings.push(Code::NodeNotConnected.warn_on(handle.node, text, SHOW_LOG));
        }
    }
    warnings.extend(ahead(handle.node, view.ahead_ms));
    warnings
}

/// Whether `mks node replace` accepts a living member. It must be accepted, and its region must stay.
fn is_replaceable(state: &State, node: NodeId) -> bool {
    let is_accepted = state.members.get(&node).is_some_and(|member| member.state != MemberState::Joining);
    is_accepted && state.check_has_region(node).is_ok()
}

/// The warning about a node that is down. `new_id` is the id of its replacement: a waiting node, or an unused id.
/// It is `None` if the node can't be replaced.
fn node_down_warning(handle: &Handle, state: &State, node: NodeId, new_id: Option<u64>) -> Warning {
    let address = state.members.get(&node).map_or("", |member| &member.addresses.client);
    let text = format!(
        "{node} does not answer gossip; other nodes keep hints for it until it is back. If its process hangs, resume \
         or restart it. If it is still starting, `mks doctor --addr {address}` shows what it waits for"
    );
    let command = handle.site.start_command.replace("{node}", &node.0.to_string());
    let lost = node.0;
    let new_disk = format!("If it has a new disk: mks node rebuild {lost}, and start it");
    let new_disk = (!state.rebuilds.requested.contains(&node)).then_some(new_disk);
    let Some(new_id) = new_id else {
        let steps =
            [format!("If it is lost for good: mks node leave {lost} --dead")].into_iter().chain(new_disk).collect();
        return Warning { steps, ..Code::NodeDown.warn_on(node, text, command) };
    };
    let replacement = match state.members.contains_key(&NodeId(new_id)) {
        true => format!("use node {new_id}, which has joined and owns nothing"),
        false => format!("start a new node with node.id = {new_id}, an empty data directory and no bootstrap"),
    };
    let mut steps = vec![
        format!("If it is lost for good: {replacement}"),
        format!("Then give it the data of {node}: mks node replace {lost} --by {new_id} --wait"),
    ];
    steps.extend(new_disk);
    Warning { steps, ..Code::NodeDown.warn_on(node, text, command) }
}

/// Whether this is the warning that `node` is down. Its `machine` does not tell, because a site may leave that out.
pub(super) fn says_is_down(warning: &Warning, node: NodeId) -> bool {
    warning.code == Code::NodeDown.word() && warning.text.starts_with(&format!("{node} "))
}

/// Says how to give up a member that is down, with a command that the cluster accepts. The text continues an "if".
pub fn advice_if_lost(state: &State, node: NodeId, is_down: &dyn Fn(NodeId) -> bool) -> String {
    let is_silent =
        |region: &Region| state.regions.members_of(region.id).all(|one| is_down(one) || !state.has_living(one));
    match state.regions.get(state.regions.of(node)) {
        Some(region) if is_silent(region) && state.regions.check_removable(region).is_ok() => {
            format!("its whole region is lost for good: mks region remove {} --force", region.name)
        }
        _ if state.check_may_leave(node, true).is_ok() && !is_needed_for_rise(state, node) => {
            format!("it is lost for good: mks node leave {} --dead", node.0)
        }
        _ => format!("it is lost for good, start a new node, then: mks node replace {} --by NEW_NODE", node.0),
    }
}

/// Whether a requested N could not be reached without this member, so that its leave would cancel the rise.
fn is_needed_for_rise(state: &State, node: NodeId) -> bool {
    let needs_all =
        |(keyspace, wanted): (&Keyspace, Copies)| keyspace.n < wanted.n && wanted.n >= state.copies_possible();
    is_replaceable(state, node) && state.pending_copies().any(needs_all)
}

fn clock_offset(peer: &PeerView, limit_ms: u64) -> Option<Warning> {
    let PeerView { node, clock_offset_ms, .. } = *peer;
    (clock_offset_ms.unsigned_abs() > limit_ms).then(|| {
        let text = format!(
            "the clock of {node} differs from this node's clock by {clock_offset_ms} ms, and the limit is {limit_ms} \
             ms. Check NTP on both. A node whose clock differs from most others refuses writes from clients"
        );
        Code::ClockOffset.warn_on(node, text, SHOW_CLOCK)
    })
}

fn ahead(me: NodeId, ahead_ms: u64) -> Option<Warning> {
    let minutes = ahead_ms / 60_000;
    (minutes > 0).then(|| {
        let text = format!(
            "timestamps of writes are {minutes} minutes ahead of this node's clock, because clocks of this cluster \
             were set back. Writes still work, but `written` shows a time in the future until the clocks have caught \
             up"
        );
        Code::TimestampsAhead.warn_on(me, text, SHOW_CLOCK)
    })
}
