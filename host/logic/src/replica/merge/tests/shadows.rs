//! Tests which conflicts a group commit records for shadow testing, in which a shadow resolver resolves them again.

use super::*;
use crate::cluster::Shadow;
use crate::port::StoreError;
use crate::protocol::write::WriteOrigin;
use crate::replica::shadow::{Findings, ReplayLog};
use crate::testing::{FIRST_PLUGIN, LWW, LWW_PLUGIN, Tallies};

/// Configures first-write-wins as the shadow resolver to test in the last-write-wins keyspace.
fn shadows() -> Shadows {
    [(LWW, Shadow { active: LWW_PLUGIN, plugin: FIRST_PLUGIN, runs: true })].into()
}

fn collect_replays(disk: &Disk, rules: FakeResolver, shadows: &Shadows, jobs: &[WriteJob]) -> Vec<Replay> {
    merge_writes_shadowed(disk.ports(&rules), jobs, shadows, Fsync::Now).2
}

fn run(replays: &[Replay], rules: FakeResolver) -> Findings {
    let [replay] = replays else { panic!("{replays:?}") };
    replay.run(&rules, &Tallies)
}

proptest! {
    /// Testing a shadow resolver changes neither the results of writes nor the stored records, even if the shadow
    /// fails.
    #[test]
    fn a_shadow_changes_nothing(
        writes in prop::collection::vec((0u8..3, 1u64..4, 1u64..9, any::<bool>()), 1..12),
        size in 1usize..5,
        how in 0usize..5,
        breaks in any::<bool>(),
    ) {
        use FakeResolver::{Fail, Missing, Nonsense, Short, Work};
        let rules = [Work, Fail, Nonsense, Short, Missing][how];
        let (one, other) = (Disk::default(), Disk::default());
        let mut log = ReplayLog::default();
        log.set_shadows(&shadows());
        let jobs: Vec<WriteJob> = writes.iter().map(|(name, node, written, is_new)| {
            let origin = if *is_new { WriteOrigin::Client } else { WriteOrigin::Repair };
            put(&format!("k{name}"), *node, *written).with_origin(origin)
        }).collect();
        for (i, group) in jobs.chunks(size).enumerate() {
            let error = (breaks && i == 1).then(|| StoreError::Io("injected failure".into()));
            one.fail(error.clone());
            other.fail(error.clone());
            let alone = merge_writes(one.ports(&FakeResolver::Work), group);
            let ports = other.ports(&FakeResolver::Work);
            let (outcomes, stats, replays) = merge_writes_shadowed(ports, group, &shadows(), Fsync::Now);
            prop_assert_eq!(alone, (outcomes, stats));
            prop_assert!(replays.is_empty() || error.is_none(), "a failed commit yields no replays");
            for replay in replays {
                let findings = replay.run(&rules, &Tallies);
                prop_assert_eq!(findings.failure.is_some(), how > 0);
                log.record(&replay, findings, 1);
            }
        }
        for name in ["k0", "k1", "k2"] {
            prop_assert_eq!(versions_of(&one, name), versions_of(&other, name));
        }
        let report = log.of(LWW).unwrap();
        if how > 0 {
            prop_assert_eq!((report.stats.differs, report.stats.failures), (0, report.stats.conflicts));
        }
    }
}

#[test]
fn a_sample_has_the_key_the_versions_and_the_winners_of_a_conflict() {
    let disk = Disk::default();
    let jobs = [put("a", 1, 10), put("b", 1, 10), put("a", 2, 11), put("lonely", 1, 10)];
    let findings = run(&collect_replays(&disk, FakeResolver::Work, &shadows(), &jobs), FakeResolver::Work);
    assert_eq!((findings.conflicts, findings.differs, &findings.failure), (1, 1, &None));
    let sample = &findings.samples[0];
    assert_eq!((&sample.key, sample.versions_all), (&key("a"), 2));
    let sampled: Vec<_> = sample.versions.iter().map(|v| (v.dot, v.written, v.active, v.shadow)).collect();
    assert_eq!(sampled, [(jobs[0].write.version.dot, 10, false, true), (jobs[2].write.version.dot, 11, true, false)]);
    assert_eq!(sample.versions[0].size as usize, "1 at 10".len());
    // Write to a key that already has a stored version. The shadow resolver's test report must show both versions in
    // its example conflict.
    let findings = run(&collect_replays(&disk, FakeResolver::Work, &shadows(), &[put("b", 3, 12)]), FakeResolver::Work);
    assert_eq!(findings.samples[0].versions.len(), 2);
}

#[test]
fn only_resolved_and_committed_conflicts_reach_a_running_shadow() {
    let conflict = [put("a", 1, 10), put("a", 2, 11)];
    let with = |change: fn(&mut Shadow)| {
        let mut all = shadows();
        all.values_mut().for_each(change);
        collect_replays(&Disk::default(), FakeResolver::Work, &all, &conflict)
    };
    assert_eq!(with(|_| {}).len(), 1);
    assert_eq!(with(|shadow| shadow.runs = false), []);
    assert_eq!(with(|shadow| shadow.active = FIRST_PLUGIN), [], "another resolver decided the conflict");
    for rules in [FakeResolver::Fail, FakeResolver::Nonsense, FakeResolver::Short, FakeResolver::Missing] {
        assert_eq!(collect_replays(&Disk::default(), rules, &shadows(), &conflict), [], "{rules:?} resolves nothing");
    }
    let disk = Disk::default();
    disk.fail(Some(StoreError::Full("injected failure".into())));
    assert_eq!(collect_replays(&disk, FakeResolver::Work, &shadows(), &conflict), [], "nothing was committed");
}
