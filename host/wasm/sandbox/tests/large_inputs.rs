//! Tests that limits grow with the input of a call, and that a large input never suspends a plugin.

use crate::handwritten::{KEEP_FIRST, resolver_with};
use crate::modules::{DATATYPE, component, data_type, value_resolver};
use crate::{conflicts, default_options, sandbox, sandbox_with};
use bytes::Bytes;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{DataTypes, Merged, Resolve, ResolveError, Siblings, TypeError};

const ENDLESS: &str = "(loop (br 0)) (unreachable)";
const HOG: &str = "(loop (drop (memory.grow (i32.const 16))) (br 0)) (unreachable)";

/// WebAssembly code that takes `mib` MiB of memory.
fn grow(mib: u32) -> String {
    format!("(drop (memory.grow (i32.const {})))", mib * 16)
}

fn siblings(key: u8, bytes_each: usize) -> Siblings {
    Siblings { key: vec![key].into(), versions: conflicts(1), values: vec![vec![b'x'; bytes_each].into(); 2] }
}

#[test]
fn memory_counts_from_the_initial_size_of_a_component() {
    let (_home, sandbox) = sandbox();
    let resolves = |mib| {
        let body = format!("{} {KEEP_FIRST}", grow(mib));
        let starts_with_20_mib = resolver_with("by-hand", "(memory (export \"memory\") 320)", "(i32.const 16)", &body);
        let hash = sandbox.install_resolver("by-hand.wasm", &starts_with_20_mib).expect("a resolver");
        sandbox.resolve(hash, &conflicts(1)).is_ok()
    };
    assert_eq!([16, 17].map(resolves), [true, false]);
}

#[test]
fn the_memory_of_a_merge_grows_with_its_values() {
    let (_home, sandbox) = sandbox();
    let keeps_first = value_resolver(&format!("{} (i32.const 256)", grow(200)));
    let hash = sandbox.install_resolver("by-hand.wasm", &keeps_first).expect("a resolver");
    assert_eq!(sandbox.merge(hash, &siblings(0, 650_000)), Ok(Merged::Kept(vec![0])));
    assert!(sandbox.merge(hash, &siblings(0, 650)).is_err_and(|error| error.to_string().contains("memory")));
}

#[test]
fn the_deadline_counts_the_state_and_the_operation() {
    let (_home, sandbox) = sandbox_with(default_options);
    let endless = sandbox.install_data_type("by-hand.wasm", &data_type(ENDLESS)).expect("a data type");
    let error = endless.update(Dot::default(), Hlc(1), Some(&[0; 1_024]), &[0; 2_048]).expect_err("it never ends");
    assert!(error.to_string().contains("within 248 ms"), "{error}");
}

#[test]
fn a_stop_interrupts_running_and_later_calls_and_blames_no_plugin() {
    let (_home, sandbox) = sandbox();
    let resolver = sandbox.install_resolver("by-hand.wasm", &value_resolver(ENDLESS)).expect("a resolver");
    let endless = sandbox.install_data_type("by-hand.wasm", &data_type(ENDLESS)).expect("a data type");
    std::thread::scope(|scope| {
        let call = scope.spawn(|| sandbox.apply(endless.hash(), (Dot::default(), Hlc(1)), &[], &"x".into()));
        while endless.counters().calls == 0 && !call.is_finished() {
            std::thread::yield_now();
        }
        sandbox.interrupt_slow_calls();
        assert_eq!(call.join().expect("no panic").err(), Some(TypeError::NoSpace("the node is stopping".into())));
    });
    for key in 0..10 {
        assert!(matches!(sandbox.merge(resolver, &siblings(key, 1)), Err(ResolveError::NoSpace(_))));
    }
    assert!(sandbox.suspended().is_empty());
    assert_eq!(sandbox.counters().plugins.iter().map(|plugin| plugin.calls.failures).max(), Some(0));
    assert_eq!(sandbox.shortages(), 11, "an interrupted law check must be inconclusive");
}

#[test]
fn only_failures_on_small_inputs_suspend_a_plugin() {
    for body in [HOG, "(call $deeper (i32.const 0))", "(unreachable)"] {
        let (_home, sandbox) = sandbox();
        let resolver = sandbox.install_resolver("by-hand.wasm", &value_resolver(body)).expect("a resolver");
        let data_type = sandbox.install_data_type("by-hand.wasm", &data_type(body)).expect("a data type").hash();
        for (input_bytes, suspended) in [(1_026, 0), (1_024, 2)] {
            for key in 0..10 {
                assert!(sandbox.merge(resolver, &siblings(key, input_bytes / 2)).is_err());
                sandbox.blame(data_type, key.into(), key.into(), input_bytes, "it failed");
            }
            assert_eq!(sandbox.suspended().len(), suspended, "{body} on {input_bytes} bytes");
        }
    }
}

/// Builds a data type whose state is its last operation, and whose `merge` first runs the WebAssembly code `merge`.
fn register(merge: &str) -> Vec<u8> {
    let crdt = "my-key-store:datatype/crdt@0.1.0";
    let functions = format!(
        r#"(func (export "{crdt}#describe") (result i32) (i32.const 16))
        (func (export "{crdt}#update") (param i64 i64 i64 i64 i32 i32 i32 i32 i32) (result i32)
            (i32.store (i32.const 260) (local.get 7)) (i32.store (i32.const 264) (local.get 8)) (i32.const 256))
        (func (export "{crdt}#merge") (param i32 i32) (result i32) {merge} (i32.const 256))
        (func (export "{crdt}#query") (param i32 i32 i32 i32) (result i32) (i32.const 256))
        (func (export "{crdt}#validate") (param i32 i32) (result i32) (i32.const 256))
        (func (export "{crdt}#sample") (param i64) (result i32) (i32.const 256))"#
    );
    component(DATATYPE, "datatype", "", &functions)
}

#[test]
fn cheap_operations_do_not_grow_a_state_beyond_what_merges_can_handle() {
    let (_home, sandbox) = sandbox();
    let apply = |merge: &str, before: usize, after: usize| {
        let hash = sandbox.install_data_type("by-hand.wasm", &register(merge)).expect("a data type").hash();
        let [state, operation] = [before, after].map(|bytes| Bytes::from(vec![0; bytes]));
        sandbox.apply(hash, (Dot::default(), Hlc(1)), &[state], &operation).map(|new| new.state.len())
    };
    assert_eq!(apply(&grow(64), 30_000, 40_000), Ok(40_000));
    for merge in [&grow(65), HOG] {
        let refused = apply(merge, 30_000, 40_000);
        assert!(matches!(&refused, Err(TypeError::Refused(said)) if said.contains("a merge of it")), "{refused:?}");
        assert_eq!(apply(merge, 40_000, 30_000), Ok(30_000), "it may shrink");
    }
}
