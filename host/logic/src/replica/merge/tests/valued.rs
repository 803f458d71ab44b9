//! Tests of value resolvers. The test resolver merges sets of words, and treats a delete as permanent.

use super::*;
use crate::cluster::Shadow;
use crate::model::kind::KeyspaceKind;
use crate::port::ResolverHash;
use crate::replica::MetaCache;
use crate::replica::shadow::Findings;
use crate::testing::{Tallies, UNION_PLUGIN, WORDS, WORDS_PLUGIN};
use alloc::collections::BTreeMap;

fn words(node: u64, written: u64, words: Option<&str>) -> WriteJob {
    let policy = Policy::new(KeyspaceKind::ValueResolver, WORDS_PLUGIN, Role::WriteMerger);
    let mut job = job(&key("k"), version(node, written, Hlc(written), words));
    job.write.key.keyspace = WORDS;
    WriteJob { policy, ..job }
}

fn held(disk: &Disk) -> Vec<Version> {
    disk.record(&words(1, 1, None).write.key).into_versions()
}

fn shown(disk: &Disk) -> Vec<String> {
    held(disk).iter().map(|v| String::from_utf8(v.value.clone().unwrap_or_default().to_vec()).unwrap()).collect()
}

proptest! {
    /// Three owners receive the writes in different orders and batches. Some writes are duplicated or lost. The owners
    /// then exchange their merged versions.
    #[test]
    fn owners_that_merge_independently_converge_to_the_same_bytes(
        writes in prop::collection::vec((1u64..4, 1u64..9, "a|b|c|d|a b|b d"), 1..9),
        deleted in prop::option::weighted(0.2, 1u64..9),
        epochs in prop::collection::vec(1u64..4, 9),
        shuffle in prop::collection::vec((any::<prop::sample::Index>(), 1usize..4), 0..12),
    ) {
        let mut jobs: Vec<WriteJob> = Vec::new();
        for (i, (node, written, text)) in writes.iter().enumerate() {
            let mut job = as_repair(words(*node, *written, Some(text)));
            job.write.version.dot.counter = i as u64 + 1;
            job.write.version.epoch = Epoch(epochs[i]);
            jobs.push(job);
        }
        jobs.extend(deleted.map(|written| as_repair(words(9, written, None))));
        let owners = [Disk::default(), Disk::default(), Disk::default()];
        commit_group(&owners[0], FakeResolver::Work, &jobs);
        for (at, count) in shuffle {
            let from = at.index(jobs.len());
            commit_group(&owners[1], FakeResolver::Work, &jobs[from..jobs.len().min(from + count)]);
        }
        let replicate = |to: usize, from: usize| {
            for version in held(&owners[from]) {
                commit_group(&owners[to], FakeResolver::Work, &[jobs[0].clone().with_version(version)]);
            }
        };
        for job in jobs.iter().rev().step_by(2) {
            commit_group(&owners[2], FakeResolver::Work, std::slice::from_ref(job));
        }
        for (to, from) in [(1, 0), (2, 1), (0, 2), (1, 0), (2, 0)] {
            replicate(to, from);
        }
        let first = held(&owners[0]);
        prop_assert_eq!(first.len(), 1);
        prop_assert!(owners.iter().all(|owner| held(owner) == first), "{:?}", owners.each_ref().map(held));
        let all: BTreeMap<&str, ()> = writes.iter().flat_map(|(.., text)| text.split(' ')).map(|w| (w, ())).collect();
        let all = all.into_keys().collect::<Vec<_>>().join(" ");
        prop_assert_eq!(shown(&owners[0]), [if deleted.is_some() { String::new() } else { all }]);
        // A version that was already merged causes no write when it arrives again.
        for job in jobs {
            prop_assert_eq!(commit_group(&owners[0], FakeResolver::Work, &[job]).1.written, 0);
        }
    }
}

#[test]
fn a_merge_gets_the_latest_timestamp_and_a_superset_keeps_its_dot() {
    let disk = Disk::default();
    let last = words(3, 7, Some("a b c"));
    commit_group(&disk, FakeResolver::Work, &[words(1, 5, Some("a")), words(2, 6, Some("b"))]);
    let [merged] = &held(&disk)[..] else { panic!("{:?}", held(&disk)) };
    assert_eq!((merged.written, merged.dot.node.0, shown(&disk)), (Hlc(6), 0, vec!["a b".to_owned()]));
    assert!(merged.is_intact());
    assert_eq!(commit_group(&disk, FakeResolver::Work, std::slice::from_ref(&last)).0, [WriteOutcome::Stored]);
    assert_eq!(held(&disk), [last.write.version]);
}

#[test]
fn a_delete_that_the_resolver_keeps_wins_and_stays() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[words(1, 5, Some("a")), words(2, 6, None), words(1, 8, Some("b"))]);
    assert_eq!(held(&disk), [words(2, 6, None).write.version]);
    assert_eq!(commit_group(&disk, FakeResolver::Work, &[words(3, 9, Some("c"))]).1.written, 0);
}

#[test]
fn all_siblings_are_kept_until_the_value_resolver_works_again() {
    for broken in [FakeResolver::Fail, FakeResolver::Nonsense, FakeResolver::Short, FakeResolver::Missing] {
        let disk = Disk::default();
        commit_group(&disk, FakeResolver::Work, &[words(1, 5, Some("a"))]);
        let (outcomes, stats) = commit_group(&disk, broken, &[words(2, 6, Some("b"))]);
        assert_eq!((outcomes, stats.unresolved), (vec![WriteOutcome::Stored], 1), "{broken:?}");
        assert_eq!(shown(&disk), ["a", "b"]);
        let no_resolver = |mut job: WriteJob| {
            job.policy.resolver = ResolverHash::NONE;
            job
        };
        assert_eq!(commit_group(&disk, FakeResolver::Work, &[no_resolver(words(3, 7, Some("c")))]).1.unresolved, 1);
        assert_eq!(shown(&disk), ["a", "b", "c"], "a quarantined resolver is not called");
        assert_eq!(commit_group(&disk, FakeResolver::Work, &[words(1, 8, Some("a"))]).1.unresolved, 0);
        assert_eq!(shown(&disk), ["a b c"]);
    }
}

#[test]
fn a_write_is_refused_if_the_value_to_merge_with_is_damaged() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[words(1, 5, Some("a"))]);
    // Corrupt the stored record, but keep its cached metadata intact. The next write then notices the corruption only
    // when it reads the stored value.
    let meta = MetaCache::get(&disk, &words(1, 5, None).write.key.engine_key(crate::testing::PARTITION_BITS)).unwrap();
    disk.damage(&words(1, 5, None).write.key);
    MetaCache::put(&disk, &words(1, 5, None).write.key.engine_key(crate::testing::PARTITION_BITS), meta);
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[words(2, 6, Some("b"))]);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::DamagedRecord)]);
}

#[test]
fn a_shadow_resolver_receives_conflicts_with_their_values() {
    let disk = Disk::default();
    let shadows = [(WORDS, Shadow { active: WORDS_PLUGIN, plugin: UNION_PLUGIN, runs: true })].into();
    let jobs = [words(1, 5, Some("a")), words(2, 6, Some("b"))];
    let (.., replays) = merge_writes_shadowed(disk.ports(&FakeResolver::Work), &jobs, &shadows, Fsync::Now);
    let [replay] = &replays[..] else { panic!("{replays:?}") };
    let Findings { conflicts, differs, samples, .. } = replay.run(&FakeResolver::Work, &Tallies);
    assert_eq!((conflicts, differs), (1, 1));
    let made = |value: &Option<crate::replica::shadow::SampleValue>| value.as_ref().map(|value| value.head.clone());
    assert_eq!((made(&samples[0].active), made(&samples[0].shadow)), (Some("a b".into()), Some("ab".into())));
}

#[test]
fn without_resolver_capacity_a_write_is_refused_and_changes_nothing() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[words(1, 5, Some("a"))]);
    let write = [words(2, 6, Some("b"))];
    assert_eq!(commit_group(&disk, FakeResolver::NoSpace, &write).0, [WriteOutcome::Refused(Refused::Busy)]);
    assert_eq!(shown(&disk), ["a"]);
    assert_eq!(commit_group(&disk, FakeResolver::Work, &write).0, [WriteOutcome::Stored]);
    assert_eq!(shown(&disk), ["a b"]);
}
