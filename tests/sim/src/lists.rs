//! Adds range reads and scans to a workload.
//!
//! A page of results is checked as if the client had sent a get for each key in the page's range, even the absent keys.

use crate::clients::PendingRequest;
use crate::history::Action;
use crate::log::{KEYSPACE, PARTITION_BITS};
use crate::mutation::Mutation;
use crate::network::Frame;
use crate::plan::{MS, Plan, part};
use crate::rng::Rng;
use crate::sim_state::SimState;
use crate::workloads::Workload;
use crate::world::{Local, World};
use bytes::Bytes;
use mks_logic::coordinator::list::{Interval, ListOp};
use mks_logic::coordinator::quorum::Spread;
use mks_logic::model::id::{Key, NodeId, Place};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::job::{Job, ListJob, Outcome};
use mks_logic::protocol::message::{Message, PageOutcome};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Listing, Page, PageAsk, Show, Span};
use mks_logic::replica;

/// Share of runs with range reads and scans.
const LISTS_PERCENT: u64 = 12;
/// The percentage of gets that become range reads or scans, in runs that enable range reads and scans.
const PAGES_PERCENT: u64 = 60;
/// The number of sort keys for each partition key, in runs with range reads and scans.
const SORT_KEYS: u64 = 5;

impl Plan {
    /// Enables range reads and scans in some simulation runs, with several sort keys for each partition key.
    pub(crate) fn lists(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::LISTS);
        let fits = !self.delete_once && !self.neighbour && self.workload != Workload::Tombstones;
        if fits && rng.chance(LISTS_PERCENT) {
            self.lists = true;
            self.keys = rng.between(4, 13);
            self.limits.page_records_max = rng.pick(&[1, 2, 1_000]);
            self.limits.page_bytes_max = rng.pick(&[1, 200, 1 << 20]);
        }
        self
    }
}

/// Returns test key number `i` for runs with range reads. Consecutive keys share a partition key.
pub(crate) fn key(i: u64) -> Key {
    let (partition_key, sort_key) = (format!("list {}", i / SORT_KEYS), format!("{}", i % SORT_KEYS));
    Key { keyspace: KEYSPACE, partition_key: partition_key.into(), sort_key: sort_key.into() }
}

/// Randomly returns a range read or scan to send instead of a get of `key`, or `None` to keep the get.
pub(crate) fn generate(rng: &mut Rng, key: &Key) -> Option<Listing> {
    if !rng.chance(PAGES_PERCENT) {
        return None;
    }
    let (limit, scans) = (rng.pick(&[1, 2, 3, 1_000]), rng.chance(40));
    let span = if scans {
        Span::of_partition(key.keyspace, key.place(PARTITION_BITS).partition)
    } else {
        let (one, other) = (rng.below(SORT_KEYS + 1).to_string(), rng.below(SORT_KEYS + 1).to_string());
        let to = rng.chance(50).then(|| one.as_bytes().max(other.as_bytes()));
        let from = if rng.chance(50) { &b""[..] } else { one.as_bytes().min(other.as_bytes()) };
        Span { reverse: rng.chance(50), ..Span::of_sort_keys(key, PARTITION_BITS, from, to) }
    };
    Some(Listing { span, show: Show::Values, limit, scans })
}

/// Expands a range read or scan into one read for each test key in its range, for the operation history.
pub(crate) fn parts(listing: &Listing, keys: &[Key]) -> Vec<(usize, Action)> {
    let within = |(_, key): &(usize, &Key)| listing.span.contains(&key.engine_key(PARTITION_BITS));
    keys.iter().enumerate().filter(within).map(|(at, _)| (at, Action::Read(Vec::new()))).collect()
}

/// Splits a page of a range read or scan into one reply per key, each with its index in the operation history.
pub(crate) fn answers(
    pending: &PendingRequest,
    listing: &Listing,
    reply: &Reply,
    sim: &SimState,
) -> Vec<(usize, Reply)> {
    let Ok(Answer::Listed { found, rest, .. }) = reply else {
        return pending.events.iter().map(|at| (*at, reply.clone())).collect();
    };
    let read = rest.as_ref().map_or_else(|| listing.span.clone(), |rest| listing.span.split(rest).0);
    let causal = sim.plan.workload.is_causal();
    let answer = |at: &usize| {
        let key = &sim.keys[sim.history.events[*at].key];
        if !read.contains(&key.engine_key(PARTITION_BITS)) {
            return None;
        }
        let shown = found.iter().find(|found| found.key == *key);
        let versions: Vec<Version> = shown.map(|found| found.versions.clone()).unwrap_or_default();
        let answer = if sim.plan.workload.is_typed() {
            Answer::Viewed { answer: versions.first().and_then(|version| version.value.clone()) }
        } else {
            // A range read returns no causal context for an absent key. The client must therefore read such a key with
            // a get before writing it.
            let context = shown.filter(|_| causal).and_then(|found| found.context.clone());
            Answer::Found { versions, context, latest: Hlc::ZERO }
        };
        Some((*at, Ok(answer)))
    };
    pending.events.iter().filter_map(answer).collect()
}

impl World {
    pub(crate) fn list_soon(&mut self, id: NodeId, job: ListJob) {
        let delay = self.rng.between(20, MS) * self.machine(id).slow;
        if self.rng.chance(50) {
            self.list(id, job, delay);
        } else {
            self.local(id, delay, Local::List(Box::new(job)));
        }
    }

    pub(crate) fn list(&mut self, id: NodeId, job: ListJob, delay: u64) {
        let ask = job.ask.clone();
        let mut done = Job::List(job).run(self.machine(id).ports());
        if let Outcome::Listed(PageOutcome::Page(page)) = &mut done.outcome {
            self.mutate_page(&ask, page);
        }
        self.report_done(id, delay, done);
    }

    /// Applies the injected bugs that falsify a replica's results for a range read or scan.
    fn mutate_page(&self, ask: &PageAsk, page: &mut Page) {
        match self.sim.plan.mutation {
            Some(Mutation::RangeShort) => page.stop = None,
            Some(Mutation::RangeNoTombstones) => {
                page.rows.retain(|row| !row.record.versions().iter().all(Version::is_tombstone));
            }
            Some(Mutation::RangeNoDigests) if !ask.known.is_empty() => {
                page.rows.clear();
                page.missing.clear();
            }
            Some(Mutation::ScanSkipsBucket) if ask.scans => {
                let bucket = |key: &Bytes| Place::of_engine_key(key).map_or(0, |place| place.bucket);
                page.rows.retain(|row| !bucket(&row.engine_key).is_multiple_of(3));
            }
            _ => {}
        }
    }

    /// Returns true if a message of a range read, scan or watch must be dropped, because the receiver's release is too
    /// old to decode it.
    ///
    /// Also injects the bug [`Mutation::ScanOldOwner`]: the sender answers a scan from its own disk instead of
    /// forwarding it.
    pub(crate) fn intercept_list(&mut self, from: NodeId, to: NodeId, message: &Message) -> bool {
        let forwards = |message: &Message| match message {
            Message::Forward { request, .. } => matches!(request.operation, Operation::List(_) | Operation::Watch(_)),
            _ => false,
        };
        if self.sim.machine(to).level == 0 {
            return matches!(message, Message::List { .. } | Message::Listed { .. }) || forwards(message);
        }
        let (Message::Forward { tag, request, .. }, Some(Mutation::ScanOldOwner)) = (message, self.sim.plan.mutation)
        else {
            return false;
        };
        let Operation::List(listing) = &request.operation else { return false };
        // Injected bug: the node answers the scan from its own disk instead of forwarding the scan. If the node once
        // owned the partition, the disk may still hold stale records.
        let machine = self.sim.machine(from);
        let policy = machine.state.keyspaces[&listing.span.keyspace].policy();
        let mut op = ListOp::new(listing.clone(), vec![from], (1, Spread::default()), policy).within(1 << 20, 1_000);
        for (owner, ask) in op.unanswered() {
            op.answered(owner, replica::read_page(machine.ports(), &ask).0);
        }
        let Interval { found, stop, .. } = op.interval(&machine.plugins, machine.now(self.sim.now_us).wall_ms);
        let Some(answer) = op.take(found, stop) else { return false };
        let answer = Message::Forwarded { tag: *tag, reply: Ok(answer) };
        self.send(to, from, Frame::Message(Box::new(answer)));
        true
    }
}
