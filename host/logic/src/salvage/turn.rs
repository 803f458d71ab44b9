//! Lets one running node at a time stop for a rebuild, and only while the others can serve without it.

use super::order::Brake;
use crate::cluster::{RebuildChange, State};
use crate::model::id::NodeId;
use crate::model::time::MonoUs;

/// Another rebuild counts as stuck when it has fetched no partition for this long: if it reports failures, and in any
/// case.
const FAILING_MAX_US: MonoUs = 5_000_000;
const SILENT_MAX_US: MonoUs = 600_000_000;

/// What a node knows of the others when it wants to stop.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peers {
    /// A living member that does not answer.
    pub down: Option<NodeId>,
    /// Whether the running rebuild of another member reports that its fetches fail.
    pub is_rebuild_failing: bool,
    /// Whether that rebuild waits for a record which this node can't read.
    pub is_rebuild_blocked: bool,
}

/// The wait of one node for its turn.
#[derive(Debug, Default)]
pub struct Turn {
    /// The node for whose rebuild this one waits, the partitions that it still lacks, and since when it lacks these.
    awaited: Option<(NodeId, usize, MonoUs)>,
}

impl Turn {
    /// Returns the entry that takes the turn, or `None` if `me` has it.
    ///
    /// # Errors
    /// If the node must wait.
    pub fn take(
        &mut self,
        state: &State,
        me: NodeId,
        is_requested: bool,
        peers: Peers,
        now_us: MonoUs,
    ) -> Result<Option<RebuildChange>, Brake> {
        if state.rebuilds.turns.contains(&me) {
            return Ok(None);
        }
        let other = state.rebuilds.others_at_work(me).next();
        match (other, peers.down) {
            (Some(other), _) if !self.is_stuck(state, other, peers, now_us) => Err(Brake::OtherRebuild(other)),
            (_, Some(down)) if !is_requested => Err(Brake::MemberDown { node: me, down }),
            _ => Ok(Some(RebuildChange::TakeTurn { node: me, is_stuck: other.is_some() })),
        }
    }

    /// Whether the rebuild of `other` makes no progress. It may need records that this node can't read.
    fn is_stuck(&mut self, state: &State, other: NodeId, peers: Peers, now_us: MonoUs) -> bool {
        let Some(rebuild) = state.rebuilds.running(other).filter(|_| !state.rebuilds.turns.contains(&other)) else {
            return false;
        };
        let left = rebuild.waits.len();
        let earlier = self.awaited.filter(|(node, then, _)| (*node, *then) == (other, left));
        let waited_us = now_us - self.awaited.insert(earlier.unwrap_or((other, left, now_us))).2;
        peers.is_rebuild_blocked || waited_us >= if peers.is_rebuild_failing { FAILING_MAX_US } else { SILENT_MAX_US }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Rebuild;
    use crate::model::id::PartitionId;
    use crate::testing::formed;

    #[test]
    fn a_node_waits_for_another_rebuild_until_that_is_stuck() {
        let (mut state, mut turn) = (formed(3, (3, 2, 2)), Turn::default());
        let waits = [PartitionId(1)].into();
        let rebuild = Rebuild { id: 1, began: state.epoch, receipts_lost_ms: 0, partitions: 1, waits };
        state.rebuilds.latest.insert(NodeId(2), rebuild);
        let mut may_stop = |is_rebuild_failing, now_us| {
            turn.take(&state, NodeId(1), false, Peers { is_rebuild_failing, ..Peers::default() }, now_us).is_ok()
        };
        let asked = [(true, 0), (false, FAILING_MAX_US), (true, FAILING_MAX_US), (false, SILENT_MAX_US)];
        assert_eq!(asked.map(|(is_failing, now_us)| may_stop(is_failing, now_us)), [false, false, true, true]);
    }

    #[test]
    fn only_a_requested_rebuild_stops_a_node_while_another_is_down() {
        let (state, peers) = (formed(3, (3, 2, 2)), Peers { down: Some(NodeId(3)), ..Peers::default() });
        let may_stop = |is_requested| Turn::default().take(&state, NodeId(1), is_requested, peers, 0).is_ok();
        assert_eq!([may_stop(false), may_stop(true)], [false, true]);
    }
}
