//! Tests transactions on two keys: what they cost, and what is left of them after each lost message.

use super::{Register, definition};
use crate::cluster::{BackupChange, Entry, Keyspace, MemberState, TRANSACTION_LEVEL};
use crate::coordinator::retry::uuid_v7;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::node::Load;
use crate::port::{Read as _, Table};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::transaction::{ITEMS_MAX, ItemAction, ItemResult, TransactionItem};
use crate::protocol::operation::{Condition, Operation};
use crate::protocol::pack::Pack;
use crate::protocol::request::Request;
use crate::testing::{PARTITION_BITS, key};
use bytes::Bytes;

fn transaction(items: impl Into<Vec<TransactionItem>>) -> Request {
    Request::new(Operation::Transaction { items: items.into() })
}

fn results(reply: Reply) -> Vec<ItemResult> {
    match reply {
        Ok(Answer::Transacted(transacted)) => transacted.results,
        other => panic!("{other:?}"),
    }
}

impl Register {
    fn named(&self, name: &str) -> Key {
        Key { keyspace: self.key.keyspace, ..key(name) }
    }

    fn item(&self, name: &str, action: ItemAction) -> TransactionItem {
        TransactionItem { action, ..TransactionItem::of(self.named(name)) }
    }

    /// A transaction that puts `value` under each of `names`.
    fn put_all(&self, names: [&str; 2], value: &'static str) -> Request {
        let request_id = Some(uuid_v7(self.cluster.now.wall_ms, value.len() as u128));
        Request { request_id, ..transaction(names.map(|name| self.item(name, ItemAction::Put(value.into())))) }
    }

    fn read_both(&mut self, owner: usize) -> Vec<Option<Bytes>> {
        let read = transaction(["a", "b"].map(|name| self.item(name, ItemAction::Get)));
        results(self.run(owner, read)).into_iter().map(|result| result.value).collect()
    }

    /// The latest version of a key on any disk.
    fn latest(&self, name: &str) -> Option<Version> {
        let on = |id| self.cluster.disk(id).get(Table::Records, &self.named(name).engine_key(PARTITION_BITS)).unwrap();
        let versions = (1..=3).filter_map(on).flat_map(|record| Record::decode(&record).unwrap().into_versions());
        versions.max_by_key(|version| version.written)
    }

    /// Sends a request whose coordinator dies, with all other nodes, after this many messages.
    fn interrupt(&mut self, request: Request, messages: usize) {
        self.cluster.cut_after = self.cluster.delivered + messages;
        self.submit(0, request);
        self.cluster.deliver();
        self.cluster.cut_after = usize::MAX;
        (1..=3).for_each(|id| self.cluster.restart(id, &Limits::default()));
        self.cluster.replies.clear();
    }

    fn open_snapshot(&mut self) -> Option<Epoch> {
        let change = BackupChange::OpenSnapshot { backup: 7, anew: true, at_ms: self.cluster.now.wall_ms };
        self.cluster.apply(&Entry::Backup { change: change.into() });
        self.cluster.state.snapshot_of(7)
    }

    /// Leaves only the first owner, and records no loss.
    fn lose_majority(&mut self) {
        for dead in &self.owners[1..] {
            self.cluster.state.members.get_mut(dead).unwrap().state = MemberState::Dead;
        }
        self.cluster.publish_state();
    }

    /// The value that a backup gets for a key.
    fn packed(&mut self, name: &str, snapshot: Option<Epoch>) -> Result<Bytes, OpError> {
        let (keyspace, place) = (self.key.keyspace, self.named(name).place(PARTITION_BITS));
        let pack = Pack { snapshot, ..Pack::records(1, keyspace, place.partition, place.bucket..place.bucket + 1) };
        self.submit(0, Request::new(Operation::Pack(Box::new(pack))));
        self.cluster.advance(1_000);
        let Answer::Packed(page) = self.cluster.replies.pop().unwrap().1? else { panic!("no page") };
        let record = Record::decode(&page.records[0].1).unwrap();
        assert!(!record.has_holds());
        Ok(record.into_versions().remove(0).value.unwrap())
    }

    fn accepts(&self) -> u64 {
        (0..3).map(|owner| self.costs(owner)[1]).sum()
    }
}

/// A cluster in which `a` and `b` have the value `old`, and the number of messages that writing both takes.
fn with_old_values() -> (Register, usize) {
    let mut register = Register::new();
    results(register.run(0, register.put_all(["a", "b"], "old")));
    register.cluster.advance(1_000);
    let messages = register.cluster.delivered;
    (register, messages)
}

#[test]
fn two_keys_take_five_writes_and_a_consistent_read_none() {
    let mut register = Register::new();
    let written = results(register.run(1, register.put_all(["a", "b"], "v")));
    assert_eq!(register.accepts(), 5);
    for (name, result) in ["a", "b"].into_iter().zip(written) {
        let stored = register.latest(name).unwrap();
        assert_eq!((stored.revision(), stored.holds().is_empty()), (result.revision, true));
    }
    assert_eq!(register.read_both(2), [Some("v".into()), Some("v".into())]);
    assert_eq!(register.accepts(), 5);
}

#[test]
fn a_failed_condition_names_its_item_and_writes_no_key() {
    let (mut register, _) = with_old_values();
    let check = TransactionItem { condition: Some(Condition::Absent), ..register.item("b", ItemAction::Check) };
    let reply = register.run(0, transaction([check, register.item("a", ItemAction::Delete)]));
    assert!(matches!(&reply, Err(OpError::Item { position: 0, error }) if error.is_refusal()), "{reply:?}");
    assert_eq!(register.read_both(1), [Some("old".into()), Some("old".into())]);
}

#[test]
fn the_refusal_of_a_retry_is_final() {
    let (mut register, _) = with_old_values();
    let mut request = register.put_all(["a", "b"], "newer");
    let Operation::Transaction { items } = &mut request.operation else { unreachable!() };
    items[1].condition = Some(Condition::Absent);
    assert!(register.run(0, Request { retried: true, ..request.clone() }).is_err());
    results(register.run(0, transaction([register.item("b", ItemAction::Delete)])));
    assert_eq!(register.run(1, request), Err(OpError::ConditionFailedBefore.of_item(1)));
}

#[test]
fn owners_make_an_interrupted_transaction_whole_without_any_request() {
    let mut seen = Vec::new();
    for messages in 0..with_old_values().1 {
        let (mut register, _) = with_old_values();
        register.interrupt(register.put_all(["a", "b"], "newer"), messages);
        register.cluster.advance(4_000);
        let [a, b] = ["a", "b"].map(|name| register.latest(name).unwrap());
        assert!(a.value == b.value && a.holds().is_empty() && b.holds().is_empty(), "{messages}: {a:?} {b:?}");
        assert!(register.cluster.nodes.values().all(|(node, _)| node.load() == Load::default()));
        seen.extend(a.value);
    }
    seen.dedup();
    assert_eq!(seen, ["old", "newer"]);
}

#[test]
fn the_retry_of_an_interrupted_transaction_applies_it_once() {
    for messages in 0..with_old_values().1 {
        let (mut register, _) = with_old_values();
        let mut request = register.put_all(["a", "b"], "newer");
        let Operation::Transaction { items } = &mut request.operation else { unreachable!() };
        items[1].condition = register.latest("b").unwrap().revision().map(Condition::Revision);
        register.interrupt(request.clone(), messages);
        register.submit(1, Request { retried: true, ..request });
        register.cluster.advance(1_500);
        results(register.cluster.replies.pop().unwrap().1);
        assert_eq!(register.read_both(2), [Some("newer".into()), Some("newer".into())], "{messages}");
    }
}

#[test]
fn transactions_that_want_each_others_keys_all_commit_without_a_timer() {
    let (mut register, _) = with_old_values();
    for number in 0..48 {
        let request = register.put_all(if number % 2 == 0 { ["a", "b"] } else { ["b", "a"] }, "newer");
        let request = Request { request_id: None, ..request };
        register.cluster.feed(NodeId(1 + number % 3), Input::Client { ticket: Ticket(number), request });
    }
    register.cluster.deliver();
    assert_eq!(register.cluster.replies.iter().filter(|(_, reply)| reply.is_ok()).count(), 48);
    assert!(register.cluster.nodes.values().any(|(node, _)| node.stats().transactions.conflicts > 0));
}

#[test]
fn a_node_admits_only_the_transactions_whose_later_rounds_fit() {
    let mut register = Register::new();
    let limits = Limits { operations_max: 20, ..Limits::default() };
    register.cluster.restart(1, &limits);
    register.cluster.advance(1_000);
    for number in 0..4 {
        let put = |item| register.item(&format!("{number} {item}"), ItemAction::Put("v".into()));
        let request = transaction((0..10).map(put).collect::<Vec<_>>());
        register.cluster.feed(NodeId(1), Input::Client { ticket: Ticket(number), request });
    }
    let load = register.cluster.nodes[&NodeId(1)].0.load();
    assert_eq!((load.transactions, load.waiting), (2, 2));
    register.cluster.deliver();
    assert_eq!(register.cluster.replies.iter().filter(|(_, reply)| reply.is_ok()).count(), 4);
}

#[test]
fn a_read_whose_keyspace_is_dropped_during_its_round_returns_no_stored_value() {
    let mut register = Register::new();
    register.write(0, "stored", None);
    register.submit(0, transaction([register.item("k", ItemAction::Get)]));
    for (from, to, message) in core::mem::take(&mut register.cluster.wire) {
        register.cluster.feed(to, Input::Peer { from, clock: register.cluster.clocks(from), message });
    }
    register.cluster.apply(&Entry::DropKeyspace { keyspace: "locks".into(), seen: None });
    assert!(matches!(register.cluster.replies[..], [(_, Err(_))]), "{:?}", register.cluster.replies);
}

/// A cluster with old values, and a transaction that writes both but has its pivot in the keyspace `orders`.
fn with_pivot_elsewhere() -> (Register, Request) {
    let (mut register, _) = with_old_values();
    register.cluster.apply(&Entry::CreateKeyspace { keyspace: Keyspace { name: "orders".into(), ..definition() } });
    let pivot = Key { keyspace: register.cluster.state.keyspace("orders").unwrap().0, ..key("order") };
    let mut request = register.put_all(["a", "b"], "newer");
    let Operation::Transaction { items } = &mut request.operation else { unreachable!() };
    items.insert(0, TransactionItem { action: ItemAction::Put("paid".into()), ..TransactionItem::of(pivot) });
    (register, request)
}

fn drop_of_orders() -> Entry {
    Entry::DropKeyspace { keyspace: "orders".into(), seen: None }
}

#[test]
fn the_drop_of_a_pivots_keyspace_leaves_an_interrupted_transaction_whole() {
    let (mut whole, request) = with_pivot_elsewhere();
    let before = whole.cluster.delivered;
    results(whole.run(0, request));
    let mut seen = Vec::new();
    for messages in 0..whole.cluster.delivered - before {
        let (mut register, request) = with_pivot_elsewhere();
        register.interrupt(request, messages);
        register.cluster.apply(&drop_of_orders());
        register.cluster.advance(5_000);
        let [a, b] = ["a", "b"].map(|name| register.latest(name).unwrap());
        assert!(a.value == b.value && a.holds().is_empty() && b.holds().is_empty(), "{messages}: {a:?} {b:?}");
        assert_eq!(register.cluster.state.keyspace("orders"), None, "{messages}");
        seen.extend(a.value);
    }
    seen.dedup();
    assert_eq!(seen, ["old", "newer"]);
}

#[test]
fn no_transaction_begins_in_a_keyspace_whose_drop_is_pending() {
    let (mut register, request) = with_pivot_elsewhere();
    let (orders, _) = register.cluster.state.keyspace("orders").unwrap();
    register.cluster.apply(&drop_of_orders());
    assert!(!register.cluster.state.is_dropped(orders));
    assert_eq!(register.run(0, request), Err(OpError::UnknownKeyspace(orders).of_item(0)));
}

#[test]
fn a_backup_reads_the_values_from_before_its_snapshot() {
    for has_majority in [true, false] {
        let (mut register, _) = with_old_values();
        let snapshot = register.open_snapshot();
        for value in ["newer", "newest"] {
            results(register.run(0, register.put_all(["a", "b"], value)));
        }
        if !has_majority {
            register.lose_majority();
        }
        assert_eq!([snapshot, None].map(|snapshot| register.packed("a", snapshot).unwrap()), ["old", "newest"]);
    }
}

#[test]
fn without_a_majority_a_backup_gets_no_half_of_an_interrupted_transaction() {
    let mut refusals = 0;
    for messages in 0..with_old_values().1 {
        let (mut register, _) = with_old_values();
        register.interrupt(register.put_all(["a", "b"], "newer"), messages);
        let snapshot = register.open_snapshot();
        register.lose_majority();
        match ["a", "b"].map(|name| register.packed(name, snapshot)) {
            [Ok(a), Ok(b)] => assert_eq!(a, b, "{messages}"),
            _ => refusals += 1,
        }
    }
    assert!(refusals > 0);
}

#[test]
fn a_transaction_beyond_the_rules_is_refused_before_any_step() {
    let mut register = Register::new();
    let put = |name: &str| register.item(name, ItemAction::Put("v".into()));
    let refused = [
        (vec![put("a"), put("a")], "item 1 of the transaction: an earlier item has the same key"),
        (vec![put("a"), TransactionItem { key: key("b"), ..put("b") }], "is not linearizable"),
        (vec![put("a"), register.item("b", ItemAction::Apply("add".into()))], "item 1"),
        ((0..=ITEMS_MAX).map(|number| put(&number.to_string())).collect(), "the limit is 100"),
        (Vec::new(), "is empty"),
    ];
    for (items, expected) in refused {
        let error = register.run(0, transaction(items)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    register.cluster.state.level = TRANSACTION_LEVEL - 1;
    register.cluster.publish_state();
    assert!(register.run(0, register.put_all(["a", "b"], "v")).is_err());
    assert_eq!(register.accepts(), 0);
}
