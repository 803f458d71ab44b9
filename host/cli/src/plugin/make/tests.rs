//! Builds small core modules in the text format, and runs them in a node's sandbox.

use super::{World, from_module};
use mks_builtin::BUILTINS;
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::model::time::Hlc;
use mks_sandbox::parameters::{self, Parameters};
use mks_sandbox::{DataType, DataTypeError, Plugin, Sandbox, SandboxOptions};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A data type whose `update` runs BODY, and returns the first 64 bytes of its memory as the state. Its `query` returns
/// random bytes and the time. Only one argument of a call may have bytes.
const PROBE: &str = r#"(module
  (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "clock_time_get" (func $clock (param i32 i64 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $fd_write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  FIELDS
  (memory (export "memory") 1)
  (data (i32.const 1024) "\10\04\00\00\05\00\00\00\15\04\00\00\01\00\00\00probe1")
  (data (i32.const 2048) "\00\00\00\00\00\00\00\00\40")
  (func $write (param $from i32) (param $length i32)
    (i32.store (i32.const 3000) (local.get $from))
    (i32.store (i32.const 3004) (local.get $length))
    (drop (call $fd_write (i32.const 2) (i32.const 3000) (i32.const 1) (i32.const 3008)))
    (if (i32.ne (i32.load (i32.const 3008)) (local.get $length)) (then unreachable)))
  (func $read_clock (param i32 i32) (drop (call $clock (local.get 0) (i64.const 0) (local.get 1))))
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 4096))
  (func (export "CRDT#describe") (result i32) (i32.const 1024))
  (func (export "CRDT#update") (param i64 i64 i64 i64 i32 i32 i32) (param $op i32) (param $length i32) (result i32)
    BODY (i32.const 2048))
  (func (export "CRDT#query") (param i32 i32 i32 i32) (result i32)
    (call $read_clock (i32.const 0) (i32.const 0))
    (drop (call $random (i32.const 8) (i32.const 8)))
    (i32.const 2048))
  (func (export "CRDT#merge") (export "CRDT#validate") (param i32 i32) (result i32) (i32.const 2048))
  (func (export "CRDT#sample") (param i64) (result i32) (i32.const 2048)))"#;
const CRDT: &str = "my-key-store:datatype/crdt@0.1.0";
const NOW_NS: u64 = 1_800_000_000_000_000_000;
const CONTEXT: [u64; 4] = [1, 1, 1, (NOW_NS / 1_000_000) << 16 | 7];

thread_local! {
    static PRINTED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn source(fields: &str, body: &str) -> String {
    PROBE.replace("FIELDS", fields).replace("BODY", body).replace("CRDT", CRDT)
}

fn build(module: &[u8], world: Option<World>) -> Result<Vec<u8>, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, module).expect("writable");
    from_module(file.path(), world).map_err(|error| format!("{error:#}"))
}

fn compiled(source: &str) -> Vec<u8> {
    wat::parse_str(source).expect("valid text")
}

fn load(component: &[u8]) -> Box<DataType> {
    mks_sandbox::show_prints(|line| PRINTED.with_borrow_mut(|lines| lines.push(line.to_owned())));
    let home = tempfile::tempdir().expect("a directory");
    let directory = home.path().to_owned();
    let options = SandboxOptions { directory, data_type_deadline_ms: 60_000, ..SandboxOptions::default() };
    match Sandbox::new(BUILTINS, options).expect("a sandbox").inspect("probe", component).expect("a plugin") {
        Plugin::DataType(data_type) => data_type,
        _ => panic!("no data type"),
    }
}

fn probe(fields: &str, body: &str) -> Box<DataType> {
    load(&build(&compiled(&source(fields, body)), Some(World::Datatype)).expect("a component"))
}

fn words(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

fn update(probe: &DataType, context: [u64; 4], op: &[u8]) -> Result<Vec<u64>, DataTypeError> {
    let [node, incarnation, counter, now] = context;
    let dot = Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter };
    probe.update(dot, Hlc(now), None, op).map(|effect| words(&effect.state))
}

#[test]
fn random_bytes_follow_from_each_part_of_the_context() {
    let draws = "(drop (call $random (i32.const 0) (i32.const 16))) (drop (call $random (i32.const 16) (i32.const 9)))";
    let probe = probe("", draws);
    let mut seen = BTreeSet::new();
    for number in 0..256 {
        let context = [0, 2, 4, 6].map(|shift| (number >> shift) & 3);
        let drawn = update(&probe, context, b"").expect("a state");
        assert_eq!(drawn, update(&probe, context, b"").expect("a state"));
        assert!(drawn[..3].iter().all(|word| seen.insert(*word)), "{context:?} repeats a number");
        assert!(drawn[3] < 256, "more bytes were written than asked for");
    }
}

#[test]
fn a_query_gets_fixed_numbers_and_the_year_1970() {
    let probe = probe("", "");
    let answer = probe.query(b"one", b"").expect("an answer");
    assert_eq!(answer, probe.query(b"two", b"").expect("an answer"));
    assert!(matches!(words(&answer)[..], [0, random, ..] if random != 0), "{answer:?}");
}

#[test]
fn the_clock_starts_at_the_time_of_the_update_and_jumps_to_the_earliest_timer() {
    let body = "(call $read_clock (i32.const 0) (i32.const 0))
        (drop (call $poll (local.get $op) (i32.const 32) (i32.const 2) (i32.const 24)))
        (call $read_clock (i32.const 0) (i32.const 8))
        (call $read_clock (i32.const 1) (i32.const 16))";
    let monotonic = probe("", "(call $read_clock (i32.const 1) (i32.const 0))");
    let start = update(&monotonic, CONTEXT, b"").expect("a state")[0];
    assert!(start > 1 << 40, "generators take their seed from this clock, so it starts at a random time");
    let probe = probe("", body);
    let hour = 3_600_000_000_000;
    let in_an_hour = [1, 0, 1, hour, 0, 0];
    let at = |time: u64| [2, 0, 0, time, 0, 1];
    let stream = [3, 2, 1, hour, 0, 0];
    for (other, [id, kind], slept) in [
        (at(NOW_NS + 2 * hour), [1, 0], hour),
        (at(NOW_NS + 5_000), [2, 0], 4_000),
        (at(5), [2, 0], 0),
        (stream, [3, 2], 0),
    ] {
        let subscriptions: Vec<u8> = in_an_hour.into_iter().chain(other).flat_map(u64::to_le_bytes).collect();
        let seen = update(&probe, CONTEXT, &subscriptions).expect("a state");
        assert_eq!(seen, [NOW_NS, NOW_NS + 1_000 + slept, start + slept, 1, id, kind << 16, 0, 0]);
    }
}

#[test]
fn output_arrives_as_whole_lines_of_valid_text_and_leaves_the_memory_alone() {
    let body = "(memory.fill (i32.const 0) (i32.const 0xff) (i32.const 64))
        (call $write (local.get $op) (i32.const 1))
        (call $write (i32.add (local.get $op) (i32.const 1)) (i32.sub (local.get $length) (i32.const 1)))";
    let probe = probe("", body);
    let printed = |bytes: &[u8]| {
        assert_eq!(update(&probe, CONTEXT, bytes).expect("a state"), [u64::MAX; 8]);
        PRINTED.take()
    };
    assert_eq!(printed("één\n\nno line break".as_bytes()), ["één", "", "no line break"]);
    assert_eq!(printed(format!("{}\n", "a".repeat(256)).as_bytes()), ["a".repeat(256)]);
    assert_eq!(printed("€".repeat(100).as_bytes()), ["€".repeat(85), "€".repeat(15)]);
    for first in 0x80..=0xff {
        for second in [b'a', 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf, 0xc2] {
            let bytes = [first, second, 0x80, 0x80, first, second, b'a', first, second];
            let chunks = bytes.utf8_chunks().map(|chunk| chunk.valid().to_owned() + &"?".repeat(chunk.invalid().len()));
            assert_eq!(printed(&bytes), [chunks.collect::<String>()], "{bytes:x?}");
        }
    }
}

#[test]
fn an_exit_fails_the_call_after_its_last_words() {
    let probe = probe("", "(call $write (local.get $op) (local.get $length)) (call $exit (i32.const 0))");
    assert!(matches!(update(&probe, CONTEXT, b"giving up"), Err(DataTypeError::Failed(_))));
    assert_eq!(PRINTED.take(), ["giving up"]);
}

#[test]
fn reactors_and_commands_are_initialized_before_the_first_call() {
    for export in ["_initialize", "_start"] {
        let start = format!("(func (export {export:?}) (i64.store (i32.const 0) (i64.const 42)))");
        assert_eq!(update(&probe(&start, ""), CONTEXT, b"").expect("a state")[0], 42, "{export}");
    }
}

#[test]
fn a_data_type_has_a_meaning_if_its_module_exports_one() {
    let of = r#"(func (export "my-key-store:meaning/meaning@0.1.0#of") (param i32 i32) (result i32) (i32.const 2048))"#;
    assert!(probe(of, "").has_meaning() && !probe("", "").has_meaning());
}

#[test]
fn a_module_reads_parameters_and_is_named_without_the_one_that_it_needs() {
    // The check passes if the parameter `probe` is set. Otherwise it refuses with that name.
    let fields = r#"(import "my-key-store:parameters/parameters@0.1.0" "get" (func $get (param i32 i32 i32)))
      (func (export "my-key-store:parameters/configured@0.1.0#check") (result i32)
        (call $get (i32.const 1040) (i32.const 5) (i32.const 0))
        (i32.store8 (i32.const 0) (i32.eqz (i32.load8_u (i32.const 0))))
        (i64.store (i32.const 4) (i64.load (i32.const 1024)))
        (i32.const 0))"#;
    let body = "(call $get (i32.const 1040) (i32.const 5) (i32.const 16))
        (i64.store (i32.const 0) (i64.load (i32.load (i32.const 20))))";
    let component = build(&compiled(&source(fields, body)), Some(World::Datatype)).expect("a component");
    let bound = parameters::bind(&component, &Parameters::from([("probe".to_owned(), "8 bytes.".into())]));
    let state = update(&load(&bound.expect("valid")), CONTEXT, b"").expect("a state");
    assert_eq!(state[0].to_le_bytes(), *b"8 bytes.");

    let (_home, sandbox) = crate::plugin::sandbox().expect("a sandbox");
    let (about, refusal) = crate::plugin::identify(&sandbox, &component).expect("a plugin");
    assert_eq!((about.kind, &about.name[..], &about.version[..]), ("data type", "probe", "1"));
    assert_eq!(refusal.as_deref(), Some("probe"));
    let plain = build(&compiled(&source("", "")), Some(World::Datatype)).expect("a component");
    assert!(!sandbox.reads_parameters("plain", &plain).expect("a plugin"), "an earlier release would refuse it");
}

#[test]
fn a_module_whose_bindings_embed_its_world_needs_no_flag() {
    let mut module = compiled(&source("", ""));
    assert!(build(&module, None).expect_err("no world").contains("Add --world"));
    super::world::embed(&mut module, "datatype").expect("a world");
    for world in [None, Some(World::Datatype)] {
        assert_eq!(load(&build(&module, world).expect("a component")).name(), "probe");
    }
}

#[test]
fn one_error_names_all_exports_that_do_not_fit() {
    let wrong = source("", "").replace("#merge", "#join").replace("(param i64) (result", "(param i32) (result");
    let error = build(&compiled(&wrong.replace("\"memory\"", "\"heap\"")), Some(World::Datatype)).expect_err("wrong");
    let expected = [
        "- missing: memory".to_owned(),
        format!("- missing: {CRDT}#merge (param i32 i32) (result i32)"),
        format!("- wrong: {CRDT}#sample needs (param i64) (result i32), not (param i32) (result i32)"),
        format!("- not in this world: {CRDT}#join"),
    ];
    assert_eq!(error.lines().skip(1).collect::<Vec<_>>(), expected);
}

#[test]
fn files_that_are_no_usable_module_are_refused_with_advice() {
    let whole = compiled(&source("", ""));
    for (bytes, expected) in [
        (b"(module)".to_vec(), "is not a WebAssembly module"),
        (whole[..whole.len() / 2].to_vec(), "compile it again"),
        (compiled("(component)"), "is a component already"),
        (compiled(&source(r#"(import "env" "abort" (func))"#, "")), "imports env.abort"),
    ] {
        let error = build(&bytes, Some(World::Datatype)).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_listed_exports_suffice_for_each_world_and_storage_gets_no_random_numbers() {
    for &world in <World as clap::ValueEnum>::value_variants() {
        let module = |fields: &str| compiled(&format!("(module {fields} (memory (export \"memory\") 1))"));
        let error = build(&module(""), Some(world)).expect_err("no exports");
        let missing = error.lines().filter_map(|line| line.strip_prefix("- missing: ")?.split_once(' '));
        let exports: Vec<_> =
            missing.map(|(name, kind)| format!("(func (export {name:?}) {kind} unreachable)")).collect();
        let importing = |name: &str| {
            let import = format!("(import \"wasi_snapshot_preview1\" {name:?} (func (param i32 i32) (result i32)))");
            build(&module(&(import + &exports.concat())), Some(world))
        };
        importing("environ_get").expect("a component");
        let is_storage = matches!(world, World::StorageAdapter | World::ValueAdapter | World::StorageEngine);
        let refusal = importing("random_get").err().map(|error| error.contains("a repeated nonce"));
        assert_eq!(refusal, is_storage.then_some(true), "{world:?}");
    }
}
