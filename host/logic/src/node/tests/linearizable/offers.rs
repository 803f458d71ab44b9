//! Tests the offers with which a proposer writes a key for which it remembers no promise.

use super::Register;
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::message::{Message, PaxosAsk, ReadOutcome, Vote, Want};
use crate::protocol::operation::Condition;
use crate::protocol::request::Request;
use crate::replica::find;
use crate::testing::FakeResolver;

impl Register {
    /// A key with one write, whose proposers remember no promise. Also returns the revision.
    fn cold() -> (Self, Hlc) {
        let mut register = Self::new();
        register.cluster.nodes.values_mut().for_each(|(node, _)| node.view.limits.promise_kept_ms = 0);
        let revision = register.write(0, "first", None);
        register.cluster.now.wall_ms += 10;
        (register, revision)
    }

    fn offers(&self) -> u64 {
        self.cluster.nodes[&self.owners[0]].0.stats().paxos.offers
    }

    /// The revision that each owner has stored.
    fn stored(&self) -> [Option<Hlc>; 3] {
        [0, 1, 2].map(|owner| {
            let ports = self.cluster.disk(self.owners[owner].0).ports(&FakeResolver::Work);
            let ReadOutcome::Record(record) = find(ports, &self.key, Want::Record) else { panic!("the disk reads") };
            record.last_write()?.revision()
        })
    }

    /// Writes through `owner`, while its link to the owner `missing` is down.
    fn write_without(&mut self, owner: usize, missing: usize) -> Hlc {
        let (node, peer) = (self.owners[owner], self.owners[missing]);
        self.cluster.feed(node, Input::Link { peer, up: false });
        let revision = self.write(owner, "missed", None);
        self.cluster.feed(node, Input::Link { peer, up: true });
        self.cluster.now.wall_ms += 10;
        revision
    }

    /// Passes a request of the first owner to the second one, and returns the vote.
    fn vote_on(&mut self, message: Message) -> Vote {
        let from = self.owners[0];
        self.cluster.feed(self.owners[1], Input::Peer { from, clock: self.cluster.clocks(from), message });
        let Some((.., Message::Voted { vote, .. })) = self.cluster.wire.pop_back() else { panic!("no vote") };
        vote
    }
}

#[test]
fn an_offer_takes_one_message_to_each_peer_and_reaches_all_disks() {
    let (mut register, first) = Register::cold();
    register.cluster.delivered = 0;
    let second = register.write(0, "second", Some(Condition::Revision(first)));
    assert_eq!((register.offers(), register.cluster.delivered, register.stored()), (1, 4, [Some(second); 3]));
}

#[test]
fn the_proposer_stores_its_offer_only_after_one_peer_which_then_suffices() {
    let (mut register, first) = Register::cold();
    register.submit(0, register.put("second", None));
    assert_eq!(register.stored(), [Some(first); 3]);
    register.cluster.wire.pop_back();
    register.cluster.deliver();
    assert!(matches!(register.cluster.replies[..], [(_, Ok(_))]));
}

#[test]
fn under_overload_an_offer_that_has_missed_its_deadline_still_reaches_all_disks() {
    for (overload_us, proposer_stores) in [(0, false), (100_000, true)] {
        let (mut register, first) = Register::cold();
        register.submit(0, Request { deadline_ms: Some(5), ..register.put("late", None) });
        register.cluster.now.mono_us += 5_000;
        let (proposer, now_us) = (register.owners[0], register.cluster.now.mono_us);
        register.cluster.nodes.get_mut(&proposer).unwrap().0.view.overload = (overload_us, now_us);
        register.cluster.feed(proposer, Input::Tick);
        assert!(matches!(register.cluster.replies[..], [(_, Err(OpError::Timeout { .. }))]));
        register.cluster.deliver();
        assert_eq!(register.stored().map(|revision| revision != Some(first)), [proposer_stores, true, true]);
    }
}

#[test]
fn the_offer_of_a_stale_proposer_is_stored_nowhere() {
    let (mut register, first) = Register::cold();
    let missed = register.write_without(1, 0);
    let reply = register.run(0, register.put("stale", Some(Condition::Revision(first))));
    assert!(matches!(reply, Err(OpError::ConditionFailed { .. })), "{reply:?}");
    assert_eq!((register.offers(), register.stored()), (1, [Some(missed); 3]));
}

#[test]
fn a_condition_does_not_fail_on_the_version_of_a_stale_proposer() {
    let (mut register, _) = Register::cold();
    let missed = register.write_without(1, 0);
    assert!(register.write(0, "next", Some(Condition::Revision(missed))) > missed);
}

#[test]
fn a_peer_that_has_missed_a_write_accepts_the_next_offer() {
    let (mut register, _) = Register::cold();
    register.write_without(0, 2);
    let next = register.write(0, "next", None);
    assert_eq!((register.offers(), register.stored()), (1, [Some(next); 3]));
}

#[test]
fn an_owner_refuses_an_offer_whose_ballot_it_has_promised_before() {
    let (mut register, _) = Register::cold();
    register.submit(0, register.put("second", None));
    let offer = register.cluster.wire[0].2.clone();
    let Message::Paxos { tag, key, epoch, ring_digest, ask: PaxosAsk::Accept { version, .. } } = offer.clone() else {
        panic!("{offer:?}")
    };
    let ask = PaxosAsk::Prepare { ballot: version.written };
    assert!(matches!(register.vote_on(Message::Paxos { tag, key, epoch, ring_digest, ask }), Vote::Report(_)));
    assert!(matches!(register.vote_on(offer), Vote::Outbid { .. }));
}

#[test]
fn an_owner_raises_its_bound_for_an_offer() {
    let (mut register, _) = Register::cold();
    register.cluster.now.wall_ms += 5_000;
    register.cluster.now.mono_us += 5_000_000;
    register.write_without(0, 2);
    let next = register.write(0, "next", None);
    assert_eq!((register.offers(), register.stored()), (1, [Some(next); 3]));
    assert!(register.cluster.nodes[&register.owners[2]].0.acceptor.bound_covers(next));
}

#[test]
fn a_proposer_whose_read_hangs_asks_the_other_owners() {
    let (mut register, _) = Register::cold();
    let input = Input::Client { ticket: Ticket(1), request: register.put("second", None) };
    let (node, _) = register.cluster.nodes.get_mut(&register.owners[0]).expect("an owner");
    // The effects are dropped, so the read never ends.
    node.step(register.cluster.now, input, &FakeResolver::Work, &mut Vec::new());
    register.cluster.advance(Limits::default().hedge_after_ms);
    assert!(matches!(register.cluster.replies[..], [(_, Ok(_))]));
    assert_eq!(register.offers(), 0);
}
