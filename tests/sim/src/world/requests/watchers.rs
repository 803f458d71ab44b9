//! Simulates clients that watch keys and keep a local copy of them.
//!
//! The clients switch nodes, lose their connection, and resume with their last token. After the faults end, each copy
//! is checked as if a quorum read had returned it.

use super::filters::filter;
use crate::invariants::consistency::watched;
use crate::mutation::Mutation;
use crate::plan::{DEADLINE_MS, MS, PARTITION_BITS, part};
use crate::rng::Rng;
use crate::sim_state::{Phase, SimState};
use crate::world::World;
use crate::world::event::Event;
use mks_logic::coordinator::subscription::{Notice, Subscription};
use mks_logic::model::id::{Epoch, Key, NodeId};
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Listed, Listing, Show, Span};
use mks_logic::protocol::request::Request;
use mks_logic::protocol::watch::{Cursor, Poll, Polled, REMERGE_MS_MAX, Since};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const WATCHERS: usize = 3;
/// The range of request ids that watching clients use to ask for changes. A separate range lets the simulator recognize
/// the replies to those requests.
pub(crate) const TICKETS: Range<u64> = 1 << 61..1 << 62;
/// After the faults, watchers must be up to date within this time.
const CATCH_UP_MS: u64 = 20_000;

/// A simulated client that watches keys. Also holds the server-side state of the client's watch.
#[derive(Debug)]
pub(crate) struct Watcher {
    rng: Rng,
    subscription: Subscription,
    /// For each watched partition, the state of the client's requests for changes.
    partitions: Vec<PollProgress>,
    last_ticket: Ticket,
    last_node: Option<NodeId>,
    /// The last resume token that reached the client: for each watched partition, the point from which to continue
    /// reading changes.
    token: Vec<Poll>,
    /// The client's local copy of the watched records, by storage key.
    copy: BTreeMap<Vec<u8>, Listed>,
    /// The argument of the watch's filter, if it has one.
    divisor: Option<u8>,
}

/// Tracks a watching client's polls for changes in one partition.
#[derive(Clone, Copy, Debug, Default)]
struct PollProgress {
    /// The id of the watching client's current request for changes. That request is scheduled or in flight. Replies to
    /// earlier requests are ignored.
    ticket: Option<Ticket>,
    sent_us: u64,
    /// The time up to which the client has seen all changes: when it sent the last request that caught it up.
    current_us: u64,
}

impl Watcher {
    fn new(number: usize, sim: &SimState) -> Self {
        let mut rng = Rng::new(sim.plan.seed, part::WATCHERS + ((1 + number as u64) << 32));
        let key = &sim.keys[rng.below(sim.keys.len() as u64) as usize];
        let partition_of = |key: &Key| key.place(PARTITION_BITS).partition;
        let spans = match rng.below(100) {
            0..40 => vec![Span::of_partition(key.keyspace, partition_of(key))],
            40..70 => {
                let keys = sim.keys.iter().filter(|other| other.keyspace == key.keyspace);
                let partitions: BTreeSet<_> = keys.map(partition_of).collect();
                partitions.into_iter().map(|partition| Span::of_partition(key.keyspace, partition)).collect()
            }
            _ => vec![Span::of_sort_keys(key, PARTITION_BITS, b"", None)],
        };
        let poll = |span| Poll { span, show: Show::Values, cursor: Cursor::new(true), waits: false };
        let token: Vec<Poll> = spans.into_iter().map(poll).collect();
        Self {
            rng,
            subscription: Subscription::new(token.clone(), 0),
            partitions: vec![PollProgress::default(); token.len()],
            last_ticket: Ticket(TICKETS.start + number as u64),
            last_node: None,
            token,
            copy: BTreeMap::new(),
            divisor: if number > 0 { sim.plan.filter } else { None },
        }
    }

    /// Processes a replica's answer to a poll for changes, and delivers the resulting notifications to the watching
    /// client.
    fn answered(&mut self, now_us: u64, index: usize, mut polled: Polled, mutation: Option<Mutation>) {
        if let Some(notice) = self.subscription.tick(now_us) {
            self.receive(notice);
        }
        if !polled.more {
            self.partitions[index].current_us = self.partitions[index].sent_us;
        }
        match (mutation, &mut polled.cursor) {
            (Some(Mutation::FollowSkips), Cursor { source: Some(source), .. }) if polled.more => source.position += 1,
            (Some(Mutation::SinceEarly), Cursor { since: Since::Watermark(epoch), .. }) => *epoch = Epoch(epoch.0 + 8),
            (Some(Mutation::PurgedUnseen), _) => polled.reset = false,
            (Some(Mutation::ExclusionUnreported), _) => polled.changes.retain(|change| !change.is_excluded),
            _ => {}
        }
        if let Some(notice) = self.subscription.answered(now_us, index, polled) {
            self.receive(notice);
        }
    }

    fn receive(&mut self, notice: Notice) {
        if notice.reset {
            self.copy.retain(|_, listed| listed.key.place(PARTITION_BITS).partition != notice.partition);
        }
        for change in notice.changes {
            let engine_key = change.key.engine_key(PARTITION_BITS);
            if change.versions.iter().all(Version::is_tombstone) {
                self.copy.remove(&engine_key);
            } else {
                self.copy.insert(engine_key, change);
            }
        }
        if notice.has_token {
            self.token = self.subscription.polls().to_vec();
        }
    }
}

impl World {
    pub(crate) fn start_watchers(&mut self) {
        for number in 0..if self.sim.plan.watched { WATCHERS } else { 0 } {
            self.watchers.push(Watcher::new(number, &self.sim));
            self.read_after(number, 50 * MS);
        }
    }

    /// Schedules a watching client's next requests for changes, one for each partition that is ready to be read.
    fn read_after(&mut self, number: usize, after_us: u64) {
        while let Some(index) = self.watchers[number].subscription.next_read() {
            self.poll_after(number, index, after_us);
        }
    }

    /// Schedules a request for the changes in one watched partition. The new request replaces the client's earlier
    /// request for that partition.
    fn poll_after(&mut self, number: usize, index: usize, after_us: u64) -> Ticket {
        let watcher = &mut self.watchers[number];
        watcher.last_ticket.0 += WATCHERS as u64;
        let ticket = watcher.last_ticket;
        watcher.partitions[index].ticket = Some(ticket);
        self.schedule(after_us, Event::Poll(ticket));
        ticket
    }

    /// Finds the watch poll that has the request id `ticket`. Returns the index of the watching client, and the index
    /// of the polled partition in that client's list.
    fn poll_of(&self, ticket: Ticket) -> Option<(usize, usize)> {
        let index = |watcher: &Watcher| watcher.partitions.iter().position(|poll| poll.ticket == Some(ticket));
        self.watchers.iter().enumerate().find_map(|(number, watcher)| Some((number, index(watcher)?)))
    }

    pub(crate) fn poll(&mut self, ticket: Ticket) {
        let Some((number, index)) = self.poll_of(ticket) else { return };
        // Schedule the retry before sending the request, because the node might crash and never answer.
        let ticket = self.poll_after(number, index, DEADLINE_MS * MS);
        let watcher = &mut self.watchers[number];
        watcher.partitions[index].sent_us = self.sim.now_us;
        let request = Request::new(Operation::Watch(Box::new(watcher.subscription.polls()[index].clone())));
        let request = Request { filter: watcher.divisor.map(filter), ..request };
        let Some(drawn) = self.sim.any_running(&mut watcher.rng) else { return };
        // In another region a watch follows other owners and may begin again, so a client seldom travels.
        let sim = &self.sim;
        let is_far = |last: &NodeId| sim.plan.region_of(*last) != sim.plan.region_of(drawn);
        let last = watcher.last_node.filter(|last| is_far(last) && sim.machine(*last).node.is_some());
        let node = match last {
            Some(last) if sim.phase != Phase::Safety || watcher.rng.chance(95) => last,
            _ => drawn,
        };
        watcher.last_node = Some(node);
        self.submit(node, ticket, request);
    }

    pub(crate) fn polled(&mut self, ticket: Ticket, reply: &Reply) {
        let Some((number, index)) = self.poll_of(ticket) else { return };
        let watcher = &mut self.watchers[number];
        let plan = &self.sim.plan;
        let now_us = self.sim.now_us;
        let disconnects = self.sim.phase == Phase::Safety && watcher.rng.chance(4);
        match reply {
            _ if disconnects => {
                if let (Some(Mutation::TokenAhead), Ok(Answer::Polled(polled))) = (plan.mutation, reply) {
                    watcher.token[index].cursor = polled.cursor.clone();
                }
                watcher.subscription = Subscription::new(watcher.token.clone(), now_us);
                watcher.partitions.iter_mut().for_each(|poll| poll.ticket = None);
                let pause_us = watcher.rng.between(MS, plan.load_us);
                self.read_after(number, pause_us);
            }
            Ok(Answer::Polled(polled)) => {
                watcher.partitions[index].ticket = None;
                watcher.answered(now_us, index, Polled::clone(polled), plan.mutation);
                let pause_us = watcher.rng.between(10, 10 * MS);
                if watcher.subscription.polls()[index].waits {
                    self.poll_after(number, index, pause_us);
                }
                self.read_after(number, pause_us);
                let exclusions = polled.changes.iter().filter(|change| change.is_excluded).count();
                self.report.count_inspection("exclusions in watches", exclusions);
                self.check(|invariant, sim| invariant.polled(sim, number, polled));
            }
            _ => drop(self.poll_after(number, index, 100 * MS)),
        }
    }

    /// Checks each watching client's local copy of its keys as if it were the result of a scan. First waits for the
    /// replicas to converge and the clients to catch up.
    pub(crate) fn end_watchers(&mut self, nodes: &[NodeId]) {
        if self.watchers.is_empty() {
            return;
        }
        self.repair_all(nodes);
        let has_siblings = |watcher: &Watcher| watcher.copy.values().any(|listed| listed.versions.len() > 1);
        let is_unmerged = |world: &Self| world.sim.plan.workload.is_merged() && world.watchers.iter().any(has_siblings);
        self.advance_while(self.sim.now_us + REMERGE_MS_MAX * MS, is_unmerged);
        let begun_us = self.sim.now_us;
        let polls = self.watchers.iter().flat_map(|watcher| &watcher.partitions);
        for ticket in polls.filter_map(|poll| poll.ticket).collect::<Vec<_>>() {
            self.schedule(0, Event::Poll(ticket));
        }
        let is_behind = |watcher: &&Watcher| watcher.partitions.iter().any(|poll| poll.current_us < begun_us);
        let behind = |world: &Self| world.watchers.iter().filter(is_behind).count();
        self.advance_while(begun_us + CATCH_UP_MS * MS, |world| behind(world) > 0);
        self.sim.watchers_behind = behind(self);
        let caught_up_us = self.sim.now_us;
        // The watcher without a filter is the first, so its check comes before the scans let time pass.
        for watcher in std::mem::take(&mut self.watchers) {
            for Poll { span, .. } in watcher.token {
                let copied = watcher.copy.iter().filter(|(engine_key, _)| span.contains(engine_key));
                self.check_copy(
                    nodes[0],
                    span.clone(),
                    watcher.divisor,
                    copied.map(|(_, listed)| listed.clone()).collect(),
                    caught_up_us,
                );
            }
        }
    }

    /// Checks the part `span` of a watcher's copy, which has been complete since `caught_up_us`.
    fn check_copy(&mut self, node: NodeId, span: Span, divisor: Option<u8>, mut found: Vec<Listed>, caught_up_us: u64) {
        // A watch reports no expiry, so the client drops such values by its own clock.
        let now_ms = self.sim.plan.start_ms + self.sim.now_us / MS;
        found.iter_mut().for_each(|listed| listed.versions.retain(|version| !version.is_absent(now_ms)));
        found.retain(|listed| !listed.versions.is_empty());
        if divisor.is_some() {
            self.check_filtered_copy(node, &span, &found, caught_up_us);
        } else {
            let listing = Listing { span, show: Show::Values, limit: u32::MAX, scans: true };
            let request = Request::new(Operation::List(listing));
            let ticket = self.clients.register(None, node, (request, Vec::new()), &mut self.sim);
            let count = found.len() as u64;
            self.replied(node, ticket, &Ok(Answer::Listed { found, count, rest: None, read_bytes: 0 }));
        }
        self.count_for(watched::NAME);
    }
}
