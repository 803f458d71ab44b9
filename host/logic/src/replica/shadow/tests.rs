use super::*;
use crate::model::id::{Incarnation, NodeId};
use crate::model::time::Hlc;
use crate::testing::{
    FIRST_PLUGIN, FakeResolver, LWW_PLUGIN, TALLIES, TALLY_PLUGIN, Tallies, UNION_PLUGIN, UNIONS, key, version,
};
use alloc::vec;

fn shadow(active: ResolverHash, plugin: ResolverHash) -> Shadow {
    Shadow { active, plugin, runs: true }
}

/// Builds the input for testing a proposed conflict resolver: `conflicts` conflicts with `versions` versions each. In
/// each conflict, the current resolver kept the version that is listed last.
fn replay(keyspace: u32, conflicts: u64, versions: u64) -> Replay {
    let (mut columns, mut keys, mut verdicts) = (Columns::default(), Vec::new(), Vec::new());
    for i in 0..conflicts {
        for row in 0..versions {
            let dot = Dot { node: NodeId(row), incarnation: Incarnation(1), counter: i };
            columns.row(dot, row, 3, false, row);
        }
        columns.close();
        keys.push(Key { keyspace: KeyspaceId(keyspace), ..key(&format!("k{i}")) });
        verdicts.push(Verdict::Keep(versions as u32 - 1));
    }
    let resolved = RecordedWork::Metadata { keys, conflicts: columns, verdicts };
    Replay { keyspace: KeyspaceId(keyspace), shadow: shadow(LWW_PLUGIN, FIRST_PLUGIN), resolved }
}

fn new_log(keyspaces: u32) -> ReplayLog {
    let mut log = ReplayLog::default();
    log.set_shadows(&(1..=keyspaces).map(|id| (KeyspaceId(id), shadow(LWW_PLUGIN, FIRST_PLUGIN))).collect());
    log
}

fn names(report: &ReplayReport) -> Vec<String> {
    report.samples.iter().map(|sample| String::from_utf8(sample.key.partition_key.to_vec()).unwrap()).collect()
}

#[test]
fn agreement_leaves_no_sample_and_a_failure_is_not_a_difference() {
    let agrees = Replay { shadow: shadow(FIRST_PLUGIN, LWW_PLUGIN), ..replay(1, 3, 2) };
    assert_eq!(agrees.run(&FakeResolver::Work, &Tallies), Findings { conflicts: 3, ..Findings::default() });
    let mut log = new_log(1);
    for rules in [FakeResolver::Fail, FakeResolver::Nonsense, FakeResolver::Short, FakeResolver::Missing] {
        let findings = replay(1, 3, 2).run(&rules, &Tallies);
        assert_eq!((findings.conflicts, findings.differs, findings.samples.len()), (3, 0, 0), "{rules:?}");
        log.record(&replay(1, 3, 2), findings, 1);
    }
    log.record_dropped(&replay(1, 5, 2));
    let report = log.of(KeyspaceId(1)).unwrap();
    assert_eq!(report.stats, ReplayStats { conflicts: 12, differs: 0, failures: 12, dropped: 5 });
    assert!(report.failure.is_some());
}

#[test]
fn the_newest_samples_stay_and_no_keyspace_pushes_out_the_others() {
    let mut log = new_log(10);
    let run = |log: &mut ReplayLog, replay: Replay| log.record(&replay, replay.run(&FakeResolver::Work, &Tallies), 7);
    run(&mut log, replay(1, 1, 2));
    run(&mut log, replay(2, 40, 2));
    let report = log.of(KeyspaceId(2)).unwrap();
    assert_eq!((report.stats.differs, report.samples.len(), report.samples[0].at_ms), (40, SAMPLES_MAX, 7));
    assert_eq!(names(report)[0], "k24");
    for keyspace in 3..=10 {
        run(&mut log, replay(keyspace, 40, 2));
    }
    assert_eq!(log.reports().map(|(_, report)| report.samples.len()).sum::<usize>(), SAMPLES_OF_ALL_MAX);
    assert_eq!(names(log.of(KeyspaceId(1)).unwrap()), ["k0"]);
    assert!(log.reports().all(|(_, report)| names(report).last().is_some_and(|last| last == "k39" || last == "k0")));
}

#[test]
fn a_truncated_sample_keeps_the_versions_on_which_the_plugins_disagree() {
    let findings = replay(1, 1, 40).run(&FakeResolver::Work, &Tallies);
    let sample = &findings.samples[0];
    assert_eq!((sample.versions_all, sample.versions.len()), (40, SAMPLE_VERSIONS_MAX));
    assert!(sample.versions.iter().any(|version| version.active));
    assert!(sample.versions.iter().any(|version| version.shadow));
}

#[test]
fn a_report_belongs_to_one_pair_of_resolver_and_shadow() {
    let mut log = new_log(2);
    let late = replay(1, 1, 2);
    log.record(&late, late.run(&FakeResolver::Work, &Tallies), 1);
    log.set_shadows(&[(KeyspaceId(1), Shadow { runs: false, ..shadow(LWW_PLUGIN, FIRST_PLUGIN) })].into());
    let report = log.of(KeyspaceId(1)).unwrap();
    assert!(report.stats.differs == 1 && !report.shadow.runs, "a quarantine keeps the report");
    assert!(log.of(KeyspaceId(2)).is_none());
    log.set_shadows(&[(KeyspaceId(1), shadow(FIRST_PLUGIN, LWW_PLUGIN))].into());
    log.record(&late, late.run(&FakeResolver::Work, &Tallies), 1);
    log.record_dropped(&late);
    let report = log.of(KeyspaceId(1)).unwrap();
    assert_eq!(report.stats, ReplayStats::default(), "results of the previous shadow are ignored");
}

#[test]
fn merges_differ_only_if_clients_would_read_different_values() {
    let key = Key { keyspace: UNIONS, ..key("cart") };
    let versions = [version(1, 1, Hlc(1), Some("a")), version(2, 1, Hlc(2), None), version(3, 1, Hlc(3), Some("ab"))];
    let siblings = crate::port::siblings(&key, &versions);
    let shadows: Shadows = [(UNIONS, shadow(LWW_PLUGIN, UNION_PLUGIN))].into();
    let run = |merged: Merged, rules: FakeResolver| {
        Replay::by_value(&shadows, LWW_PLUGIN, &key, &siblings, &merged).unwrap().run(&rules, &Tallies)
    };
    // The active resolver and the shadow both merge the siblings into "aab", so no difference is reported.
    assert_eq!(run(Merged::Value("aab".into()), FakeResolver::Work), Findings { conflicts: 1, ..Findings::default() });
    let findings = run(Merged::Kept(vec![0, 1]), FakeResolver::Work);
    let sample = &findings.samples[0];
    assert_eq!((findings.differs, &sample.key, &sample.active), (1, &key, &None));
    assert_eq!(sample.shadow, Some(SampleValue { bytes: 3, head: "aab".into() }));
    assert_eq!(
        sample.versions.iter().map(|v| (v.active, v.shadow)).collect::<Vec<_>>(),
        [(true, false), (true, false), (false, false)]
    );
    let long = run(Merged::Value(vec![b'x'; 1_000].into()), FakeResolver::Work);
    let value = long.samples[0].active.clone().unwrap();
    assert_eq!((value.bytes, value.head.len()), (1_000, SAMPLE_BYTES_MAX));
    for rules in [FakeResolver::Fail, FakeResolver::Nonsense, FakeResolver::Short, FakeResolver::Missing] {
        let findings = run(Merged::Kept(vec![0]), rules);
        assert!(findings.failure.is_some() && findings.differs == 0, "{rules:?}");
    }
    let other = Replay::by_value(&shadows, FIRST_PLUGIN, &key, &siblings, &Merged::Kept(vec![0]));
    assert_eq!(other, None, "the shadow belongs to another resolver");
}

#[test]
fn a_replay_reports_its_size_and_its_number_of_conflicts() {
    assert!(replay(1, 10, 2).bytes() > 10 * 2 * 40);
    assert_eq!(replay(1, 10, 2).conflicts(), 10);
}

#[test]
fn another_version_of_a_data_type_must_lead_to_the_same_answers() {
    let shadows = Shadows::from([(TALLIES, shadow(FIRST_PLUGIN, TALLY_PLUGIN))]);
    let run = |called: Called| {
        let key = Key { keyspace: TALLIES, ..key("k") };
        Replay::by_type(&shadows, FIRST_PLUGIN, &key, || called).unwrap().run(&FakeResolver::Work, &Tallies)
    };
    let at = (Dot { node: NodeId(1), incarnation: Incarnation(1), counter: 7 }, Hlc(7));
    let operation = |text: &'static str, made: &'static str| {
        run(Called::Operation { at, states: vec!["1/1/6 a".into()], operation: text.into(), made: made.into() })
    };
    assert_eq!(operation("b", "1/1/6 a\n1/1/7 b"), Findings { conflicts: 1, ..Findings::default() });
    let differs = operation("b", "1/1/6 a");
    let shown = |value: &Option<SampleValue>| value.as_ref().map(|value| value.head.clone());
    assert_eq!((differs.differs, shown(&differs.samples[0].active)), (1, Some("1/1/6 a".into())));
    assert!(operation("trap", "").failure.is_some_and(|error| error.to_string().contains("it was told to")));
    let question = |states: &'static str, answer: &'static str| {
        run(Called::Question { states: vec![states.into()], question: "".into(), answer: answer.into() })
    };
    assert_eq!((question("a", "a").differs, question("a", "b").differs), (0, 1));
    assert!(question("no state", "a").failure.is_some(), "the shadow can't decode the stored state");
}
