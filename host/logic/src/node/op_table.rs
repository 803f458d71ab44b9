//! Holds the operations that this node coordinates, and accounts for their deadlines and their memory.

use super::{Op, Waiter};
use crate::model::counter_map::CounterMap;
use crate::model::id::Epoch;
use crate::model::time::MonoUs;
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The operations that a node coordinates, with their timers and their use of memory.
#[derive(Debug, Default)]
pub(crate) struct OpTable {
    /// The operations that this node coordinates, keyed by tag. A tag is the id that matches the owners' answers to an
    /// operation. The boxes keep the free slots of the map small.
    by_tag: CounterMap<Box<Op>>,
    /// The memory used by operations that have not replied yet.
    unreplied_bytes: usize,
    /// The number of operations in `by_tag` for which [`Op::keeps_client_waiting`] is true.
    awaited: usize,
    /// The number of operations that have replied, and only wait for slow owners.
    lingering: usize,
    /// The memory used by operations that have replied, and only wait for slow owners. Not part of `unreplied_bytes`.
    lingering_bytes: usize,
    /// The deadline of each operation in `by_tag`, earliest first.
    deadlines: BTreeSet<(MonoUs, Tag)>,
    /// The times at which to hedge slow operations: a read then asks all owners, and a sloppy write is sent to fallback
    /// nodes. An entry may stay even if its operation ends first.
    pub(crate) hedges: BTreeSet<(MonoUs, Tag)>,
    /// Operations that an owner refused because it is in a later epoch. Each restarts when this node reaches that
    /// epoch.
    pub(crate) awaiting_epoch: BTreeMap<Tag, Epoch>,
    /// The requests of which an attempt may have written, each with the error that says so. The reply removes it.
    pub(crate) unknown_outcomes: BTreeMap<Waiter, OpError>,
}

impl OpTable {
    pub(crate) fn get(&self, tag: &Tag) -> Option<&Op> {
        self.by_tag.get(tag.0).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, tag: &Tag) -> Option<&mut Op> {
        self.by_tag.get_mut(tag.0).map(Box::as_mut)
    }

    pub(crate) fn contains(&self, tag: &Tag) -> bool {
        self.get(tag).is_some()
    }

    pub(crate) fn any(&self, matches: impl Fn(&Op) -> bool) -> bool {
        self.by_tag.any(|op| matches(op))
    }

    /// The tags of the operations that match, oldest first.
    pub(crate) fn tags_where(&self, matches: impl Fn(&Op) -> bool) -> Vec<Tag> {
        self.by_tag.keys_where(|op| matches(op)).into_iter().map(Tag).collect()
    }

    pub(crate) fn tags(&self) -> Vec<Tag> {
        self.tags_where(|_| true)
    }

    pub(crate) fn insert(&mut self, tag: Tag, op: Op) {
        self.deadlines.insert((op.deadline, tag));
        self.unreplied_bytes += op.bytes;
        self.awaited += usize::from(op.keeps_client_waiting());
        self.by_tag.insert(tag.0, Box::new(op));
    }

    /// Records how much memory an operation uses.
    pub(crate) fn set_bytes(&mut self, tag: Tag, bytes: usize) {
        let Some(op) = self.by_tag.get_mut(tag.0) else { return };
        self.unreplied_bytes = self.unreplied_bytes - op.bytes + bytes;
        op.bytes = bytes;
    }

    pub(crate) fn remove(&mut self, tag: Tag) -> Option<Op> {
        let op = self.by_tag.remove(tag.0)?;
        self.deadlines.remove(&(op.deadline, tag));
        self.awaited -= usize::from(op.keeps_client_waiting());
        if op.waiter == Waiter::Replied {
            self.lingering -= 1;
            self.lingering_bytes -= op.bytes;
        } else {
            self.unreplied_bytes -= op.bytes;
        }
        self.awaiting_epoch.remove(&tag);
        Some(*op)
    }

    /// Keeps an operation that has replied until the given time, to collect the answers of slow owners.
    pub(crate) fn start_lingering(&mut self, tag: Tag, until: u64, bytes: usize) {
        let Some(op) = self.by_tag.get_mut(tag.0) else { return };
        self.deadlines.remove(&(op.deadline, tag));
        self.deadlines.insert((until, tag));
        self.awaiting_epoch.remove(&tag);
        self.unreplied_bytes -= op.bytes;
        self.awaited -= usize::from(op.keeps_client_waiting());
        self.lingering += 1;
        self.lingering_bytes += bytes;
        op.deadline = until;
        op.bytes = bytes;
        op.waiter = Waiter::Replied;
    }

    pub(crate) fn set_deadline(&mut self, tag: Tag, deadline: MonoUs) {
        let Some(op) = self.by_tag.get_mut(tag.0) else { return };
        self.deadlines.remove(&(op.deadline, tag));
        self.deadlines.insert((deadline, tag));
        op.deadline = deadline;
    }

    /// Brings the hedge timers of the chosen operations forward to `now`.
    pub(crate) fn hedge_now(&mut self, now: MonoUs, is_chosen: impl Fn(&Op) -> bool) {
        let timers = self.hedges.extract_if(.., |(_, tag)| self.by_tag.get(tag.0).is_some_and(|op| is_chosen(op)));
        let timers: Vec<_> = timers.map(|(_, tag)| (now, tag)).collect();
        self.hedges.extend(timers);
    }

    /// Lets the hedge timer of an operation run at `at` instead.
    pub(crate) fn postpone_hedge(&mut self, tag: Tag, at: MonoUs) {
        if self.hedges.extract_if(.., |(_, own)| *own == tag).next().is_some() {
            self.hedges.insert((at, tag));
        }
    }

    /// Drops the earliest hedge timers as far as their operations have ended, so that they don't wake the node.
    pub(crate) fn drop_ended_hedges(&mut self) {
        while self.hedges.first().is_some_and(|(_, tag)| !self.contains(tag)) {
            self.hedges.pop_first();
        }
    }

    /// Stops the timer of an operation that goes on after its deadline.
    pub(crate) fn cancel_deadline(&mut self, at: MonoUs, tag: Tag) {
        self.deadlines.remove(&(at, tag));
    }

    /// The deadline of each operation, earliest first.
    pub(crate) fn deadlines(&self) -> &BTreeSet<(MonoUs, Tag)> {
        &self.deadlines
    }

    /// The number of operations that have not replied yet.
    pub(crate) fn unreplied(&self) -> usize {
        self.by_tag.len() - self.lingering
    }

    pub(crate) fn unreplied_bytes(&self) -> usize {
        self.unreplied_bytes
    }

    pub(crate) fn awaited(&self) -> usize {
        self.awaited
    }

    pub(crate) fn lingering(&self) -> usize {
        self.lingering
    }

    pub(crate) fn lingering_bytes(&self) -> usize {
        self.lingering_bytes
    }
}
