//! Anti-entropy: two owners of a partition find every difference between them and repair it.
//!
//! The *initiator* sends requests. Its *peer* keeps no state between requests, except for the records that it is
//! writing. A [`Session`] is the initiator's state machine for one [`Range`], and does no I/O:
//!
//! 1. *Root.* If the root digests are equal, the session ends after one small message each way, and no record is read.
//!    Otherwise the peer returns the digests of all buckets (8 KiB). While clients write, the initiator asks up to
//!    three times, so that writes in flight cost no reads.
//! 2. *Sketches.* The initiator reads the buckets that differ, and sends the digests of slices of about [`SLICE_KEYS`]
//!    keys. For the slices that differ, the peer lists an 8-byte fingerprint of each record. A large bucket is split
//!    into sections by key, so each owner reads it once, and only the sections that differ a second time.
//! 3. *Repair.* The initiator sends its records that are not listed, and requests the listed records that it lacks. The
//!    peer merges what it receives. It returns the requested records, and those that differ from the received ones
//!    after the merge.
//!
//! So a difference is repaired in three round trips. A record is sent twice only if both owners had something to add.
//! If the records exceed one message, further messages resume where the last one stopped. The initiator first fetches
//! what it lacks, then sends what the peer lacks.
//!
//! A bucket that is empty on one side needs no sketch. Its records are transferred in bulk, many buckets to a page.
//!
//! A node that gains a partition gets its new writes from the start, so few of its buckets stay empty. Its session
//! therefore copies all buckets before it compares any ([`Session::copying`]).
//!
//! Clients may write during a session. A requested record that has changed is not sent, and a received record is merged
//! like any write. The next session finds the remaining differences. A session ends after at most
//! [`crate::model::limits::Limits::sync_steps_max`] requests.
//!
//! A former owner hands a partition over with a [`Session::push_only`] session. Its outdated records may never equal
//! those of the peer. So such a session only moves forward through the keys, and has no limit on its requests.

#[cfg(test)]
mod tests;
mod bulk;
mod scan;
mod sketches;
mod suspects;
mod work;

pub use bulk::CopyCursor;
pub use sketches::SLICE_KEYS;
pub use work::found;

use crate::index::digest::{Age, BucketDigests, Range, root};
use crate::model::id::Key;
use crate::model::record::Record;
use crate::protocol::exchange::{
    Found, List, Prints, SLICE_BITS_MAX, Section, Sketch, SyncAnswer, SyncAsk, SyncRefused, Work,
};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bulk::{Bulk, PAGE_BUCKETS, TransferDirection};
use bytes::Bytes;
use suspects::Suspects;

/// The next action that the caller must perform to drive an anti-entropy [`Session`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncAction {
    /// Send this request to the peer, then call [`Session::answered`].
    Ask(SyncAsk),
    /// Read the given anti-entropy digests or records from the local store, then pass them to [`Session::found`].
    Work(Work),
    /// Merge these records into the local store, then call [`Session::merged`].
    Merge(Vec<(Key, Record)>),
    /// Give the writes in flight a moment to arrive, then do this work.
    Pause(Work),
    /// The session has ended.
    Done(End),
}

/// How an anti-entropy session ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The two owners already had equal records.
    Clean,
    /// The two owners had differences, and all that were found are repaired.
    Repaired,
    /// The anti-entropy session ended, but some transferred records were not stored. Either the new owner of a moving
    /// partition failed to store some records, or this node's disk repeatedly rejected every write.
    Partial,
    /// The anti-entropy session reached its limit on requests. The next session repairs the remaining differences.
    StepLimit,
    /// The peer resolves conflicts with different plugins. An operator must intervene.
    PluginDrift,
    /// The peer refused a request.
    Refused(SyncRefused),
    /// This node can't compute its anti-entropy digests: a read failed, or the store has records from an epoch newer
    /// than the session's.
    Unready,
    /// An answer did not match its request.
    InvalidAnswer,
}

impl End {
    /// Whether the anti-entropy session ended for a temporary reason, so that a new session may soon succeed.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        let refused =
            matches!(self, Self::Refused(SyncRefused::Busy | SyncRefused::Unready | SyncRefused::OtherEpoch(_)));
        refused || matches!(self, Self::StepLimit | Self::Unready)
    }
}

/// Counters of one anti-entropy session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SessionStats {
    /// The number of round trips to the peer in this anti-entropy session.
    pub steps: u32,
    /// The approximate number of bytes sent and received.
    pub bytes: u64,
    /// The number of records sent to the peer.
    pub sent: u64,
    /// The number of records received from the peer.
    pub received: u64,
    /// The number of buckets whose digests differed between the two owners.
    pub buckets: u32,
}

/// The initiator's state in one anti-entropy session with another owner, the peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Session {
    range: Range,
    plugin_hash: u64,
    nonce: u64,
    steps_max: u32,
    /// This node's anti-entropy digests, one per hash bucket. They are kept while the peer compares the root digests.
    local_digests: BucketDigests,
    suspects: Suspects,
    /// How many more times the session may ask for the digests before it reads a bucket.
    rechecks: u8,
    /// The section that the session compares, or at which an earlier one was interrupted.
    position: Option<Section>,
    /// The requests that have only walked on through a large bucket, or repeated the first one. They don't count
    /// against `steps_max`, because the next session would need them again.
    free_steps: u32,
    /// The sections that may differ, of buckets that have records on both owners.
    plan: VecDeque<Section>,
    /// Buckets to transfer whole, usually because only one owner has records in them.
    bulk: Bulk,
    /// Where the copy that precedes the comparison goes on. `None` if there is no copy, or it has ended.
    copy: Option<CopyCursor>,
    /// Whether the session may still begin a copy, if it finds that this node lacks most of a large bucket.
    may_copy: bool,
    /// The fingerprints of the peer's records, one list for each section. A list is removed once this node has sent all
    /// records that the peer lacks in that section.
    lists: Vec<List>,
    /// The storage key up to which this node has sent the records that the peer lacks. `None` before the records are
    /// compared.
    sent_upto: Option<Bytes>,
    /// The fingerprints of the peer's records that this node lacks.
    wants: Vec<Prints>,
    /// The storage key up to which the peer has delivered the records that this node requested.
    received_upto: Bytes,
    /// Whether the peer ran out of room in an answer, and so may not have returned all records that it merged with
    /// ours.
    truncated: bool,
    /// The number of repeated anti-entropy comparisons, per hash bucket. A bucket is compared again if one of its
    /// records changes on the peer before this node has fetched it.
    replaced: BTreeMap<u16, u8>,
    /// The cluster has 2^`partition_bits` partitions. Needed to compute the storage keys of records.
    partition_bits: u8,
    stats: SessionStats,
    /// Whether this anti-entropy session only sends records, and merges none from the peer.
    push_only: bool,
    /// The number of versions from this node that the peer failed to store.
    missed: usize,
    /// The number of versions from the peer that this node failed to write to its disk.
    refused: usize,
    /// The number of versions that the anti-entropy peer sent in its last answer.
    offered: usize,
    /// The number of times in a row that the local disk refused every record in an answer from the peer.
    failed_merges: u32,
}

/// A sketch has slices of under twice [`SLICE_KEYS`] records. So a peer that lists this many for a slice has at least
/// twice the records.
const SPARSE_SLICE_PRINTS: usize = 4 * SLICE_KEYS;
/// The approximate maximum number of records that one anti-entropy request asks for. More records would not fit into
/// the peer's answer.
const WANTS_MAX: usize = 4_096;
/// How many times anti-entropy compares a hash bucket whose records keep changing on the peer. After that, this node
/// stops comparing and fetches the whole bucket.
const ATTEMPTS_MAX: u8 = 4;
/// The maximum number of failed merges in a row before an anti-entropy session gives up. A merge fails if the local
/// disk refuses every record in the peer's answer.
const FAILED_MERGES_MAX: u32 = 16;
/// How often a session beside writes asks for the digests again.
const RECHECKS: u8 = 2;

impl Session {
    /// Starts an anti-entropy session for `range`. `plugin_hash` identifies the resolvers of the compared keyspaces.
    /// `nonce` is a random number.
    #[must_use]
    pub fn new(range: Range, plugin_hash: u64, nonce: u64, steps_max: u32, partition_bits: u8) -> (Self, SyncAction) {
        let session = Self {
            range,
            plugin_hash,
            nonce,
            steps_max,
            local_digests: Vec::new(),
            suspects: Suspects::default(),
            rechecks: 0,
            position: None,
            free_steps: 0,
            plan: VecDeque::new(),
            bulk: Bulk::default(),
            copy: None,
            may_copy: false,
            lists: Vec::new(),
            sent_upto: None,
            wants: Vec::new(),
            received_upto: Bytes::new(),
            truncated: false,
            replaced: BTreeMap::new(),
            partition_bits,
            stats: SessionStats::default(),
            push_only: false,
            missed: 0,
            refused: 0,
            offered: 0,
            failed_merges: 0,
        };
        (session, SyncAction::Work(Work::Digests(range)))
    }

    /// Makes the session send-only. A former owner uses this mode to hand over its records without merging the peer's
    /// records.
    #[must_use]
    pub fn push_only(self) -> Self {
        Self { push_only: true, ..self }
    }

    /// Makes the session fetch all of the peer's records from `cursor` on, before it compares. Without a cursor, it
    /// begins a copy at the first large bucket of which this node lacks most records.
    ///
    /// A copy can outlast a session, so the caller must pass [`Self::copy_cursor`] on to the next one.
    #[must_use]
    pub fn copying(self, cursor: Option<CopyCursor>) -> Self {
        Self { may_copy: cursor.is_none(), copy: cursor, ..self }
    }

    /// Lets the session begin at the [`Self::position`] of an `earlier` session, so that
    /// sessions which are always interrupted still reach each record.
    #[must_use]
    pub fn resuming(self, earlier: Option<Section>) -> Self {
        Self { position: earlier, ..self }
    }

    /// Makes the session ask for the digests again before it reads a bucket, because clients write to the partition.
    #[must_use]
    pub fn beside_writes(self) -> Self {
        Self { rechecks: RECHECKS, ..self }
    }

    /// Where the session is, if that is within a large bucket.
    #[must_use]
    pub fn position(&self) -> Option<Section> {
        self.position.clone().filter(|section| !section.after.is_empty())
    }

    /// Where a later session continues an unfinished copy. It may skip records, which the comparison then finds.
    #[must_use]
    pub fn copy_cursor(&self) -> Option<CopyCursor> {
        self.copy.clone()
    }

    #[must_use]
    pub fn range(&self) -> Range {
        self.range
    }

    /// Whether the local disk stored every version that the peer sent.
    #[must_use]
    pub fn stored_all(&self) -> bool {
        self.refused == 0
    }

    #[must_use]
    pub fn stats(&self) -> SessionStats {
        self.stats
    }

    fn ask(&mut self, ask: SyncAsk) -> SyncAction {
        self.stats.steps += 1;
        self.stats.bytes += ask.bytes() as u64;
        SyncAction::Ask(ask)
    }

    fn next(&mut self) -> SyncAction {
        let Self { range, nonce, .. } = *self;
        let bulk = self.bulk.page();
        let page_left = !self.wants.is_empty() || !self.lists.is_empty();
        if self.copy.is_some() {
            self.copy = self.bulk.pull.front().map(|&bucket| CopyCursor { bucket, after: self.bulk.after.clone() });
            if self.copy.is_none() {
                // The comparison finds what the copy was refused, so that does not count against it.
                self.refused = 0;
                return SyncAction::Work(Work::Digests(range));
            }
        }
        if self.plan.is_empty() && bulk.is_none() && !page_left {
            // Only records that the new owner failed to store make a move incomplete. Failures on the previous owner
            // must not block the move: its disk may stay full until the move ends.
            let lacking = if self.push_only { self.missed } else { self.refused };
            self.position = None;
            let partial = lacking > 0 && range.age == Age::Any;
            return SyncAction::Done(if partial { End::Partial } else { End::Repaired });
        }
        // An anti-entropy session may send at most `steps_max` requests. End it if fewer than two remain: finding
        // differences takes one request, and repairing them takes another.
        if !self.push_only && self.stats.steps + 2 > self.steps_max.saturating_add(self.free_steps) {
            return SyncAction::Done(End::StepLimit);
        }
        if !self.wants.is_empty() {
            return self.repair(Vec::new());
        }
        if !self.lists.is_empty() {
            return SyncAction::Work(Work::Differ {
                range,
                nonce,
                lists: self.lists.clone(),
                after: self.sent_upto.clone(),
            });
        }
        if !self.plan.is_empty() {
            self.position = self.plan.front().cloned();
            let sections = self.plan.drain(..self.plan.len().min(PAGE_BUCKETS)).collect();
            return SyncAction::Work(Work::Sketch { range, nonce, sections });
        }
        let after = self.bulk.after.clone();
        match bulk {
            Some((TransferDirection::Push, buckets)) => {
                SyncAction::Work(Work::Page { range, buckets, after, must_be_intact: false })
            }
            Some((TransferDirection::Pull, buckets)) => self.ask(SyncAsk::Pull { range, buckets, after }),
            None => SyncAction::Done(End::Repaired),
        }
    }

    /// Continues the anti-entropy session with the digests or records that the caller has read from the local store.
    pub fn found(&mut self, found: Found) -> SyncAction {
        let Self { range, nonce, plugin_hash, .. } = *self;
        match found {
            Found::Digests(Some(digests)) => {
                let root = root(&digests);
                self.local_digests = digests;
                self.ask(SyncAsk::Root { range, plugin: plugin_hash, root })
            }
            Found::Sketches { sketches, rest, .. } => {
                self.plan_first(rest);
                self.ask(SyncAsk::Sketches { range, nonce, sketches })
            }
            Found::Differences { records, wants, more, next, .. } => {
                self.wants.extend(wants);
                self.advance_lists(more, next);
                if records.is_empty() {
                    return self.next();
                }
                self.repair(records)
            }
            Found::Records { records, more, next } => {
                self.bulk.advance(TransferDirection::Push, more, next);
                if records.is_empty() {
                    return self.next();
                }
                self.repair(records)
            }
            Found::Digests(None) | Found::Damaged(_) | Found::Failed => SyncAction::Done(End::Unready),
            Found::Lists { .. } => SyncAction::Done(End::InvalidAnswer),
        }
    }

    /// Continues the anti-entropy session with the peer's answer to `asked`, the last request.
    pub fn answered(&mut self, asked: &SyncAsk, answer: SyncAnswer) -> SyncAction {
        self.stats.bytes += answer.bytes() as u64;
        match (asked, answer) {
            (_, SyncAnswer::Refused(refused)) => SyncAction::Done(End::Refused(refused)),
            (SyncAsk::Root { .. }, SyncAnswer::Same) => {
                self.copy = None;
                SyncAction::Done(if self.stats.received == 0 { End::Clean } else { End::Repaired })
            }
            (SyncAsk::Root { .. }, SyncAnswer::Drift) => SyncAction::Done(End::PluginDrift),
            (SyncAsk::Root { .. }, SyncAnswer::Digests(theirs)) if theirs.len() == self.local_digests.len() => {
                match self.copy.clone() {
                    Some(cursor) => self.plan_copy(&theirs, cursor),
                    None if self.suspects.narrow(&self.local_digests, &theirs) && self.rechecks > 0 => {
                        (self.rechecks, self.free_steps) = (self.rechecks - 1, self.free_steps + 1);
                        return SyncAction::Pause(Work::Digests(self.range));
                    }
                    None => self.plan_suspects(),
                }
                self.next()
            }
            (SyncAsk::Sketches { sketches, .. }, SyncAnswer::Lists { lists, covered }) => {
                self.listed(sketches, lists, covered as usize)
            }
            (SyncAsk::Repair { wants, .. }, SyncAnswer::Records { records, more, next, refused }) => {
                self.missed += refused as usize;
                self.advance_wants(wants.len(), &records, more, next);
                self.take(records)
            }
            (SyncAsk::Pull { .. }, SyncAnswer::Records { records, more, next, .. }) => {
                self.bulk.advance(TransferDirection::Pull, more, next);
                self.take(records)
            }
            _ => SyncAction::Done(End::InvalidAnswer),
        }
    }

    fn plan_suspects(&mut self) {
        for (bucket, digests) in self.suspects.take() {
            match digests {
                (0, _) if self.push_only => continue,
                (0, _) => self.bulk.pull.push_back(bucket),
                (_, 0) => self.bulk.push.push_back(bucket),
                _ => self.plan.push_back(Section::whole(bucket)),
            }
            self.stats.buckets += 1;
        }
        self.local_digests = Vec::new();
        if let Some(Section { bucket, after, .. }) = self.position()
            && let Some(at) = self.plan.iter().position(|section| section.bucket == bucket)
        {
            self.plan.rotate_left(at);
            let (head, tail) = Section::whole(bucket).split_at(after);
            self.plan[0] = tail;
            self.plan.push_back(head);
        }
    }

    fn plan_first(&mut self, sections: Vec<Section>) {
        sections.into_iter().rev().for_each(|section| self.plan.push_front(section));
    }

    /// Handles the peer's `lists` for the first `covered` of the `sketches`.
    fn listed(&mut self, sketches: &[Sketch], lists: Vec<List>, covered: usize) -> SyncAction {
        let (mut asked, mut left, mut sparse) = (sketches.iter(), Vec::new(), None);
        for list in &lists {
            // The lists must be for the requested sections, in order and without duplicates.
            let Section { bucket, after, upto } = &list.section;
            let sketch = asked.find(|sketch| sketch.section.bucket == *bucket && sketch.section.after == after);
            let fits = |Sketch { section, bits, .. }: &&Sketch| {
                *bits == list.bits && (section.upto == upto || section.contains(upto))
            };
            let Some(Sketch { section, .. }) = sketch.filter(fits) else { return SyncAction::Done(End::InvalidAnswer) };
            let is_cut = section.upto != upto;
            left.extend(is_cut.then(|| section.split_at(upto.clone()).1));
            sparse = sparse.or((is_cut && section.is_whole() || lacks_most(list)).then_some(*bucket));
        }
        self.free_steps += u32::from(sketches.first().is_some_and(|sketch| !sketch.section.after.is_empty()));
        left.extend(sketches.iter().skip(covered.max(1)).map(|sketch| sketch.section.clone()));
        self.plan_first(left);
        if self.push_only {
            self.plan_handover(lists);
        } else if self.may_copy
            && let Some(bucket) = sparse
        {
            return self.begin_copy(bucket);
        } else {
            requeue(&mut self.plan, lists.iter().filter(|list| list.more).map(|list| list.section.clone()));
            self.lists = lists;
            self.sent_upto = None;
        }
        self.next()
    }

    fn plan_copy(&mut self, theirs: &[u64], CopyCursor { bucket: first, after }: CopyCursor) {
        let buckets = (0..).zip(core::mem::take(&mut self.local_digests).into_iter().zip(theirs));
        let wanted = buckets.filter(|(bucket, (mine, theirs))| *bucket >= first && ![0, *mine as u64].contains(theirs));
        self.bulk.pull = wanted.map(|(bucket, _)| bucket).collect();
        self.bulk.after = after;
    }

    /// Gives up the comparison for a copy from `bucket` on. A new comparison follows that.
    fn begin_copy(&mut self, bucket: u16) -> SyncAction {
        (self.plan, self.bulk, self.may_copy) = (VecDeque::new(), Bulk::default(), false);
        self.copy = Some(CopyCursor { bucket, after: Bytes::new() });
        SyncAction::Work(Work::Digests(self.range))
    }

    /// Plans which records to hand over. `lists` holds the fingerprints of the peer's records, one list per hash
    /// bucket.
    ///
    /// A list that was cut off at the message size limit is requested again. If even the first list was cut off, it can
    /// never fit, so its whole bucket is sent instead.
    fn plan_handover(&mut self, mut lists: Vec<List>) {
        if let Some(List { more: true, section, .. }) = lists.first() {
            self.bulk.add(TransferDirection::Push, section.bucket);
            lists.remove(0);
        }
        requeue(&mut self.plan, lists.extract_if(.., |list| list.more).map(|list| list.section));
        self.lists = lists;
        self.sent_upto = Some(Bytes::new());
    }

    /// Notes that the records up to the storage key `next` are sent, and drops the peer's fingerprints for the finished
    /// buckets.
    fn advance_lists(&mut self, more: bool, next: Bytes) {
        let at = self.lists.iter().position(|list| more && list.section.contains(&next));
        self.lists.drain(..at.unwrap_or(self.lists.len()));
        self.sent_upto = Some(next);
    }

    /// Builds one message that sends `records` to the peer and requests the records that this node lacks. The number of
    /// requested records is capped, so that the peer's answer is likely to fit the size limit.
    fn repair(&mut self, records: Vec<(Key, Record)>) -> SyncAction {
        let Self { range, nonce, .. } = *self;
        self.stats.sent += records.len() as u64;
        let mut wants = Vec::new();
        let mut prints = 0;
        for want in &self.wants {
            if prints >= WANTS_MAX {
                break;
            }
            prints += want.prints.len();
            wants.push(want.clone());
        }
        self.ask(SyncAsk::Repair { range, nonce, records, wants, after: self.received_upto.clone() })
    }

    /// Updates `wants`, the records still to fetch, after the peer has answered a request for `asked` buckets. If
    /// `more` is set, the answer was cut off at the storage key `next`.
    fn advance_wants(&mut self, asked: usize, records: &[(Key, Record)], more: bool, next: Bytes) {
        let print = |(key, record): &(Key, Record)| {
            let engine_key = key.engine_key(self.partition_bits);
            scan::print(self.nonce, &engine_key, record).1
        };
        let there: BTreeSet<u64> = records.iter().map(print).collect();
        for want in self.wants.iter_mut().take(asked) {
            want.prints.retain(|print| !there.contains(print));
        }
        self.truncated |= more && next == self.received_upto;
        let at = self.wants.iter().take(asked).position(|want| want.section.contains(&next)).unwrap_or(0);
        let done = self.wants.drain(..if more { at } else { asked });
        // Some requested records did not arrive, for example because they changed on the peer. Normally the next
        // session repairs them. Retry now if the partition is moving, or if the peer's answer ran out of room.
        let replaced = done.filter(|want| !want.prints.is_empty()).map(|want| want.section);
        if self.range.age == Age::Any || self.truncated {
            for section in replaced.collect::<Vec<_>>() {
                self.compare_again(section);
            }
        }
        self.received_upto = if more { next } else { Bytes::new() };
    }

    /// Queues a section for another comparison. A frequently written record may change each time before this node
    /// fetches it. So after [`ATTEMPTS_MAX`] attempts in its bucket, this node fetches the whole section instead.
    fn compare_again(&mut self, section: Section) {
        let times = self.replaced.entry(section.bucket).or_default();
        *times = times.saturating_add(1);
        if *times < ATTEMPTS_MAX {
            requeue(&mut self.plan, core::iter::once(section));
        } else if section.is_whole() {
            self.bulk.add(TransferDirection::Pull, section.bucket);
        } else {
            self.wants.push(Prints { section, prints: Vec::new(), has_all: true });
        }
    }

    fn take(&mut self, records: Vec<(Key, Record)>) -> SyncAction {
        if records.is_empty() || self.push_only {
            return self.next();
        }
        self.stats.received += records.len() as u64;
        self.offered = records.iter().map(|(_, record)| record.versions().len()).sum();
        SyncAction::Merge(records)
    }

    /// Continues the anti-entropy session after the caller has merged the peer's records into the local store. `missed`
    /// is the number of received versions that this node failed to store. The next session repairs them.
    pub fn merged(&mut self, missed: usize) -> SyncAction {
        self.refused += missed;
        self.failed_merges = if missed < self.offered { 0 } else { self.failed_merges + u32::from(missed > 0) };
        if self.failed_merges == FAILED_MERGES_MAX {
            return SyncAction::Done(End::Partial);
        }
        self.next()
    }
}

/// Whether a peer's list shows that a copy costs less than a comparison. A list that was cut off needs further rounds,
/// and each reads the whole section on both owners.
fn lacks_most(list: &List) -> bool {
    list.more && list.bits < SLICE_BITS_MAX && list.prints.len() >= SPARSE_SLICE_PRINTS * list.slices.len().max(1)
}

/// Appends sections to the queue `plan`, skipping those that are already queued.
fn requeue(plan: &mut VecDeque<Section>, sections: impl Iterator<Item = Section>) {
    for section in sections {
        if !plan.contains(&section) {
            plan.push_back(section);
        }
    }
}
