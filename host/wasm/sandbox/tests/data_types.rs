//! Tests of data type (CRDT) plugins: the standard ones merge correctly, and a hostile one can cause only an error.

use crate::modules::data_type;
use crate::{conflicts, handwritten, patient_options, sandbox, sandbox_for};
use bytes::Bytes;
use mks_builtin::BUILTINS;
use mks_guest_sdk::codec::Writer;
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::{DataTypes, Resolve, ResolveError, ResolverHash, Role, TypeError};
use mks_sandbox::check::{self, Options};
use mks_sandbox::{Builtin, DataTypeError, Plugin, STATES_MAX, Sandbox, SandboxError, SandboxOptions};

fn dot(counter: u64) -> Dot {
    Dot { node: NodeId(1), incarnation: Incarnation(1), counter }
}

#[test]
fn the_standard_data_types_obey_the_laws() {
    let (_home, sandbox) = sandbox();
    for &Builtin { name, bytes } in BUILTINS.data_types {
        let Ok(Plugin::DataType(data_type)) = sandbox.inspect(name, bytes) else { panic!("{name} is a data type") };
        assert_eq!((data_type.name(), data_type.has_summaries()), (name, name == "lww-map"));
        let options = Options { cases: 100, ..Options::default() };
        let passed = check::data_type(&data_type, &[], check::Rigor::Full, &options)
            .unwrap_or_else(|broken| panic!("{name}: {broken}"))
            .passed;
        assert!(passed.refused * 2 < passed.writes, "{name}: {passed:?}");
        let stats = check::measure_data_type(&data_type, &[], std::time::Duration::from_millis(1));
        assert!(stats.is_ok_and(|stats| stats.memory_bytes > 0));
    }
}

#[test]
fn operations_update_a_state_and_queries_read_it() {
    let (_home, sandbox) = sandbox();
    let counter = sandbox.install_data_type("g-counter", mks_builtin::component("g-counter")).expect("a data type");
    let first = counter.update(dot(7), Hlc(1), None, b"add 3").expect("added");
    let second = counter.update(dot(8), Hlc(2), Some(&first.state), b"add 4").expect("added");
    let merged = counter.merge(&[&second.state, &first.state, &first.state]).expect("merged");
    assert_eq!(counter.query(&merged, b""), Ok(b"7".to_vec()));
    assert_eq!(counter.validate(&merged), Ok(()));
    let refused = counter.update(dot(9), Hlc(3), Some(&merged), b"halve");
    assert!(matches!(&refused, Err(DataTypeError::Refused(said)) if said.contains("`add N`")), "{refused:?}");
    assert!(matches!(counter.validate(b"\xFF"), Err(DataTypeError::Refused(_))));
    assert!(counter.summary(&merged).is_none() && counter.diff(&merged, b"").is_none());
    assert_eq!((counter.counters().calls, counter.counters().failures), (7, 0));
}

#[test]
fn summaries_find_what_a_peer_lacks() {
    let (_home, sandbox) = sandbox();
    let map = sandbox.install_data_type("lww-map", mks_builtin::component("lww-map")).expect("a data type");
    let old = map.update(dot(1), Hlc(1), None, b"set a 1").expect("set").state;
    let new = map.update(dot(2), Hlc(2), Some(&old), b"set b 2").expect("set").state;
    let summary = map.summary(&old).expect("it has summaries").expect("a summary");
    let diff = map.diff(&new, &summary).expect("it has summaries").expect("compared").expect("something is missing");
    assert_eq!(map.merge(&[&old, &diff]), Ok(new.clone()));
    let summary = map.summary(&new).expect("it has summaries").expect("a summary");
    assert_eq!(map.diff(&old, &summary), Some(Ok(None)));
}

#[test]
fn an_installed_data_type_is_found_by_its_hash_and_installed_once() {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { data_types_max: 1, ..patient_options(&home) };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let counter =
        sandbox.install_data_type("g-counter", mks_builtin::component("g-counter")).expect("within the limit");
    assert_eq!(
        sandbox.install_data_type("again", mks_builtin::component("g-counter")).expect("known").hash(),
        counter.hash()
    );
    assert!(sandbox.data_type(counter.hash()).is_some_and(|found| found.name() == "g-counter"));
    let second = sandbox.install_data_type("max", mks_builtin::component("max"));
    assert!(matches!(second, Err(SandboxError::TooManyDataTypes(1))));
}

#[test]
fn a_resolver_is_rejected_as_a_data_type_and_vice_versa() {
    let (_home, sandbox) = sandbox();
    let error = sandbox.install_data_type("lww", mks_builtin::component("lww")).expect_err("a resolver");
    assert!(matches!(error, SandboxError::WrongWorld { .. }), "{error}");
    let error = sandbox.install_resolver("max", mks_builtin::component("max")).expect_err("a data type");
    assert!(matches!(error, SandboxError::WrongWorld { .. }), "{error}");
}

#[test]
fn a_data_type_that_fails_repeatedly_is_suspended_until_resumed() {
    let (_home, sandbox) = sandbox();
    let hostile = sandbox.install_data_type("by-hand.wasm", &data_type("(unreachable)")).expect("it is a data type");
    let apply = || sandbox.apply(hostile.hash(), (dot(1), Hlc(1)), &[], &"x".into()).expect_err("it traps");
    for key in 0..5 {
        assert!(sandbox.runs(hostile.hash()) && sandbox.suspended().is_empty());
        let TypeError::Failed(said) = apply() else { panic!("it traps") };
        assert!(said.contains("unreachable"), "{said}");
        sandbox.blame(hostile.hash(), key, key % 2, 1, &said);
    }
    assert!(!sandbox.runs(hostile.hash()) && sandbox.suspended()[0].0 == hostile.hash());
    assert!(matches!(apply(), TypeError::Failed(said) if said.contains("suspended")));
    assert_eq!(hostile.counters().calls, 5);
    sandbox.resume(hostile.hash());
    assert!(matches!(apply(), TypeError::Failed(said) if said.contains("unreachable")));
    sandbox.uninstall(hostile.hash());
    assert_eq!((sandbox.runs(hostile.hash()), apply()), (false, TypeError::Unknown(hostile.hash())));
    sandbox.set_pending([hostile.hash()].into());
    assert!(matches!(apply(), TypeError::NoSpace(_)), "the node is busy until it has compiled the plugin");
}

#[test]
fn built_in_data_types_are_exempt_from_the_limit_and_from_suspension() {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { data_types_max: 1, ..patient_options(&home) };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let builtin = BUILTINS.plugins().into_iter().filter(|(.., role)| *role == Role::DataType);
    for (name, hash, _) in builtin {
        for _ in 0..7 {
            // These bytes are not a valid state of any built-in data type.
            let viewed = sandbox.view(hash, &["\u{ff}\u{ff}".into(), "\u{fe}".into()], &"".into());
            assert!(viewed.is_err(), "{name}");
        }
    }
    assert!(sandbox.suspended().is_empty());
    sandbox.install_data_type("by-hand.wasm", &data_type("(unreachable)")).expect("within the limit");
}

#[test]
fn built_ins_of_another_binary_are_exempt_from_limits_and_suspension() {
    let home = tempfile::tempdir().expect("a directory");
    let (resolvers_max, data_types_max) = (0, 0);
    let options = SandboxOptions { resolvers_max, data_types_max, ..patient_options(&home) };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let (resolver, data_type) = (handwritten::resolver("(unreachable)"), data_type("(unreachable)"));
    let [resolves, types] = [&resolver, &data_type].map(|bytes| ResolverHash(*blake3::hash(bytes).as_bytes()));
    assert!(!sandbox.has(resolves) && !sandbox.runs(types));
    for _ in 0..2 {
        sandbox.install_builtin("lww", Role::Resolver, &resolver).expect("no limit applies");
        sandbox.install_builtin("g-counter", Role::DataType, &data_type).expect("no limit applies");
    }
    for _ in 0..7 {
        let resolved = sandbox.resolve(resolves, &conflicts(1));
        assert!(matches!(resolved, Err(ResolveError::Failed(said)) if said.contains("unreachable")));
        let joined = sandbox.join(types, &["a".into(), "b".into()]);
        assert!(matches!(joined, Err(TypeError::Failed(said)) if said.contains("unreachable")));
    }
    assert!(sandbox.has(resolves) && sandbox.runs(types) && sandbox.suspended().is_empty());
}

/// Asserts that a data type plugin with the WebAssembly code `body` fails with an error that contains `said`. Also
/// asserts that the sandbox still works afterwards.
fn assert_fails(body: &str, said: &str) {
    let (_home, sandbox) = sandbox_for(said);
    let hostile = sandbox.install_data_type("by-hand.wasm", &data_type(body)).expect("it is a data type");
    for error in [hostile.update(dot(1), Hlc(1), None, b"x").err(), hostile.merge(&[b"a", b"b"]).err()] {
        let Some(DataTypeError::Failed(reason)) = &error else { panic!("{body}: {error:?}") };
        assert!(reason.contains(said), "`{reason}` does not say `{said}`");
    }
    assert_eq!(hostile.counters().failures, 2);
    let counter = sandbox.install_data_type("g-counter", mks_builtin::component("g-counter")).expect("a data type");
    assert!(counter.update(dot(1), Hlc(1), None, b"add 1").is_ok());
}

#[test]
fn hostile_data_types_are_contained() {
    assert_fails("(loop (br 0)) (unreachable)", "no answer within 200 ms");
    assert_fails("(loop (drop (memory.grow (i32.const 16))) (br 0)) (unreachable)", "memory");
    assert_fails("(call $deeper (i32.const 0))", "stack");
    assert_fails("(unreachable)", "unreachable");
    assert_fails("(i32.load (i32.const 0x7fffffff))", "out of bounds");
    assert_fails("(i32.const 0x7ffffff0)", "");
    // The plugin returns a list that extends past the end of its memory.
    assert_fails(
        "(i32.store (i32.const 260) (i32.const 1)) (i32.store (i32.const 264) (i32.const -2)) (i32.const 256)",
        "",
    );
}

#[test]
fn oversized_states_operations_and_lists_are_rejected() {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { state_bytes_max: 1_000, ..patient_options(&home) };
    // The input of a plugin call is limited to a quarter of the plugin's memory.
    let most = options.data_type_bytes_max / 4;
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let (big, long) = (vec![0_u8; most + 1], [0_u8; 1_001]);
    let large = "(i32.store (i32.const 264) (i32.const 1002)) (i32.const 256)";
    let by_hand = sandbox.install_data_type("by-hand.wasm", &data_type(large)).expect("it is a data type");
    let beyond = [
        by_hand.update(dot(1), Hlc(1), Some(&big), b"").map(drop),
        by_hand.update(dot(1), Hlc(1), None, &long).map(drop),
        by_hand.merge(&[&big]).map(drop),
        by_hand.merge(&[&b"x"[..]; STATES_MAX + 1]).map(drop),
        by_hand.query(&big, b"").map(drop),
        by_hand.query(b"", &long).map(drop),
        by_hand.validate(&big),
        // In this last case the input is within the size limits, but the plugin returns an oversized result.
        by_hand.merge(&[b"a"]).map(drop),
    ];
    for error in beyond {
        assert!(matches!(error, Err(DataTypeError::TooLarge { .. })), "{error:?}");
    }
    // The sandbox accepts an existing CRDT state that is above the size limit. But it rejects an update whose result is
    // above the limit.
    assert!(by_hand.validate(&long).is_ok());
    assert!(matches!(by_hand.update(dot(1), Hlc(1), None, b"ab"), Err(DataTypeError::Full { .. })));
}

#[test]
fn a_full_document_takes_a_removal_that_grows_its_state() {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox =
        Sandbox::new(BUILTINS, SandboxOptions { state_bytes_max: 1_000, ..patient_options(&home) }).expect("a sandbox");
    let json = sandbox.install_data_type("json", mks_builtin::component("json")).expect("a data type");
    let patch = |node, state: Option<&[u8]>, patch: &str| {
        let dot = Dot { node: NodeId(node), ..dot(1) };
        json.update(dot, Hlc(1 << 60), state, patch.as_bytes()).map(|effect| effect.state)
    };
    let document = |length| patch(1, None, &format!(r#"{{"a":1,"b":2,"text":"{}"}}"#, "x".repeat(length))).ok();
    let full = (900..975).rev().find_map(document).expect("one fits");
    assert_eq!(full.len(), 1_000);

    let removed = patch(2, Some(&full), r#"{"a":null}"#).expect("a removal");
    assert!(removed.len() > full.len());
    assert_eq!(json.query(&removed, b"/a"), Ok(b"null".to_vec()));
    // Each round shortens the text by a byte, and leaves a tombstone.
    let mut state = removed.clone();
    let is_refused = |round: usize| {
        let shorter = format!(r#"{{"text":"{}","gone {round}":null}}"#, "x".repeat(940 - round));
        patch(2, Some(&state), &shorter).map(|next| state = next).is_err()
    };
    assert!((0..40).any(is_refused) && state.len() <= 1_125, "{} bytes", state.len());
    let padded = format!(r#"{{"b":null,"{}":null}}"#, "y".repeat(300));
    for growing in [r#"{"b":22}"#, r#"{"c":null}"#, &padded] {
        assert!(matches!(patch(3, Some(&removed), growing), Err(DataTypeError::Full { .. })), "{growing}");
    }
}

/// Encodes an or-set to which `node` has added `items`.
fn or_set(node: u64, items: std::ops::Range<u64>) -> Bytes {
    let mut out = Writer::default();
    // First write the or-set's causal context. Element `n` has the dot (`node`, `n`), so the context is just the range
    // `items`.
    out.number(1).number(node).number(1).number(1).number(items.start).number(items.end - items.start - 1);
    for item in items {
        out.bytes(format!("{item:06}").as_bytes()).number(1).number(node).number(1).number(item);
    }
    out.finish().into()
}

#[test]
fn a_value_of_maximum_size_can_still_be_merged_read_and_shrunk() {
    let (_home, sandbox) = sandbox();
    // Test that a large value does not trip the circuit breaker for slow or failing plugins. Built-in plugins are
    // exempt from it, so upload a copy of the or-set.
    let set = sandbox.install_data_type("or-set", mks_builtin::component("or-set")).expect("a data type").hash();
    let apply = |states: &[Bytes], operation: &'static str| {
        sandbox.apply(set, (dot(1 << 40), Hlc(1)), states, &Bytes::from_static(operation.as_bytes()))
    };
    let count = |states: &[Bytes]| sandbox.view(set, states, &Bytes::from_static(b"count"));
    let reply = |items: u64| Ok(Bytes::from(items.to_string()));

    let (mut items, mut full) = (20_000, or_set(1, 0..20_000));
    let refused = loop {
        match apply(std::slice::from_ref(&full), "add one more") {
            Ok(_) => (items, full) = (items + 2_000, or_set(1, 0..items + 2_000)),
            Err(refused) => break refused,
        }
    };
    assert!(items > 20_000, "a set of 20,000 items must accept another item");
    assert!(matches!(&refused, TypeError::Refused(said) if said.contains("Remove something")), "{refused}");

    // Two coordinators concurrently remove one element each.
    let remove = |element| apply(std::slice::from_ref(&full), element).expect("it gets smaller").state;
    let siblings = [remove("remove 000001"), remove("remove 000002")];
    assert_eq!(count(&siblings), reply(items - 2));
    assert_eq!(count(&[(); 5].map(|()| full.clone())), reply(items));

    // Three replicas of the set hold disjoint elements, as after a network partition. Clients must still be able to
    // read the merged set and remove elements.
    let apart = [full.clone(), or_set(2, items..2 * items), or_set(3, 2 * items..3 * items)];
    assert_eq!(count(&apart), reply(3 * items));
    assert!(matches!(apply(&apart, "add one more"), Err(TypeError::Refused(_))));
    let all = apply(&apart, "remove 000001").expect("it gets smaller").state;
    assert_eq!(count(&[all.clone(), all]), reply(3 * items - 1));
    assert!(sandbox.suspended().is_empty());
}
