//! Reports what tombstone GC is waiting for.

use super::describe_member;
use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::{Awaited, State};
use mks_logic::model::id::{Epoch, NodeId};
use mks_logic::node::Undrained;
use std::collections::BTreeMap;

/// Warn if tombstone GC lags by more than this many epochs (numbered periods of cluster time).
///
/// A lag of two to four epochs is normal: every member must first report that it has finished an epoch's writes and
/// delivered its hints.
///
/// Only epochs started by the periodic timer count. Configuration changes also start epochs, sometimes many within
/// seconds.
const LAG_USUAL: u64 = 8;

/// Returns a warning if tombstone GC has been stalled unusually long. Partitions that are moving between nodes are
/// ignored, because GC pauses for them by design.
pub(in crate::service::status) fn stalled_gc_warning(handle: &Handle, state: &State) -> Option<Warning> {
    let stays = |partition: &_| !matches!(state.awaits(*partition), Awaited::Change | Awaited::Leftovers(_));
    let watermark = state.partitions().filter(stays).map(|partition| state.watermark(partition).epoch).min();
    let watermark = watermark.unwrap_or(state.closed().epoch);
    if state.periods_since(watermark) <= LAG_USUAL {
        return None;
    }
    let lag = state.epoch.0.saturating_sub(watermark.0);
    let waits = gc_waits(handle, state);
    (!waits.is_empty()).then(|| {
        let waits = waits.join("; ");
        let text = format!("tombstone GC is stuck, {lag} epochs behind, so deleted data stays on disk: {waits}");
        Code::TombstoneGcStuck.warn(text, "mks node list")
    })
}

/// Describes what tombstone GC is waiting for. Empty if it has caught up.
#[must_use]
pub fn gc_waits(handle: &Handle, state: &State) -> Vec<String> {
    let view = handle.view.load();
    let is_down = |node: NodeId| handle.is_alive(node) == Some(false);
    let closed = state.closed().epoch;
    let mut waits = Vec::new();
    let undrained = view.gc.and_then(|progress| progress.undrained);
    if undrained.is_some_and(|(_, why)| why == Undrained::Off) {
        return vec!["limits.tombstone_gc is off on this node, so no node can remove tombstones".to_owned()];
    }
    // A lag of up to two epochs is normal. Members need that long to confirm that an epoch's writes and hints are done.
    if state.ring.is_some() && closed.0 + 2 < state.epoch.0 {
        let name = |node: NodeId| match undrained {
            Some((epoch, why)) if node == handle.node => format!("{} ({})", node, reason(epoch, why)),
            _ => describe_member(state, node, &is_down),
        };
        let nodes: Vec<String> = state.undrained().map(name).collect();
        waits.push(format!(
            "writes or hints of epoch {} may still be in flight on {}{}",
            closed.0 + 1,
            nodes.join(", "),
            if state.undrained().any(&is_down) { "" } else { ". A restarted node reports two epochs later" }
        ));
    }
    let mut moving = 0u32;
    let mut left = BTreeMap::new();
    let mut open = BTreeMap::new();
    for partition in state.partitions().filter(|partition| state.watermark(*partition).epoch < closed) {
        let (counts, nodes): (&mut BTreeMap<NodeId, u32>, _) = match state.awaits(partition) {
            Awaited::Change => {
                moving += 1;
                continue;
            }
            Awaited::Leftovers(nodes) => (&mut left, nodes),
            Awaited::Owners(nodes) => (&mut open, nodes),
            Awaited::Drained(_) => continue,
        };
        nodes.into_iter().for_each(|node| *counts.entry(node).or_default() += 1);
    }
    if moving > 0 {
        waits.push(format!("{moving} partitions wait until the change that moves them has completed"));
    }
    for (node, count) in left {
        let node = describe_member(state, node, &is_down);
        waits.push(format!(
            "{count} partitions wait until {node} has deleted its old copies of partitions that it handed over \
             (limits.move_keep_ms)"
        ));
    }
    for (node, count) in open {
        let node = describe_member(state, node, &is_down);
        waits.push(format!(
            "{count} partitions wait for {node} to compare them with their other owners, up to epoch {}",
            closed.0
        ));
    }
    waits
}

/// Explains why this node blocks tombstone GC, which waits for every node to finish an epoch's writes and deliver its
/// hints.
fn reason(Epoch(epoch): Epoch, why: Undrained) -> String {
    match why {
        Undrained::Off => "limits.tombstone_gc is off there".to_owned(),
        Undrained::RecentlyStarted => {
            format!("it started after epoch {epoch} had begun, so it can report only on later epochs")
        }
        Undrained::Writes => format!("writes of epoch {epoch} are in progress"),
        Undrained::Hints(owner) => format!("it keeps hints of epoch {epoch} or earlier for {owner}"),
        Undrained::Store => "its store failed".to_owned(),
        Undrained::Proposed => "its report is not in the epoch log yet".to_owned(),
    }
}
