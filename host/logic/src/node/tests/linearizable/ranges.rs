//! Tests the ranges of a linearizable keyspace whose owners differ.

use super::*;
use crate::protocol::message::PaxosAsk;
use crate::protocol::page::{Listed, Listing, Show, Span};
use crate::testing::PARTITION_BITS;

/// Reads all pages of the register's partition key through its first owner.
fn range(register: &mut Register, reverse: bool) -> Vec<Listed> {
    let mut span = Span { reverse, ..Span::of_sort_keys(&register.key, PARTITION_BITS, b"", None) };
    let mut all = Vec::new();
    loop {
        let listing = Listing { span: span.clone(), show: Show::Values, limit: 1_000, scans: false };
        let reply = register.run(0, Request::new(Operation::List(listing)));
        let Ok(Answer::Listed { found, rest, .. }) = reply else { panic!("{reply:?}") };
        all.extend(found);
        let Some(rest) = rest else { return all };
        span = span.split(&rest).1;
    }
}

/// Delivers all messages, except the proposals for the owners with these indexes.
fn deliver_without_accepts(register: &mut Register, deaf: &[usize]) {
    while let Some((from, to, message)) = register.cluster.wire.pop_front() {
        let is_accept = matches!(message, Message::Paxos { ask: PaxosAsk::Accept { .. }, .. });
        if !(is_accept && deaf.iter().any(|owner| register.owners[*owner] == to)) {
            register.cluster.feed(to, Input::Peer { from, clock: register.cluster.clocks(from), message });
        }
    }
}

#[test]
fn a_range_shows_no_proposal_that_a_majority_has_not_accepted() {
    let mut register = Register::new();
    register.submit(0, register.put("loser", Some(Condition::Absent)));
    deliver_without_accepts(&mut register, &[1, 2]);
    assert!(register.cluster.disk(register.owners[0].0).record(&register.key).has_value());
    register.cluster.restart(register.owners[0].0, &Limits::default());
    let shown = range(&mut register, false).first().and_then(|listed| listed.versions[0].revision());

    // Whatever the range has shown must hold without the owner that alone had the proposal.
    let holders = register.owners.iter().filter(|owner| {
        let record = register.cluster.disk(owner.0).record(&register.key);
        record.versions().first().filter(|version| !version.is_tombstone()).and_then(|v| v.revision()) == shown
    });
    assert!(holders.count() >= 2);
    assert_eq!(register.costs(0)[1] + register.costs(0)[2], 1, "one linearizable read has decided");
    assert_eq!(register.revision(1), shown);
}

#[test]
fn a_range_reads_more_differing_keys_than_one_round_confirms() {
    for reverse in [false, true] {
        let mut register = Register::new();
        let keys = (0..300).map(|number| Key { sort_key: format!("{number:03}").into(), ..register.key.clone() });
        let mut keys = Vec::from_iter(keys);
        // Each other owner lacks half of the keys, so it does not matter which one the range asks.
        for (at, key) in keys.iter().enumerate() {
            register.submit(0, Request::new(Operation::Put { key: key.clone(), value: "v".into() }));
            deliver_without_accepts(&mut register, &[1 + at % 2]);
        }
        if reverse {
            keys.reverse();
        }
        assert_eq!(Vec::from_iter(range(&mut register, reverse).into_iter().map(|listed| listed.key)), keys);
        assert_eq!(register.costs(0)[2], 150, "only the differing keys are read");
    }
}
