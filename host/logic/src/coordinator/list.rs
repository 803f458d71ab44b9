//! A page of keys as its coordinator sees it.
//!
//! The first owner that answers reads the page; its last key fixes the interval. The other owners of the quorum are
//! asked for what they hold otherwise in it. One that stops reading earlier shortens the interval, so every key that is
//! shown, and every gap between two keys, was seen by R owners. A page is no snapshot: each key is as a get would have
//! shown it while the page was made.

use crate::coordinator::get::quorum_lost;
use crate::coordinator::quorum::{Spread, Tally, Verdict};
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::model::version::Version;
use crate::port::{Policy, Resolve, Role};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::message::{PageOutcome, Refused};
use crate::protocol::page::{Listed, Listing, Page, PageAsk, Show, Span, behind_partition_key};
use crate::replica;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

/// Intervals that are read for one page at most: where much was deleted or expired, it may be short.
const ROUNDS_MAX: u32 = 16;
/// Records of one interval where the keyspace's plugin is asked about each of them.
const ASKED_MAX: u32 = 100;

/// What one owner said so far.
#[derive(Clone, Debug)]
enum Heard {
    Nothing,
    Page(Page),
    Refused,
}

#[derive(Clone, Debug)]
struct Owner {
    node: NodeId,
    heard: Heard,
    /// It was asked; `Some(true)`: for all of its records, before the interval was known.
    asked: Option<bool>,
    /// Its link broke while the answer was under way.
    lost: bool,
}

/// Which keys a page for a watcher has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Watched {
    /// All that exist.
    Existing,
    /// Those with a version of a later epoch, deleted ones included.
    After(Epoch),
    /// These sorted engine keys, whether they exist or not.
    Keys(Vec<Bytes>),
}

/// A page under way.
#[derive(Clone, Debug)]
pub struct ListOp {
    listing: Listing,
    watched: Option<Watched>,
    policy: Policy,
    needed: u8,
    spread: Spread,
    owners: Vec<Owner>,
    /// The one whose page fixes the interval.
    lead: Option<usize>,
    refusals: BTreeSet<Refused>,
    began: (MonoUs, Epoch),
    quorum: Option<u8>,
    bytes_max: usize,
    records_max: u32,
    found: Vec<Listed>,
    count: u64,
    bytes: usize,
    read_bytes: u64,
    rounds: u32,
    /// Keys of the interval, while a plugin is asked about them.
    asked: Option<(Vec<Found>, Option<Bytes>)>,
}

/// A key that may be shown.
#[derive(Clone, Debug)]
pub struct Found {
    /// See [`Key::engine_key`].
    pub engine_key: Bytes,
    /// What readers see of it, as far as that is known without the keyspace's plugin.
    pub listed: Listed,
}

/// What was found in an interval.
#[derive(Clone, Debug, Default)]
pub struct Interval {
    /// Keys that may be shown, in order.
    pub found: Vec<Found>,
    /// Its last boundary; `None`: the end of the span.
    pub stop: Option<Bytes>,
    /// Keys of which owners hold different records, with those.
    pub differing: Vec<(Key, Vec<(NodeId, Record)>)>,
}

/// What an answer leads to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Wait for more answers.
    Wait,
    /// Ask these owners.
    Ask(Vec<(NodeId, PageAsk)>),
    /// R owners have answered: [`ListOp::interval`].
    Read,
    /// It is over.
    Lost(OpError),
}

impl ListOp {
    /// A page for which `needed` of `owners` must answer, the ones that will answer soonest first.
    #[must_use]
    pub fn new(listing: Listing, owners: Vec<NodeId>, (needed, spread): (u8, Spread), policy: Policy) -> Self {
        let owner = |(i, node)| Owner { node, heard: Heard::Nothing, asked: (i == 0).then_some(true), lost: false };
        Self {
            listing,
            watched: None,
            policy,
            needed,
            spread,
            owners: owners.into_iter().enumerate().map(owner).collect(),
            lead: None,
            refusals: BTreeSet::new(),
            began: (0, Epoch(0)),
            quorum: None,
            bytes_max: 0,
            records_max: 0,
            found: Vec::new(),
            count: 0,
            bytes: 0,
            read_bytes: 0,
            rounds: 0,
            asked: None,
        }
    }

    /// The same, begun at that moment, in that epoch.
    #[must_use]
    pub fn began(self, began: (MonoUs, Epoch)) -> Self {
        Self { began, ..self }
    }

    /// The same for a client that has said how many owners must answer, if it has.
    #[must_use]
    pub fn asked_for(self, quorum: Option<u8>) -> Self {
        Self { quorum, ..self }
    }

    /// The same with limits for the bytes and the records of a page. One record may be larger.
    #[must_use]
    pub fn within(self, bytes_max: usize, records_max: u32) -> Self {
        Self { bytes_max, records_max, ..self }
    }

    /// The same without these owners: their release can't read pages.
    #[must_use]
    pub fn without(mut self, unable: &[NodeId]) -> Self {
        for owner in self.owners.iter_mut().filter(|owner| unable.contains(&owner.node)) {
            (owner.heard, owner.asked) = (Heard::Refused, Some(false));
        }
        self
    }

    /// Makes it a page for a watcher. The first owner is the one that the watcher follows, so it must answer.
    #[must_use]
    pub fn watching(self, watched: Watched) -> Self {
        Self { watched: Some(watched), ..self }
    }

    /// Whether deleted keys are part of the page.
    #[must_use]
    pub const fn shows_deletes(&self) -> bool {
        matches!(self.watched, Some(Watched::After(_) | Watched::Keys(_)))
    }

    /// The same page, continued with what is left of its span.
    #[must_use]
    pub fn continuing(self, before: Self) -> Self {
        let Self { found, count, bytes, read_bytes, rounds, watched, .. } = before;
        Self { found, count, bytes, read_bytes, rounds, watched, ..self }
    }

    /// What is left to read.
    #[must_use]
    pub const fn listing(&self) -> &Listing {
        &self.listing
    }

    /// How the versions of its keyspace supersede one another.
    #[must_use]
    pub const fn policy(&self) -> Policy {
        self.policy
    }

    /// Owners that must answer, if the client has said it, and the distinct zones that they must lie in.
    #[must_use]
    pub const fn wants(&self) -> (Option<u8>, u8) {
        (self.quorum, self.spread.zones_min)
    }

    /// When it began, and in which epoch: owners and quorum are those of then.
    #[must_use]
    pub const fn begun(&self) -> (MonoUs, Epoch) {
        self.began
    }

    /// Whether these are the owners that it asks, in any order.
    #[must_use]
    pub fn is_for(&self, owners: &[NodeId]) -> bool {
        self.owners.len() == owners.len() && self.owners.iter().all(|owner| owners.contains(&owner.node))
    }

    /// Who owes an answer, and to which question.
    #[must_use]
    pub fn unanswered(&self) -> Vec<(NodeId, PageAsk)> {
        let owes = |owner: &&Owner| owner.asked.is_some() && matches!(owner.heard, Heard::Nothing);
        self.owners.iter().filter(owes).map(|owner| (owner.node, self.ask_of(owner))).collect()
    }

    fn lead_page(&self) -> Option<&Page> {
        self.lead.and_then(|lead| match &self.owners[lead].heard {
            Heard::Page(page) => Some(page),
            Heard::Nothing | Heard::Refused => None,
        })
    }

    /// The question for an owner: all of its records, or those that the first one does not have.
    fn ask_of(&self, owner: &Owner) -> PageAsk {
        let Listing { span, limit, show, scans } = &self.listing;
        let lead = self.lead_page().filter(|_| owner.asked != Some(true));
        let span = match lead.and_then(|page| page.stop.as_ref()) {
            Some(stop) => span.split(stop).0,
            None => span.clone(),
        };
        let wanted = if *show == Show::Count { u32::MAX } else { limit.saturating_sub(self.found.len() as u32) };
        // Where much was deleted, each interval is larger than the one before.
        let wanted = wanted.max(1).saturating_mul(1 << (2 * self.rounds).min(16));
        let most = if self.policy.role.sees_values() || self.policy.typed() { ASKED_MAX } else { u32::MAX };
        PageAsk {
            span,
            // Where the first owner lacks much, the others have more than it.
            records_max: if lead.is_some() { self.records_max } else { wanted.min(most).min(self.records_max) },
            bytes_max: self.bytes_max.saturating_sub(self.bytes).max(1) as u32,
            known: lead.map(|page| page.rows.iter().map(|row| row.print).collect()).unwrap_or_default(),
            only: if let Some(Watched::Keys(keys)) = &self.watched { Some(keys.clone()) } else { None },
            scans: *scans,
        }
    }

    /// Takes in one owner's answer.
    pub fn answered(&mut self, node: NodeId, outcome: PageOutcome) -> Next {
        let Some(at) = self.owners.iter().position(|owner| owner.node == node) else { return Next::Wait };
        self.owners[at].lost = false;
        match outcome {
            // The caller begins again.
            PageOutcome::StaleEpoch { .. } => return Next::Wait,
            PageOutcome::Refused(refused) => {
                self.refusals.insert(refused);
                if matches!(self.owners[at].heard, Heard::Nothing) {
                    self.owners[at].heard = Heard::Refused;
                }
            }
            PageOutcome::Page(_) if !matches!(self.owners[at].heard, Heard::Nothing | Heard::Refused) => {}
            PageOutcome::Page(page) => {
                let page = match self.lead_page() {
                    Some(lead) if self.owners[at].asked == Some(true) => compared(lead, page),
                    _ => page,
                };
                self.owners[at].heard = Heard::Page(page);
                self.lead = self.lead.or(Some(at));
            }
        }
        self.next()
    }

    /// The link to an owner broke: what it owes will not come.
    pub fn lost(&mut self, node: NodeId) -> Next {
        let owes = |o: &&mut Owner| o.node == node && o.asked.is_some() && matches!(o.heard, Heard::Nothing);
        match self.owners.iter_mut().find(owes) {
            Some(owner) => {
                owner.lost = true;
                self.ask(false)
            }
            None => Next::Wait,
        }
    }

    /// The answers are late: one more owner is asked.
    pub fn hedge(&mut self) -> Next {
        if self.watched.is_some() && self.lead.is_none() { Next::Wait } else { self.ask(true) }
    }

    fn tally(&self) -> Tally {
        let mut tally = Tally::new(self.owners.len(), self.needed).spread(self.spread);
        for (i, owner) in self.owners.iter().enumerate() {
            match owner.heard {
                Heard::Page(_) => tally.ack(i),
                Heard::Refused => tally.refuse(i),
                Heard::Nothing => {}
            }
        }
        tally
    }

    fn next(&mut self) -> Next {
        let tally = self.tally();
        let followed_refused = self.watched.is_some() && matches!(self.owners[0].heard, Heard::Refused);
        let verdict = if followed_refused { Verdict::Lost } else { tally.verdict() };
        match verdict {
            Verdict::Won => Next::Read,
            Verdict::Lost => Next::Lost(quorum_lost(&tally, &self.refusals)),
            Verdict::Pending => self.ask(false),
        }
    }

    /// Asks owners until as many are in play as are needed: one, until its page says which interval it is.
    fn ask(&mut self, one_more: bool) -> Next {
        let mut asks = Vec::new();
        let mut more = one_more;
        loop {
            let in_play = |o: &Owner| o.asked.is_some() && !o.lost && !matches!(o.heard, Heard::Refused);
            let seats = self.owners.iter().enumerate().fold(0, |seats, (i, o)| seats | u16::from(in_play(o)) << i);
            let enough = if self.lead.is_some() { self.tally().suffices(seats, &self.spread) } else { seats != 0 };
            if enough && !core::mem::take(&mut more) {
                break;
            }
            let fresh = (0..self.owners.len()).filter(|i| self.owners[*i].asked.is_none());
            let Some(at) = self.spread.next_to_ask(seats, fresh) else { break };
            self.owners[at].asked = Some(self.lead.is_none());
            asks.push((self.owners[at].node, self.ask_of(&self.owners[at])));
        }
        if asks.is_empty() { Next::Wait } else { Next::Ask(asks) }
    }

    /// What the owners hold in the interval that all of them have read.
    #[must_use]
    pub fn interval(&self, resolve: &dyn Resolve, wall_ms: u64) -> Interval {
        let Some(lead) = self.lead_page() else { return Interval::default() };
        let pages = self.owners.iter().filter_map(|owner| match &owner.heard {
            Heard::Page(page) => Some((owner.node, page)),
            Heard::Nothing | Heard::Refused => None,
        });
        let pages: Vec<(NodeId, &Page)> = pages.collect();
        let span = &self.listing.span;
        let stop = pages.iter().fold(None, |nearest, (_, page)| span.nearest(nearest, page.stop.clone()));
        let read = stop.as_ref().map_or_else(|| span.clone(), |stop| span.split(stop).0);
        let (mut interval, mut merged) = (Interval { stop, ..Interval::default() }, BTreeMap::new());
        for (engine_key, held) in differing(lead, &pages, &read) {
            let records = held.iter().map(|(_, record)| record.clone());
            merged.insert(engine_key, replica::merge(resolve, self.policy, records));
            interval.differing.extend(Key::from_engine_key(engine_key).map(|key| (key, held)));
        }
        let mut add = |engine_key: &Bytes, record: &Record| {
            interval.found.extend(self.show(resolve, engine_key, record, wall_ms));
        };
        let lead = lead.rows.iter().filter(|row| read.holds(&row.engine_key));
        if merged.is_empty() {
            lead.for_each(|row| add(&row.engine_key, &row.record));
            return interval;
        }
        let mut all: BTreeMap<&Bytes, &Record> = lead.map(|row| (&row.engine_key, &row.record)).collect();
        all.extend(merged.iter().map(|(engine_key, record)| (*engine_key, record)));
        if span.reverse {
            all.into_iter().rev().for_each(|(engine_key, record)| add(engine_key, record));
        } else {
            all.into_iter().for_each(|(engine_key, record)| add(engine_key, record));
        }
        interval
    }

    /// What a reader may see of a record; nothing if the key is certainly absent.
    fn show(&self, resolve: &dyn Resolve, engine_key: &Bytes, record: &Record, wall_ms: u64) -> Option<Found> {
        if let Some(Watched::After(epoch)) = self.watched
            && record.versions().iter().all(|version| version.epoch <= epoch)
        {
            return None;
        }
        let settled;
        let record = if record.versions().len() > 1 && self.policy.role == Role::Resolver {
            settled = replica::merge(resolve, self.policy, [record.clone()]);
            &settled
        } else {
            record
        };
        // A resolver that looks at values decides about deletes as well.
        let tells_deletes = self.policy.role.sees_values() && record.versions().len() > 1;
        let told = |v: &&Version| if tells_deletes { !v.is_expired(wall_ms) } else { !v.is_absent(wall_ms) };
        let mut versions: Vec<Version> = record.versions().iter().filter(told).cloned().collect();
        if versions.iter().all(Version::is_tombstone) {
            if !self.shows_deletes() {
                return None;
            }
            let latest = record.versions().iter().max_by_key(|version| version.stamp());
            versions = latest.map(|latest| Version { value: None, ..latest.clone() }).into_iter().collect();
        }
        let key = Key::from_engine_key(engine_key)?;
        let context = (self.policy.causal && !self.policy.typed()).then(|| record.context());
        let listed = Listed { key, versions, context, value_bytes: 0 };
        Some(Found { engine_key: engine_key.clone(), listed })
    }

    /// Keeps what was found while the keyspace's plugin is asked about it.
    pub fn keep(&mut self, found: Vec<Found>, stop: Option<Bytes>) {
        self.asked = Some((found, stop));
    }

    /// Gives that back.
    pub fn kept(&mut self) -> Option<(Vec<Found>, Option<Bytes>)> {
        self.asked.take()
    }

    /// True while the keyspace's plugin is asked, and nothing else is waited for.
    #[must_use]
    pub const fn thinks(&self) -> bool {
        self.asked.is_some()
    }

    /// Takes the keys of an interval into the page, as far as there is room. The answer, if the page is done.
    pub fn take(&mut self, found: Vec<Found>, stop: Option<Bytes>) -> Option<Answer> {
        self.rounds += 1;
        self.read_bytes += self.lead_page().map_or(0, Page::bytes) as u64;
        let (mut stop, mut full) = (stop, false);
        let mut last: Option<Bytes> = None;
        for Found { engine_key, mut listed } in found {
            if self.listing.show == Show::PartitionKeys {
                if last.as_ref().is_some_and(|last| engine_key < *last) {
                    continue;
                }
                last = behind_partition_key(&engine_key);
            }
            listed.value_bytes = listed.versions.iter().map(|version| version.value_bytes() as u64).sum();
            if self.listing.show != Show::Values {
                let bare = |version: &mut Version| version.value = version.value.take().map(|_| Bytes::new());
                listed.versions.iter_mut().for_each(bare);
            }
            let bytes = listed.bytes();
            let counts = self.listing.show == Show::Count;
            if !counts && !self.found.is_empty() && self.bytes + bytes > self.bytes_max {
                // It goes on with this key.
                let key = &engine_key;
                stop = Some(if self.listing.span.reverse { [&key[..], &[0]].concat().into() } else { key.clone() });
                (full, last) = (true, None);
                break;
            }
            self.count += 1;
            if counts {
                continue;
            }
            self.bytes += bytes;
            let boundary = self.listing.span.after(&engine_key);
            self.found.push(listed);
            if self.found.len() >= self.listing.limit as usize {
                (full, stop) = (true, Some(boundary));
                break;
            }
        }
        // The rest of the last partition key has been shown.
        if let (Some(last), Some(at)) = (last, &mut stop) {
            *at = last.max(at.clone());
        }
        let rest = stop.filter(|stop| !self.listing.span.split(stop).1.is_empty());
        let Some(boundary) = rest.clone().filter(|_| !full && self.rounds < ROUNDS_MAX && self.bytes < self.bytes_max)
        else {
            let found = core::mem::take(&mut self.found);
            return Some(Answer::Listed { found, count: self.count, rest, read_bytes: self.read_bytes });
        };
        self.listing.span = self.listing.span.split(&boundary).1;
        None
    }

    /// Bytes of the values that it holds.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let pages = self.owners.iter().map(|owner| if let Heard::Page(page) = &owner.heard { page.bytes() } else { 0 });
        let asked = self.asked.iter().flat_map(|(found, _)| found).flat_map(|found| &found.listed.versions);
        self.bytes + pages.sum::<usize>() + asked.map(Version::value_bytes).sum::<usize>()
    }

    /// The error at the deadline.
    #[must_use]
    pub fn timed_out(&self) -> OpError {
        let (acks, owners) = (self.tally().acks(), self.owners.len() as u8);
        OpError::Timeout { write: false, acks, needed: self.needed, owners, hints: 0 }
    }
}

/// A page of all records as the answer to an owner that has the records of `lead`.
fn compared(lead: &Page, page: Page) -> Page {
    let theirs: BTreeSet<u64> = page.rows.iter().map(|row| row.print).collect();
    let ours: BTreeSet<u64> = lead.rows.iter().map(|row| row.print).collect();
    let missing = (0..).zip(&lead.rows).filter(|(_, row)| !theirs.contains(&row.print)).map(|(i, _)| i).collect();
    let rows = page.rows.into_iter().filter(|row| !ours.contains(&row.print)).collect();
    Page { rows, missing, stop: page.stop }
}

/// What each owner holds of the keys on which they differ.
fn differing<'a>(
    lead: &'a Page,
    pages: &[(NodeId, &'a Page)],
    read: &Span,
) -> BTreeMap<&'a Bytes, Vec<(NodeId, Record)>> {
    let others = || pages.iter().filter(|(_, page)| !core::ptr::eq(*page, lead));
    let missing = others().flat_map(|(_, page)| &page.missing).filter_map(|at| lead.rows.get(*at as usize));
    let keys = others().flat_map(|(_, page)| &page.rows).chain(missing).map(|row| &row.engine_key);
    let keys: BTreeSet<&Bytes> = keys.filter(|engine_key| read.holds(engine_key)).collect();
    if keys.is_empty() {
        return BTreeMap::new();
    }
    let order = |one: &Bytes, other: &Bytes| if read.reverse { other.cmp(one) } else { one.cmp(other) };
    let find = |page: &Page, key: &Bytes| page.rows.binary_search_by(|row| order(&row.engine_key, key)).ok();
    let held = |page: &Page, key: &Bytes| {
        let own = find(page, key).map(|at| &page.rows[at]);
        let same = || {
            let at = find(lead, key).filter(|at| page.missing.binary_search(&(*at as u32)).is_err());
            at.map(|at| &lead.rows[at])
        };
        own.or_else(same).map(|row| row.record.clone()).unwrap_or_default()
    };
    let by_owner = |key: &'a Bytes| (key, pages.iter().map(|(node, page)| (*node, held(page, key))).collect());
    keys.into_iter().map(by_owner).collect()
}
