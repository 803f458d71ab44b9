//! Coordinates transactions, and settles those that others have left: sends the steps that a
//! [`Transaction`] asks for, like any linearizable request.

use crate::coordinator::transaction::Transaction;
use crate::model::holds::{Age, AttemptId, PATIENCE_MIN_MS};
use crate::model::id::Key;
use crate::model::impossible::impossible;
use crate::model::time::Hlc;
use crate::node::shared::ranking::Work;
use crate::node::{Client, Node, Step, Waiter};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::operation::transaction::{KeyStep, StepOutcome, Stepped, TransactionItem, TransactionStep};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// Each of the four rounds of a transaction takes a hop to a proposer, and up to two round trips from there.
const ROUND_TRIPS: u64 = 12;
/// An owner starts to settle no further attempts while the node settles this many.
const SETTLING_MAX: usize = 256;

/// The transactions that this node coordinates or settles. Each of their steps is an operation with a deadline.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    running: BTreeMap<Tag, Box<Running>>,
    settling: BTreeSet<(Key, AttemptId)>,
    /// The items of the transactions that this node coordinates, and their unanswered steps.
    items: usize,
    steps: usize,
}

#[derive(Debug)]
struct Running {
    transaction: Transaction,
    purpose: Purpose,
    /// Whether the node is sending its steps right now.
    is_sending: bool,
}

#[derive(Debug)]
enum Purpose {
    /// `client` is `None` once it has its reply. `request` has the options of all steps.
    Coordinate {
        client: Option<Client>,
        request: Box<Request>,
        items: usize,
    },
    Settle {
        found: (Key, AttemptId),
        by: Settler,
    },
}

/// Who has found the attempt that this node settles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Settler {
    /// Requests wait for it here. So this node frees their key itself, and they are next.
    Proposer,
    Owner,
}

impl Transactions {
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn settlements(&self) -> usize {
        self.settling.len()
    }

    /// The operations that must stay free, because a later round takes one for each item and can't wait for it.
    pub(crate) const fn reserved_operations(&self) -> usize {
        self.items.saturating_sub(self.steps)
    }
}

impl Node {
    /// Starts a transaction that has passed its checks and its validators.
    pub(crate) fn start_transaction(&mut self, step: &mut Step<'_>, client: Client, mut request: Request) {
        if request.operation.reads() {
            request.request_id = None;
        }
        self.identify_write(step, client.0, &mut request);
        let unknown = self.unknown_outcome(&request);
        let Operation::Transaction { items } = &mut request.operation else { return impossible() };
        let items = core::mem::take(items);
        let id = super::queue::transaction_id(request.request_id.unwrap_or_default(), &items);
        let age = Age { began_ms: self.view.cluster_time(step.now).unix_ms(), id };
        let patience_ms = PATIENCE_MIN_MS + ROUND_TRIPS * self.round_trip_us(step, &items) / 1_000;
        let purpose = Purpose::Coordinate { client: Some(client), request: Box::new(request), items: items.len() };
        self.transactions.items += items.len();
        self.run_transaction(step, Transaction::new(items, age, patience_ms, unknown), purpose);
    }

    /// The longest round trip to a majority of the owners of any item.
    fn round_trip_us(&self, step: &Step<'_>, items: &[TransactionItem]) -> u64 {
        let of_item = |item: &TransactionItem| {
            let (keyspace, partition) = self.view.place_of(&item.key);
            let owners = self.view.state.owners_of(partition, keyspace);
            self.view.rank(step.now.mono_us, owners.read.iter().copied(), Work::Write).round_trip_us(owners.r)
        };
        items.iter().map(of_item).max().unwrap_or_default()
    }

    /// Aborts an attempt that holds `key`, or finishes it if it has committed.
    fn settle(&mut self, step: &mut Step<'_>, key: Key, attempt: AttemptId, by: Settler) {
        let found = (key.clone(), attempt.clone());
        if self.transactions.settling.insert(found.clone()) {
            self.stats.transactions.settlements += 1;
            self.run_transaction(step, Transaction::settling(attempt, key), Purpose::Settle { found, by });
        }
    }

    /// Settles an attempt for which requests wait in this node's proposer.
    pub(crate) fn settle_for_waiters(&mut self, step: &mut Step<'_>, key: Key, attempt: AttemptId) {
        self.settle(step, key, attempt, Settler::Proposer);
    }

    /// Settles the attempts that have stayed on this node's own records for too long.
    pub(crate) fn settle_overdue(&mut self, step: &mut Step<'_>) {
        let (view, free) = (&self.view, SETTLING_MAX.saturating_sub(self.transactions.settling.len()));
        let owns = |key: &Key| {
            let copies = view.state.copies_max(key.keyspace);
            let is_held = || view.state.holds(view.me, view.place_of(key).1, copies);
            !view.state.is_dropped(key.keyspace) && (view.keyspace(key.keyspace).is_err() || is_held())
        };
        for (key, attempt) in self.acceptor.unsettled.take_due(step.now.mono_us, free, owns) {
            self.settle(step, key, attempt, Settler::Owner);
        }
    }

    fn run_transaction(&mut self, step: &mut Step<'_>, transaction: Transaction, purpose: Purpose) {
        let tag = self.next_tag();
        self.transactions.running.insert(tag, Box::new(Running { transaction, purpose, is_sending: false }));
        self.advance_transaction(step, tag);
    }

    /// Handles the reply to a step.
    pub(crate) fn step_replied(&mut self, step: &mut Step<'_>, tag: Tag, position: usize, reply: Reply) {
        let Some(running) = self.transactions.running.get_mut(&tag) else { return impossible() };
        let answer = reply.and_then(|answer| match answer {
            Answer::Stepped(stepped) => Ok(*stepped),
            _ => Err(OpError::NoOwner),
        });
        self.transactions.steps -= usize::from(matches!(running.purpose, Purpose::Coordinate { .. }));
        running.transaction.answered(step.now.mono_us, position, answer);
        if !running.is_sending {
            self.advance_transaction(step, tag);
        }
    }

    /// Sends the reply and the steps that are due. A step that ends at once adds the next ones to this loop.
    fn advance_transaction(&mut self, step: &mut Step<'_>, tag: Tag) {
        while let Some(running) = self.transactions.running.get_mut(&tag) {
            running.is_sending = true;
            if let Purpose::Coordinate { client, .. } = &mut running.purpose
                && let Some(reply) = running.transaction.take_reply()
                && let Some((waiter, _)) = client.take()
            {
                self.stats.transactions.conflicts += running.transaction.restarts();
                self.reply(step, waiter, reply);
            } else if let Some((position, next)) = running.transaction.take_step() {
                self.transactions.steps += usize::from(matches!(running.purpose, Purpose::Coordinate { .. }));
                let waiter = Waiter::Step { transaction: tag, position };
                if let Err(error) = self.send_step(step, tag, waiter, next) {
                    self.reply(step, waiter, Err(error));
                }
            } else if running.transaction.is_done() {
                self.end_transaction(tag);
            } else {
                running.is_sending = false;
                return;
            }
        }
    }

    fn send_step(&mut self, step: &mut Step<'_>, tag: Tag, waiter: Waiter, mut next: KeyStep) -> Result<(), OpError> {
        let key = next.item.key.clone();
        let settles_only = next.step.settles() && !matches!(next.step, TransactionStep::Commit(_));
        if settles_only && self.view.state.is_dropped(key.keyspace) {
            let gone = Stepped { outcome: StepOutcome::Gone, ballot: Hlc::ZERO };
            self.reply(step, waiter, Ok(Answer::Stepped(Box::new(gone))));
            return Ok(());
        }
        let Some(running) = self.transactions.running.get(&tag) else { return Err(OpError::NoOwner) };
        if let TransactionStep::Stage { attempt, patience_ms, .. } = &mut next.step {
            if attempt.is_none() && self.view.state.pending_drops.contains_key(&key.keyspace) {
                return Err(OpError::UnknownKeyspace(key.keyspace));
            }
            // Nobody needs to wait for the attempt once its coordinator has given up.
            if let Purpose::Coordinate { client: Some((_, deadline)), .. } = running.purpose {
                let left_ms = deadline.saturating_sub(step.now.mono_us) / 1_000;
                *patience_ms = left_ms.max(PATIENCE_MIN_MS).min(*patience_ms);
            }
        }
        let mut request = Request::new(Operation::Step(Box::new(next)));
        let mut deadline = step.now.mono_us + request.allowed_us(&self.view.limits);
        if let Purpose::Coordinate { client, request: whole, .. } = &running.purpose {
            let Request { request_id, retried, first_arrived_ms, connection, .. } = **whole;
            request = Request { request_id, retried, first_arrived_ms, connection, ..request };
            deadline = client.map_or(deadline, |(_, deadline)| deadline);
        }
        let stays_here = matches!(&running.purpose, Purpose::Settle { found, by: Settler::Proposer } if found.0 == key);
        request.deadline_ms = Some((deadline.saturating_sub(step.now.mono_us) / 1_000).max(1));
        self.view.keyspace(key.keyspace)?;
        self.check_restore(&request)?;
        match stays_here {
            true => self.join_round(step, (waiter, deadline), request, key),
            false => self.start_request(step, (waiter, deadline), request),
        }
    }

    fn end_transaction(&mut self, tag: Tag) {
        let Some(ended) = self.transactions.running.remove(&tag) else { return };
        match &ended.purpose {
            Purpose::Coordinate { items, .. } => self.transactions.items -= items,
            Purpose::Settle { found, .. } => {
                self.transactions.settling.remove(found);
                if ended.transaction.is_settled() {
                    self.acceptor.unsettled.settled(&found.0, &found.1);
                }
            }
        }
    }

    /// The keys of this owner that a transaction has held since `since_us` or longer.
    #[must_use]
    pub fn keys_held_since(&self, since_us: u64) -> Vec<Key> {
        self.acceptor.unsettled.held_since(since_us).cloned().collect()
    }
}
