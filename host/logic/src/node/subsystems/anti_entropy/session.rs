//! Runs the comparisons that this node initiates: connects each session to the other owner and to the disk.

use super::window::{Exchange, long_round_trip_us};
use super::{AntiEntropy, Comparison, RemainingWork, SyncNeighbors, WaitingFor, lacks_plugin};
use crate::cluster::Tables;
use crate::index::digest::{Age, Range};
use crate::model::id::{Epoch, NodeId};
use crate::model::impossible::impossible;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::comparison::{Pair, SyncPurpose};
use crate::node::subsystems::tombstone_gc::TombstoneGc;
use crate::protocol::event::Effect;
use crate::protocol::exchange::{Found, SyncAnswer, SyncAsk, Work};
use crate::protocol::job::{CompareJob, Job};
use crate::protocol::message::{Message, Tag, WriteOutcome};
use crate::replica::sync::{CopyCursor, Session, SyncAction};
use alloc::collections::VecDeque;

/// The pause before a comparison asks for the digests again, in microseconds. Most writes reach all owners within it.
const RECHECK_PAUSE_US: u64 = 20_000;

impl Comparison {
    /// The rate at which this comparison's bytes are charged. It yields to clients, unless it restores a lost copy.
    fn rate(&self, view: &NodeView) -> u64 {
        let (state, limits, partition) = (&view.state, &view.limits, self.pair.0);
        let lacks_owner = |tables: Tables<'_>| !tables.old.iter().all(|owner| state.has_living(*owner));
        let restores_copy = self.purpose == Some(SyncPurpose::Fetch)
            && (state.rebuilds.doubts(view.me, partition)
                || state.source_tables(view.me, partition).into_iter().any(lacks_owner));
        view.pace.rate(limits.sync_bytes_per_second, if restores_copy { 100 } else { limits.background_percent_min })
    }
}

impl AntiEntropy {
    pub(super) fn start(&mut self, cx: &mut NodeContext<'_>, gc: &TombstoneGc, pair: Pair, demanded: Option<u8>) {
        // Postpone anti-entropy while this node lacks a resolver plugin. A comparison would only report that the
        // owners' plugins differ.
        if demanded.is_none() && cx.view.state.keyspaces.values().any(|keyspace| lacks_plugin(keyspace, cx.resolve)) {
            return self.reschedule(cx, pair);
        }
        let mut ages: VecDeque<Age> = Age::ALL.into();
        if demanded.is_none() && self.has_recent_write(cx, pair.0) {
            ages.pop_back();
        }
        self.next_age(cx, gc, pair, RemainingWork { ages, demanded, is_refused: false });
    }

    pub(super) fn next_age(
        &mut self,
        cx: &mut NodeContext<'_>,
        gc: &TombstoneGc,
        pair: Pair,
        mut remaining: RemainingWork,
    ) {
        let (Some(age), Some(&copies_min)) = (remaining.ages.pop_front(), self.pairs.get(&pair)) else {
            self.end_missed_write_repair(cx.view, cx.now.mono_us, pair, !remaining.is_refused);
            self.reschedule(cx, pair);
            return;
        };
        let Some(purged) = gc.comparable_epoch(cx.view, pair.0) else {
            self.end_missed_write_repair(cx.view, cx.now.mono_us, pair, false);
            self.reschedule(cx, pair);
            return;
        };
        let epoch = cx.view.state.epoch;
        let closed = Epoch(0);
        let range = Range { partition: pair.0, copies_min, epoch, age, purged, closed };
        self.start_session(cx, pair, range, remaining, None, None);
    }

    pub(super) fn start_session(
        &mut self,
        cx: &mut NodeContext<'_>,
        pair: Pair,
        range: Range,
        remaining: RemainingWork,
        purpose: Option<SyncPurpose>,
        copy: Option<CopyCursor>,
    ) {
        let tag = cx.serial.tag();
        let nonce = cx.serial.random_below(u64::MAX);
        let plugins_hash = Self::plugins_hash(cx.view, cx.resolve, range.copies_min);
        let bits = cx.view.state.partition_bits;
        let (session, turn) = Session::new(range, plugins_hash, nonce, cx.view.limits.sync_steps_max, bits);
        let session = if self.has_recent_write(cx, pair.0) { session.beside_writes() } else { session };
        let session = session.resuming(self.interrupted.get(&pair).cloned());
        let session = match purpose {
            Some(SyncPurpose::HandOver(_)) => session.push_only(),
            Some(SyncPurpose::Fetch) => session.copying(copy),
            Some(SyncPurpose::Gc(_) | SyncPurpose::Pack(_)) | None => session,
        };
        let comparison = Comparison {
            pair,
            remaining,
            purpose,
            session,
            missed: 0,
            waits: WaitingFor::Disk(0),
            deadline: cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000,
            answered_us: cx.now.mono_us,
            is_late: false,
        };
        self.running.insert(tag, comparison);
        // Every session begins by reading the local digests.
        let SyncAction::Work(work) = turn else { return impossible() };
        Self::start_read(cx, tag, work);
    }

    fn advance(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, tag: Tag, turn: SyncAction) {
        let Some(running) = self.running.get_mut(&tag) else { return };
        running.deadline = cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000;
        let range = running.session.range();
        match turn {
            SyncAction::Ask(ask) => {
                if self.budget.is_ready(cx.now.mono_us, cx.view.limits.sync_bytes_per_second) {
                    self.send_request(cx, tag, ask);
                } else {
                    running.waits = WaitingFor::Budget(ask);
                }
            }
            SyncAction::Work(work) => {
                running.waits = WaitingFor::Disk(0);
                Self::start_read(cx, tag, work);
            }
            SyncAction::Pause(work) => running.waits = WaitingFor::Writes(cx.now.mono_us + RECHECK_PAUSE_US, work),
            SyncAction::Merge(records) => {
                running.waits = WaitingFor::Disk(0);
                let (jobs, missed) = self.merge_records(cx, neighbors, tag, range, records);
                match self.running.get_mut(&tag) {
                    Some(running) if jobs > 0 => (running.waits, running.missed) = (WaitingFor::Disk(jobs), missed),
                    Some(running) => {
                        let turn = running.session.merged(missed);
                        self.advance(cx, neighbors, tag, turn);
                    }
                    None => {}
                }
            }
            SyncAction::Done(end) => self.finish(cx, neighbors, tag, end),
        }
    }

    pub(super) fn send_request(&mut self, cx: &mut NodeContext<'_>, tag: Tag, ask: SyncAsk) {
        let Some(running) = self.running.get_mut(&tag) else { return };
        self.budget.spend(cx.now.mono_us, ask.bytes(), running.rate(cx.view));
        running.deadline = cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000;
        running.waits = WaitingFor::Answer(ask.clone());
        let peer = running.pair.1;
        let ring_digest = cx.view.ring_digests.of(cx.view.state.epoch);
        cx.send(peer, Message::Sync { tag, ring_digest, ask });
    }

    pub(super) fn start_read(cx: &mut NodeContext<'_>, tag: Tag, work: Work) {
        let job = cx.new_job(JobFor::Sync(tag));
        let bytes_max = cx.view.limits.sync_message_bytes_max;
        cx.out.push(Effect::Disk(Job::Compare(CompareJob { job, work, bytes_max })));
    }

    /// Handles the other owner's response. Ignores a response that no comparison waits for.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        from: NodeId,
        tag: Tag,
        answer: SyncAnswer,
    ) {
        let comparisons = self.running.len();
        let Some(running) = self.running.get_mut(&tag).filter(|running| running.pair.1 == from) else {
            return;
        };
        if !matches!(running.waits, WaitingFor::Answer(_)) {
            return;
        }
        let WaitingFor::Answer(ask) = core::mem::replace(&mut running.waits, WaitingFor::Disk(0)) else {
            return impossible();
        };
        self.budget.spend(cx.now.mono_us, answer.bytes(), running.rate(cx.view));
        let took_us = cx.now.mono_us.saturating_sub(running.answered_us);
        running.answered_us = cx.now.mono_us;
        running.is_late = false;
        // Other answers are refusals, or announce records whose size is not known yet.
        if matches!(answer, SyncAnswer::Same | SyncAnswer::Records { .. })
            && let Some(round_trip_us) = long_round_trip_us(cx.view, from)
        {
            let exchange = Exchange { round_trip_us, took_us, bytes: ask.bytes() + answer.bytes() };
            self.window.observe(cx.now.mono_us, &cx.view.limits, comparisons, exchange);
        }
        let turn = running.session.answered(&ask, answer);
        self.retag(cx, neighbors, tag, turn);
    }

    /// Gives an anti-entropy session a new request id (tag), and runs the session's next step. A late or duplicate
    /// response has the old tag, and so matches no request.
    fn retag(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, tag: Tag, turn: SyncAction) {
        let next = cx.serial.tag();
        if let Some(running) = self.running.remove(&tag) {
            self.running.insert(next, running);
        }
        self.advance(cx, neighbors, next, turn);
    }

    /// Handles the result of a disk read for a comparison that this node initiated or serves.
    pub(crate) fn on_read(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        tag: Tag,
        found: Found,
    ) {
        if self.served.contains_key(&tag) {
            self.serve_found(cx, neighbors.acceptor, tag, found);
        } else if let Some(running) = self.running.get_mut(&tag) {
            self.budget.spend(cx.now.mono_us, found.unsent_bytes(), running.rate(cx.view));
            let turn = running.session.found(found);
            self.advance(cx, neighbors, tag, turn);
        }
    }

    /// Handles the result of storing one version that anti-entropy received from another owner.
    pub(crate) fn on_written(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        tag: Tag,
        outcome: &WriteOutcome,
    ) {
        if self.served.contains_key(&tag) {
            self.serve_written(cx, tag, outcome);
        } else if let Some(running) = self.running.get_mut(&tag)
            && let WaitingFor::Disk(left @ 1..) = &mut running.waits
        {
            running.missed += usize::from(!outcome.is_stored());
            *left -= 1;
            if *left == 0 {
                let turn = running.session.merged(core::mem::take(&mut running.missed));
                self.advance(cx, neighbors, tag, turn);
            }
        }
    }
}
