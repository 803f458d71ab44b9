//! Tests of resolver plugins that read values: what they may read and return, and compatibility with older contracts.

use crate::modules::{self, ANSWERS, RESOLVER, RESOLVER_0_1_0, value_resolver, value_resolver_with};
use crate::{conflicts, default_options, sandbox, sandbox_with};
use mks_builtin::BUILTINS;
use mks_logic::model::id::Dot;
use mks_logic::port::{Columns, Merged, Resolve, ResolveError, ResolverHash, Role, Siblings, Verdict};
use mks_sandbox::check::{self, Law, Options};
use mks_sandbox::{Moment, Outcome, Plugin, Sandbox, SandboxError, Values};

/// Builds WebAssembly code that writes a resolver's decision to address 64 and returns that address. `case` is the kind
/// of decision. `first` and `second` are the two 32-bit words of its payload.
fn verdict(case: u32, first: &str, second: u32) -> String {
    format!(
        "(i32.store8 (i32.const 64) (i32.const {case})) (i32.store (i32.const 68) {first})
         (i32.store (i32.const 72) (i32.const {second})) (i32.const 64)"
    )
}

fn values(values: &[&str]) -> Values {
    let values = values.iter().map(|value| bytes::Bytes::copy_from_slice(value.as_bytes())).collect();
    Values { key: bytes::Bytes::from_static(b"key"), values }
}

/// Resolves a conflict between the values "one" and "two", with a resolver that runs the WebAssembly code `body`.
fn resolve(sandbox: &Sandbox, body: &str) -> Result<Outcome, ResolveError> {
    let hash = sandbox.install_resolver("by-hand.wasm", &value_resolver(body)).expect("it is a resolver");
    sandbox.resolve_by_value(hash, &conflicts(1), values(&["one", "two"]))
}

#[test]
fn a_resolver_built_for_the_first_contract_still_loads_and_runs() {
    let (_home, sandbox) = sandbox();
    let old = modules::resolver(RESOLVER_0_1_0, "0.1.0", ANSWERS);
    let hash = sandbox.install_resolver("old.wasm", &old).expect("built against 0.1.0");
    assert_eq!(sandbox.resolve(hash, &conflicts(2)), Ok(vec![Verdict::Keep(0); 2]));
    assert_eq!(sandbox.resolver_moment(hash), Some(Moment::AtWrite));
}

#[test]
fn an_unsupported_contract_version_is_rejected_with_versions_and_advice() {
    let (_home, sandbox) = sandbox();
    let contract = RESOLVER.replace("resolver@0.1.1", "resolver@0.2.0");
    let later = modules::resolver(&contract, "0.2.0", ANSWERS);
    let error = sandbox.install_resolver("later.wasm", &later).expect_err("another version");
    assert!(matches!(error, SandboxError::OtherVersion { .. }), "{error}");
    let text = error.to_string();
    for part in ["later.wasm", "resolve@0.2.0", "resolve@0.1.1", "Build it again"] {
        assert!(text.contains(part), "`{text}` does not say `{part}`");
    }
}

#[test]
fn by_value_verdicts_are_returned_unchanged() {
    let (_home, sandbox) = sandbox();
    assert_eq!(resolve(&sandbox, &verdict(0, "(i32.const 1)", 0)), Ok(Outcome::Keep(1)));
    assert_eq!(resolve(&sandbox, &verdict(2, "(i32.const 0)", 0)), Ok(Outcome::KeepAll));
    let both = format!("(i32.store (i32.const 84) (i32.const 1)) {}", verdict(1, "(i32.const 80)", 2));
    assert_eq!(resolve(&sandbox, &both), Ok(Outcome::KeepSome(vec![0, 1])));
}

#[test]
fn values_and_the_key_can_be_read_whole_and_in_pieces() {
    let (_home, sandbox) = sandbox();
    // The test plugin calls one host function, and returns the result as the merged value. The host stores the pointer
    // and length of that result at address 80 of the plugin's memory.
    let merged = verdict(3, "(i32.load (i32.const 80))", 3);
    for (read, expected) in [
        ("(call $value (i32.const 1) (i32.const 80))", "two"),
        ("(call $key (i32.const 80))", "key"),
        ("(call $read (i32.const 0) (i32.const 0) (i32.const 99) (i32.const 80))", "one"),
    ] {
        let outcome = resolve(&sandbox, &format!("{read} {merged}"));
        assert_eq!(outcome, Ok(Outcome::Merged(expected.into())), "{read}");
    }
    let end = "(call $read (i32.const 0) (i32.const 2) (i32.const -1) (i32.const 80))";
    let outcome = resolve(&sandbox, &format!("{end} {}", verdict(3, "(i32.load (i32.const 80))", 1)));
    assert_eq!(outcome, Ok(Outcome::Merged(b"e".to_vec())));
}

#[test]
fn verdicts_with_invalid_rows_or_an_oversized_value_are_rejected() {
    let (_home, sandbox) = sandbox();
    let descending = format!("(i32.store (i32.const 80) (i32.const 1)) {}", verdict(1, "(i32.const 80)", 2));
    for body in [
        verdict(0, "(i32.const 2)", 0),
        verdict(1, "(i32.const 80)", 0),
        verdict(1, "(i32.const 32768)", 2),
        descending,
        verdict(3, "(i32.const 0)", 6 + (64 << 10) + 1),
    ] {
        let outcome = resolve(&sandbox, &body);
        assert!(matches!(outcome, Err(ResolveError::InvalidAnswer(_))), "{body}: {outcome:?}");
    }
    assert!(matches!(resolve(&sandbox, &verdict(3, "(i32.const 0)", 6 + (64 << 10))), Ok(Outcome::Merged(_))));
}

#[test]
fn an_endless_by_value_call_ends() {
    let (_home, sandbox) = sandbox_with(default_options);
    for (body, said) in [
        ("(loop (br 0)) (unreachable)", "no answer within 200 ms"),
        ("(loop (call $value (i32.const 0) (i32.const 80)) (br 0)) (unreachable)", ""),
    ] {
        let Err(ResolveError::Failed(reason)) = resolve(&sandbox, body) else { panic!("{body} must fail") };
        assert!(reason.contains(said), "`{reason}` does not say `{said}`");
    }
    assert_eq!(resolve(&sandbox, &verdict(2, "(i32.const 0)", 0)), Ok(Outcome::KeepAll));
}

#[test]
fn a_failed_by_value_call_returns_the_reason() {
    let (_home, sandbox) = sandbox();
    let long = "x".repeat(10_000);
    for (body, said) in [
        ("(unreachable)", "unreachable"),
        ("(loop (drop (memory.grow (i32.const 16))) (br 0)) (unreachable)", "memory"),
        ("(call $deeper (local.get $rows))", "stack"),
        ("(call $value (i32.const 2) (i32.const 80)) (unreachable)", "row 2 of a conflict with 2 versions"),
        ("(i32.const 0x7ffffff0)", ""),
    ] {
        let Err(ResolveError::Failed(reason)) = resolve(&sandbox, body) else { panic!("{body} must fail") };
        assert!(reason.contains(said), "`{reason}` does not say `{said}`");
    }
    // The host limits how many bytes a resolver reads. Otherwise a plugin could keep the host copying data until the
    // call times out.
    let reads = "(loop (call $read (i32.const 0) (i32.const 0) (i32.const 2000) (i32.const 80))
        (global.set $next (i32.const 65536)) (br 0)) (unreachable)";
    let hash = sandbox.install_resolver("reader.wasm", &value_resolver(reads)).expect("a resolver");
    let outcome = sandbox.resolve_by_value(hash, &conflicts(1), values(&[&long, &long]));
    assert!(matches!(&outcome, Err(ResolveError::Failed(said)) if said.contains("145536 bytes")), "{outcome:?}");
    assert_eq!(resolve(&sandbox, &verdict(2, "(i32.const 0)", 0)), Ok(Outcome::KeepAll));
}

#[test]
fn values_can_only_be_read_during_by_value() {
    let (_home, sandbox) = sandbox();
    let peeks = format!("(call $key (i32.const 80)) {ANSWERS}");
    let component = value_resolver_with(&peeks, &verdict(2, "(i32.const 0)", 0));
    let hash = sandbox.install_resolver("peeks.wasm", &component).expect("a resolver");
    let resolved = sandbox.resolve(hash, &conflicts(1));
    assert!(
        matches!(&resolved, Err(ResolveError::Failed(said)) if said.contains("outside of `by-value`")),
        "{resolved:?}"
    );
}

#[test]
fn a_request_for_values_keeps_all_versions_if_only_metadata_is_given() {
    let (_home, sandbox) = sandbox();
    let hash = sandbox.install_resolver("cart-merge", mks_builtin::component("cart-merge")).expect("a resolver");
    assert_eq!(sandbox.resolve(hash, &conflicts(3)), Ok(vec![Verdict::KeepAll; 3]));
    let mismatch = sandbox.resolve_by_value(hash, &conflicts(1), values(&["1 milk"]));
    assert!(matches!(mismatch, Err(ResolveError::Failed(_))));
    let lww = BUILTINS.resolver_hashes()[0].1;
    assert!(matches!(sandbox.resolve_by_value(lww, &conflicts(1), values(&["a", "b"])), Err(ResolveError::Failed(_))));
}

#[test]
fn cart_merge_merges_at_read_and_obeys_the_laws() {
    let (_home, sandbox) = sandbox();
    let hash = sandbox.install_resolver("cart-merge", mks_builtin::component("cart-merge")).expect("a resolver");
    assert_eq!(sandbox.resolver_moment(hash), Some(Moment::AtRead));
    let merged = sandbox.resolve_by_value(hash, &conflicts(1), values(&["1 milk\n2 tea", "3 milk"]));
    assert_eq!(merged, Ok(Outcome::Merged(b"3 milk\n2 tea\n".to_vec())));
    let Ok(Plugin::Resolver(resolver)) = sandbox.inspect("cart-merge", mks_builtin::component("cart-merge")) else {
        panic!("a resolver")
    };
    let passed = check::resolver(&resolver, &[], check::Rigor::Full, &Options { cases: 300, ..Options::default() });
    passed.unwrap_or_else(|broken| panic!("{broken}"));
}

/// Builds one sibling for each value in `all`, and has the resolver plugin merge the siblings, as on a read.
fn merge(sandbox: &Sandbox, hash: ResolverHash, all: &[&str]) -> Result<Merged, ResolveError> {
    merge_of(sandbox, hash, "key", all)
}

fn merge_of(sandbox: &Sandbox, hash: ResolverHash, key: &str, all: &[&str]) -> Result<Merged, ResolveError> {
    let (key, values) = (key.to_owned().into(), values(all).values);
    let mut versions = Columns::default();
    for (counter, value) in (1..).zip(&values) {
        let dot = Dot { counter, ..Dot::default() };
        versions.row(dot, 1, value.len() as u32, false, counter);
    }
    versions.close();
    sandbox.merge(hash, &Siblings { key, versions, values })
}

#[test]
fn the_built_in_cart_merge_merges_siblings_for_readers() {
    let (_home, sandbox) = sandbox();
    let all = BUILTINS.plugins();
    let (_, hash, role) = all.iter().find(|(name, ..)| *name == "cart-merge").expect("it is part of every node");
    assert_eq!((role, sandbox.has(*hash)), (&Role::ReadMerger, true));
    let cart = merge(&sandbox, *hash, &["1 milk", "2 tea", "3 milk"]);
    assert_eq!(cart, Ok(Merged::Value("3 milk\n2 tea\n".into())));
    assert_eq!(merge(&sandbox, *hash, &["1 milk", "no cart"]), Ok(Merged::Kept(vec![0, 1])));
}

#[test]
fn failed_merges_suspend_a_resolver_but_oversized_siblings_do_not() {
    let (_home, sandbox) = sandbox();
    let hash = sandbox.install_resolver("traps.wasm", &value_resolver("(unreachable)")).expect("a resolver");
    let large = "x".repeat(3 << 20);
    for _ in 0..9 {
        let refused = merge(&sandbox, hash, &[&large, &large]);
        assert!(matches!(&refused, Err(ResolveError::Failed(said)) if said.contains("6291456 bytes")), "{refused:?}");
    }
    assert!(sandbox.suspended().is_empty());
    for key in ["a", "a", "a", "b", "c", "d", "e"] {
        assert!(sandbox.suspended().is_empty(), "suspension needs failures on five keys");
        assert!(matches!(merge_of(&sandbox, hash, key, &["one", "two"]), Err(ResolveError::Failed(_))));
    }
    assert_eq!(sandbox.suspended().len(), 1);
}

#[test]
fn the_law_check_skips_siblings_that_exceed_the_merge_limit() {
    let (_home, sandbox) = sandbox();
    let Ok(Plugin::Resolver(cart)) = sandbox.inspect("cart", mks_builtin::component("cart-merge")) else {
        panic!("a resolver")
    };
    let more_than_its_memory = [vec![b'x'; 17 << 20]];
    let options = Options { cases: 5, ..Options::default() };
    let passed = check::same_answers([&cart, &cart], &more_than_its_memory, &options).expect("no call fails");
    assert!(passed.writes > u64::from(passed.cases), "there was a conflict");
}

/// Runs the property tests for resolvers on a plugin with the code `body`, and returns the property that it violates.
fn broken_law(body: &str) -> Law {
    let (_home, sandbox) = sandbox();
    let component = modules::resolver(RESOLVER, "0.1.1", body);
    let Ok(Plugin::Resolver(resolver)) = sandbox.inspect("by-hand", &component) else { panic!("a resolver") };
    let broken = check::resolver(&resolver, &[], check::Rigor::Full, &Options::default()).expect_err("it breaks a law");
    let again =
        check::resolver(&resolver, &[], check::Rigor::Full, &Options { seed: broken.seed, cases: 1, until: None });
    assert!(again.is_err(), "the seed finds it again");
    broken.law
}

#[test]
fn the_law_check_detects_violations_by_sandboxed_resolvers() {
    let counts = format!(
        "(i32.store (i32.const 32768) (i32.rem_u (global.get $calls) (i32.const 2)))
         (global.set $calls (i32.add (global.get $calls) (i32.const 1))) {ANSWERS}"
    );
    assert_eq!(broken_law(&counts), Law::Memory);
    let middle =
        format!("(i32.store (i32.const 32768) (i32.div_u (i32.load (local.get $ends)) (i32.const 2))) {ANSWERS}");
    assert!(matches!(broken_law(&middle), Law::Batch | Law::Grouping | Law::Convergence));
    assert_eq!(broken_law("(unreachable)"), Law::Answer);
}
