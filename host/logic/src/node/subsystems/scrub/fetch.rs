//! Restores a damaged record: reads it from all other owners, and stores the merged result.

use super::{Action, Scrubber};
use crate::cluster::{Entry, RebuildChange};
use crate::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::port::Resolve;
use crate::protocol::event::Effect;
use crate::protocol::job::ScrubWork;
use crate::protocol::message::{ReadOutcome, Refused, Tag};
use crate::replica;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Maximum number of damaged records that are fetched concurrently.
pub(super) const FETCHES_MAX: usize = 8;

/// A running request to the other owners for their copies of a record that is damaged on this node.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) key: Key,
    /// Owners that have not answered yet.
    unanswered: BTreeSet<NodeId>,
    /// The copies of the damaged record that the other owners have returned.
    found: Vec<Record>,
    /// Whether an owner that stores the whole partition has answered. An owner that is still fetching the partition
    /// can't prove that the record does not exist.
    is_reliable: bool,
    /// Whether such an owner could read its copy, or knows that it has none.
    has_intact_copy: bool,
    /// Whether an owner has answered that it rebuilds the partition.
    has_rebuilding_owner: bool,
    /// The owners whose copies are damaged, this node among them.
    damaged: Vec<NodeId>,
    /// When this node stops waiting for the other owners' copies of the damaged record.
    pub(super) deadline: MonoUs,
}

/// An owner's response to a request for its copy of a damaged record.
#[derive(Debug)]
pub(super) struct FetchAnswer {
    pub(super) tag: Tag,
    pub(super) from: NodeId,
    pub(super) outcome: ReadOutcome,
}

impl Scrubber {
    /// Whether `tag` is the id of a pending request to other owners for their copies of a corrupt record.
    pub(crate) fn is_fetching(&self, tag: Tag) -> bool {
        self.fetches.contains_key(&tag)
    }

    /// The requests for copies of damaged records that `peer` has not answered.
    pub(super) fn unanswered_by(&self, peer: NodeId) -> impl Iterator<Item = (Tag, &Key)> {
        let waits = move |(_, fetch): &(&Tag, &Fetch)| fetch.unanswered.contains(&peer);
        self.fetches.iter().filter(waits).map(|(tag, fetch)| (*tag, &fetch.key))
    }

    /// Starts to fetch the first queued damaged record from the other owners.
    pub(super) fn start_fetch(&mut self, cx: &mut NodeContext<'_>) -> Option<Action> {
        let key = self.damaged.pop_front()?.key;
        if cx.view.state.is_dropped(key.keyspace) {
            // The keyspace was dropped, so no owner has the record.
            return Some(self.disk_job(cx, ScrubWork::Restore { key, record: Record::default() }));
        }
        let partition = key.place(cx.view.state.partition_bits).partition;
        let owners = cx.view.state.owners_of(partition, key.keyspace).all();
        // Skip owners that were declared dead. Waiting for one would deadlock, because the partition move that replaces
        // it waits for this repair.
        let can_answer = |owner: &NodeId| *owner != cx.view.me && cx.view.state.has_living(*owner);
        let others: BTreeSet<NodeId> = owners.iter().copied().filter(can_answer).collect();
        if !owners.contains(&cx.view.me) {
            let copies = cx.view.state.copies_max(key.keyspace);
            return (copies > 0).then_some(Action::HandOver { partition, copies });
        }
        // No other owner can supply a copy, so the record stays damaged. Reads report the damage until the next write
        // replaces the record.
        if others.is_empty() {
            return None;
        }
        if !others.iter().all(|owner| cx.view.is_linked(*owner)) {
            self.fetch_later(cx, key);
            return None;
        }
        let tag = cx.serial.tag();
        let deadline = cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000;
        let fetch = Fetch {
            key: key.clone(),
            unanswered: others.clone(),
            found: Vec::new(),
            is_reliable: false,
            has_intact_copy: false,
            has_rebuilding_owner: false,
            damaged: alloc::vec![cx.view.me],
            deadline,
        };
        self.fetches.insert(tag, fetch);
        Some(Action::Fetch { tag, owners: others, key })
    }

    /// Aborts the fetch of a damaged record from the other owners, and retries after a pause.
    pub(super) fn give_up_fetch(&mut self, cx: &NodeContext<'_>, tag: Tag) {
        if let Some(fetch) = self.fetches.remove(&tag) {
            self.fetch_later(cx, fetch.key);
        }
    }

    /// Proposes a loss if the owners with `damaged` records cause one that the cluster has not recorded yet.
    pub(super) fn report_if_lost(
        cx: &mut NodeContext<'_>,
        (keyspace, partition): (KeyspaceId, PartitionId),
        damaged: &[NodeId],
    ) -> bool {
        let is_lost = cx.view.state.needs_loss_for((keyspace, partition), damaged);
        if is_lost {
            let change = RebuildChange::LostRecord { node: cx.view.me, keyspace, partition };
            cx.out.push(Effect::Propose { entry: Entry::Rebuild { change } });
        }
        is_lost
    }

    fn fetch_later(&mut self, cx: &NodeContext<'_>, key: Key) {
        self.add_damaged(key, cx.now.mono_us + cx.view.limits.hint_retry_ms * 1_000);
    }

    /// Handles an owner's response to a request for its copy of a corrupt record. After the last response, returns the
    /// action that replaces the corrupt record on disk.
    pub(super) fn fetch_answered(
        &mut self,
        cx: &mut NodeContext<'_>,
        resolve: &dyn Resolve,
        answer: FetchAnswer,
    ) -> Option<Action> {
        let FetchAnswer { tag, from, outcome } = answer;
        let fetch = self.fetches.get_mut(&tag)?;
        let partition = fetch.key.place(cx.view.state.partition_bits).partition;
        let serves_reads = cx.view.state.owners_of(partition, fetch.key.keyspace).read.contains(&from);
        match outcome {
            ReadOutcome::Record(record) if fetch.unanswered.remove(&from) => {
                fetch.is_reliable |= serves_reads;
                fetch.has_intact_copy |= serves_reads;
                fetch.found.push(record);
            }
            // The responding owner's copy of the record is damaged too, or its rebuild waits for this repair. The
            // comparison that follows a repair brings what that owner has.
            ReadOutcome::Refused(refused @ (Refused::DamagedRecord | Refused::Rebuilding)) => {
                fetch.is_reliable |= serves_reads;
                fetch.has_rebuilding_owner |= refused == Refused::Rebuilding;
                fetch.unanswered.remove(&from);
                fetch.damaged.push(from);
            }
            ReadOutcome::Record(_) | ReadOutcome::Digest(_) => {}
            ReadOutcome::Refused(_) | ReadOutcome::StaleEpoch { .. } => {
                self.give_up_fetch(cx, tag);
                return None;
            }
        }
        if !fetch.unanswered.is_empty() {
            return None;
        }
        // A rebuilding owner may withhold the last readable copy, and would discard it after a comparison with this
        // node. It serves that copy only if this node stops counting as complete too.
        if fetch.has_rebuilding_owner && !fetch.has_intact_copy {
            self.stats.needs_rebuild = true;
            self.give_up_fetch(cx, tag);
            return None;
        }
        if Self::report_if_lost(cx, (fetch.key.keyspace, partition), &fetch.damaged) {
            self.give_up_fetch(cx, tag);
            return None;
        }
        let policy = cx.view.state.keyspaces.get(&fetch.key.keyspace)?.policy();
        let Fetch { key, found, is_reliable, .. } = self.fetches.remove(&tag)?;
        let record = replica::merge(resolve, policy, found);
        // Replace the damaged record with the other owners' copy. Trust "no such key" only from an owner that has the
        // whole partition. Otherwise the record stays unreadable until a later scrub repairs it.
        let may_replace = is_reliable || !record.is_empty();
        may_replace.then(|| self.disk_job(cx, ScrubWork::Restore { key, record }))
    }
}
