//! Anti-entropy: two owners of a partition find every difference between them and repair it.
//!
//! One owner asks, the other one answers and keeps nothing between two questions but the records that it is just
//! writing. A [`Session`] is the asker's side for one [`Range`], a pure state machine:
//!
//! 1. *Root.* Equal: done, with one small message each way and no record read. Otherwise the answer brings the sums of
//!    all buckets (8 KiB).
//! 2. *Sketches.* For buckets that differ, the asker reads its records there and sends sums of slices of about
//!    [`SLICE_KEYS`] keys; the answer lists 8 bytes per key of the slices that differ.
//! 3. *Mend.* The asker sends the records that are not listed and asks for those that only the list has. The other one
//!    merges what it got, and answers with what the asker lacks: what was asked for, and records that became something
//!    else than what was sent. So a difference is mended in three round trips, and a record travels twice only where
//!    both sides had something to add. What does not fit into one message follows in others, each of which goes on
//!    where the last one stopped: first what the asker lacks, then what the other one does.
//!
//! Buckets of which one side holds nothing need no sketch: their records are sent as they lie, page by page, many
//! buckets to a page. A replica that lost everything, or a new one, gets it all that way.
//!
//! Live writes change records meanwhile. Nothing here depends on their staying: a print that is gone is not sent, a
//! record that came is merged like any other. Whatever is not equal afterwards is found by the next session, and
//! each session ends after [`crate::model::limits::Limits::sync_steps_max`] questions.
//!
//! Whoever owns nothing of a partition any more hands over what it has, and takes nothing: see [`Session::giving`]. Its
//! records may differ for good from newer ones of the other owner. So it never looks twice at the same: each step goes
//! on behind the last one, and there is no bound on their number.

#[cfg(test)]
mod tests;
mod work;

pub use work::{SLICE_KEYS, found};

use crate::index::digest::{Age, Range, Sums, root};
use crate::model::id::{Key, Place};
use crate::model::record::Record;
use crate::protocol::exchange::{Found, List, Prints, SyncAnswer, SyncAsk, SyncRefused, Work};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

/// What a session wants next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Turn {
    /// Ask the other owner: then [`Session::answered`].
    Ask(SyncAsk),
    /// Read: then [`Session::found`].
    Work(Work),
    /// Merge these into our own records: then [`Session::absorbed`].
    Absorb(Vec<(Key, Record)>),
    /// Nothing more.
    Done(End),
}

/// How a session ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// There was no difference.
    Clean,
    /// Every difference that it saw was sent and taken.
    Mended,
    /// Our own disk did not take some of a partition that moves, or anything, again and again. Of one that is handed
    /// over, the other owner did not take some.
    Partial,
    /// It took as many steps as it may: the next one goes on.
    Cut,
    /// The other owner settles siblings with other code: an operator must look.
    PluginDrift,
    /// The other owner can't now.
    Refused(SyncRefused),
    /// Our own store can't read, or our sums can't be told apart: see [`SyncRefused::Unready`].
    Unready,
    /// An answer made no sense.
    Nonsense,
}

impl End {
    /// Whether the same comparison may end well a little later.
    #[must_use]
    pub const fn passes(self) -> bool {
        let refused =
            matches!(self, Self::Refused(SyncRefused::Busy | SyncRefused::Unready | SyncRefused::OtherEpoch(_)));
        refused || matches!(self, Self::Cut | Self::Unready)
    }
}

/// What a session did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Questions: round trips.
    pub steps: u32,
    /// Bytes both ways, about.
    pub bytes: u64,
    /// Records sent.
    pub sent: u64,
    /// Records received.
    pub received: u64,
    /// Buckets that differed.
    pub buckets: u32,
}

/// One comparison with another owner, as the asker sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Session {
    range: Range,
    code: u64,
    nonce: u64,
    steps_max: u32,
    /// What lies here, while the root is compared.
    mine: Sums,
    /// Buckets that differ and that both of us have something in.
    plan: VecDeque<u16>,
    /// Buckets that only one of us has something in, and the key after which the first one goes on.
    bulk: Bulk,
    /// The buckets of this page of the plan.
    page: Vec<u16>,
    /// What the other owner lists of them and may lack more of, and the engine key up to which it got what it lacks.
    lists: Vec<List>,
    /// See [`Session::lists`].
    given: Option<Bytes>,
    /// What it has of them and we lack, and the engine key up to which we got that.
    wants: Vec<Prints>,
    /// See [`Session::wants`].
    got: Bytes,
    /// There was no room for all that became something else than what was sent.
    cut: bool,
    /// How often buckets were looked at once more, because something in them was replaced meanwhile.
    replaced: BTreeMap<u16, u8>,
    /// Of the cluster: what places a key.
    partition_bits: u8,
    tally: Tally,
    /// Nothing is taken from the other owner, only given.
    gives: bool,
    /// Versions that the other owner did not take.
    missed: usize,
    /// Versions that this node's disk did not take.
    refused: usize,
    /// Versions of the last answer, and answers in a row of which the disk took none.
    offered: usize,
    /// See [`Session::offered`].
    in_vain: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Push,
    Pull,
}

/// See [`Session::bulk`]. What is pushed goes first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Bulk {
    /// In order.
    push: VecDeque<u16>,
    /// In order.
    pull: VecDeque<u16>,
    after: Bytes,
}

impl Bulk {
    /// The buckets of the next page.
    fn page(&self) -> Option<(Way, Vec<u16>)> {
        let (way, queue) = if self.push.is_empty() { (Way::Pull, &self.pull) } else { (Way::Push, &self.push) };
        let buckets: Vec<u16> = queue.iter().take(PAGE_BUCKETS).copied().collect();
        (!buckets.is_empty()).then_some((way, buckets))
    }

    /// The page was that of `way`. It goes on after `next`, or is done.
    fn turn(&mut self, way: Way, more: bool, next: Bytes) {
        let queue = if way == Way::Push { &mut self.push } else { &mut self.pull };
        let page = queue.len().min(PAGE_BUCKETS);
        let at = Place::of_engine_key(&next).filter(|_| more && next > self.after);
        let done = at.map_or(page, |at| queue.iter().take(page).take_while(|bucket| **bucket < at.bucket).count());
        queue.drain(..done);
        self.after = if done < page { next } else { Bytes::new() };
    }
}

/// Buckets that one page tries, of sketches or of records: as many as fit in it.
const PAGE_BUCKETS: usize = 64;
/// Prints of wanted records that one question carries, about: no more than records fit into the answer.
const WANTS_MAX: usize = 4_096;
/// So often a bucket is compared before all of it is fetched.
const LOOKS_MAX: u8 = 4;
/// After so many answers of which our disk took nothing, it will not take the next one.
const IN_VAIN_MAX: u32 = 16;

impl Session {
    /// A comparison of `range`. `code` is the hash of the resolvers of its keyspaces, `nonce` a random number.
    #[must_use]
    pub fn new(range: Range, code: u64, nonce: u64, steps_max: u32, partition_bits: u8) -> (Self, Turn) {
        let session = Self {
            range,
            code,
            nonce,
            steps_max,
            mine: Vec::new(),
            plan: VecDeque::new(),
            bulk: Bulk::default(),
            page: Vec::new(),
            lists: Vec::new(),
            given: None,
            wants: Vec::new(),
            got: Bytes::new(),
            cut: false,
            replaced: BTreeMap::new(),
            partition_bits,
            tally: Tally::default(),
            gives: false,
            missed: 0,
            refused: 0,
            offered: 0,
            in_vain: 0,
        };
        (session, Turn::Work(Work::Sums(range)))
    }

    /// The same of somebody who owns nothing of it any more: it hands over what it has, and takes nothing.
    #[must_use]
    pub fn giving(self) -> Self {
        Self { gives: true, ..self }
    }

    /// What it compares.
    #[must_use]
    pub fn range(&self) -> Range {
        self.range
    }

    /// Whether this node's disk took all that it was given.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        self.refused == 0
    }

    /// What it did so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    fn ask(&mut self, ask: SyncAsk) -> Turn {
        self.tally.steps += 1;
        self.tally.bytes += ask.bytes() as u64;
        Turn::Ask(ask)
    }

    fn next(&mut self) -> Turn {
        let Self { range, nonce, .. } = *self;
        let (bulk, page_left) = (self.bulk.page(), !self.wants.is_empty() || !self.lists.is_empty());
        if self.plan.is_empty() && bulk.is_none() && !page_left {
            // Whoever fetches a partition has what the owners before it refuse: their disks may be full, and wait for
            // that.
            let lacking = if self.gives { self.missed } else { self.refused };
            let partial = lacking > 0 && range.age == Age::Any;
            return Turn::Done(if partial { End::Partial } else { End::Mended });
        }
        // A page of the plan is two questions.
        if !self.gives && self.tally.steps + 2 > self.steps_max {
            return Turn::Done(End::Cut);
        }
        if !self.wants.is_empty() {
            return self.mend(Vec::new());
        }
        if !self.lists.is_empty() {
            return Turn::Work(Work::Differ { range, nonce, lists: self.lists.clone(), after: self.given.clone() });
        }
        if !self.plan.is_empty() {
            let buckets: Vec<u16> = self.plan.drain(..self.plan.len().min(PAGE_BUCKETS)).collect();
            self.page.clone_from(&buckets);
            return Turn::Work(Work::Sketch { range, nonce, buckets });
        }
        let after = self.bulk.after.clone();
        match bulk {
            Some((Way::Push, buckets)) => Turn::Work(Work::Page { range, buckets, after, whole: false }),
            Some((Way::Pull, buckets)) => self.ask(SyncAsk::Pull { range, buckets, after }),
            None => Turn::Done(End::Mended),
        }
    }

    /// [`Turn::Work`] is done.
    pub fn found(&mut self, found: Found) -> Turn {
        let Self { range, nonce, code, .. } = *self;
        match found {
            Found::Sums(Some(sums)) => {
                let root = root(&sums);
                self.mine = sums;
                self.ask(SyncAsk::Root { range, code, root })
            }
            Found::Sketches(sketches) => {
                // What did not fit comes first on the next page.
                for bucket in self.page.iter().skip(sketches.len().max(1)).rev() {
                    self.plan.push_front(*bucket);
                }
                self.ask(SyncAsk::Sketches { range, nonce, sketches })
            }
            Found::Differences { records, wants, more, next } => {
                self.wants.extend(wants);
                self.hand_on(more, next);
                if records.is_empty() {
                    return self.next();
                }
                self.mend(records)
            }
            Found::Records { records, more, next } => {
                self.bulk.turn(Way::Push, more, next);
                if records.is_empty() {
                    return self.next();
                }
                self.mend(records)
            }
            Found::Sums(None) | Found::Failed => Turn::Done(End::Unready),
            Found::Lists { .. } => Turn::Done(End::Nonsense),
        }
    }

    /// The other owner answered the last question, `asked`.
    pub fn answered(&mut self, asked: &SyncAsk, answer: SyncAnswer) -> Turn {
        self.tally.bytes += answer.bytes() as u64;
        match (asked, answer) {
            (_, SyncAnswer::Refused(refused)) => Turn::Done(End::Refused(refused)),
            (SyncAsk::Root { .. }, SyncAnswer::Same) => Turn::Done(End::Clean),
            (SyncAsk::Root { .. }, SyncAnswer::Drift) => Turn::Done(End::PluginDrift),
            (SyncAsk::Root { .. }, SyncAnswer::Sums(theirs)) if theirs.len() == self.mine.len() => {
                self.plan_for(&theirs);
                self.next()
            }
            (SyncAsk::Sketches { sketches, .. }, SyncAnswer::Lists { lists, covered }) => {
                // Of what was asked, in that order, and nothing twice.
                let mut asked = sketches.iter();
                if !lists.iter().all(|list| asked.any(|s| s.bucket == list.bucket && s.bits == list.bits)) {
                    return Turn::Done(End::Nonsense);
                }
                let covered = (covered as usize).clamp(1, sketches.len().max(1));
                for sketch in sketches.iter().skip(covered).rev() {
                    self.plan.push_front(sketch.bucket);
                }
                if self.gives {
                    self.hand_over(lists);
                } else {
                    again(&mut self.plan, lists.iter().filter(|list| list.more).map(|list| list.bucket));
                    (self.lists, self.given) = (lists, None);
                }
                self.next()
            }
            (SyncAsk::Mend { wants, .. }, SyncAnswer::Records { records, more, next, refused }) => {
                self.missed += refused as usize;
                self.got(wants.len(), &records, more, next);
                self.take(records)
            }
            (SyncAsk::Pull { .. }, SyncAnswer::Records { records, more, next, .. }) => {
                self.bulk.turn(Way::Pull, more, next);
                self.take(records)
            }
            _ => Turn::Done(End::Nonsense),
        }
    }

    fn plan_for(&mut self, theirs: &[u64]) {
        for (bucket, (mine, theirs)) in (0..).zip(self.mine.iter().zip(theirs)) {
            match (*mine as u64, *theirs) {
                (mine, theirs) if mine == theirs => continue,
                (0, _) if self.gives => continue,
                (0, _) => self.bulk.pull.push_back(bucket),
                (_, 0) => self.bulk.push.push_back(bucket),
                _ => self.plan.push_back(bucket),
            }
            self.tally.buckets += 1;
        }
        self.mine = Vec::new();
    }

    /// What the other owner holds of buckets that we hand over. Of the first one it listed as much as it can: when that
    /// is not all, everything that we have of it goes there. Others are asked for again, and then one of them is first.
    fn hand_over(&mut self, mut lists: Vec<List>) {
        if let Some(List { more: true, bucket, .. }) = lists.first() {
            let at = self.bulk.push.partition_point(|other| other < bucket);
            self.bulk.push.insert(at, *bucket);
            lists.remove(0);
        }
        again(&mut self.plan, lists.extract_if(.., |list| list.more).map(|list| list.bucket));
        (self.lists, self.given) = (lists, Some(Bytes::new()));
    }

    /// Of what those lists lack, everything up to the engine key `next` is on its way.
    fn hand_on(&mut self, more: bool, next: Bytes) {
        let bucket = Place::of_engine_key(&next).filter(|_| more).map(|place| place.bucket);
        let at = self.lists.iter().position(|list| Some(list.bucket) == bucket);
        self.lists.drain(..at.unwrap_or(self.lists.len()));
        self.given = Some(next);
    }

    /// Sends records, and asks for as much of what we lack as may fit into the answer.
    fn mend(&mut self, records: Vec<(Key, Record)>) -> Turn {
        let Self { range, nonce, .. } = *self;
        self.tally.sent += records.len() as u64;
        let (mut wants, mut prints) = (Vec::new(), 0);
        for want in &self.wants {
            if prints >= WANTS_MAX {
                break;
            }
            prints += want.prints.len();
            wants.push(want.clone());
        }
        self.ask(SyncAsk::Mend { range, nonce, records, wants, after: self.got.clone() })
    }

    /// Of the first `asked` buckets in which we lack something, everything up to the engine key `next` has come.
    fn got(&mut self, asked: usize, records: &[(Key, Record)], more: bool, next: Bytes) {
        let print = |(key, record): &(Key, Record)| {
            let engine_key = key.engine_key(self.partition_bits);
            work::print(self.nonce, &engine_key, record).1
        };
        let there: BTreeSet<u64> = records.iter().map(print).collect();
        for want in self.wants.iter_mut().take(asked) {
            want.prints.retain(|print| !there.contains(print));
        }
        self.cut |= more && next == self.got;
        let bucket = Place::of_engine_key(&next).map(|place| place.bucket);
        let at = self.wants.iter().take(asked).position(|want| Some(want.bucket) == bucket).unwrap_or(0);
        let done = self.wants.drain(..if more { at } else { asked });
        // Something was replaced since it was listed, by others or by what we sent. Whoever must have all of it asks
        // again for what there is now.
        let replaced = done.filter(|want| !want.prints.is_empty()).map(|want| want.bucket);
        if self.range.age == Age::Any || self.cut {
            for bucket in replaced.collect::<Vec<u16>>() {
                self.look_again(bucket);
            }
        }
        self.got = if more { next } else { Bytes::new() };
    }

    /// Compares a bucket once more. A key that is written all the time is never there as it was listed, so after some
    /// times everything in the bucket is fetched, whatever it is by then.
    fn look_again(&mut self, bucket: u16) {
        let times = self.replaced.entry(bucket).or_default();
        *times += 1;
        if *times < LOOKS_MAX {
            return again(&mut self.plan, core::iter::once(bucket));
        }
        let at = self.bulk.pull.partition_point(|other| *other < bucket);
        if self.bulk.pull.get(at) != Some(&bucket) {
            self.bulk.pull.insert(at, bucket);
        }
    }

    fn take(&mut self, records: Vec<(Key, Record)>) -> Turn {
        if records.is_empty() || self.gives {
            return self.next();
        }
        self.tally.received += records.len() as u64;
        self.offered = records.iter().map(|(_, record)| record.versions().len()).sum();
        Turn::Absorb(records)
    }

    /// [`Turn::Absorb`] is done, but for so many versions: what failed is found by the next session.
    pub fn absorbed(&mut self, missed: usize) -> Turn {
        self.refused += missed;
        self.in_vain = if missed < self.offered { 0 } else { self.in_vain + u32::from(missed > 0) };
        if self.in_vain == IN_VAIN_MAX {
            return Turn::Done(End::Partial);
        }
        self.next()
    }
}

/// These buckets are compared once more.
fn again(plan: &mut VecDeque<u16>, buckets: impl Iterator<Item = u16>) {
    for bucket in buckets {
        if !plan.contains(&bucket) {
            plan.push_back(bucket);
        }
    }
}
