//! Lets the repairs of one partition take turns.
//!
//! Concurrent comparisons would each read the same buckets, and transfer the same records. One that starts after
//! another has ended usually finds equal digests, and reads nothing.

use super::window::long_round_trip_us;
use super::{AntiEntropy, Comparison};
use crate::model::id::PartitionId;
use crate::model::time::MonoUs;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::comparison::Pair;
use crate::protocol::exchange::SyncAsk;
use alloc::collections::BTreeMap;

/// After this pause between its requests, another owner's comparison counts as ended.
const QUIET_US: u64 = 1_000_000;
/// The longest wait for the comparisons of other owners, which may follow each other without an end.
const WAIT_US_MAX: u64 = 60_000_000;

/// The partitions in which another owner is comparing a large bucket with this node, and until when that is assumed.
#[derive(Debug, Default)]
pub(super) struct ServedPartitions(BTreeMap<PartitionId, MonoUs>);

impl ServedPartitions {
    pub(super) fn note(&mut self, now: MonoUs, ask: &SyncAsk) {
        self.0.retain(|_, until| *until > now);
        let partition = ask.range().partition;
        let goes_on = match ask {
            SyncAsk::Root { .. } => false,
            SyncAsk::Sketches { sketches, .. } => sketches.iter().any(|sketch| !sketch.section.is_whole()),
            SyncAsk::Repair { .. } | SyncAsk::Pull { .. } => self.0.contains_key(&partition),
        };
        if goes_on {
            self.0.insert(partition, now + QUIET_US);
        }
    }

    /// When a repair of `partition` may start, if it is `due` at that time.
    pub(super) fn turn(&self, partition: PartitionId, due: MonoUs) -> MonoUs {
        self.0.get(&partition).map_or(due, |until| (*until).clamp(due, due + WAIT_US_MAX))
    }
}

impl AntiEntropy {
    /// Whether a repair must wait for a running comparison of its partition. It waits for no far or hung third owner.
    pub(super) fn waits_for_turn(&self, view: &NodeView, pair: Pair) -> bool {
        let is_quick_repair = |running: &Comparison| {
            running.purpose.is_none() && !running.is_late && long_round_trip_us(view, running.pair.1).is_none()
        };
        self.running
            .values()
            .any(|running| running.pair == pair || running.pair.0 == pair.0 && is_quick_repair(running))
    }
}
