//! Decides the fate of the records that a rebuild has [withheld](crate::salvage::withheld) in a partition.
//!
//! They are discarded once this node has compared the partition with a
//! [whole owner](crate::cluster::State::whole_owners). If the last one is lost before that, they may be the last
//! copies, and are merged back. Until one of these has happened in each keyspace, no other node may fetch the
//! partition from this one: it would count as complete without them.

use super::{Incoming, JobPurpose, MoveNeighbors, Moves};
use crate::model::id::{KeyspaceId, NodeId, PartitionId};
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::view::NodeView;
use crate::protocol::job::{JobId, MoveOutcome, MoveWork};
use crate::replica::moves::{MoveDirection, MoveError, Phase};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Debug, Default)]
pub(super) struct Revival {
    /// The keyspaces whose withheld records are merged back.
    revived: BTreeSet<KeyspaceId>,
    pub(super) is_discarded: bool,
    pass: Option<Pass>,
}

/// One pass over the withheld records of a partition.
#[derive(Debug)]
struct Pass {
    /// The keyspaces whose records it merges back. Without any, it discards all records.
    keyspaces: BTreeSet<KeyspaceId>,
    /// The job for the current page, and the last key of that page.
    job: JobId,
    last: Bytes,
    /// The writes of that page that have not ended.
    writes: usize,
}

impl Incoming {
    /// The keyspaces whose withheld records must be merged back now, and the whole owners that can decide the
    /// others.
    pub(super) fn undecided(&self, view: &NodeView, partition: PartitionId) -> (BTreeSet<KeyspaceId>, Vec<NodeId>) {
        let (state, mut orphans, mut sources) = (&view.state, BTreeSet::new(), BTreeSet::new());
        let is_open = |(id, copies): &(KeyspaceId, u8)| {
            !self.revival.revived.contains(id) && state.holds(view.me, partition, *copies)
        };
        let may_have_withheld =
            state.rebuilds.doubts(view.me, partition) && state.unmerged(partition).all(|one| one != view.me);
        if !may_have_withheld || self.revival.is_discarded {
            return (BTreeSet::new(), Vec::new());
        }
        for (id, _) in state.all_copies_max().filter(is_open) {
            let has_decided = |owner: &NodeId| {
                let was_complete = self.compared.get(owner);
                was_complete.is_some_and(|was_complete| *was_complete || state.is_whole_survivor(*owner, partition, id))
            };
            if state.owners_of(partition, id).old.iter().any(has_decided) {
                continue;
            }
            let whole = Vec::from_iter(state.whole_owners(partition, id));
            orphans.extend(whole.is_empty().then_some(id));
            sources.extend(whole);
        }
        (orphans, Vec::from_iter(sources))
    }
}

impl Moves {
    /// Whether this node may have records of the partition that a comparison would not show.
    pub(crate) fn may_withhold(&self, view: &NodeView, partition: PartitionId) -> bool {
        let is_decided = |one: &Incoming| one.undecided(view, partition) == Default::default();
        view.state.rebuilds.doubts(view.me, partition) && !self.incoming.get(&partition).is_some_and(is_decided)
    }

    pub(super) fn revive(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId, keyspaces: BTreeSet<KeyspaceId>) {
        self.next_page(cx, partition, keyspaces, Bytes::new());
    }

    pub(super) fn discard(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId) {
        self.next_page(cx, partition, BTreeSet::new(), Bytes::new());
    }

    fn next_page(
        &mut self,
        cx: &mut NodeContext<'_>,
        partition: PartitionId,
        keyspaces: BTreeSet<KeyspaceId>,
        after: Bytes,
    ) {
        let work = match keyspaces.is_empty() {
            true => MoveWork::DiscardWithheld { partition, after },
            false => MoveWork::ReadWithheld { partition, after },
        };
        let job = self.start_job(cx, JobPurpose::Withheld(partition), work);
        if let Some(one) = self.incoming.get_mut(&partition) {
            one.progress.phase = Phase::Flushing;
            one.revival.pass = Some(Pass { keyspaces, job, last: Bytes::new(), writes: 0 });
        }
    }

    pub(super) fn on_withheld(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn MoveNeighbors,
        partition: PartitionId,
        job: JobId,
        outcome: MoveOutcome,
    ) {
        let Some(one) = self.incoming.get_mut(&partition) else { return };
        let Some(mut pass) = one.revival.pass.take_if(|pass| pass.job == job) else { return };
        let (records, last) = match outcome {
            MoveOutcome::Withheld { records, last: Some(last) } => (records, last),
            MoveOutcome::Withheld { .. } => {
                one.revival.is_discarded = pass.keyspaces.is_empty();
                one.revival.revived.append(&mut pass.keyspaces);
                (one.progress.phase, one.progress.at) = (Phase::Waiting, cx.now.mono_us);
                return;
            }
            _ => return self.fail_pass(cx, partition),
        };
        for (key, record) in records.into_iter().filter(|(key, _)| pass.keyspaces.contains(&key.keyspace)) {
            match neighbors.merge(cx, self, JobFor::Revival(job), &key, record) {
                Some(writes) => pass.writes += writes,
                None => return self.fail_pass(cx, partition),
            }
        }
        match self.incoming.get_mut(&partition) {
            Some(one) if pass.writes > 0 => one.revival.pass = Some(Pass { last, ..pass }),
            _ => self.next_page(cx, partition, pass.keyspaces, last),
        }
    }

    /// Handles the end of a write of the page that the job `read` has read.
    pub(crate) fn on_revived(&mut self, cx: &mut NodeContext<'_>, read: JobId, is_stored: bool) {
        let is_current = |one: &Incoming| one.revival.pass.as_ref().is_some_and(|pass| pass.job == read);
        let Some((&partition, one)) = self.incoming.iter_mut().find(|(_, one)| is_current(one)) else { return };
        one.revival.pass.iter_mut().for_each(|pass| pass.writes -= 1);
        match one.revival.pass.take_if(|pass| pass.writes == 0 || !is_stored) {
            Some(pass) if is_stored => self.next_page(cx, partition, pass.keyspaces, pass.last),
            Some(_) => self.fail_pass(cx, partition),
            None => {}
        }
    }

    /// Lets the pass begin again later.
    fn fail_pass(&mut self, cx: &NodeContext<'_>, partition: PartitionId) {
        self.postpone(cx.view, cx.now.mono_us, partition, MoveDirection::In, Some(MoveError::Store));
    }
}
