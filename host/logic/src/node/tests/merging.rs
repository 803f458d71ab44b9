//! Tests of reads whose siblings a resolver merges.

use super::solo::{Solo, own_read, reply, sends};
use crate::model::context::Context;
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Merged, ResolveError};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, Outcome, PluginInput, PluginJob, PluginOutput};
use crate::protocol::message::{Message, ReadOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{UNIONS, WORDS, done, formed, key, version};

fn union() -> Key {
    Key { keyspace: UNIONS, sort_key: "s".into(), ..key("k") }
}

fn get() -> Request {
    Request::new(Operation::Get { key: union() })
}

fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

/// A version with the value "milk", written by node 1.
fn milk() -> Version {
    version(1, 3, Hlc(7), Some("milk"))
}

fn eggs() -> Version {
    Version { expires_ms: 1 << 50, ..version(2, 7, Hlc(9), Some("eggs")) }
}

fn deleted() -> Version {
    version(3, 1, Hlc(8), None)
}

fn record(versions: impl IntoIterator<Item = Version>) -> Record {
    let mut record = Record::default();
    versions.into_iter().for_each(|version| record.insert(version));
    record
}

/// Submits a get. Answers the local read with the record `ours`, and another owner's read with the record `theirs`.
fn read(solo: &mut Solo, request: Request, ours: &Record, theirs: &Record) -> Vec<Effect> {
    let out = solo.submit(request);
    solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(ours.clone()))));
    let (to, message) = sends(&out).remove(0);
    let Message::Read { tag, .. } = message else { panic!("{message:?}") };
    solo.found(to, tag, ReadOutcome::Record(theirs.clone()))
}

fn plugin_job(effects: &[Effect]) -> PluginJob {
    let ask = |effect: &Effect| if let Effect::Disk(Job::Plugin(job)) = effect { Some(job.clone()) } else { None };
    effects.iter().find_map(ask).unwrap_or_else(|| panic!("{effects:?}"))
}

fn finish_merge(solo: &mut Solo, job: &PluginJob, merged: Result<Merged, ResolveError>) -> (Vec<Version>, Context) {
    found(&solo.feed(done(job.job, Outcome::Called(PluginOutput::Merge(merged)))))
}

fn found(effects: &[Effect]) -> (Vec<Version>, Context) {
    let Some(Ok(Answer::Found { versions, context, .. })) = reply(effects) else { panic!("{effects:?}") };
    (versions, context.expect("the keyspace is causal"))
}

#[test]
fn a_reader_gets_one_merged_value_and_the_context_of_all_siblings() {
    let mut solo = solo();
    let (ours, theirs) = (record([milk(), deleted()]), record([eggs(), deleted()]));
    let out = read(&mut solo, get(), &ours, &theirs);
    assert_eq!(reply(&out), None, "the resolver is called first");
    let job = plugin_job(&out);
    let PluginInput::Merge(siblings) = &job.input else { panic!("{job:?}") };
    assert_eq!((&siblings.key[..], &siblings.values[..]), (&b"ks"[..], &["milk".into(), "eggs".into(), "".into()][..]));
    assert_eq!((siblings.versions.len(), &siblings.versions.marks[..]), (1, &[0, 0, 1][..]), "with the delete");
    let (versions, context) = finish_merge(&mut solo, &job, Ok(Merged::Value("milk, eggs".into())));
    let [merged] = &versions[..] else { panic!("{versions:?}") };
    assert_eq!(merged.value, Some("milk, eggs".into()));
    assert!(merged.is_intact() && (merged.written, merged.expires_ms) == (Hlc(9), 1 << 50));
    assert_eq!(context, [milk(), eggs(), deleted()].map(|version| version.dot).into_iter().collect());
    assert!(solo.is_idle());
}

#[test]
fn a_resolver_may_keep_a_subset_of_the_siblings() {
    let mut solo = solo();
    let (ours, theirs) = (record([milk(), deleted()]), record([eggs()]));
    for (kept, shown) in [(vec![1], vec![eggs()]), (vec![0, 1], vec![milk(), eggs()]), (vec![2], vec![])] {
        let out = read(&mut solo, get(), &ours, &theirs);
        let (versions, context) = finish_merge(&mut solo, &plugin_job(&out), Ok(Merged::Kept(kept)));
        assert_eq!(versions, shown);
        assert_eq!(context.spans().len(), 3, "the context also covers the hidden siblings");
    }
}

#[test]
fn the_resolver_is_not_called_if_there_is_nothing_to_merge() {
    let mut solo = solo();
    let quick = |solo: &mut Solo, ours: &[Version], theirs: &[Version]| {
        found(&read(solo, get(), &record(ours.to_vec()), &record(theirs.to_vec()))).0
    };
    assert_eq!(quick(&mut solo, &[milk()], &[milk()]), [milk()]);
    assert_eq!(quick(&mut solo, &[deleted()], &[]), []);
    assert_eq!(quick(&mut solo, &[deleted()], &[version(1, 9, Hlc(3), None)]), [], "deletes alone");
    let expired = Version { expires_ms: 1, ..eggs() };
    assert_eq!(quick(&mut solo, &[milk()], &[expired]), [milk()]);
    let mut state = formed(3, (3, 2, 2));
    state.keyspaces.get_mut(&UNIONS).unwrap().quarantined = true;
    solo.set_state(&state);
    assert_eq!(
        quick(&mut solo, &[milk(), deleted()], &[eggs()]),
        [milk(), eggs()],
        "in quarantine, siblings are shown"
    );
}

#[test]
fn a_reader_gets_all_siblings_if_the_resolver_fails() {
    let mut solo = solo();
    let (ours, theirs) = (record([milk(), deleted()]), record([eggs()]));
    let failures = [
        Err(ResolveError::Failed("trap".into())),
        Err(ResolveError::InvalidAnswer("too large".into())),
        Ok(Merged::Kept(Vec::new())),
        Ok(Merged::Kept(vec![3])),
    ];
    for failure in failures {
        let out = read(&mut solo, get(), &ours, &theirs);
        let (versions, context) = finish_merge(&mut solo, &plugin_job(&out), failure.clone());
        let shown: Vec<Version> = versions.into_iter().filter(|version| !version.is_tombstone()).collect();
        assert_eq!(shown, [milk(), eggs()], "{failure:?}");
        assert_eq!(context.spans().len(), 3);
    }
    let out = read(&mut solo, Request { deadline_ms: Some(100), ..get() }, &ours, &theirs);
    let late = plugin_job(&out);
    assert_eq!(found(&solo.after(200)).0, [milk(), eggs()], "the resolver times out");
    assert_eq!(solo.feed(done(late.job, Outcome::Called(PluginOutput::Merge(Ok(Merged::Kept(vec![0])))))), []);
}

#[test]
fn a_write_time_resolver_also_merges_owners_that_differ_in_a_read() {
    let mut solo = solo();
    let words = Key { keyspace: WORDS, ..key("k") };
    let get = || Request::new(Operation::Get { key: words.clone() });
    let found = |versions| Some(Ok(Answer::Found { versions, context: None, latest: milk().written }));
    let out = read(&mut solo, get(), &record([milk()]), &record([milk()]));
    assert_eq!(reply(&out), found(vec![milk()]), "the owners agree");
    let job = plugin_job(&read(&mut solo, get(), &record([milk()]), &record([eggs()])));
    let out = solo.feed(done(job.job, Outcome::Called(PluginOutput::Merge(Ok(Merged::Value("eggs milk".into()))))));
    let Some(Ok(Answer::Found { versions, context: None, .. })) = reply(&out) else { panic!("{out:?}") };
    assert_eq!((versions.len(), &versions[0].value, versions[0].written), (1, &Some("eggs milk".into()), Hlc(9)));
    let job = plugin_job(&read(&mut solo, get(), &record([milk()]), &record([eggs()])));
    let no_space = Err(ResolveError::NoSpace("no memory".into()));
    let out = solo.feed(done(job.job, Outcome::Called(PluginOutput::Merge(no_space))));
    assert!(matches!(reply(&out), Some(Err(OpError::Busy { .. }))), "{out:?}");
    let job = plugin_job(&read(&mut solo, get(), &record([milk()]), &record([eggs()])));
    let out = solo.feed(done(job.job, Outcome::Called(PluginOutput::Merge(Err(ResolveError::Failed("trap".into()))))));
    assert!(matches!(reply(&out), Some(Err(OpError::NoVerdict { .. }))), "one may have replaced the other: {out:?}");
    let put = Request::new(Operation::Put { key: words.clone(), value: "tea".into() });
    let refused = solo.refusal(Request { ttl_ms: Some(5), ..put });
    assert!(matches!(&refused, Err(OpError::Invalid(text)) if text.contains("--deletes erase")), "{refused:?}");
}

/// If the resolver times out, a get must fail instead of returning the unmerged siblings. Clients of this keyspace
/// expect one merged value, and might otherwise see a value that was deleted.
#[test]
fn a_read_fails_if_a_write_time_resolver_times_out() {
    let mut solo = solo();
    let get = Request::new(Operation::Get { key: Key { keyspace: WORDS, ..key("k") } });
    let out = read(&mut solo, Request { deadline_ms: Some(100), ..get }, &record([milk()]), &record([deleted()]));
    plugin_job(&out);
    assert_eq!(reply(&solo.after(200)), Some(Err(OpError::Busy { operations: 1 })));
}

#[test]
fn with_a_full_disk_queue_a_read_skips_the_resolver_and_returns_siblings() {
    let limits = Limits { disk_jobs_max: 1, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    let (ours, theirs) = (record([milk()]), record([eggs()]));
    let first = read(&mut solo, get(), &ours, &theirs);
    let job = plugin_job(&first);
    // The coordinator's disk queue is full, so the coordinator reads the second get's record from the two other owners.
    let out = solo.submit(get());
    let mut last = Vec::new();
    for (to, message) in sends(&out) {
        let Message::Read { tag, .. } = message else { panic!("{message:?}") };
        last = solo.found(to, tag, ReadOutcome::Record(if to == NodeId(2) { ours.clone() } else { theirs.clone() }));
        for (to, message) in sends(&last) {
            let Message::Read { tag, .. } = message else { continue };
            last = solo.found(to, tag, ReadOutcome::Record(theirs.clone()));
        }
    }
    assert_eq!(found(&last).0, [milk(), eggs()]);
    assert_eq!(finish_merge(&mut solo, &job, Ok(Merged::Value("both".into()))).0.len(), 1);
}
