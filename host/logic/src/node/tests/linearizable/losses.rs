//! Tests the requests for a linearizable key whose owners were declared dead.

use super::*;
use crate::cluster::ChangeRequest;
use crate::protocol::pack::Pack;

/// A key with a value, of whose owners only the first one is left.
fn without_majority() -> Register {
    let mut register = Register::new();
    register.write(0, "held", None);
    for (gone, by) in [(register.owners[1], 4), (register.owners[2], 5)] {
        register.cluster.join(by, &Limits::default());
        let request = ChangeRequest::Leave { node: gone, dead: true };
        register.cluster.apply(&Entry::Change { request, seen: None });
    }
    register
}

#[test]
fn a_key_without_its_majority_takes_only_weak_reads() {
    let mut register = without_majority();
    let get = Request::new(Operation::Get { key: register.key.clone() });
    let partition = register.key.place(register.cluster.state.partition_bits).partition;
    let pack = Request::new(Operation::Pack(Box::new(Pack::digests(1, register.key.keyspace, partition))));
    for request in [register.put("taken", Some(Condition::Absent)), get.clone(), pack] {
        assert_eq!(register.run(0, request), Err(OpError::DataLost { keyspace: "locks".into() }));
    }
    let weak = register.run(0, Request { quorum: Some(1), ..get });
    assert!(matches!(&weak, Ok(Answer::Found { versions, .. }) if versions.len() == 1), "{weak:?}");
}

#[test]
fn a_member_that_knows_that_it_is_dead_acknowledges_nothing() {
    let put = Request { quorum: Some(1), ..Request::new(Operation::Put { key: key("k"), value: "late".into() }) };
    assert_eq!(without_majority().run(1, put), Err(OpError::NoOwner));
}
