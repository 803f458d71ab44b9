//! Benchmarks conflict resolution in the sandbox against the same rule in native code, and the time to load a plugin.
//!
//! Targets:
//! - Built-in resolver: at most 150 ns per conflict in a batch of 64, and 1 us for a single conflict.
//! - Uploaded resolver, with a fresh instance per batch: at most 150 ns per conflict in a batch of 100, and 10 us for a
//!   single conflict.
//! - Loading a plugin from the cache: at most 1 ms.

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use mks_builtin::BUILTINS;
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::port::{Columns, Resolve, Verdict};
use mks_sandbox::{Sandbox, SandboxOptions};
use std::hint::black_box;

/// An empty WebAssembly custom section. Appending it to a built-in plugin changes the content hash, so the sandbox
/// treats the plugin as uploaded.
const MARK: &[u8] = b"\x00\x05\x04mine";

/// Builds `count` conflicts of two versions each.
fn conflicts(count: u64) -> Columns {
    let mut columns = Columns::default();
    for i in 0..count {
        for node in 1..=2 {
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(1), counter: i + 1 };
            columns.row(dot, 1_000 + (i ^ node), 8, false, node);
        }
        columns.close();
    }
    columns
}

/// A native implementation of last write wins, as the baseline.
fn native(conflicts: &Columns) -> Vec<Verdict> {
    let resolve = |i: usize| {
        let rows = conflicts.rows(i);
        let key =
            |&row: &usize| (conflicts.written[row], conflicts.marks[row], conflicts.nodes[row], conflicts.digests[row]);
        let start = rows.start;
        rows.max_by_key(key).map_or(Verdict::KeepAll, |row| Verdict::Keep((row - start) as u32))
    };
    (0..conflicts.len()).map(resolve).collect()
}

fn builtin(c: &mut Criterion) {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { directory: home.path().into(), ..SandboxOptions::default() };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let lww = BUILTINS.resolver_hashes()[0].1;
    let mut group = c.benchmark_group("lww");
    for count in [1, 8, 64, 256] {
        let conflicts = conflicts(count);
        assert_eq!(sandbox.resolve(lww, &conflicts), Ok(native(&conflicts)), "both must decide the same");
        group.throughput(Throughput::Elements(count));
        group.bench_with_input(BenchmarkId::new("wasm", count), &conflicts, |b, conflicts| {
            b.iter(|| sandbox.resolve(lww, black_box(conflicts)));
        });
        group.bench_with_input(BenchmarkId::new("native", count), &conflicts, |b, conflicts| {
            b.iter(|| native(black_box(conflicts)));
        });
    }
    group.finish();
}

fn uploaded(c: &mut Criterion) {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { directory: home.path().into(), ..SandboxOptions::default() };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let component = [mks_builtin::component("lww"), MARK].concat();
    let mine = sandbox.install_resolver("mine", &component).expect("a resolver");
    let mut group = c.benchmark_group("uploaded");
    for count in [1, 100] {
        let conflicts = conflicts(count);
        group.throughput(Throughput::Elements(count));
        group.bench_with_input(BenchmarkId::new("settle", count), &conflicts, |b, conflicts| {
            b.iter(|| sandbox.resolve(mine, black_box(conflicts)));
        });
    }
    group.throughput(Throughput::Bytes(component.len() as u64));
    group.bench_function("load from the cache", |b| b.iter(|| sandbox.install_resolver("mine", &component)));
    group.finish();
}

criterion_group!(benches, builtin, uploaded);
criterion_main!(benches);
