//! Clients that watch a partition or a partition key, and keep a copy of its keys. They change nodes, pause, and lose
//! answers. After the faults each copy counts as a quorum read, so all invariants about reads check it.

use crate::dice::Dice;
use crate::fault::Fault;
use crate::log::PARTITION_BITS;
use crate::mutation::Mutation;
use crate::plan::{DEADLINE_MS, MS, Plan, part};
use crate::site::{Phase, Site};
use crate::world::{Event, World};
use mks_logic::answer::{Answer, Reply};
use mks_logic::event::Ticket;
use mks_logic::id::{Epoch, NodeId};
use mks_logic::limits::Limits;
use mks_logic::operation::Operation;
use mks_logic::page::{Listed, Listing, Show, Span};
use mks_logic::request::Request;
use mks_logic::version::Version;
use mks_logic::watch::{Cursor, Poll, Polled, Since};
use std::collections::BTreeMap;
use std::ops::Range;

/// Runs with watchers, percent of those that can have some.
const WATCHED_PERCENT: u64 = 30;
const WATCHERS: usize = 3;
/// The tickets of polls.
pub(crate) const TICKETS: Range<u64> = 1 << 61..1 << 62;
/// After the faults, watchers must be up to date within this time.
const CATCH_UP_MS: u64 = 20_000;

impl Plan {
    /// Gives some seeds watchers. A copy keeps the siblings that a failing resolver showed, so those seeds have none.
    pub(crate) fn watchers(mut self) -> Self {
        let mut dice = Dice::new(self.seed, part::WATCHERS);
        let resolves = !self.faults.has(Fault::Resolver) && !self.faults.has(Fault::Quarantine);
        let has_room = self.limits.operations_max == Limits::default().operations_max;
        if resolves && has_room && dice.chance(WATCHED_PERCENT) {
            self.watched = true;
            self.limits.change_log_bytes_max = dice.pick(&[200, 1_000, 1 << 20]);
            self.limits.page_records_max = dice.pick(&[1, 2, 1_000]);
        }
        self
    }
}

/// One watching client.
#[derive(Debug)]
pub(crate) struct Watcher {
    dice: Dice,
    poll: Poll,
    /// Only the answer to this poll counts.
    ticket: Ticket,
    sent_us: u64,
    /// When the last poll was sent that left no change behind.
    current_us: u64,
    /// The watched keys by engine key.
    copy: BTreeMap<Vec<u8>, Listed>,
}

impl Watcher {
    fn new(number: usize, site: &Site) -> Self {
        let mut dice = Dice::new(site.plan.seed, part::WATCHERS + ((1 + number as u64) << 32));
        let key = &site.keys[dice.below(site.keys.len() as u64) as usize];
        let span = if dice.chance(70) {
            Span::of_partition(key.keyspace, key.place(PARTITION_BITS).partition)
        } else {
            Span::of_sort_keys(key, PARTITION_BITS, b"", None)
        };
        let poll = Poll { span, show: Show::Values, cursor: Cursor::new(true), waits: false };
        let ticket = Ticket(TICKETS.start + number as u64);
        Self { dice, poll, ticket, sent_us: 0, current_us: 0, copy: BTreeMap::new() }
    }

    fn apply(&mut self, polled: &Polled, mutation: Option<Mutation>) {
        if polled.reset && mutation != Some(Mutation::PurgedUnseen) {
            self.copy.clear();
        }
        for change in &polled.changes {
            let engine_key = change.key.engine_key(PARTITION_BITS);
            if change.versions.iter().all(Version::is_tombstone) {
                self.copy.remove(&engine_key);
            } else {
                self.copy.insert(engine_key, change.clone());
            }
        }
        (self.poll.cursor, self.poll.waits) = (polled.cursor.clone(), !polled.more);
        if !polled.more {
            self.current_us = self.sent_us;
        }
        match (mutation, &mut self.poll.cursor) {
            (Some(Mutation::FollowSkips), Cursor { source: Some(source), .. }) if polled.more => source.position += 1,
            (Some(Mutation::SinceEarly), Cursor { since: Since::Sealed(epoch), .. }) => *epoch = Epoch(epoch.0 + 8),
            _ => {}
        }
    }
}

impl World {
    pub(crate) fn start_watchers(&mut self) {
        for number in 0..if self.site.plan.watched { WATCHERS } else { 0 } {
            self.watchers.push(Watcher::new(number, &self.site));
            self.poll_after(number, 50 * MS);
        }
    }

    /// Gives a watcher a new ticket, and lets it poll after a time unless it has another ticket by then.
    fn poll_after(&mut self, number: usize, after_us: u64) -> Ticket {
        self.watchers[number].ticket.0 += WATCHERS as u64;
        let ticket = self.watchers[number].ticket;
        self.schedule(after_us, Event::Poll(ticket));
        ticket
    }

    pub(crate) fn poll(&mut self, ticket: Ticket) {
        let Some(number) = self.watchers.iter().position(|watcher| watcher.ticket == ticket) else { return };
        // A node that is killed never answers.
        let ticket = self.poll_after(number, DEADLINE_MS * MS);
        let watcher = &mut self.watchers[number];
        watcher.sent_us = self.site.now_us;
        let request = Request::new(Operation::Watch(Box::new(watcher.poll.clone())));
        if let Some(node) = self.site.any_upgraded(&mut watcher.dice) {
            self.submit(node, ticket, request);
        }
    }

    pub(crate) fn polled(&mut self, ticket: Ticket, reply: &Reply) {
        let Some(number) = self.watchers.iter().position(|watcher| watcher.ticket == ticket) else { return };
        let (watcher, plan) = (&mut self.watchers[number], &self.site.plan);
        let disconnects = self.site.phase == Phase::Safety && watcher.dice.chance(4);
        let pause_us = match reply {
            _ if disconnects => watcher.dice.between(MS, plan.load_us),
            Ok(Answer::Polled(polled)) => {
                watcher.apply(polled, plan.mutation);
                let pause_us = watcher.dice.between(10, 10 * MS);
                self.check(|invariant, site| invariant.polled(site, number, polled));
                pause_us
            }
            _ => 100 * MS,
        };
        self.poll_after(number, pause_us);
    }

    /// Lets the owners converge and the watchers catch up. Then each copy is checked as the answer to a range.
    pub(crate) fn end_watchers(&mut self, nodes: &[NodeId]) {
        if self.watchers.is_empty() || self.site.present().any(|machine| machine.level == 0) {
            return self.watchers.clear();
        }
        self.repair_all(nodes);
        let begun_us = self.site.now_us;
        for number in 0..self.watchers.len() {
            self.poll_after(number, 0);
        }
        let behind = |world: &Self| world.watchers.iter().filter(|watcher| watcher.current_us < begun_us).count();
        self.advance_while(begun_us + CATCH_UP_MS * MS, |world| behind(world) > 0);
        self.site.watchers_behind = behind(self);
        for watcher in std::mem::take(&mut self.watchers) {
            let listing = Listing { span: watcher.poll.span, show: Show::Values, limit: u32::MAX, scans: true };
            let request = Request::new(Operation::List(listing));
            let ticket = self.clients.ask(None, nodes[0], (request, Vec::new()), &mut self.site);
            let (count, found) = (watcher.copy.len() as u64, watcher.copy.into_values().collect());
            self.replied(nodes[0], ticket, &Ok(Answer::Listed { found, count, rest: None, read_bytes: 0 }));
        }
    }
}
