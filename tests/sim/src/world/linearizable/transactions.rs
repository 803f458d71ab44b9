//! The transactions and consistent reads that the clients of a linearizable keyspace send among their other requests.
//!
//! The history has each item as a request for its key, with the times of the whole transaction.

use super::clients::{Found, PendingCall, latest_number, shown_state};
use crate::clients::numbers;
use crate::clients::operators::TEMP_KEYSPACE;
use crate::history::register::{Expect, Value};
use crate::history::{RegisterEvent, ShownState};
use crate::plan::{DEADLINE_MS, MS, START_MS};
use crate::world::World;
use crate::world::faults::drops::temp_key;
use bytes::Bytes;
use mks_logic::cluster::TRANSACTION_LEVEL;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::{OpError, WriteEffect};
use mks_logic::protocol::operation::transaction::{ItemAction, ItemResult, Transacted, TransactionItem};
use mks_logic::protocol::operation::{Condition, Operation};
use mks_logic::protocol::request::Request;

const KEYS_MAX: u64 = 4;
/// The share of consistent reads that a transfer follows.
const TRANSFERS_PERCENT: u64 = 70;
/// The time in which all intents and notes must go once the cluster has recovered.
const SETTLE_MS_MAX: u64 = 10_000;

type Item = (TransactionItem, RegisterEvent);

impl World {
    /// Generates a client's next transaction, and records its start.
    pub(super) fn next_transaction(&mut self, client: usize, node: NodeId) -> PendingCall {
        if self.registers.rng.chance(TRANSFERS_PERCENT)
            && let Some(transfer) = self.next_transfer(client, node)
        {
            return transfer;
        }
        self.registers.found.remove(&client);
        let is_read = self.registers.rng.chance(40);
        let keys = self.pick_keys();
        let item = |key| if is_read { self.item(None, key, false) } else { self.any_item(client, key) };
        let items = keys.into_iter().map(item).collect();
        self.begin_transaction(Some(client), node, items)
    }

    /// Begins a transaction that depends on all that the client's latest consistent read has found.
    pub(super) fn next_transfer(&mut self, client: usize, node: NodeId) -> Option<PendingCall> {
        let found = self.registers.found.remove(&client)?;
        let items = found.into_iter().map(|found| self.transfer_item(found)).collect();
        Some(self.begin_transaction(Some(client), node, items))
    }

    fn pick_keys(&mut self) -> Vec<usize> {
        let rng = &mut self.registers.rng;
        let mut left: Vec<usize> = (0..self.sim.keys.len()).collect();
        let count = if rng.chance(5) { 1 } else { rng.between(2, KEYS_MAX + 1).min(left.len() as u64) };
        (0..count).map(|_| left.swap_remove(rng.below(left.len() as u64) as usize)).collect()
    }

    /// The item that does the same as a random single request. Without a client, nothing refuses it.
    pub(super) fn item(&mut self, client: Option<usize>, key: usize, writes: bool) -> Item {
        if client.is_none() {
            self.skip_invalid_values();
        }
        let (request, event) = self.draw_request(client, key, writes);
        self.registers.sent += u64::from(writes);
        let Request { operation, condition, question, expires_ms, .. } = request;
        let (action, question) = match operation {
            Operation::Put { value, .. } => (ItemAction::Put(value), question),
            Operation::Apply { operation, .. } => (ItemAction::Apply(operation), question),
            Operation::Delete { .. } => (ItemAction::Delete, question),
            Operation::View { query, .. } => (ItemAction::Check, Some(query)),
            _ => (ItemAction::Get, question),
        };
        let item = TransactionItem::of(self.sim.keys[key].clone());
        (TransactionItem { action, condition, question, expires_ms, ..item }, event)
    }

    /// A get, or a write that mostly has no condition. Otherwise few transactions would commit.
    fn any_item(&mut self, client: usize, key: usize) -> Item {
        let rng = &mut self.registers.rng;
        let (writes, is_conditional) = (rng.chance(80), rng.chance(35));
        let (mut item, mut event) = self.item(Some(client), key, writes);
        if !is_conditional {
            (item.condition, event.call.expect) = (None, Expect::Any);
        }
        (item, event)
    }

    /// An item that expects what a consistent read has found. It writes the key, or only checks it.
    fn transfer_item(&mut self, (key, found): Found) -> Item {
        let writes = self.registers.rng.chance(65);
        let (mut item, mut event) = self.item(None, key, writes);
        if !writes {
            item = TransactionItem::of(item.key);
        }
        item.condition = Some(found.map_or(Condition::Absent, |(_, revision)| Condition::Revision(revision)));
        event.call.expect = Expect::Is(found.map(|(value, _)| value));
        (item, event)
    }

    pub(super) fn begin_transaction(&mut self, client: Option<usize>, node: NodeId, items: Vec<Item>) -> PendingCall {
        let (mut items, events): (Vec<_>, Vec<_>) = items.into_iter().unzip();
        if let Some(item) = self.temp_item().filter(|_| client.is_some()) {
            items.insert(if self.registers.rng.chance(50) { 0 } else { items.len() }, item);
        }
        let first = self.sim.history.registers.len();
        for event in events {
            self.sim.history.begin_register(RegisterEvent { transaction: Some(first), ..event });
        }
        let (now_ms, random) = (START_MS + self.sim.now_us / MS, self.registers.rng.draw());
        let request_id = self.sim.plan.paxos.map(|paxos| paxos.request_id(client, now_ms, random));
        let request = Request { request_id, ..Request::new(Operation::Transaction { items }) };
        let items = first..self.sim.history.registers.len();
        PendingCall { client, node, request, event: None, items, began_us: self.sim.now_us }
    }

    /// Sometimes a put in the keyspace that an operator drops from time to time.
    fn temp_item(&mut self) -> Option<TransactionItem> {
        let rng = &mut self.registers.rng;
        let (keyspace, _) = self.sim.log.state.keyspace(TEMP_KEYSPACE).filter(|_| rng.chance(40))?;
        let key = temp_key(keyspace, rng.below(4));
        Some(TransactionItem { action: ItemAction::Put(Bytes::from_static(&[0; 8])), ..TransactionItem::of(key) })
    }

    /// The position of the first item that the history has. An item in the temporary keyspace may come before it.
    fn first_recorded(&self, pending: &PendingCall) -> usize {
        let Operation::Transaction { items } = &pending.request.operation else { return 0 };
        usize::from(!self.sim.keys.contains(&items[0].key))
    }

    /// Records the reply to a transaction. Returns whether its outcome is still unknown.
    pub(super) fn record_transaction(&mut self, pending: &PendingCall, reply: &Reply) -> bool {
        let (position, error) = match reply {
            Ok(Answer::Transacted(transacted)) => {
                self.record_commit(pending, transacted);
                return false;
            }
            Ok(other) => {
                self.violate("replies", format!("{} answers a transaction with {other:?}", pending.node));
                return false;
            }
            Err(OpError::Item { position, error }) => (Some(usize::from(*position)), &**error),
            Err(error) => (None, error),
        };
        let is_first_refusal = !pending.request.retried && error.effect() != WriteEffect::Unknown;
        let is_void = error.is_refusal() || is_first_refusal || pending.request.operation.reads();
        self.report.count_transaction(if error.is_refusal() { "refusals" } else { "failures" });
        let is_waited_for = pending.request.deadline_ms.is_none() && self.sim.plan.has_only_contention();
        if is_waited_for && !error.is_refusal() && self.sim.now_us - pending.began_us >= DEADLINE_MS * MS / 2 {
            self.violate("liveness", format!("without any fault, {} fails a transaction: {error}", pending.node));
        }
        for (at, event) in (self.first_recorded(pending)..).zip(&mut self.sim.history.registers[pending.items.clone()])
        {
            event.is_void = is_void;
            if let (true, OpError::ConditionFailed { current }) = (position == Some(at), error) {
                let current = current.as_deref();
                event.seen = Some(match current {
                    Some(found) if found.value.is_none() => ShownState::Omitted,
                    _ => {
                        shown_state(self.sim.plan.is_typed(), current, current.map_or(Hlc::ZERO, |found| found.written))
                    }
                });
                (event.is_void, event.call.ended) = (false, Some(self.sim.now_us));
            }
        }
        !is_void
    }

    fn record_commit(&mut self, pending: &PendingCall, Transacted { results, ballots, .. }: &Transacted) {
        let Operation::Transaction { items } = &pending.request.operation else { return };
        let is_read = pending.request.operation.reads();
        self.report.count_transaction(match (is_read, results.is_empty()) {
            (true, _) => "consistent reads",
            (false, true) => "commits without results",
            (false, false) => "commits",
        });
        let mut found: Vec<Found> = Vec::new();
        for (at, event) in (self.first_recorded(pending)..).zip(&mut self.sim.history.registers[pending.items.clone()])
        {
            event.call.ended = Some(self.sim.now_us);
            let Some(ItemResult { revision, value, answer, expires_ms, .. }) = results.get(at) else { continue };
            let answer = || numbers(answer.as_deref().unwrap_or_default()).collect::<Vec<u64>>();
            let (revision, has_question) = (*revision, items[at].question.is_some());
            let latest: Value = if let Some(written) = event.call.writes {
                (event.revision, event.answer) = (revision, has_question.then(answer));
                written
            } else if has_question {
                event.seen = Some(ShownState::List(answer()));
                answer().pop()
            } else if items[at].action == ItemAction::Get && self.sim.plan.is_typed() {
                let document: Vec<u64> = numbers(value.as_deref().unwrap_or_default()).collect();
                event.seen = Some(ShownState::List(document.clone()));
                document.last().copied()
            } else if items[at].action == ItemAction::Get {
                let value = latest_number(value.as_deref(), *expires_ms);
                event.seen = Some(ShownState::Value { value, revision, expires_ms: *expires_ms, ballot: ballots[at] });
                value
            } else {
                continue;
            };
            found.extend((latest.is_some() == revision.is_some()).then_some((event.key, latest.zip(revision))));
        }
        let Some(client) = pending.client else { return };
        self.registers.known.extend(found.iter().filter_map(|(key, found)| Some(((client, *key), (*found)?))));
        if is_read && !found.is_empty() {
            self.registers.found.insert(client, found);
        }
    }

    /// Waits for the owners to end the transactions that the faults have left. Sends no request.
    pub(crate) fn await_settlement(&mut self) {
        let until = self.sim.now_us + SETTLE_MS_MAX * MS;
        while self.sim.unsettled_key().is_some() && self.violation.is_none() && self.sim.now_us < until {
            self.advance(100 * MS);
        }
    }

    /// Reads all keys at once, writes them, and reads them again. Each request must succeed.
    pub(super) fn probe_transactions(&mut self, nodes: &[NodeId]) {
        if !self.sim.plan.has_transactions() || self.sim.log.state.level < TRANSACTION_LEVEL {
            return;
        }
        // A proposer with very little room refuses the steps that exceed it, even if it is idle.
        let keys = if self.sim.plan.has_usual_room() { self.sim.keys.len() } else { 1 };
        for (node, writes) in nodes.iter().cycle().zip([false, true, false]) {
            self.advance(100 * MS);
            let items = (0..keys).map(|key| self.item(None, key, writes)).collect();
            let pending = self.begin_transaction(None, *node, items);
            self.send_and_settle(pending);
        }
    }
}
