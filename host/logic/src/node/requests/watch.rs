//! Serves watches: long polls by which clients follow changes of keys ([`crate::protocol::watch`]).
//!
//! A watcher polls one owner of a partition. That owner keeps an in-memory log of recently changed keys. It reads those
//! keys from its own store, so the watcher gets the versions of a key in order.
//!
//! If the log does not reach back to the watcher's cursor, the owner rescans the watched keys (a *replay*). It reads
//! them from a quorum, and stores the versions that it lacks.
//!
//! A replay skips the versions up to the tombstone GC watermark saved in the cursor. The watcher has seen them all,
//! because no write that old can still arrive.

mod log;
mod expiries;

use super::dispatch::Route;
use crate::cluster::{Duty, State};
use crate::coordinator::list::Watched;
use crate::coordinator::quorum::QuorumOptions;
use crate::model::context::Context;
use crate::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::model::version::Version;
use crate::node::shared::jobs::JobFor;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::port::{Durability, Policy};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Refused, Tag, WriteOutcome};
use crate::protocol::page::{Listed, Listing, Span};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use crate::protocol::watch::{Cursor, LogPosition, Pass, Poll, Polled, REMERGE_MS_MAX, Since};
use crate::protocol::write::{Write, WriteOrigin};
use crate::replica;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use expiries::Expiries;
use log::{ChangeLog, Scope};

/// How long a node serves no watch requests after its store has refused a write. The other owners take over.
const STORE_PAUSE_US: u64 = 2_000_000;
/// The shortest pause before a watcher gets a key again whose siblings were not merged.
const REMERGE_MS_MIN: u64 = 1_000;
/// How often a node checks for partitions that are no longer watched.
const SWEEP_US: u64 = 1_000_000;

/// A node's state for serving watches.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    log: ChangeLog,
    expiries: Expiries,
    paused_until: MonoUs,
    sweep_at: MonoUs,
}

impl Watches {
    /// Stops serving watches for a while if `outcome` shows that this node's store failed a write. The other owners
    /// serve the watches meanwhile.
    pub(crate) const fn pause_if_refused(&mut self, now_us: MonoUs, outcome: &WriteOutcome) {
        if matches!(outcome, WriteOutcome::Refused(Refused::DiskFull | Refused::MemoryFull | Refused::Store)) {
            self.paused_until = now_us + STORE_PAUSE_US;
        }
    }
}

/// A watcher's request that waits for a change, or for the changed keys to be read.
#[derive(Debug)]
pub(crate) struct WatchOp {
    poll: Poll,
    reset: bool,
    /// Number of pending local writes that store versions this node lacked. The reply to this watch request waits for
    /// them, so that the watcher never gets an older version later.
    writes: usize,
    answer: Option<Polled>,
}

impl Node {
    /// Routes a watch request to the owner that the watcher last polled, as long as that owner is reachable.
    pub(crate) fn route_watch(&self, step: &Step<'_>, poll: &Poll, is_forwarded: bool) -> Result<Route, OpError> {
        let owners = self.view.owners(poll.span.place(), Reach::Own).read;
        let is_other = |node: NodeId| {
            let is_owner = node != self.view.me && owners.contains(&node);
            is_owner && self.view.is_reachable(node) && !self.view.misses_writes(node, poll.span.place())
        };
        let follows_other = poll.cursor.source.is_some_and(|source| is_other(source.node));
        match (self.serves_watch(step, &poll.span), is_forwarded) {
            (true, _) if is_forwarded || !follows_other => Ok(Route::Local),
            (_, false) => Ok(Route::Forward(poll.span.place())),
            (_, true) => Err(OpError::NoOwner),
        }
    }

    /// Serves a watch request: waits until a watched key changes, or reads the next page of changes.
    pub(crate) fn start_watch(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: &Request,
        poll: &Poll,
    ) -> Result<(), OpError> {
        self.watches.log.open(&poll.span, step.now.mono_us);
        let mut op = WatchOp { poll: Poll::clone(poll), reset: false, writes: 0, answer: None };
        match (self.has_changes(poll), poll.waits) {
            (true, true) => self.reply(step, waiter, Ok(Polled::empty(op.poll.cursor, true).into())),
            (false, false) => {
                let cursor = self.cursor_at_head(&poll.span);
                self.reply(step, waiter, Ok(Polled::empty(cursor, false).into()));
            }
            (false, true) => {
                if self.watches.log.waiting() >= self.view.limits.watched_partitions_max {
                    return Err(self.busy());
                }
                // Wait for a change only until halfway to the request's deadline. If another node forwarded the
                // request, the reply then arrives before that node times out.
                let tag = self.next_tag();
                let deadline = step.now.mono_us.midpoint(deadline);
                self.watches.log.wait(tag, poll.span.clone());
                self.ops.insert(tag, Op { waiter, deadline, bytes: 0, kind: OpKind::Watch(Box::new(op)) });
            }
            (true, false) => {
                let (listing, watched) = self.next_page(&mut op);
                let quorum = matches!(watched, Watched::Keys(_)).then_some(1);
                let list = self
                    .list_op(step.now.mono_us, listing, QuorumOptions { quorum, ..QuorumOptions::default() })?
                    .watching(watched)
                    .filtering(request.filter.clone());
                let kind = OpKind::List(Box::new(list.began((step.now.mono_us, self.view.state.epoch))));
                let tag = self.next_tag();
                self.ops.insert(tag, Op { waiter, deadline, bytes: 0, kind: OpKind::Watch(Box::new(op)) });
                self.begin_list(step, Op { waiter: Waiter::Watch(tag), deadline, bytes: 0, kind });
            }
        }
        Ok(())
    }

    /// Whether this node can serve a watch: it owns the keys, its store works, and it reaches R owners.
    fn serves_watch(&self, step: &Step<'_>, span: &Span) -> bool {
        let assigned = self.view.owners(span.place(), Reach::Own);
        let reached = assigned.read.iter().filter(|owner| self.view.is_reachable(**owner)).count();
        let is_trusted = self.view.may_in(span.partition, Duty::Represent)
            && self.gc.knows_purged()
            && self.view.state.has_living(self.view.me);
        let store_works = step.now.mono_us >= self.watches.paused_until
            && !self.span_may_lack_writes(span)
            && !self.view.misses_writes(self.view.me, span.place());
        is_trusted && store_works && assigned.read.contains(&self.view.me) && reached >= usize::from(assigned.r)
    }

    /// Answers the watchers that wait for a stalled disk. Their next request goes to another owner.
    pub(crate) fn end_stalled_watches(&mut self, step: &mut Step<'_>) {
        if !self.view.is_disk_stalled() || self.watches.log.waiting() == 0 {
            return;
        }
        let waits_in_vain = |op: &Op| match &op.kind {
            OpKind::Watch(op) => op.poll.waits && self.view.misses_writes(self.view.me, op.poll.span.place()),
            _ => false,
        };
        let tags = self.ops.tags_where(waits_in_vain);
        for tag in tags {
            self.watch_timed_out(step, tag);
        }
    }

    /// The sequence number up to which a watcher has read this node's change log. `None` if the watcher's cursor is
    /// from another node, or from before this node restarted.
    fn position(&self, cursor: &Cursor) -> Option<u64> {
        let is_ours = |source: &LogPosition| source.node == self.view.me && source.incarnation == self.view.incarnation;
        cursor.source.filter(is_ours).map(|source| source.position)
    }

    fn source(&self, position: u64) -> LogPosition {
        LogPosition { node: self.view.me, incarnation: self.view.incarnation, position }
    }

    /// The cursor of a watcher that has received every change that this node has stored.
    fn cursor_at_head(&self, span: &Span) -> Cursor {
        let since = Since::Watermark(self.view.state.watermark(span.partition).epoch);
        Cursor { since, source: Some(self.source(self.watches.log.head())), pass: None }
    }

    fn has_changes(&self, Poll { span, cursor, .. }: &Poll) -> bool {
        let entries = self.position(cursor).and_then(|position| self.watches.log.since(span, position));
        let is_current = cursor.pass.is_none() && entries.is_some_and(|mut entries| entries.next().is_none());
        !is_current && cursor.since != Since::Now
    }

    /// Whether the watcher may hold a value of which no owner has a trace: GC has purged its delete, or it was lost.
    fn needs_reset(&self, span: &Span, since: Since) -> bool {
        let purged = self.view.state.watermark(span.partition).epoch.max(self.gc.purged(span.partition).epoch);
        let lost = self.view.state.copies_lost_in(span.keyspace);
        matches!(since, Since::Watermark(epoch) if epoch < purged.max(lost))
    }

    /// Chooses the next page of changes to read for a watcher: keys from the change log, or a rescan of all watched
    /// keys.
    fn next_page(&self, op: &mut WatchOp) -> (Listing, Watched) {
        let watched = self.logged_keys(&mut op.poll).map_or_else(|| self.replay(op), Watched::Keys);
        let Poll { span, show, cursor, .. } = &op.poll;
        let from = cursor.pass.as_ref().map(|pass| Bytes::copy_from_slice(&pass.from)).unwrap_or_default();
        let span = Span { start: from.max(span.start.clone()), ..span.clone() };
        let scans = !matches!(watched, Watched::Keys(_));
        (Listing { span, show: *show, limit: self.view.limits.page_records_max, scans }, watched)
    }

    /// The next changed keys to send to a watcher, taken from the change log and sorted. `None` if the watcher must
    /// rescan all watched keys instead.
    fn logged_keys(&self, Poll { span, cursor, .. }: &mut Poll) -> Option<Vec<Bytes>> {
        let log = &self.watches.log;
        let position = self.position(cursor)?;
        let keys_max = self.view.limits.page_records_max as usize;
        let left_over = log.since(span, position)?.nth(keys_max);
        let pass = cursor.pass.get_or_insert_with(|| match left_over {
            Some(entry) => Pass { from: Vec::new(), upto: Some(entry.position), then: cursor.since },
            None => Pass { from: Vec::new(), upto: Some(log.head()), then: self.cursor_at_head(span).since },
        });
        let upto = pass.upto?;
        let entries = log.since(span, position)?.take_while(|entry| entry.position < upto);
        let keys: BTreeSet<&Bytes> = entries.map(|entry| &entry.engine_key).collect();
        Some(keys.into_iter().cloned().collect())
    }

    /// Starts or continues a rescan of all watched keys. An overflow of the change log does not restart the rescan, so
    /// a slow watcher still makes progress.
    fn replay(&self, op: &mut WatchOp) -> Watched {
        let Poll { span, cursor, .. } = &mut op.poll;
        let needs_reset = self.needs_reset(span, cursor.since);
        let is_replaying = self.position(cursor).is_some() && cursor.pass.as_ref().is_some_and(|p| p.upto.is_none());
        if needs_reset || !is_replaying {
            // Note the change log's position before the rescan starts. The watcher later gets concurrent writes from
            // the log, starting at this position.
            let head = self.cursor_at_head(span);
            let pass = Some(Pass { from: Vec::new(), upto: None, then: head.since });
            *cursor = Cursor { since: if needs_reset { Since::Ever } else { cursor.since }, pass, ..head };
            op.reset = cursor.since == Since::Ever;
        }
        match cursor.since {
            Since::Watermark(epoch) => Watched::After(epoch),
            Since::Now | Since::Ever => Watched::Existing,
        }
    }

    /// Stores the versions that this node lacks and that a watch request found on other owners. Otherwise a delayed
    /// write could later show the watcher an old version after a newer one.
    pub(crate) fn catch_up(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        policy: Policy,
        key: &Key,
        held: &[(NodeId, Record)],
    ) {
        let merged = replica::merge(step.resolve, policy, held.iter().map(|(_, record)| record.clone()));
        let own = held.iter().find(|(owner, _)| *owner == self.view.me).map(|(_, record)| record);
        let missing: Vec<_> = merged.versions().iter().filter(|v| !own.is_some_and(|own| own.holds(v))).collect();
        let place = self.view.place_of(key);
        let mut required_dots = Vec::new();
        for version in &missing {
            // Storing a version below the GC watermark could resurrect a deleted value. Answer `Busy` instead, so that
            // the client retries until anti-entropy has reconciled the key.
            if self.store_refusal(place).is_some()
                || self.gc.is_closed(&self.view, place.1, version, policy.kind.is_causal())
            {
                return self.reject_busy(step, tag);
            }
            let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get_mut(&tag) else { return };
            op.writes += 1;
            let write =
                Write::new(key.clone(), (*version).clone(), Context::default(), WriteOrigin::Repair, Durability::Os);
            let mut job = WriteJob::new(self.new_job(JobFor::Watch(tag)), write, policy);
            // Only the last of these writes deletes the superseded versions, because they must stay until all new
            // versions are stored.
            if required_dots.len() + 1 == missing.len() && !merged.superseded().is_empty() {
                job.write.superseded = merged.superseded().clone();
                job.required_dots = required_dots.clone();
            }
            required_dots.push(version.dot);
            self.write_local(step, job);
        }
    }

    /// Handles the outcome of a local write started by [`Self::catch_up`]. Such writes bring this node's store up to
    /// date before it answers a watch request.
    pub(crate) fn caught_up(&mut self, step: &mut Step<'_>, tag: Tag, outcome: &WriteOutcome) {
        let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get_mut(&tag) else { return };
        op.writes -= 1;
        if outcome.is_stored() { self.answer_poll(step, tag) } else { self.reject_busy(step, tag) }
    }

    /// Advances a watcher's cursor after a page of changes was read, and sends the page to the watcher.
    pub(crate) fn watch_listed(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get(&tag) else { return };
        let Ok(Answer::Listed { found, rest, read_bytes, .. }) = reply else { return self.finish(step, tag, reply) };
        let mut next = op.poll.clone();
        let reset = op.reset;
        let Some(pass) = next.cursor.pass.take() else { return };
        let replays = pass.upto.is_none();
        if replays && self.needs_reset(&next.span, next.cursor.since) {
            return self.finish(step, tag, Ok(Polled::empty(Cursor::new(true), true).into()));
        }
        if let Some(rest) = rest {
            next.cursor.pass = Some(Pass { from: rest.to_vec(), ..pass });
        } else {
            next.cursor.since = pass.then;
            next.cursor.source = pass.upto.map(|upto| self.source(upto)).or(next.cursor.source);
        }
        let more = self.has_changes(&next);
        let replayed_bytes = if replays { read_bytes } else { 0 };
        if let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get_mut(&tag) {
            op.answer = Some(Polled { changes: found, cursor: next.cursor, reset, more, replayed_bytes });
        }
        self.answer_poll(step, tag);
    }

    fn answer_poll(&mut self, step: &mut Step<'_>, tag: Tag) {
        if let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get_mut(&tag)
            && op.writes == 0
            && let Some(answer) = op.answer.take()
        {
            self.finish(step, tag, Ok(answer.into()));
        }
    }

    /// Appends a changed key to the change log, and answers the watch requests that waited for that key.
    pub(crate) fn log_change(&mut self, step: &mut Step<'_>, key: &Key) {
        if self.watches.log.is_idle() {
            return;
        }
        for scope in Scope::around(key.keyspace, key.place(self.view.state.partition_bits)) {
            if self.watches.log.records(scope) {
                self.log_change_in(step, scope, key);
            }
        }
    }

    fn log_change_in(&mut self, step: &mut Step<'_>, scope: Scope, key: &Key) {
        let source = Some(self.source(self.watches.log.head()));
        let engine_key = key.engine_key(self.view.state.partition_bits).into();
        for tag in self.watches.log.push(scope, engine_key, self.view.limits.change_log_bytes_max) {
            let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get(&tag) else { continue };
            let cursor = Cursor { source, ..self.cursor_at_head(&op.poll.span) };
            self.finish(step, tag, Ok(Polled::empty(cursor, true).into()));
        }
    }

    /// Ends a watch request at its deadline: no change arrived, or reading the changes took too long.
    pub(crate) fn watch_timed_out(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Watch(op), .. }) = self.ops.get(&tag) else { return };
        if !op.poll.waits {
            return self.reject_busy(step, tag);
        }
        let cursor = self.cursor_at_head(&op.poll.span);
        self.watches.log.stop_waiting(tag, &op.poll.span);
        self.finish(step, tag, Ok(Polled::empty(cursor, false).into()));
    }

    /// Fails the watch requests for partitions that this node has lost, and for keyspaces that were dropped or may
    /// have lost writes since the state `before`. Their watchers then need a replay.
    pub(crate) fn end_lost_watches(&mut self, step: &mut Step<'_>, before: &State) {
        let (state, me) = (Arc::clone(&self.view.state), self.view.me);
        self.force_replays(step, |(keyspace, partition)| {
            !state.keyspaces.contains_key(&keyspace)
                || !state.owners_of(partition, keyspace).read.contains(&me)
                || state.copies_lost_in(keyspace) != before.copies_lost_in(keyspace)
        });
    }

    /// Discards the change logs of some partitions, and fails their watch requests.
    fn force_replays(&mut self, step: &mut Step<'_>, is_lost: impl Fn((KeyspaceId, PartitionId)) -> bool + Copy) {
        if !self.watches.log.close(is_lost) {
            return;
        }
        let polls_lost = |op: &Op| matches!(&op.kind, OpKind::Watch(op) if is_lost(op.poll.span.place()));
        let tags = self.ops.tags_where(polls_lost);
        for tag in tags {
            self.finish(step, tag, Err(OpError::NoOwner));
        }
    }

    /// Notes that a watcher gets the merged value of `siblings`, which changes when the first of them expires.
    pub(crate) fn note_merged_for_watch(&mut self, key: &Key, siblings: &[Version]) {
        let ends = || siblings.iter().filter(|version| !version.is_tombstone()).map(|version| version.expires_ms);
        if let Some(first_ms) = ends().filter(|ms| *ms > 0).min().filter(|first| ends().any(|ms| ms != *first)) {
            self.watches.expiries.add(first_ms, key, self.view.place_of(key));
        }
    }

    /// Notes that a watcher gets siblings because their resolver has failed, and so must get the key again. The pause
    /// is their age, so it doubles while the resolver keeps failing.
    pub(crate) fn note_unmerged_for_watch(&mut self, Listed { key, versions, .. }: &Listed, wall_ms: u64) {
        let written_ms = versions.iter().map(|version| version.written.ms()).max().unwrap_or_default();
        let pause_ms = wall_ms.saturating_sub(written_ms).clamp(REMERGE_MS_MIN, REMERGE_MS_MAX);
        self.watches.expiries.add_retry(wall_ms + pause_ms, key, self.view.place_of(key));
    }

    /// Reports the merged values of which a sibling has expired. Stops logging the changes of partitions that no
    /// watcher has polled within the maximum request deadline.
    pub(crate) fn watch_tick(&mut self, step: &mut Step<'_>) {
        if !self.watches.expiries.is_empty() {
            let (keys, places) = self.watches.expiries.take_due(self.view.time_passed(step.now).unix_ms());
            keys.iter().for_each(|key| self.log_change(step, key));
            self.force_replays(step, |place| places.contains(&place));
        }
        let now_us = step.now.mono_us;
        if now_us >= self.watches.sweep_at {
            self.watches.sweep_at = now_us + SWEEP_US;
            self.watches.log.close_unpolled(now_us.saturating_sub(self.view.limits.deadline_max_ms * 1_000));
        }
    }
}
