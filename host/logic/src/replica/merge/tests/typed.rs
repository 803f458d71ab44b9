//! Tests of CRDT writes. An operation applies to the merge of the local states and those from the quorum read. It is
//! applied atomically and at most once.

use super::super::*;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Incarnation, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{StoreError, TypeError};
use crate::protocol::job::{Apply, ApplyAction, Job, JobId, Outcome, ReceiptJob};
use crate::testing::{Disk, FakeResolver, TALLIES, formed, job, key, version};
use bytes::Bytes;

fn tally() -> Key {
    Key { keyspace: TALLIES, ..key("tally") }
}

/// Builds a write that applies the CRDT operation `text`, with node 1 as the coordinator. `seen` is the record that
/// node 1 read from a quorum.
fn operate(at: u64, text: &'static str, seen: &Record) -> WriteJob {
    let action = ApplyAction::Operate(Bytes::from_static(text.as_bytes()));
    let apply = Some(Apply { seen: seen.versions().to_vec(), ..Apply::new(action) });
    let policy = formed(1, (1, 1, 1)).keyspaces[&TALLIES].policy();
    let superseded = seen.context();
    WriteJob {
        allocate_dot: Some(at),
        policy,
        apply,
        ..job(&tally(), version(1, 0, Hlc(at), None)).with_superseded(superseded)
    }
}

/// Builds the write that replicates the result of the CRDT operation `job` to another owner.
fn replicated(job: &WriteJob, outcome: &WriteOutcome) -> WriteJob {
    let WriteOutcome::Applied { version, superseded, .. } = outcome else { panic!("{outcome:?}") };
    let (version, superseded) = (Version::clone(version), superseded.clone());
    WriteJob { allocate_dot: None, apply: None, ..job.clone().with_version(version).with_superseded(superseded) }
}

/// Returns the dot counter that was allocated to each applied CRDT operation.
fn counters(outcomes: &[WriteOutcome]) -> Vec<u64> {
    let counter = |outcome: &WriteOutcome| match outcome {
        WriteOutcome::Applied { version, .. } => version.dot.counter,
        other => panic!("{other:?}"),
    };
    outcomes.iter().map(counter).collect()
}

fn commit_group(disk: &Disk, jobs: &[WriteJob]) -> Vec<WriteOutcome> {
    merge_writes(disk.ports(&FakeResolver::Work), jobs).0
}

/// The operations in each state, sorted, as `node/counter text`.
fn lines(disk: &Disk) -> Vec<String> {
    let without_actor = |state: &String| {
        let fields = state.lines().map(|line| Vec::from_iter(line.split('/')));
        let mut lines = Vec::from_iter(fields.map(|fields| format!("{}/{}", fields[0], fields[fields.len() - 1])));
        lines.sort();
        lines.join("\n")
    };
    states(disk).iter().map(without_actor).collect()
}

fn states(disk: &Disk) -> Vec<String> {
    let record = disk.record(&tally());
    let states: Vec<&str> =
        record.versions().iter().map(|v| std::str::from_utf8(v.value.as_ref().unwrap()).unwrap()).collect();
    states.into_iter().map(Into::into).collect()
}

#[test]
fn each_operation_starts_from_the_one_before_it_also_within_one_commit() {
    let disk = Disk::default();
    let nothing = Record::default();
    let outcomes = commit_group(&disk, &[operate(10, "a", &nothing), operate(11, "b", &nothing)]);
    assert_eq!(counters(&outcomes), [10, 11]);
    assert_eq!(lines(&disk), ["1/10 a\n1/11 b"]);
    disk.restart();
    commit_group(&disk, &[operate(12, "c", &nothing)]);
    assert_eq!(lines(&disk), ["1/10 a\n1/11 b\n1/12 c"], "read from the disk");
}

#[test]
fn an_operation_joins_and_supersedes_the_states_of_other_owners() {
    let (here, there) = (Disk::default(), Disk::default());
    let first = operate(10, "a", &Record::default());
    let outcome = commit_group(&here, std::slice::from_ref(&first)).remove(0);
    let copy = replicated(&first, &outcome);
    assert_eq!(commit_group(&there, &[copy]), [WriteOutcome::Stored]);
    // Node 2 coordinates a concurrent operation, whose CRDT state becomes a sibling on the second owner.
    let state = Some("2/2/7 x");
    let theirs = operate(12, "", &Record::default()).with_superseded(there.record(&tally()).context());
    let theirs = WriteJob {
        allocate_dot: None,
        apply: None,
        ..theirs.with_superseded(Context::default()).with_version(version(2, 7, Hlc(9), state))
    };
    assert_eq!(commit_group(&there, std::slice::from_ref(&theirs)), [WriteOutcome::Stored]);
    assert_eq!(lines(&there).len(), 2, "siblings are kept, and no plugin ran");
    let next = operate(20, "b", &there.record(&tally()));
    let outcome = commit_group(&here, std::slice::from_ref(&next)).remove(0);
    assert_eq!(lines(&here), ["1/10 a\n1/11 b\n2/7 x"]);
    // The merged state must replace both siblings on the other replica, even if one of them arrives again afterwards.
    let copy = replicated(&next, &outcome);
    assert_eq!(commit_group(&there, &[copy, theirs]), [WriteOutcome::Stored, WriteOutcome::Stored]);
    assert_eq!((lines(&there), there.record(&tally()).digest()), (lines(&here), here.record(&tally()).digest()));
}

#[test]
fn a_type_that_refuses_or_fails_changes_nothing() {
    let disk = Disk::default();
    let nothing = Record::default();
    commit_group(&disk, &[operate(10, "a", &nothing)]);
    let before = disk.record(&tally());
    for (text, refused) in [("refuse", true), ("trap", false)] {
        let outcomes = commit_group(&disk, &[operate(20, text, &nothing)]);
        let is_refusal = matches!(&outcomes[..], [WriteOutcome::NotApplied(TypeError::Refused(_))]);
        let is_failure = matches!(&outcomes[..], [WriteOutcome::NotApplied(TypeError::Failed(_))]);
        assert_eq!((is_refusal, is_failure), (refused, !refused), "{outcomes:?}");
        assert_eq!(disk.record(&tally()), before);
    }
    // A CRDT state that the data type can't decode is kept as a sibling, so that an operator can inspect the state.
    let strange = WriteJob {
        allocate_dot: None,
        apply: None,
        ..operate(5, "", &nothing).with_version(version(2, 1, Hlc(5), Some("no state")))
    };
    assert_eq!(commit_group(&disk, &[strange]), [WriteOutcome::Stored]);
    let outcomes = commit_group(&disk, &[operate(30, "b", &nothing)]);
    assert!(matches!(&outcomes[..], [WriteOutcome::NotApplied(TypeError::Failed(_))]), "{outcomes:?}");
    assert_eq!(lines(&disk).len(), 2);
}

#[test]
fn a_repeated_operation_rewrites_the_state_without_being_applied() {
    let disk = Disk::default();
    let nothing = Record::default();
    commit_group(&disk, &[operate(10, "a", &nothing), operate(11, "b", &nothing)]);
    let again = |at, counter| {
        let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter };
        let apply = Some(Apply::new(ApplyAction::Rewrite(dot)));
        WriteJob { apply, ..operate(at, "", &nothing) }
    };
    let outcomes = commit_group(&disk, &[again(20, 10)]);
    assert!(matches!(&outcomes[..], [WriteOutcome::Applied { reply: None, .. }]), "{outcomes:?}");
    assert_eq!(counters(&outcomes), [12]);
    assert_eq!(lines(&disk), ["1/10 a\n1/11 b"]);
    // The retry claims that its first attempt got dot counter 77. The stored record has never seen that dot, so the
    // owner must refuse the retry.
    assert_eq!(commit_group(&disk, &[again(30, 77)]), [WriteOutcome::Refused(Refused::DamagedRecord)]);
}

/// Asks whether the replica has stored an operation.
fn dedup(disk: &Disk, id: u64) -> Option<(Dot, Record)> {
    let job = Job::Receipt(ReceiptJob { job: JobId(1), key: tally(), id: ReceiptId(id) });
    match job.run(disk.ports(&FakeResolver::Work)).outcome {
        Outcome::Written(WriteOutcome::DedupAnswer(known)) => known,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_operation_with_a_receipt_is_applied_once_on_any_replica() {
    let (here, there) = (Disk::default(), Disk::default());
    let nothing = Record::default();
    assert_eq!(dedup(&here, 7), None);
    let first = operate(10, "a", &nothing).with_receipt(ReceiptId(7));
    let outcomes = commit_group(&here, &[first.clone(), operate(11, "a", &nothing).with_receipt(ReceiptId(7))]);
    assert!(outcomes.iter().all(WriteOutcome::is_stored), "{outcomes:?}");
    assert_eq!(lines(&here), ["1/10 a"], "also within one commit");
    here.restart();
    commit_group(&here, &[operate(12, "b", &nothing), operate(13, "a", &nothing).with_receipt(ReceiptId(7))]);
    assert_eq!(lines(&here), ["1/10 a\n1/12 b"]);
    // Replicate the first attempt of the CRDT operation to a second replica. That replica must then recognize a retry.
    let copy = replicated(&first, &outcomes[0]);
    assert_eq!(commit_group(&there, &[copy]), [WriteOutcome::Stored]);
    let (dot, record) = dedup(&there, 7).expect("the receipt was replicated with the version");
    assert!(record.context().covers(dot));
    commit_group(&there, &[operate(20, "a", &nothing).with_receipt(ReceiptId(7))]);
    assert_eq!(lines(&there), ["1/10 a"]);
}

#[test]
fn a_state_for_an_absent_key_replaces_no_operation_that_its_quorum_read_has_missed() {
    let disk = Disk::default();
    let nothing = Record::default();
    let fill =
        |at| WriteJob { apply: Some(Apply::new(ApplyAction::Fill("9/9/1 z".into()))), ..operate(at, "", &nothing) };
    let outcomes = commit_group(&disk, &[operate(10, "a", &nothing), fill(11)]);
    assert!(matches!(&outcomes[1], WriteOutcome::HasValue(current) if current.written == Hlc(10)), "{outcomes:?}");
    assert_eq!(lines(&disk), ["1/10 a"]);
}

#[test]
fn an_operation_whose_commit_failed_leaves_no_receipt() {
    let disk = Disk::default();
    disk.fail(Some(StoreError::Io("injected failure".into())));
    let first = operate(10, "a", &Record::default()).with_receipt(ReceiptId(7));
    let outcomes = commit_group(&disk, &[first, operate(11, "a", &Record::default()).with_receipt(ReceiptId(7))]);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::Store), WriteOutcome::Refused(Refused::Store)]);
    disk.fail(None);
    assert_eq!(dedup(&disk, 7), None);
}

/// Builds a write to a CRDT at the time `at`, in milliseconds. A CRDT value that this write creates records its
/// creation time.
fn write_at(at: u64, action: ApplyAction, expires_ms: Option<u64>, seen: &Record) -> WriteJob {
    let mut job = operate(Hlc::from_ms(at).0, "", seen);
    let seen = seen.versions().to_vec();
    let keeps_expiry = expires_ms.is_none();
    job.apply = Some(Apply { seen, wall_ms: at, keeps_expiry, ..Apply::new(action) });
    job.write.version.expires_ms = expires_ms.unwrap_or_default();
    job
}

/// Commits a CRDT write without a preceding quorum read, so the write sees only the states stored on `disk`.
fn write(disk: &Disk, at: u64, action: ApplyAction, expires_ms: Option<u64>) -> WriteOutcome {
    commit_group(disk, &[write_at(at, action, expires_ms, &Record::default())]).remove(0)
}

fn add(text: &'static str) -> ApplyAction {
    ApplyAction::Operate(text.into())
}

/// Reads the test key at the time `wall_ms`, and returns the sorted texts of the operations in its CRDT states.
fn value(disk: &Disk, wall_ms: u64) -> Vec<String> {
    let record = disk.record(&tally());
    let states = crate::model::lineage::alive(record.versions(), wall_ms).filter_map(|state| state.value.clone());
    let text = states.map(|state| String::from_utf8(state.to_vec()).unwrap()).collect::<Vec<_>>().join("\n");
    let operations: std::collections::BTreeSet<&str> = text.lines().filter_map(|l| l.split(' ').nth(1)).collect();
    operations.into_iter().map(Into::into).collect()
}

#[test]
fn after_a_delete_the_value_starts_empty_under_a_new_actor() {
    let disk = Disk::default();
    let actor = || states(&disk)[0].split('/').nth(1).unwrap().to_owned();
    write(&disk, 10, add("a"), None);
    let first = actor();
    write(&disk, 20, ApplyAction::Delete, None);
    assert!(disk.record(&tally()).is_absent(0));
    write(&disk, 30, add("b"), None);
    assert_eq!(value(&disk, 30), ["b"]);
    assert_ne!(actor(), first);
}

#[test]
fn an_operation_that_is_concurrent_with_a_delete_does_not_bring_the_value_back() {
    let (here, there) = (Disk::default(), Disk::default());
    write(&here, 10, add("a"), None);
    let mut concurrent = write_at(25, add("b"), None, &here.record(&tally()));
    concurrent.write.version.dot.node = NodeId(2);
    let outcome = commit_group(&there, std::slice::from_ref(&concurrent)).remove(0);
    write(&here, 20, ApplyAction::Delete, None);
    commit_group(&here, &[replicated(&concurrent, &outcome)]);
    assert_eq!((here.record(&tally()).versions().len(), value(&here, 30)), (2, vec![]));
    write(&here, 30, add("c"), None);
    assert_eq!(value(&here, 30), ["c"]);
}

#[test]
fn a_retry_from_before_a_delete_succeeds_and_changes_nothing() {
    let disk = Disk::default();
    let WriteOutcome::Applied { version, .. } = write(&disk, 10, add("a"), None) else { panic!() };
    write(&disk, 20, ApplyAction::Delete, None);
    assert!(write(&disk, 30, ApplyAction::Rewrite(version.dot), None).is_stored());
    assert!(disk.record(&tally()).is_absent(0));
}

#[test]
fn an_operation_keeps_or_renews_the_lifetime_and_an_expired_value_starts_empty() {
    let disk = Disk::default();
    write(&disk, 10, add("a"), Some(100));
    write(&disk, 20, add("b"), None);
    assert_eq!((value(&disk, 99).len(), value(&disk, 100).len()), (2, 0));
    write(&disk, 90, add("c"), Some(200));
    assert_eq!(value(&disk, 150), ["a", "b", "c"]);
    write(&disk, 200, add("d"), None);
    assert_eq!(value(&disk, u64::MAX), ["d"]);
}

#[test]
fn an_imported_state_replaces_the_value_unless_the_plugin_can_not_read_it() {
    let disk = Disk::default();
    write(&disk, 10, add("a"), None);
    let refused = write(&disk, 20, ApplyAction::Replace("no state".into()), None);
    assert!(matches!(refused, WriteOutcome::NotApplied(TypeError::Refused(_))), "{refused:?}");
    write(&disk, 30, ApplyAction::Replace("7/7/7 x".into()), None);
    write(&disk, 40, add("b"), None);
    assert_eq!(value(&disk, 40), ["b", "x"]);
}

#[test]
fn a_failed_attempt_of_a_restore_removes_no_later_operation() {
    let restore_at = |at| {
        let mut job = write_at(at, ApplyAction::Replace("7/7/7 x".into()), None, &Record::default());
        job.apply.as_mut().unwrap().closed_at = Some(Hlc::from_ms(20));
        job
    };
    let (here, there) = (Disk::default(), Disk::default());
    let mut failed = restore_at(90);
    failed.write.version.dot.node = NodeId(2);
    let outcome = commit_group(&there, std::slice::from_ref(&failed)).remove(0);
    write(&here, 10, add("a"), None);
    commit_group(&here, &[restore_at(30)]);
    write(&here, 40, add("b"), None);
    commit_group(&here, &[replicated(&failed, &outcome)]);
    assert_eq!(value(&here, 100), ["b", "x"]);
}

#[test]
fn a_value_that_can_not_be_split_survives_a_delete_or_an_import_only_if_it_changes_later() {
    for (action, at, expected) in [
        (ApplyAction::Delete, 15, vec![]),
        (ApplyAction::Delete, 25, vec!["a", "b"]),
        (ApplyAction::Replace("7/7/7 x".into()), 15, vec!["x"]),
        (ApplyAction::Replace("7/7/7 x".into()), 25, vec!["a", "b", "x"]),
    ] {
        let (here, there) = (Disk::default(), Disk::default());
        write(&here, 10, add("a"), None);
        let mut concurrent = write_at(at, add("b"), None, &here.record(&tally()));
        concurrent.write.version.dot.node = NodeId(2);
        let outcome = commit_group(&there, std::slice::from_ref(&concurrent)).remove(0);
        let mut ending = write_at(20, action, None, &Record::default());
        ending.apply.as_mut().unwrap().keeps_removals = true;
        commit_group(&here, &[ending]);
        commit_group(&here, &[replicated(&concurrent, &outcome)]);
        assert_eq!(value(&here, 30), expected);
    }
}
