//! The coordinator's state machine for a quorum read of one page of a range or a scan.
//!
//! The coordinator first reads a page from one owner, the *lead*. The key range of that page is the *interval*. The
//! other owners of the quorum read the same interval, and return only the records that differ from the lead's. If one
//! of them stops early, the interval is cut at that key. So R owners have read the whole interval, and the result can't
//! skip a key that one of them has.
//!
//! In a range, owners leave out their tombstones. A tombstone only matters if another owner has a value for its key.
//! The interval is cut before such a key, and the next one is read with tombstones.
//!
//! In a linearizable keyspace, the latest of several versions may be a proposal that Paxos never chooses. So where the
//! owners differ, the page takes the result of a linearizable read.
//!
//! A page is not a snapshot. Each key has a state that a get could have returned while the page was read.

mod confirm;
mod interval;
mod filter;
mod results;

pub use interval::Interval;

use super::quorum::{QuorumOptions, Spread, Tally, Verdict};
use crate::model::id::{Epoch, NodeId};
use crate::model::time::MonoUs;
use crate::model::version::Version;
use crate::port::Policy;
use crate::protocol::error::OpError;
use crate::protocol::message::{PageOutcome, Refused};
use crate::protocol::page::{Filter, Listed, Listing, Page, PageAsk, Show};
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use confirm::Confirmed;
use interval::diff_against;

/// Maximum number of records that one quorum read of a key range fetches, if a plugin must process each record.
const PLUGIN_RECORDS_MAX: u32 = 100;

/// What one owner has returned to the coordinator of a range read so far.
#[derive(Clone, Debug)]
enum OwnerResponse {
    Nothing,
    Page(Page),
    Refused,
}

#[derive(Clone, Debug)]
struct OwnerProgress {
    node: NodeId,
    response: OwnerResponse,
    /// What this owner was asked for: nothing yet (`None`), all records in the range (`Some(true)`), or only those that
    /// differ from the first answer (`Some(false)`).
    asked: Option<bool>,
    /// Whether the connection to the owner broke while a request was in flight.
    lost: bool,
}

/// The keys of a range read that a watch must report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Watched {
    /// Selects all existing keys.
    Existing,
    /// Selects the keys that were written or deleted after the given epoch.
    After(Epoch),
    /// Selects only these keys, whether they exist or not. The keys are sorted, and encoded as in the storage engine.
    Keys(Vec<Bytes>),
}

/// The coordinator's state of one page read in progress.
#[derive(Clone, Debug)]
pub struct ListOp {
    /// How long the read waits before it asks another owner, in microseconds.
    pub hedge_after_us: u64,
    listing: Listing,
    watched: Option<Watched>,
    filter: Option<Arc<Filter>>,
    policy: Policy,
    needed: u8,
    spread: Spread,
    owners: Vec<OwnerProgress>,
    /// The index of the first owner that answered. The other owners read only up to the last key of that answer.
    lead: Option<usize>,
    refusals: BTreeSet<Refused>,
    began: (MonoUs, Epoch),
    options: QuorumOptions,
    bytes_max: usize,
    records_max: u32,
    found: Vec<Listed>,
    count: u64,
    bytes: usize,
    read_bytes: u64,
    rounds: u32,
    /// Whether the previous interval ended before a value that an omitted tombstone may supersede.
    needs_tombstones: bool,
    /// `None` unless the keys on which the owners differ need a linearizable read.
    confirmed: Option<Confirmed>,
    /// The state of a range read that is paused until a plugin has processed its values: the keys found, and the
    /// key at which reading stopped. `None` if the read is not paused.
    suspended: Option<(Vec<Found>, Option<Bytes>)>,
}

/// A key that a quorum read has found, and that may go into the client's page of results.
#[derive(Clone, Debug)]
pub struct Found {
    pub engine_key: Bytes,
    /// The key and its values, as an item of the client's result. The keyspace's plugin may still have to process the
    /// values.
    pub listed: Listed,
    /// The value of a data type, if a filter needs it and the client does not get it.
    pub view: Option<Bytes>,
}

/// What the coordinator must do after an owner has answered a page request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListStep {
    /// Wait for more answers.
    Wait,
    /// The caller must send each of these nodes its request for a page of records.
    Ask(Vec<(NodeId, PageAsk)>),
    /// The read quorum has answered. [`ListOp::interval`] returns the merged records.
    Read,
    /// The quorum can't be reached. Fail the request with this error.
    Lost(OpError),
}

impl ListOp {
    /// Starts a quorum read of one page of a key range. `needed` is the read quorum R. `owners` must be sorted by
    /// expected latency.
    #[must_use]
    pub fn new(listing: Listing, owners: Vec<NodeId>, (needed, spread): (u8, Spread), policy: Policy) -> Self {
        let owner = |(i, node)| OwnerProgress {
            node,
            response: OwnerResponse::Nothing,
            asked: (i == 0).then_some(true),
            lost: false,
        };
        Self {
            hedge_after_us: 0,
            listing,
            watched: None,
            filter: None,
            policy,
            needed,
            spread,
            owners: owners.into_iter().enumerate().map(owner).collect(),
            lead: None,
            refusals: BTreeSet::new(),
            began: (0, Epoch(0)),
            options: QuorumOptions::default(),
            bytes_max: 0,
            records_max: 0,
            found: Vec::new(),
            count: 0,
            bytes: 0,
            read_bytes: 0,
            rounds: 0,
            needs_tombstones: false,
            confirmed: None,
            suspended: None,
        }
    }

    /// Records when the range read began, as a monotonic time and a cluster epoch.
    #[must_use]
    pub fn began(self, began: (MonoUs, Epoch)) -> Self {
        Self { began, ..self }
    }

    /// Records what the client demands of the quorum, for the next round.
    #[must_use]
    pub fn with_options(self, options: QuorumOptions) -> Self {
        Self { options, ..self }
    }

    /// Limits the bytes and the records of the page. A single record may exceed the byte limit.
    #[must_use]
    pub fn within(self, bytes_max: usize, records_max: u32) -> Self {
        Self { bytes_max, records_max, ..self }
    }

    /// Excludes the `skipped` owners from the read.
    #[must_use]
    pub fn without(mut self, skipped: &[NodeId]) -> Self {
        for owner in self.owners.iter_mut().filter(|owner| skipped.contains(&owner.node)) {
            owner.response = OwnerResponse::Refused;
            owner.asked = Some(false);
        }
        self
    }

    /// Restricts the read to the keys that a watch needs. The watched owner must be first in `owners`, and the read
    /// can't succeed without its answer.
    #[must_use]
    pub fn watching(self, watched: Watched) -> Self {
        Self { watched: Some(watched), ..self }
    }

    /// Whether deleted keys are part of the page.
    #[must_use]
    pub const fn shows_deletes(&self) -> bool {
        matches!(self.watched, Some(Watched::After(_) | Watched::Keys(_)))
    }

    /// Continues the page of results that the previous read (`before`) began. This read inherits the results and
    /// counters, and covers the rest of the key range.
    #[must_use]
    pub fn continuing(self, before: Self) -> Self {
        let Self { found, count, bytes, read_bytes, rounds, needs_tombstones, watched, filter, .. } = before;
        let confirmed = before.confirmed.map(|_| Confirmed::default());
        Self { found, count, bytes, read_bytes, rounds, needs_tombstones, watched, filter, confirmed, ..self }
    }

    /// The client's request, with its key range narrowed to the keys that are still unread.
    #[must_use]
    pub const fn listing(&self) -> &Listing {
        &self.listing
    }

    /// The conflict resolution policy of the keyspace.
    #[must_use]
    pub const fn policy(&self) -> Policy {
        self.policy
    }

    /// What the client demands of the quorum.
    #[must_use]
    pub const fn options(&self) -> QuorumOptions {
        self.options
    }

    /// Returns the time and the cluster epoch at which the read began. The read uses the owners and the R of that
    /// epoch.
    #[must_use]
    pub const fn begun(&self) -> (MonoUs, Epoch) {
        self.began
    }

    /// Whether this read uses exactly the nodes in `owners` as the partition's owners, in any order.
    #[must_use]
    pub fn is_for(&self, owners: &[NodeId]) -> bool {
        self.owners.len() == owners.len() && self.owners.iter().all(|owner| owners.contains(&owner.node))
    }

    /// Returns the unanswered range requests, each with the node to which it was sent.
    #[must_use]
    pub fn unanswered(&self) -> Vec<(NodeId, PageAsk)> {
        let is_pending =
            |owner: &&OwnerProgress| owner.asked.is_some() && matches!(owner.response, OwnerResponse::Nothing);
        self.owners.iter().filter(is_pending).map(|owner| (owner.node, self.request_for(owner))).collect()
    }

    /// The owners that may still answer, whether they were asked yet or not.
    pub fn outstanding(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.owners.iter().filter(|owner| matches!(owner.response, OwnerResponse::Nothing)).map(|owner| owner.node)
    }

    fn lead_page(&self) -> Option<&Page> {
        self.lead.and_then(|lead| match &self.owners[lead].response {
            OwnerResponse::Page(page) => Some(page),
            OwnerResponse::Nothing | OwnerResponse::Refused => None,
        })
    }

    /// Builds the range request for an owner. Once one owner has returned its records, later requests normally list
    /// fingerprints of those records. The recipient then returns only the records that differ.
    fn request_for(&self, owner: &OwnerProgress) -> PageAsk {
        let Listing { span, limit, show, scans } = &self.listing;
        let lead = if owner.asked == Some(true) { None } else { self.lead_page() };
        let span = match lead.and_then(|page| page.stop.as_ref()) {
            Some(stop) => span.split(stop).0,
            None => span.clone(),
        };
        let wanted = if *show == Show::Count { u32::MAX } else { limit.saturating_sub(self.found.len() as u32) };
        // Filling a page can take several quorum reads. Quadruple the number of records with each read, to get past
        // long runs of deleted keys.
        let wanted = wanted.max(1).saturating_mul(1 << (2 * self.rounds).min(16));
        let most = if self.policy.role.sees_values() || self.policy.kind.has_data_type() {
            PLUGIN_RECORDS_MAX
        } else {
            u32::MAX
        };
        PageAsk {
            span,
            // Later owners get the highest record limit: they must cover the same key range as the first, and may have
            // many more records in it.
            records_max: if lead.is_some() { self.records_max } else { wanted.min(most).min(self.records_max) },
            bytes_max: self.bytes_max.saturating_sub(self.bytes).max(1) as u32,
            known: lead.map(|page| page.rows.iter().map(|row| row.print).collect()).unwrap_or_default(),
            only: if let Some(Watched::Keys(keys)) = &self.watched { Some(keys.clone()) } else { None },
            scans: *scans,
            may_omit_tombstones: !(self.needs_tombstones || *scans || show.is_stored() || self.watched.is_some()),
        }
    }

    /// Handles an owner's answer, and returns the next step.
    pub fn answered(&mut self, node: NodeId, outcome: PageOutcome) -> ListStep {
        let Some(at) = self.owners.iter().position(|owner| owner.node == node) else { return ListStep::Wait };
        self.owners[at].lost = false;
        match outcome {
            // The owner is in a newer epoch. Do nothing here, because the caller restarts the read in that epoch.
            PageOutcome::StaleEpoch { .. } => return ListStep::Wait,
            PageOutcome::Refused(refused) => {
                self.refusals.insert(refused);
                if matches!(self.owners[at].response, OwnerResponse::Nothing) {
                    self.owners[at].response = OwnerResponse::Refused;
                }
            }
            PageOutcome::Page(_)
                if !matches!(self.owners[at].response, OwnerResponse::Nothing | OwnerResponse::Refused) => {}
            PageOutcome::Page(page) => {
                let page = match self.lead_page() {
                    Some(lead) if self.owners[at].asked == Some(true) => diff_against(lead, page),
                    _ => page,
                };
                self.owners[at].response = OwnerResponse::Page(page);
                self.lead = self.lead.or(Some(at));
            }
        }
        self.next_step()
    }

    /// Handles a broken connection to an owner. If an answer was pending, queries another owner if one is left.
    pub fn lost(&mut self, node: NodeId) -> ListStep {
        let is_pending = |o: &&mut OwnerProgress| {
            o.node == node && o.asked.is_some() && matches!(o.response, OwnerResponse::Nothing)
        };
        match self.owners.iter_mut().find(is_pending) {
            Some(owner) => {
                owner.lost = true;
                self.ask(false)
            }
            None => ListStep::Wait,
        }
    }

    /// Hedges a slow range read by querying one more owner. A read for a watch is not hedged until the watched owner
    /// has answered, because no other owner can replace it.
    pub fn hedge(&mut self) -> ListStep {
        if self.watched.is_some() && self.lead.is_none() { ListStep::Wait } else { self.ask(true) }
    }

    fn tally(&self) -> Tally {
        let mut tally = Tally::new(self.owners.len(), self.needed).spread(self.spread);
        for (i, owner) in self.owners.iter().enumerate() {
            match owner.response {
                OwnerResponse::Page(_) => tally.ack(i),
                OwnerResponse::Refused => tally.refuse(i),
                OwnerResponse::Nothing => {}
            }
        }
        tally
    }

    fn next_step(&mut self) -> ListStep {
        let tally = self.tally();
        let followed_refused = self.watched.is_some() && matches!(self.owners[0].response, OwnerResponse::Refused);
        let verdict = if followed_refused { Verdict::Lost } else { tally.verdict() };
        match verdict {
            Verdict::Won => ListStep::Read,
            Verdict::Lost => ListStep::Lost(tally.lost(false, &self.refusals)),
            Verdict::Pending => self.ask(false),
        }
    }

    /// Sends the next requests of a range read. The first request goes to a single owner, whose answer fixes the key
    /// range of the page. After that answer, enough other owners are queried for a quorum.
    fn ask(&mut self, one_more: bool) -> ListStep {
        let mut asks = Vec::new();
        let mut more = one_more;
        loop {
            let in_play =
                |o: &OwnerProgress| o.asked.is_some() && !o.lost && !matches!(o.response, OwnerResponse::Refused);
            let slots = self.owners.iter().enumerate().fold(0, |slots, (i, o)| slots | u32::from(in_play(o)) << i);
            let enough = if self.lead.is_some() { self.tally().suffices(slots, &self.spread) } else { slots != 0 };
            if enough && !core::mem::take(&mut more) {
                break;
            }
            let unasked = (0..self.owners.len()).filter(|i| self.owners[*i].asked.is_none());
            let Some(at) = self.tally().next_to_ask(slots, unasked) else { break };
            self.owners[at].asked = Some(self.lead.is_none());
            asks.push((self.owners[at].node, self.request_for(&self.owners[at])));
        }
        if asks.is_empty() { ListStep::Wait } else { ListStep::Ask(asks) }
    }

    /// The size of the values that the read holds in memory.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let pages = self
            .owners
            .iter()
            .map(|owner| if let OwnerResponse::Page(page) = &owner.response { page.bytes() } else { 0 });
        let asked = self.suspended.iter().flat_map(|(found, _)| found).flat_map(|found| &found.listed.versions);
        let asked = asked.chain(self.confirmed.iter().flat_map(Confirmed::versions));
        self.bytes + pages.sum::<usize>() + asked.map(Version::value_bytes).sum::<usize>()
    }

    /// The error for a page read that reaches its deadline.
    #[must_use]
    pub fn timed_out(&self) -> OpError {
        self.tally().timed_out(false)
    }
}
