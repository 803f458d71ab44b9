//! Tests linearizable keyspaces in a cluster of three nodes: what requests cost, and what they survive.

mod losses;
mod offers;
mod ranges;
mod transactions;

use crate::cluster::{Entry, Keyspace, KeyspaceMode, LEVEL, LINEARIZABLE_LEVEL, Refusal};
use crate::coordinator::retry::uuid_v7;
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::PaxosStats;
use crate::node::test_cluster::TestCluster;
use crate::port::Durability;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::message::Message;
use crate::protocol::operation::{Condition, Item, Operation};
use crate::protocol::request::Request;
use crate::protocol::timing::DiskDelay;
use crate::testing::{LWW, formed, key, owners};

fn definition() -> Keyspace {
    Keyspace { name: "locks".into(), mode: KeyspaceMode::Linearizable, ..formed(3, (3, 2, 2)).keyspaces[&LWW].clone() }
}

/// A cluster with one key in a linearizable keyspace.
struct Register {
    cluster: TestCluster,
    key: Key,
    /// The key's owners, its preferred coordinator first.
    owners: Vec<NodeId>,
}

impl Register {
    fn new() -> Self {
        let mut cluster = TestCluster::new(&Limits::default());
        cluster.state.level = LEVEL;
        cluster.apply(&Entry::CreateKeyspace { keyspace: definition() });
        let key = Key { keyspace: cluster.state.keyspace("locks").expect("it was created").0, ..key("k") };
        Self { owners: owners(&cluster.state, &key), key, cluster }
    }

    fn put(&self, value: &'static str, condition: Option<Condition>) -> Request {
        Request { condition, ..Request::new(Operation::Put { key: self.key.clone(), value: value.into() }) }
    }

    fn submit(&mut self, owner: usize, request: Request) {
        self.cluster.feed(self.owners[owner], Input::Client { ticket: Ticket(1), request });
    }

    fn run(&mut self, owner: usize, request: Request) -> Reply {
        self.submit(owner, request);
        self.cluster.deliver();
        self.cluster.replies.pop().expect("a reply without a timer").1
    }

    fn write(&mut self, owner: usize, value: &'static str, condition: Option<Condition>) -> Hlc {
        match self.run(owner, self.put(value, condition)) {
            Ok(Answer::Written { revision: Some(revision), .. }) => revision,
            other => panic!("{other:?}"),
        }
    }

    fn revision(&mut self, owner: usize) -> Option<Hlc> {
        match self.run(owner, Request::new(Operation::Get { key: self.key.clone() })) {
            Ok(Answer::Found { versions, .. }) => versions.first().and_then(|version| version.revision()),
            other => panic!("{other:?}"),
        }
    }

    /// The prepares and accepts that an owner has run as the coordinator, and its reads without a round.
    fn costs(&self, owner: usize) -> [u64; 3] {
        let PaxosStats { prepares, accepts, fast_reads, .. } = self.cluster.nodes[&self.owners[owner]].0.stats().paxos;
        [prepares, accepts, fast_reads]
    }
}

#[test]
fn the_first_owner_needs_one_prepare_for_writes_through_all_nodes() {
    let mut register = Register::new();
    let mut revision = register.write(0, "first", Some(Condition::Absent));
    for owner in [1, 2, 0] {
        revision = register.write(owner, "next", Some(Condition::Revision(revision)));
    }
    assert_eq!([0, 1, 2].map(|owner| register.costs(owner)), [[1, 4, 0], [0; 3], [0; 3]]);
}

#[test]
fn a_read_and_a_failed_condition_write_nothing() {
    let mut register = Register::new();
    assert_eq!(register.revision(1), None);
    let revision = register.write(0, "first", None);
    let Err(OpError::ConditionFailed { current }) = register.run(0, register.put("second", Some(Condition::Absent)))
    else {
        panic!("the condition must fail")
    };
    assert_eq!(current.and_then(|current| current.revision()), Some(revision));
    assert_eq!(register.revision(1), Some(revision));
    assert_eq!([0, 1].map(|owner| register.costs(owner)), [[2, 1, 0], [0, 0, 2]]);
}

#[test]
fn waiting_requests_share_a_round() {
    let mut register = Register::new();
    (0..11).for_each(|_| register.submit(0, register.put("value", None)));
    register.cluster.deliver();
    assert_eq!(register.cluster.replies.iter().filter(|(_, reply)| reply.is_ok()).count(), 11);
    assert_eq!(register.costs(0), [1, 2, 0]);
}

#[test]
fn after_all_owners_restart_the_first_read_writes_and_keeps_the_revision() {
    let mut register = Register::new();
    let revision = register.write(0, "first", None);
    (1..=3).for_each(|id| register.cluster.restart(id, &Limits::default()));
    assert_eq!([register.revision(0), register.revision(0)], [Some(revision); 2]);
    assert_eq!(register.costs(0)[1..], [1, 1]);
}

#[test]
fn the_next_owner_takes_over_without_applying_the_write_twice() {
    let mut register = Register::new();
    register.submit(1, register.put("first", Some(Condition::Absent)));
    // Deliver the request and the whole round, but lose the reply.
    while let Some((from, to, message)) = register.cluster.wire.pop_front() {
        if !matches!(message, Message::Forwarded { .. }) {
            register.cluster.feed(to, Input::Peer { from, clock: register.cluster.clocks(from), message });
        }
    }
    let applied = register.revision(2);
    register.cluster.feed(register.owners[1], Input::Link { peer: register.owners[0], up: false });
    register.cluster.deliver();
    let reply = register.cluster.replies.pop().expect("the next owner answers at once").1;
    assert!(matches!(reply, Ok(Answer::Written { revision, .. }) if revision == applied), "{reply:?}");
}

#[test]
fn a_proposer_that_has_become_slow_gives_way_after_a_lost_round() {
    let mut register = Register::new();
    register.submit(0, register.put("late", None));
    let delayed = core::mem::take(&mut register.cluster.wire);
    register.cluster.feed(register.owners[0], Input::DiskDelay(DiskDelay { read_us: 0, write_us: 2_000_000 }));
    register.cluster.now.wall_ms += 10;
    let overtaking = register.write(0, "through the second owner", None);
    register.cluster.wire = delayed;
    register.cluster.deliver();
    let reply = register.cluster.replies.pop().expect("the late put is answered").1;
    assert!(matches!(reply, Ok(Answer::Written { revision, .. }) if revision > Some(overtaking)), "{reply:?}");
    assert_eq!([0, 1].map(|owner| register.costs(owner)), [[1, 0, 0], [1, 2, 0]]);
}

#[test]
fn options_that_weaken_a_write_and_conditions_elsewhere_are_refused() {
    let mut register = Register::new();
    let put = register.put("value", None);
    let elsewhere = Request::new(Operation::Delete { key: key("k") });
    for (request, text) in [
        (Request { quorum: Some(1), ..put.clone() }, "without `w`"),
        (Request { durability: Some(Durability::Os), ..put.clone() }, "without `durability`"),
        (Request { sloppy: true, ..put }, "without `sloppy`"),
        (Request { condition: Some(Condition::Present), ..elsewhere }, "--linearizable"),
    ] {
        let reply = register.run(0, request);
        assert!(matches!(&reply, Err(OpError::Invalid(message)) if message.contains(text)), "{reply:?}");
    }
}

#[test]
fn a_linearizable_keyspace_needs_its_level_majorities_and_fsyncs() {
    for (level, keyspace, text) in [
        (LINEARIZABLE_LEVEL - 1, definition(), "upgrade all members"),
        (LEVEL, Keyspace { w: 3, ..definition() }, "r = w = 2"),
        (LEVEL, Keyspace { durability: Durability::Os, ..definition() }, "`sync`"),
        (LEVEL, Keyspace { resolver: "max".into(), ..definition() }, "leave the resolver out"),
    ] {
        let mut state = formed(3, (3, 2, 2));
        state.level = level;
        let refusal = state.apply(&Entry::CreateKeyspace { keyspace });
        assert!(matches!(&refusal, Err(Refusal::Invalid(message)) if message.contains(text)), "{refusal:?}");
    }
}

#[test]
fn the_retry_of_a_batch_applies_no_item_that_was_rejected_before_the_next_one() {
    let mut register = Register::new();
    let item = |value: &'static str, condition| Item {
        key: register.key.clone(),
        value: Some(value.into()),
        context: None,
        expires_ms: None,
        condition,
    };
    let items = [item("a", Some(Condition::Present)), item("b", None)].into();
    let request_id = Some(uuid_v7(register.cluster.now.wall_ms, 7));
    let batch = Request { request_id, ..Request::new(Operation::Batch { items }) };
    for retried in [false, true] {
        let Ok(Answer::Batch { replies }) = register.run(0, Request { retried, ..batch.clone() }) else { panic!() };
        assert!(matches!(replies[..], [Err(OpError::ConditionFailed { .. }), Ok(_)]), "{replies:?}");
    }
}
