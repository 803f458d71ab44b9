//! Keeps the values that Paxos has not chosen out of a backup.
//!
//! An owner may store a proposal that a later round drops, and whose client is told that its condition has failed. So a
//! linearizable read checks each record above the GC watermark, and its answer replaces a record that differs.
//! It also replaces each record on which transactions keep something, so no backup has an intent.

use crate::model::id::Key;
use crate::model::impossible::impossible;
use crate::model::record::{FORMAT_HOLDS, Record};
use crate::model::time::MonoUs;
use crate::model::trail::Trail;
use crate::model::version::Version;
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::job::Sight;
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::pack::{Pack, Packed};
use crate::protocol::request::Request;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Debug)]
pub(super) struct Confirming {
    page: Packed,
    /// The indexes of the records for which no read has begun.
    unread: VecDeque<usize>,
    running: usize,
    /// From this time on, the page ends before its first unread record.
    until: MonoUs,
}

impl Node {
    /// Answers a backup's request with `page`, once its records are confirmed.
    pub(super) fn confirm_page(&mut self, step: &mut Step<'_>, tag: Tag, page: Packed) {
        let Some(Op { kind: OpKind::Pack(op), .. }) = self.ops.get(&tag) else { return impossible() };
        let unread = self.unconfirmed_records(&op.pack, &page);
        let Some(Op { deadline, kind: OpKind::Pack(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        op.confirming = Some(Confirming { page, unread, running: 0, until: step.now.mono_us.midpoint(*deadline) });
        self.confirm_next_records(step, tag);
    }

    fn unconfirmed_records(&self, Pack { span, without_regions, .. }: &Pack, page: &Packed) -> VecDeque<usize> {
        let state = &self.view.state;
        let owners = state.owners_of(span.partition, span.keyspace);
        // Once a majority was declared dead, no read can succeed, and the records of the survivors are all there is.
        let has_majority = owners.read.iter().filter(|owner| state.has_living(**owner)).count() >= owners.r.into();
        let can_read = has_majority && without_regions.is_empty();
        if !can_read || !self.view.keyspace(span.keyspace).is_ok_and(|keyspace| keyspace.is_linearizable()) {
            return VecDeque::new();
        }
        let confirmed = state.watermark(span.partition).epoch;
        let is_recent = |at: &usize| {
            version_of(&page.records[*at].1)
                .is_some_and(|version| version.epoch > confirmed || !version.holds().is_empty())
        };
        (0..page.records.len()).filter(is_recent).collect()
    }

    /// Starts the next reads of a page if none is running, or else answers with it.
    pub(super) fn confirm_next_records(&mut self, step: &mut Step<'_>, tag: Tag) {
        let free = self.confirming_reads_max();
        let Some(Op { deadline, kind: OpKind::Pack(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        let Some(Confirming { page, unread, running: running @ 0, until }) = &mut op.confirming else { return };
        if unread.is_empty() || step.now.mono_us > *until {
            let mut page = core::mem::take(page);
            if let Some(first) = unread.front() {
                page.rest = page.records.drain(*first..).next().map(|(key, _)| key);
            }
            if let Err(error) = replace_unconfirmed(&mut page, &op.pack) {
                return self.finish(step, tag, Err(error));
            }
            page.records.retain(|(_, record)| !record.is_empty());
            return self.answer_pack(step, tag, page);
        }
        let key_of = |record: usize| Some((record, Key::from_engine_key(&page.records[record].0)?));
        let reads: Vec<(usize, Key)> = unread.drain(..free.min(unread.len())).filter_map(key_of).collect();
        *running = reads.len();
        let deadline = *deadline;
        for (record, key) in reads {
            let (waiter, get) = (Waiter::Pack { page: tag, record }, Request::new(Operation::Get { key: key.clone() }));
            if let Err(error) = self.start_linearizable(step, (waiter, deadline), get, key) {
                return self.reply(step, waiter, Err(error));
            }
        }
    }

    /// What the reads for the backup's request `tag` see of transactions.
    pub(crate) fn sight_of_pack(&self, tag: Tag) -> Sight {
        let Some(Op { kind: OpKind::Pack(op), .. }) = self.ops.get(&tag) else { return Sight::Latest };
        op.pack.snapshot.map_or(Sight::Latest, Sight::Snapshot)
    }

    /// Handles the answer to the linearizable read for one record of a page.
    pub(crate) fn on_record_confirmed(&mut self, step: &mut Step<'_>, tag: Tag, record: usize, reply: Reply) {
        let now_ms = self.view.time_passed(step.now).unix_ms();
        let Ok(Answer::Found { mut versions, .. }) = reply else { return self.finish(step, tag, reply) };
        let Some(Op { kind: OpKind::Pack(op), .. }) = self.ops.get_mut(&tag) else { return };
        let Some(Confirming { page, running, .. }) = &mut op.confirming else { return impossible() };
        let (chosen, stored) = (versions.pop(), &mut page.records[record].1);
        let packed = version_of(stored).filter(|version| !version.is_absent(now_ms));
        let differs = packed.as_ref().map(Version::revision) != chosen.as_ref().map(Version::revision);
        if differs || stored.first() == Some(&FORMAT_HOLDS) {
            *stored = stand_in(chosen);
        }
        *running -= 1;
        if *running == 0 {
            // The timer starts the next reads, because these may have ended within the call that has started them.
            self.ops.hedges.insert((step.now.mono_us, tag));
        }
    }
}

/// Replaces the records with holds that no read could confirm, because their owners have no majority.
///
/// # Errors
/// If only a majority can tell whether a transaction belongs to the backup's snapshot.
fn replace_unconfirmed(page: &mut Packed, Pack { snapshot, span, .. }: &Pack) -> Result<(), OpError> {
    for (_, record) in page.records.iter_mut().filter(|(_, record)| record.first() == Some(&FORMAT_HOLDS)) {
        let mut version = version_of(record);
        if let (Some(snapshot), Some(stored)) = (*snapshot, version.clone()) {
            let holds = stored.holds();
            let has_open_intent = holds.intent.as_ref().is_some_and(|intent| intent.may_write_into(snapshot));
            if let Some(saved) = holds.saved_for(snapshot) {
                version = version.and_then(|version| version.with_saved(saved));
            } else if has_open_intent || holds.notes.iter().any(|note| note.snapshot < snapshot) {
                return Err(OpError::NotPacked(format!(
                    "a transaction has not finished with a key of partition {}, and too few owners are left to tell \
                     its outcome. Run the backup again when `mks doctor` shows no TRANSACTION_STUCK",
                    span.partition.0
                )));
            }
        }
        *record = stand_in(version);
    }
    Ok(())
}

/// The record that a backup gets in place of the stored one. It has a timestamp that is no ballot, so that no later
/// backup takes it for what the owners store.
fn stand_in(version: Option<Version>) -> Bytes {
    let encode = |version: Version| {
        let trail = version.revision().map(|revision| Arc::new(Trail::of_revision(revision)));
        Record::of(Version { written: version.written.next(), trail, ..version }).encode()
    };
    version.map(encode).unwrap_or_default()
}

fn version_of(record: &Bytes) -> Option<Version> {
    Record::decode(record).ok()?.into_versions().pop()
}
