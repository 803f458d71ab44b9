//! Tests of updates and read-only queries on CRDTs that plugins implement.

use super::solo::{Solo, own_read, own_write, reply, sends, tag};
use crate::model::context::Context;
use crate::model::id::{Key, NodeId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::port::TypeError;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::{ApplyAction, Job, Outcome, PluginInput, PluginOutput, WriteJob};
use crate::protocol::message::{Message, ReadOutcome, Refused, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::write::Write;
use crate::testing::{TALLIES, done, formed, key, version};
use bytes::Bytes;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn tally() -> Key {
    Key { keyspace: TALLIES, ..key("tally") }
}

fn apply(text: &'static str) -> Request {
    Request { request_id: Some(7), ..Request::new(Operation::Apply { key: tally(), operation: text.into() }) }
}

fn view() -> Request {
    Request::new(Operation::View { key: tally(), query: Bytes::new() })
}

fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

fn theirs() -> Record {
    Record::of(version(2, 7, Hlc(9), Some("2/2/7 x")))
}

/// Simulates the answers to the quorum read with which a CRDT request starts. The local store has no record, and
/// another owner has one.
fn read(solo: &mut Solo, effects: &[Effect]) -> Vec<Effect> {
    let job =
        effects.iter().find_map(|e| if let Effect::Disk(Job::Read(job)) = e { Some(job.job) } else { None }).unwrap();
    solo.feed(done(job, Outcome::Found(ReadOutcome::Record(Record::default()))));
    let (to, message) = sends(effects).remove(0);
    let Message::Read { tag, .. } = message else { panic!("{message:?}") };
    solo.found(to, tag, ReadOutcome::Record(theirs()))
}

/// Finds the local disk write among the node's outputs, and returns a fake result for its CRDT operation.
fn applied(effects: &[Effect]) -> WriteOutcome {
    let job = effects.iter().find_map(|e| if let Effect::Disk(Job::Write(job)) = e { Some(job) } else { None });
    crate::testing::applied(job.unwrap(), 40, "2/2/7 x\n1/1/40 a", theirs().context())
}

fn writes(effects: &[Effect]) -> Vec<(NodeId, Bytes, Context)> {
    let write = |(to, message)| match message {
        Message::Write { write: Write { version, superseded, .. }, .. } => {
            Some((to, version.value.unwrap(), superseded))
        }
        _ => None,
    };
    sends(effects).into_iter().filter_map(write).collect()
}

#[test]
fn an_operation_starts_from_a_quorum_read_and_its_result_is_replicated() {
    let mut solo = solo();
    let out = solo.submit(apply("a"));
    let out = read(&mut solo, &out);
    let Some(Effect::Disk(Job::Write(job))) = out.iter().find(|e| matches!(e, Effect::Disk(Job::Write(_)))) else {
        panic!("{out:?}")
    };
    assert_eq!(
        (job.write.superseded.clone(), job.apply.as_ref().unwrap().seen.clone()),
        (theirs().context(), theirs().into_versions())
    );
    assert!(writes(&out).is_empty(), "no replication before the local store has applied it");
    let out = solo.feed(done(job.job, Outcome::Written(applied(&out))));
    let mut sent = writes(&out);
    sent.sort_by_key(|(to, ..)| *to);
    let state = Bytes::from("2/2/7 x\n1/1/40 a");
    assert_eq!(sent, [N2, N3].map(|to| (to, state.clone(), theirs().context())));
    let out = solo.written(N3, tag(&out), WriteOutcome::Stored);
    assert!(matches!(reply(&out), Some(Ok(Answer::Applied { acks: 2, .. }))), "{out:?}");
    let out = solo.submit(apply("a"));
    let out = read(&mut solo, &out);
    assert!(matches!(reply(&out), Some(Ok(Answer::Applied { acks: 2, .. }))), "a retry gets the same reply: {out:?}");
}

#[test]
fn an_error_of_the_data_type_is_returned_and_a_retry_runs_again() {
    let mut solo = solo();
    for error in [TypeError::Refused("no".into()), TypeError::Failed("trap".into())] {
        let out = solo.submit(apply("a"));
        let out = read(&mut solo, &out);
        let job = own_write(&out).0;
        let out = solo.feed(done(job, Outcome::Written(WriteOutcome::NotApplied(error.clone()))));
        assert_eq!(reply(&out), Some(Err(OpError::Type { error })));
    }
    let out = solo.submit(apply("a"));
    let out = read(&mut solo, &out);
    let operates = |action: &ApplyAction| matches!(action, ApplyAction::Operate(_));
    let done = |e: &Effect| matches!(e, Effect::Disk(Job::Write(job)) if operates(&job.apply.as_ref().unwrap().action));
    assert!(out.iter().any(done), "no earlier attempt was applied: {out:?}");
}

#[test]
fn an_operation_whose_outcome_is_unknown_is_not_applied_again() {
    let mut solo = solo();
    let out = solo.submit(Request { deadline_ms: Some(100), ..apply("a") });
    let out = read(&mut solo, &out);
    let job = own_write(&out).0;
    solo.feed(done(job, Outcome::Written(applied(&out))));
    let out = solo.after(200);
    assert!(matches!(reply(&out), Some(Err(OpError::Timeout { .. }))), "{out:?}");
    for refused in [Refused::Busy, Refused::DamagedRecord] {
        let out = solo.submit(apply("a"));
        let out = read(&mut solo, &out);
        let action = |e: &Effect| {
            if let Effect::Disk(Job::Write(job)) = e { job.apply.as_ref().map(|a| a.action.clone()) } else { None }
        };
        let Some(ApplyAction::Rewrite(dot)) = out.iter().find_map(action) else { panic!("{out:?}") };
        assert_eq!(dot.counter, 40);
        // The retry fails, but an earlier attempt was applied. So the error must not send the client to another node,
        // which could apply the operation twice.
        let job = own_write(&out).0;
        let out = solo.feed(done(job, Outcome::Written(WriteOutcome::Refused(refused))));
        assert!(matches!(reply(&out), Some(Err(OpError::QuorumLost { acks: 0, .. }))), "{out:?}");
    }
    let out = solo.submit(apply("a"));
    let out = read(&mut solo, &out);
    let outcome = WriteOutcome::NotApplied(TypeError::Failed("trap".into()));
    let out = solo.feed(done(own_write(&out).0, Outcome::Written(outcome)));
    assert!(matches!(reply(&out), Some(Err(OpError::QuorumLost { acks: 0, .. }))), "{out:?}");
    // The coordinator gives up on a retried operation. The error must report an unknown outcome, because an earlier
    // attempt may have been applied.
    let out = solo.submit(apply("a"));
    solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(Record::default()))));
    let clock = Hlc::from_ms(solo.now.wall_ms + 900).into();
    for from in [N2, N3] {
        solo.feed(Input::Clock { from, clock });
    }
    let message = Message::Found { tag: tag(&out), outcome: ReadOutcome::Record(theirs()) };
    let out = solo.feed(Input::Peer { from: sends(&out)[0].0, clock, message });
    assert!(matches!(reply(&out), Some(Err(OpError::Timeout { write: true, .. }))), "{out:?}");
    solo.submit(view());
    solo.node.view.limits.operations_max = 1;
    let mut after_waiting = |request| {
        assert_eq!(solo.submit(Request { deadline_ms: Some(100), ..request }), []);
        reply(&solo.after(50))
    };
    assert!(matches!(after_waiting(apply("a")), Some(Err(OpError::Timeout { write: true, .. }))));
    let new = Request { request_id: Some(8), ..apply("a") };
    assert!(matches!(after_waiting(new), Some(Err(OpError::Busy { .. }))), "a new request id has no earlier attempt");
}

#[test]
fn an_operation_that_gets_no_plugin_time_is_busy_and_can_be_sent_again() {
    let mut solo = solo();
    for _ in 0..2 {
        let out = solo.submit(apply("a"));
        let out = read(&mut solo, &out);
        let job = out.iter().find_map(|e| if let Effect::Disk(Job::Write(job)) = e { Some(job) } else { None });
        let Some(WriteJob { job, apply: Some(apply), .. }) = job.map(AsRef::as_ref) else { panic!("{out:?}") };
        assert!(apply.until.is_some() && apply.action == ApplyAction::Operate("a".into()), "{apply:?}");
        let refusal = WriteOutcome::NotApplied(TypeError::NoSpace("too many wait".into()));
        let out = solo.feed(done(*job, Outcome::Written(refusal)));
        assert!(matches!(reply(&out), Some(Err(OpError::Busy { .. }))) && writes(&out).is_empty(), "{out:?}");
    }
}

#[test]
fn the_data_type_answers_a_view_from_all_states_of_a_quorum() {
    let mut solo = solo();
    let out = solo.submit(view());
    let out = read(&mut solo, &out);
    let Some(Effect::Disk(Job::Plugin(job))) = out.iter().find(|e| matches!(e, Effect::Disk(Job::Plugin(_)))) else {
        panic!("{out:?}")
    };
    let (states, text) = (vec!["2/2/7 x".into()], Bytes::new());
    assert_eq!(job.input, PluginInput::View { states: states.into(), text });
    let out = solo.feed(done(job.job, Outcome::Called(PluginOutput::View(Ok("1".into())))));
    assert_eq!(reply(&out), Some(Ok(Answer::Viewed { answer: Some("1".into()), revision: None, expires_ms: 0 })));
    let out = solo.submit(view());
    let out = read(&mut solo, &out);
    let Some(Effect::Disk(Job::Plugin(job))) = out.iter().find(|e| matches!(e, Effect::Disk(Job::Plugin(_)))) else {
        panic!("{out:?}")
    };
    let out =
        solo.feed(done(job.job, Outcome::Called(PluginOutput::View(Err(TypeError::NoSpace("no memory".into()))))));
    assert!(matches!(reply(&out), Some(Err(OpError::Busy { .. }))), "{out:?}");
    let out = solo.submit(Request { deadline_ms: Some(100), ..view() });
    read(&mut solo, &out);
    let out = solo.after(200);
    assert!(matches!(reply(&out), Some(Err(OpError::Busy { .. }))), "the call may still be queued: {out:?}");
}

#[test]
fn a_quarantined_data_type_is_not_called_and_its_data_stays() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let quarantined = Err(OpError::Type { error: TypeError::Quarantined("tally".into()) });
    // Start two requests. Before answering their quorum reads, quarantine the CRDT plugin, as if it had failed
    // repeatedly.
    let in_flight = [solo.submit(apply("a")), solo.submit(view())];
    state.keyspaces.get_mut(&TALLIES).unwrap().quarantined = true;
    solo.set_state(&state);
    for out in in_flight {
        let out = read(&mut solo, &out);
        assert_eq!(reply(&out), Some(quarantined.clone()));
        // Check that the node starts no work that calls the quarantined CRDT plugin. A write for read repair is
        // allowed, because it does not call the plugin.
        let asks = |effect: &Effect| {
            matches!(effect, Effect::Disk(Job::Plugin(_)))
                || matches!(effect, Effect::Disk(Job::Write(job)) if job.apply.is_some())
        };
        assert!(sends(&out).is_empty() && !out.iter().any(asks), "{out:?}");
    }
    assert_eq!([solo.refusal(apply("a")), solo.refusal(view())], [quarantined.clone(), quarantined]);
    state.keyspaces.get_mut(&TALLIES).unwrap().quarantined = false;
    solo.set_state(&state);
    let out = solo.submit(apply("a"));
    let out = read(&mut solo, &out);
    assert!(out.iter().any(|effect| matches!(effect, Effect::Disk(Job::Write(_)))), "{out:?}");
}

#[test]
fn plain_requests_and_data_type_requests_each_need_their_kind_of_keyspace() {
    let mut solo = solo();
    let typed = [Operation::Put { key: tally(), value: Bytes::new() }, Operation::Get { key: tally() }];
    let plain = [
        Operation::PutState { key: key("k"), state: "a".into() },
        Operation::Apply { key: key("k"), operation: "a".into() },
        Operation::View { key: key("k"), query: Bytes::new() },
    ];
    for (operation, hint) in typed.into_iter().map(|o| (o, "mks apply")).chain(plain.map(|o| (o, "--datatype"))) {
        let Err(OpError::Invalid(text)) = solo.refusal(Request::new(operation)) else { panic!("it must be refused") };
        assert!(text.contains(hint), "{text}");
    }
}
