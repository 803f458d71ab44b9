//! Checks that the built-in resolver plugins decide conflicts like their native Rust versions in `mks_logic`.

use crate::{conflicts, sandbox};
use mks_builtin::BUILTINS;
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Timestamp;
use mks_logic::port::{Columns, Resolve, ResolverHash, Verdict};
use mks_sandbox::check::{self, Options};
use mks_sandbox::{Plugin, Sandbox};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use tempfile::TempDir;

static SHARED: LazyLock<(TempDir, Arc<Sandbox>)> = LazyLock::new(sandbox);

fn hash_of(name: &str) -> ResolverHash {
    let builtin = BUILTINS.resolver_hashes();
    builtin.into_iter().find(|(builtin, _)| *builtin == name).expect("a built-in resolver").1
}

/// The metadata of a version: timestamp, value size, tombstone flag and hash of the value.
type Facts = (u64, u32, bool, u64);
/// The concurrent versions of a key, indexed by dot: the node's id, its restart number, and its write counter.
type Siblings = BTreeMap<(u64, u64, u64), Facts>;

/// Generates random metadata for a version. Each field has few possible values, so that ties are common.
fn facts() -> impl Strategy<Value = Facts> {
    (0..4u64, 0..3u32, any::<bool>(), 0..3u64)
}

fn siblings() -> impl Strategy<Value = Siblings> {
    proptest::collection::btree_map((0..4u64, 1..3u64, 1..4u64), facts(), 1..6)
}

/// Converts conflicts to the columnar input of a resolver plugin, with one row per version. Also returns the timestamp
/// and the dot of each version, grouped by conflict.
fn build(batch: &[Siblings]) -> (Columns, Vec<Vec<(Timestamp, Dot)>>) {
    let mut columns = Columns::default();
    let mut rows = Vec::new();
    for siblings in batch {
        let mut conflict = Vec::new();
        for (&(node, incarnation, counter), &(written, size, tombstone, digest)) in siblings {
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter };
            columns.row(dot, written, size, tombstone, digest);
            conflict.push((Timestamp { written: Hlc(written), node: dot.node, tombstone, digest }, dot));
        }
        columns.close();
        rows.push(conflict);
    }
    (columns, rows)
}

fn position(rows: &[(Timestamp, Dot)], kept: &(Timestamp, Dot)) -> Verdict {
    let index = rows.iter().position(|row| row == kept).expect("one of them");
    Verdict::Keep(u32::try_from(index).expect("few rows"))
}

proptest! {
    #[test]
    fn lww_keeps_the_latest_timestamp(batch in proptest::collection::vec(siblings(), 0..20)) {
        let (columns, rows) = build(&batch);
        let expected: Vec<_> = rows.iter().map(|rows| position(rows, rows.iter().max().expect("not empty"))).collect();
        prop_assert_eq!(SHARED.1.resolve(hash_of("lww"), &columns), Ok(expected));
    }

    #[test]
    fn keep_siblings_keeps_all(batch in proptest::collection::vec(siblings(), 0..20)) {
        let (columns, rows) = build(&batch);
        prop_assert_eq!(SHARED.1.resolve(hash_of("keep-siblings"), &columns), Ok(vec![Verdict::KeepAll; rows.len()]));
    }

    #[test]
    fn first_write_wins_keeps_the_earliest_timestamp(batch in proptest::collection::vec(siblings(), 0..20)) {
        let (columns, rows) = build(&batch);
        let expected: Vec<_> = rows.iter().map(|rows| position(rows, rows.iter().min().expect("not empty"))).collect();
        prop_assert_eq!(SHARED.1.resolve(hash_of("first-write-wins"), &columns), Ok(expected));
    }
}

#[test]
fn every_built_in_resolver_obeys_the_laws() {
    let (_home, sandbox) = sandbox();
    for (name, bytes) in [
        ("lww", mks_builtin::component("lww")),
        ("longest", mks_builtin::component("longest")),
        ("first-write-wins", mks_builtin::component("first-write-wins")),
        ("keep-siblings", mks_builtin::component("keep-siblings")),
    ] {
        let Ok(Plugin::Resolver(resolver)) = sandbox.inspect(name, bytes) else { panic!("{name} is a resolver") };
        let options = Options { cases: 300, ..Options::default() };
        let passed = check::resolver(&resolver, &[], check::Rigor::Full, &options)
            .unwrap_or_else(|broken| panic!("{name}: {broken}"))
            .passed;
        assert_eq!(passed.cases, 300);
    }
}

#[test]
fn the_default_resolver_comes_first_and_hashes_never_repeat() {
    let builtin = BUILTINS.resolver_hashes();
    assert_eq!(builtin[0].0, "lww");
    let hashes: std::collections::BTreeSet<_> = builtin.iter().map(|(_, hash)| *hash).collect();
    assert_eq!(hashes.len(), builtin.len());
}

#[test]
fn a_built_in_resolver_serves_every_batch_from_one_warm_instance() {
    let (_home, sandbox) = sandbox();
    for size in [1, 64, 5_000, 2, 0] {
        let verdicts = sandbox.resolve(hash_of("lww"), &conflicts(size)).expect("verdicts");
        assert_eq!(verdicts, vec![Verdict::Keep(1); size as usize]);
    }
    let lww = &sandbox.counters().resolvers[0];
    assert_eq!((lww.name.as_str(), lww.calls, lww.conflicts, lww.failures), ("lww", 5, 5_067, 0));
    assert_eq!(lww.instances, 1);
}

#[test]
fn threads_can_resolve_conflicts_concurrently() {
    let (_home, sandbox) = sandbox();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let verdicts = sandbox.resolve(hash_of("lww"), &conflicts(3)).expect("verdicts");
                    assert_eq!(verdicts, [Verdict::Keep(1); 3]);
                }
            });
        }
    });
    let lww = &sandbox.counters().resolvers[0];
    assert_eq!((lww.calls, lww.conflicts, lww.failures), (800, 2_400, 0));
    assert!(lww.instances <= 4, "{} instances for four threads", lww.instances);
}
