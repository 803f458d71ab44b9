//! Sends ranges and scans with a filter beside the requests of the workload. After recovery, compares filtered scans
//! with full scans, and with the copies of watching clients.

use crate::clients::lists;
use crate::excuse::Excuse;
use crate::history::{Action, Event, Observed, TimeUs};
use crate::invariants::Verdict;
use crate::invariants::consistency::filters::{self, Contents};
use crate::invariants::consistency::ranges;
use crate::mocks::inspectors::{FILTER_PLUGIN, REPLACED};
use crate::plan::{DEADLINE_MS, MS, PARTITION_BITS, part};
use crate::rng::Rng;
use crate::world::World;
use mks_logic::model::id::{Key, NodeId, RegionId};
use mks_logic::port::Durability;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Filter, Listed, Listing, Show, Span};
use mks_logic::protocol::reach::Reach;
use mks_logic::protocol::request::Request;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The tickets that these reads use.
pub(super) const TICKETS: Range<u64> = 1 << 51..1 << 52;
/// The number of partitions whose scans are compared after recovery.
const PARTITIONS_COMPARED: usize = 2;
/// The limit of each page of those scans.
const PAGE_KEYS: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct FilteredReads {
    sent: u64,
    /// The reads of the load phase that have no reply, each with its start.
    open: BTreeMap<Ticket, (Listing, TimeUs, RegionId)>,
    /// The reply to the latest read after recovery.
    reply: Option<Reply>,
}

impl FilteredReads {
    fn ticket(&mut self) -> Ticket {
        self.sent += 1;
        Ticket(TICKETS.start + self.sent)
    }
}

/// The filter of a request, with `divisor` as its argument.
pub(super) fn filter(divisor: u8) -> Arc<Filter> {
    Arc::new(Filter { plugin: FILTER_PLUGIN, argument: vec![divisor].into(), shows_refused: false })
}

impl World {
    /// Sometimes sends a filtered range or scan together with a client's request.
    pub(super) fn may_filter(&mut self, beside: &Request) {
        let sim = &self.sim;
        let Some(divisor) = sim.plan.filter else { return };
        let mut rng = Rng::new(sim.plan.seed, part::INSPECTORS + (self.clients.sent << 32));
        let key = &sim.keys[rng.below(sim.keys.len() as u64) as usize];
        let Some((listing, node)) = lists::generate(&mut rng, key).zip(sim.any_running(&mut rng)) else { return };
        let request = Request {
            quorum: sim.plan.full_read_quorum(),
            deadline_ms: beside.deadline_ms,
            filter: Some(filter(divisor)),
            ..Request::new(Operation::List(listing.clone()))
        };
        let ticket = self.filtered_reads.ticket();
        self.filtered_reads.open.insert(ticket, (listing, sim.now_us, sim.home_of(node, Reach::Own)));
        self.submit_soon(node, ticket, request);
    }

    pub(super) fn filter_replied(&mut self, ticket: Ticket, reply: &Reply) {
        let Some((listing, began, home)) = self.filtered_reads.open.remove(&ticket) else {
            self.filtered_reads.reply = Some(reply.clone());
            return;
        };
        let Ok(Answer::Listed { found, count, rest, .. }) = reply else { return };
        self.report.count_inspection("filtered pages", 1);
        let read = rest.as_ref().map_or_else(|| listing.span.clone(), |rest| listing.span.split(rest).0);
        let verdict = ranges::check_page(&listing, found, *count, rest.as_ref());
        let verdict = verdict.and_then(|()| self.record_filtered(&read, found, began, home));
        verdict.unwrap_or_else(|text| self.violate(filters::NAME, text));
    }

    /// Adds a read of each key in `span` to the history. Those that `found` lacks are absent.
    fn record_filtered(&mut self, span: &Span, found: &[Listed], began: TimeUs, home: RegionId) -> Verdict {
        let Some(divisor) = self.sim.plan.filter else { return Ok(()) };
        for (at, key) in self.sim.keys.iter().enumerate() {
            if !span.contains(&key.engine_key(PARTITION_BITS)) {
                continue;
            }
            let shown = match found.iter().find(|listed| listed.key == *key) {
                Some(listed) => filters::written_numbers(divisor, listed)?.into_iter().map(Some).collect(),
                None => vec![None],
            };
            let ended = Some(self.sim.now_us);
            let read = Event { key: at, action: Action::Read(shown), began, ended, observed: Observed::new(), home };
            self.sim.history.filtered_reads.push(read);
        }
        let is_replaced = |(_, numbers): &(_, Vec<u64>)| numbers.iter().any(|number| number & REPLACED != 0);
        self.report.count_inspection("keys kept", found.len());
        self.report.count_inspection("keys replaced", filters::contents(found).into_iter().filter(is_replaced).count());
        Ok(())
    }

    /// Checks the `copy` of `span` that a filtered watch has fed, once that watch has caught up.
    pub(super) fn check_filtered_copy(&mut self, node: NodeId, span: &Span, copy: &[Listed], caught_up_us: TimeUs) {
        let mut verdict = self.record_filtered(span, copy, caught_up_us, self.sim.home_of(node, Reach::Own));
        if verdict.is_ok() && self.violation.is_none() {
            verdict = self.compare_copy(node, span, &filters::contents(copy));
        }
        verdict.unwrap_or_else(|text| self.violate(filters::NAME, text));
    }

    fn compare_copy(&mut self, node: NodeId, span: &Span, copy: &Contents) -> Verdict {
        let (scanned, _) = self.scan(node, span, Show::Values, self.sim.plan.filter)?;
        self.report.count_inspection("copies compared", 1);
        // A power cut tells nobody which of the writes without an fsync it has taken.
        let sim = &self.sim;
        let may_be_unsynced =
            sim.plan.loses_power() && (sim.plan.weak_percent > 0 || sim.plan.durability == Durability::Os);
        let has_unsafe_write = |key: &Key| {
            let is_unsafe = |event: &Event| matches!(event.action, Action::Write(_)) && event.ended.is_none();
            sim.history.events.iter().any(|event| sim.keys[event.key] == *key && is_unsafe(event))
        };
        let mut differing =
            copy.iter().chain(&scanned).filter(|entry| !copy.contains(entry) || !scanned.contains(entry));
        let is_equal =
            differing.all(|(key, _)| sim.excuses(Excuse::Unsynced, may_be_unsynced && has_unsafe_write(key)));
        sim.count_checks(scanned.len());
        self.count_for(filters::NAME);
        if is_equal { Ok(()) } else { Err(format!("a watch has left {copy:?}, but a scan returns {scanned:?}")) }
    }

    /// Compares filtered scans with full scans that the client filters.
    pub(crate) fn compare_filtered_scans(&mut self, nodes: &[NodeId]) {
        if self.violation.is_some() {
            return;
        }
        let Some(divisor) = self.sim.plan.filter else { return };
        let places: BTreeSet<_> =
            self.sim.keys.iter().map(|key| (key.place(PARTITION_BITS).partition, key.keyspace)).collect();
        for ((partition, keyspace), node) in places.into_iter().take(PARTITIONS_COMPARED).zip(nodes) {
            let verdict = self.compare_scans(*node, &Span::of_partition(keyspace, partition), divisor);
            verdict.unwrap_or_else(|text| self.violate(filters::NAME, text));
        }
    }

    fn compare_scans(&mut self, node: NodeId, span: &Span, divisor: u8) -> Verdict {
        let (full, _) = self.scan(node, span, Show::Values, None)?;
        for show in [Show::Values, Show::Keys, Show::PartitionKeys, Show::Count] {
            let expected = filters::filtered_by_client(divisor, &full, show);
            let (found, count) = self.scan(node, span, show, Some(divisor))?;
            let is_equal = count == expected.len() as u64 && (show == Show::Count || found == expected);
            // A late hint may have changed a key meanwhile.
            if !is_equal && self.scan(node, span, Show::Values, None)?.0 == full {
                return Err(format!("a filtered scan of {show:?} counts {count} and has {found:?}, of {full:?}"));
            }
        }
        let kept = filters::filtered_by_client(divisor, &full, Show::Keys).len();
        self.report.count_inspection("scans compared", 1);
        self.report.count_inspection("keys left out of compared scans", full.len() - kept);
        Ok(())
    }

    /// Reads all pages of `span`. Returns their keys and their total count. It asks all owners, because two quorums
    /// may differ in unacknowledged writes.
    fn scan(&mut self, node: NodeId, span: &Span, show: Show, divisor: Option<u8>) -> Result<(Contents, u64), String> {
        let copies = self.sim.log.state.keyspaces[&span.keyspace].n;
        let quorum = Some(self.sim.plan.regions.as_ref().map_or(copies, |regions| copies.min(regions.copies)));
        let mut all = Contents::new();
        let mut total = 0;
        let mut unread = Some(span.clone());
        while let Some(span) = unread {
            let listing = Listing { span: span.clone(), show, limit: PAGE_KEYS, scans: true };
            let request = Request { quorum, filter: divisor.map(filter), ..Request::new(Operation::List(listing)) };
            let ticket = self.filtered_reads.ticket();
            self.submit(node, ticket, request);
            self.advance_while(self.sim.now_us + 2 * DEADLINE_MS * MS, |world| world.filtered_reads.reply.is_none());
            let reply = self.filtered_reads.reply.take();
            let Some(Ok(Answer::Listed { found, count, rest, .. })) = reply else {
                return Err(format!("after recovery, {node} answers a scan with {reply:?}"));
            };
            all.extend(filters::contents(&found));
            total += count;
            unread = rest.map(|rest| span.split(&rest).1);
        }
        Ok((all, total))
    }
}
