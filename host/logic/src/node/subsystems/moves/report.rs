//! Reports the progress of partition moves: to operators, and to the cluster through the epoch log.

use super::{JobPurpose, MoveProgress, Moves, gains};
use crate::cluster::{Duty, Entry, RebuildChange};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::protocol::event::Effect;
use crate::protocol::job::MoveWork;
use crate::replica::moves::{MoveDirection, Moving, Phase};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

impl Moves {
    /// The partitions that are moving to or from this node.
    pub(crate) fn status(&self, view: &NodeView) -> Vec<Moving> {
        let show = |partition, way, progress: &MoveProgress, compared: usize, needed: usize| {
            let MoveProgress { phase, records, bytes, error, .. } = *progress;
            let compared = compared.min(needed) as u8;
            let needed = needed as u8;
            Moving { partition, way, phase, compared, needed, records, bytes, error }
        };
        let incoming = self.incoming.iter().map(|(partition, one)| {
            let groups = one.sources(view, *partition).into_iter().map(|table| (table.compared, table.needed));
            // Keyspaces are grouped by replication factor, and each group moves separately. Report the progress of the
            // group that has the most old owners left to fetch from.
            let worst = groups.max_by_key(|(done, needed)| needed.saturating_sub(*done)).unwrap_or((0, 0));
            show(*partition, MoveDirection::In, &one.progress, worst.0, worst.1)
        });
        let outgoing = self.outgoing.iter().map(|(partition, one)| {
            let of = |(copies, given): (&u8, &BTreeSet<NodeId>)| {
                let (owners, needed) = Self::targets(view, *partition, *copies);
                (owners.iter().filter(|owner| given.contains(owner)).count(), needed)
            };
            let worst = one.copies.iter().map(of).max_by_key(|(done, needed)| needed.saturating_sub(*done));
            let worst = worst.unwrap_or((0, 0));
            show(*partition, MoveDirection::Out, &one.progress, worst.0, worst.1)
        });
        let kept = self.kept.iter().map(|(partition, one)| {
            let given = one.copies.values().map(BTreeSet::len).min().unwrap_or(0);
            show(*partition, MoveDirection::Out, &one.progress, given, given)
        });
        incoming.chain(outgoing).chain(kept).collect()
    }

    /// The epoch that this node must flush to disk before it acknowledges a finished ring change or a keyspace drop, if
    /// any. Otherwise a crash could take it back to an earlier epoch.
    pub(super) fn epoch_to_flush(&self) -> Option<Epoch> {
        let latest = self.closing.max(self.unreported_drop);
        latest.filter(|epoch| *epoch > self.durable && !self.flushing)
    }

    pub(super) fn report(&mut self, cx: &mut NodeContext<'_>, has_hints: bool) {
        if let Some(epoch) = self.epoch_to_flush() {
            self.flushing = true;
            self.start_job(cx, JobPurpose::Epoch(epoch), MoveWork::Flush);
        }
        for entry in self.entries_due(cx.view, has_hints) {
            self.propose_at = cx.now.mono_us + cx.view.limits.move_retry_ms * 1_000;
            cx.out.push(Effect::Propose { entry });
        }
    }

    /// The Raft entries that this node must propose to report its progress with keyspace drops and partition moves.
    pub(super) fn entries_due(&self, view: &NodeView, has_hints: bool) -> impl Iterator<Item = Entry> + use<> {
        let drop = self.unreported_drop.filter(|epoch| *epoch <= self.durable);
        let drops = drop.map(|epoch| Entry::DropsApplied { node: view.me, epoch });
        drops.into_iter().chain(self.change_entry(view, has_hints)).chain(self.rebuild_entry(view))
    }

    /// The partitions that this node has fetched and flushed.
    fn held(&self) -> impl Iterator<Item = PartitionId> {
        self.incoming.iter().filter(|(_, one)| one.progress.phase == Phase::Held).map(|(partition, _)| *partition)
    }

    fn rebuild_entry(&self, view: &NodeView) -> Option<Entry> {
        let rebuild = view.state.rebuilds.running(view.me)?;
        if !view.may(Duty::Report) {
            return None;
        }
        let partitions: Vec<PartitionId> = self.held().filter(|partition| rebuild.waits.contains(partition)).collect();
        let is_due = !partitions.is_empty();
        is_due
            .then_some(Entry::Rebuild { change: RebuildChange::Fetched { node: view.me, id: rebuild.id, partitions } })
    }

    fn change_entry(&self, view: &NodeView, has_hints: bool) -> Option<Entry> {
        let me = view.me;
        if !view.state.members.contains_key(&me) || !view.may(Duty::Report) {
            return None;
        }
        if let Some(change) = &view.state.change {
            if let Some(closing) = change.closing {
                let is_due = !change.seen.contains(&me) && self.durable >= closing;
                return is_due.then_some(Entry::Seen { change: change.id, node: me });
            }
            let partitions: Vec<PartitionId> = self.held().filter(|partition| gains(view, *partition)).collect();
            return (!partitions.is_empty()).then_some(Entry::Hold { change: change.id, node: me, partitions });
        }
        let leaves = self.is_departing(view) && self.has_handed_over();
        (leaves && !has_hints).then_some(Entry::Left { node: me })
    }
}
