//! Tests with hostile and broken plugins: the caller gets an error, and the next call succeeds.

use crate::handwritten::{KEEP_FIRST, resolver, resolver_with};
use crate::{conflicts, default_options, patient_options, sandbox, sandbox_for, sandbox_with};
use mks_builtin::BUILTINS;
use mks_logic::port::{Columns, Resolve, ResolveError, ResolverHash, Verdict};
use mks_sandbox::{Sandbox, SandboxError, SandboxOptions};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

const MEMORY: &str = "(memory (export \"memory\") 1)";
/// WebAssembly code that loops for a few hundred milliseconds. The loop counter starts at zero in every call, because
/// each call gets a new instance.
const SLOW: &str = "(loop $on
    (global.set $calls (i32.add (global.get $calls) (i32.const 1)))
    (br_if $on (i32.lt_u (global.get $calls) (i32.const 300000000))))";

fn refusal(sandbox: &Sandbox, bytes: &[u8]) -> SandboxError {
    sandbox.install_resolver("evil.wasm", bytes).expect_err("must be refused")
}

/// Installs a resolver plugin with the WebAssembly code `body`, and calls it with two conflicts.
fn ask(sandbox: &Sandbox, body: &str) -> Result<Vec<Verdict>, ResolveError> {
    let hash = sandbox.install_resolver("by-hand.wasm", &resolver(body)).expect("it is a resolver");
    sandbox.resolve(hash, &conflicts(2))
}

fn assert_still_works(sandbox: &Arc<Sandbox>) {
    assert_eq!(ask(sandbox, KEEP_FIRST), Ok(vec![Verdict::Keep(0); 2]));
    let lww = BUILTINS.resolver_hashes()[0].1;
    assert_eq!(sandbox.resolve(lww, &conflicts(2)), Ok(vec![Verdict::Keep(1); 2]));
}

/// Asserts that a resolver plugin with the code `body` fails twice with `reason`, and that the sandbox still works.
fn assert_fails(body: &str, reason: &str) {
    let (_home, sandbox) = sandbox_for(reason);
    for _ in 0..2 {
        let Err(ResolveError::Failed(said)) = ask(&sandbox, body) else { panic!("it must fail") };
        assert!(said.contains(reason), "`{said}` does not say `{reason}`");
    }
    assert_still_works(&sandbox);
    let by_hand = &sandbox.counters().resolvers;
    assert!(by_hand.iter().any(|resolver| resolver.calls == 2 && resolver.failures == 2));
}

fn assert_nonsense(body: &str, reason: &str) {
    let (_home, sandbox) = sandbox();
    let Err(ResolveError::InvalidAnswer(said)) = ask(&sandbox, body) else { panic!("the output must be invalid") };
    assert!(said.contains(reason), "`{said}` does not say `{reason}`");
    assert_still_works(&sandbox);
}

#[test]
fn an_endless_loop_times_out() {
    assert_fails("(loop (br 0)) (unreachable)", "no answer within 20 ms");
}

#[test]
fn a_memory_hog_is_stopped_at_its_cap() {
    assert_fails("(loop (drop (memory.grow (i32.const 16))) (br 0)) (unreachable)", "memory");
}

#[test]
fn a_trap_is_an_error() {
    assert_fails("(unreachable)", "unreachable");
}

#[test]
fn the_error_contains_the_panic_message_of_the_plugin() {
    let (_home, sandbox) = sandbox();
    let memory = "(memory (export \"memory\") 1) (data (i32.const 2000) \"\\01mks-panic\\02no rule\\0afor this\\03\")";
    let component = resolver_with("by-hand", memory, "(i32.const 16)", "(unreachable)");
    let hash = sandbox.install_resolver("by-hand.wasm", &component).expect("it is a resolver");
    let resolved = sandbox.resolve(hash, &conflicts(2));
    assert_eq!(resolved, Err(ResolveError::Failed("the plugin stopped: no rule for this".into())));
    assert_still_works(&sandbox);
}

#[test]
fn endless_recursion_overflows_the_plugin_stack_not_the_host_stack() {
    assert_fails("(call $deeper (local.get $conflicts))", "stack");
}

#[test]
fn memory_out_of_bounds_is_a_trap() {
    assert_fails("(i32.load (i32.const 0x7fffffff))", "out of bounds");
}

#[test]
fn output_outside_the_plugin_memory_is_rejected() {
    let body =
        "(i32.store (i32.const 64) (i32.const 0x7ffffff0)) (i32.store (i32.const 68) (i32.const 2)) (i32.const 64)";
    assert_fails(body, "");
}

#[test]
fn output_larger_than_the_limit_is_rejected() {
    let body = "(drop (memory.grow (i32.const 64)))
        (i32.store (i32.const 64) (i32.const 0)) (i32.store (i32.const 68) (i32.const 1000000)) (i32.const 64)";
    assert_fails(body, "");
}

#[test]
fn a_row_outside_the_conflict_is_rejected() {
    assert_nonsense(&format!("(i32.store (i32.const 32772) (i32.const 2)) {KEEP_FIRST}"), "row 2 of conflict 1");
}

#[test]
fn output_of_the_wrong_length_is_rejected() {
    for length in [0, 1, 3] {
        let body = format!(
            "(i32.store (i32.const 64) (i32.const 32768)) (i32.store (i32.const 68) (i32.const {length})) (i32.const 64)"
        );
        assert_nonsense(&body, &format!("{length} answers to 2 conflicts"));
    }
}

#[test]
fn an_installed_resolver_keeps_no_state_between_calls() {
    let (_home, sandbox) = sandbox();
    let body = format!(
        "(i32.store (i32.const 32768) (global.get $calls))
         (global.set $calls (i32.add (global.get $calls) (i32.const 1))) {KEEP_FIRST}"
    );
    let hash = sandbox.install_resolver("by-hand.wasm", &resolver(&body)).expect("it is a resolver");
    for _ in 0..3 {
        assert_eq!(sandbox.resolve(hash, &conflicts(2)), Ok(vec![Verdict::Keep(0); 2]));
    }
}

#[test]
fn the_error_for_an_unknown_resolver_contains_its_hash() {
    let (_home, sandbox) = sandbox();
    let hash = ResolverHash([7; 32]);
    assert_eq!(sandbox.resolve(hash, &conflicts(1)), Err(ResolveError::Unknown(hash)));
}

#[test]
fn imports_are_refused_by_name() {
    let (_home, sandbox) = sandbox();
    let cases = [
        (
            r#"(component (import "wasi:clocks/wall-clock@0.2.0" (instance (export "now" (func (result u64))))))"#,
            "wasi:clocks/wall-clock@0.2.0 (such as `now`)",
        ),
        (r#"(component (import "random-u64" (func (result u64))))"#, "random-u64"),
        (r#"(component (import "my-key-store:debug/log@0.1.0" (instance (export "log" (func)))))"#, "`log`"),
        (
            r#"(component (import "my-key-store:common/types@0.1.0" (instance (export "r" (type (sub resource))))))"#,
            "`r`",
        ),
        (r#"(component (import "wasi:io/types@0.2.0" (instance)))"#, "wasi:io/types@0.2.0"),
        (r#"(component (import "code" (core module)))"#, "code"),
    ];
    for (text, named) in cases {
        let error = refusal(&sandbox, &wat::parse_str(text).expect("a component"));
        let SandboxError::Import { component, import, .. } = &error else { panic!("{named}: {error}") };
        assert!(component == "evil.wasm" && import.contains(named), "{import} does not name {named}");
    }
    assert_still_works(&sandbox);
}

#[test]
fn a_plugin_of_another_kind_is_rejected_with_its_exports() {
    let (_home, sandbox) = sandbox();
    let SandboxError::WrongWorld { expected, found, .. } = refusal(&sandbox, mks_builtin::component("fjall")) else {
        panic!("no adapter")
    };
    assert_eq!(expected, "my-key-store:resolver/resolve@0.1.1");
    assert_eq!(found, "my-key-store:storage-adapter/adapter@0.1.1");
    let empty = wat::parse_str("(component)").expect("a component");
    assert!(matches!(refusal(&sandbox, &empty), SandboxError::WrongWorld { found, .. } if found == "nothing"));
    let other_types =
        wat::parse_str(r#"(component (instance $i) (export "my-key-store:resolver/resolve@0.1.0" (instance $i)))"#);
    let other_types = refusal(&sandbox, &other_types.expect("a component"));
    assert!(matches!(&other_types, SandboxError::WrongWorld { found, .. } if found.contains("with other types")));
}

#[test]
fn bytes_that_are_not_a_component_are_rejected() {
    let (_home, sandbox) = sandbox();
    let core = wat::parse_str("(module)").expect("a module");
    assert!(refusal(&sandbox, &core).to_string().contains("core module"));
    for bytes in [&b""[..], b"\0asm", b"hello", &[0xFF; 64]] {
        assert!(matches!(refusal(&sandbox, bytes), SandboxError::Malformed { .. }), "{bytes:?}");
    }
    // The sandbox must reject precompiled native code as a plugin, even a file from its own cache.
    let native = std::fs::read_dir(_home.path().join("plugins/native")).expect("there").next().expect("one");
    let native = std::fs::read(native.expect("readable").path()).expect("readable");
    assert!(matches!(refusal(&sandbox, &native), SandboxError::Malformed { .. }));
}

#[test]
fn a_truncated_component_is_refused() {
    let (_home, sandbox) = sandbox();
    for length in (0..mks_builtin::component("lww").len()).step_by(mks_builtin::component("lww").len() / 40) {
        let error = refusal(&sandbox, &mks_builtin::component("lww")[..length]);
        assert!(matches!(error, SandboxError::Malformed { .. } | SandboxError::WrongWorld { .. }), "{length}: {error}");
    }
    assert_still_works(&sandbox);
}

#[test]
fn a_flipped_bit_in_a_component_never_crashes_the_sandbox() {
    // A flipped bit can make a loop endless.
    let (_home, sandbox) = sandbox_with(default_options);
    for i in 0..24 {
        let mut bytes = mks_builtin::component("lww").to_vec();
        let at = bytes.len() * i / 24 + i;
        bytes[at] ^= 1 << (i % 8);
        if let Ok(hash) = sandbox.install_resolver("flipped.wasm", &bytes) {
            drop(sandbox.resolve(hash, &conflicts(2)));
        }
    }
    assert_still_works(&sandbox);
}

#[test]
fn a_small_component_that_expands_too_much_is_rejected() {
    let (_home, sandbox) = sandbox();
    let inner = format!("(component $b (component $a) {})", "(instance (instantiate $a))".repeat(40));
    let text = format!("(component {inner} {})", "(instance (instantiate $b))".repeat(40));
    let error = refusal(&sandbox, &wat::parse_str(text).expect("a component"));
    assert!(matches!(&error, SandboxError::Malformed { reason, .. } if reason.contains("are expanded")), "{error}");
    assert_still_works(&sandbox);
}

#[test]
fn a_component_beyond_the_size_limit_is_refused_unread() {
    // The size limit for components in this test. The built-in plugins are all smaller, so they still load.
    const LIMIT: usize = 1 << 20;
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { component_bytes_max: LIMIT, ..patient_options(&home) };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let bytes = vec![0; LIMIT + 1];
    assert!(matches!(refusal(&sandbox, &bytes), SandboxError::TooLarge { .. }));
}

/// How many bytes this thread has read from files. Only Linux reports that.
fn bytes_read() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
}

#[test]
fn a_file_of_200_mib_is_refused_by_its_size_alone() {
    let (home, sandbox) = sandbox();
    let path = home.path().join("huge.wasm");
    std::fs::File::create(&path).and_then(|file| file.set_len(200 << 20)).expect("a sparse file");
    let before = bytes_read();
    let source = mks_sandbox::AdapterSource::Path(path);
    let error = sandbox.adapter(&source, &mks_sandbox::AdapterConfig::default()).map(drop).expect_err("too large");
    assert!(matches!(error, SandboxError::TooLarge { bytes: 209_715_200, .. }), "{error}");
    assert!(error.to_string().contains("the limit is 33554432. Strip"), "{error}");
    assert!(before.zip(bytes_read()).is_none_or(|(before, after)| after - before < 1 << 20), "it was read");
}

#[test]
fn a_forbidden_import_is_rejected_with_advice() {
    let (_home, sandbox) = sandbox();
    let wasi = r#"(component (import "wasi:cli/stdout@0.2.0" (instance (export "get" (func (result u64))))))"#;
    let siblings =
        r#"(component (import "my-key-store:resolver/other@0.1.1" (instance (export "f" (func (result u64))))))"#;
    for (text, fix) in [(wasi, "`mks plugin build`"), (siblings, "the WIT files of this release")] {
        let error = refusal(&sandbox, &wat::parse_str(text).expect("a component")).to_string();
        assert!(error.contains(fix), "{error}");
    }
    // Only resolver plugins may import `siblings`, the host interface that reads conflicting values.
    let text = r#"(component (import "my-key-store:resolver/siblings@0.1.1"
        (instance (export "key" (func (result (list u8)))))))"#;
    let bytes = wat::parse_str(text).expect("a component");
    let error = sandbox.install_data_type("evil.wasm", &bytes).expect_err("no data type reads values");
    assert!(matches!(error, SandboxError::Import { .. }), "{error}");
}

#[test]
fn a_memory_that_starts_beyond_the_cap_is_refused() {
    let (_home, sandbox) = sandbox();
    let bytes = resolver_with("by-hand", "(memory (export \"memory\") 1000)", "(i32.const 16)", KEEP_FIRST);
    let error = refusal(&sandbox, &bytes).to_string();
    assert!(error.contains("memory"), "{error}");
    assert_still_works(&sandbox);
}

#[test]
fn a_plugin_with_a_failing_describe_or_an_invalid_name_is_rejected() {
    let (_home, sandbox) = sandbox();
    for describe in ["(unreachable)", "(loop (br 0)) (unreachable)", "(i32.const 0x7fffffff)"] {
        let bytes = resolver_with("by-hand", MEMORY, describe, KEEP_FIRST);
        assert!(matches!(refusal(&sandbox, &bytes), SandboxError::Failed { .. }), "{describe}");
    }
    for name in ["", "Evil", "a b", "x\n", "lww\"}", "\u{fc}", &"x".repeat(65)] {
        let bytes = resolver_with(name, MEMORY, "(i32.const 16)", KEEP_FIRST);
        assert!(matches!(refusal(&sandbox, &bytes), SandboxError::Failed { .. }), "{name:?}");
    }
}

#[test]
fn resolvers_are_installed_up_to_a_limit_and_each_once() {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { resolvers_max: 1, ..patient_options(&home) };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let first = sandbox.install_resolver("a", &resolver(KEEP_FIRST)).expect("within the limit");
    assert_eq!(sandbox.install_resolver("a", &resolver(KEEP_FIRST)), Ok(first));
    assert_eq!(sandbox.install_resolver("lww", mks_builtin::component("lww")), Ok(BUILTINS.resolver_hashes()[0].1));
    let second = sandbox.install_resolver("b", &resolver("(unreachable)"));
    assert_eq!(second, Err(SandboxError::TooManyResolvers(1)));
}

#[test]
fn an_oversized_batch_is_rejected_before_the_plugin_is_called() {
    let home = tempfile::tempdir().expect("a directory");
    let options = SandboxOptions { batch_rows_max: 10, ..patient_options(&home) };
    let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
    let lww = BUILTINS.resolver_hashes()[0].1;
    assert!(sandbox.resolve(lww, &conflicts(5)).is_ok());
    assert!(matches!(sandbox.resolve(lww, &conflicts(6)), Err(ResolveError::Failed(_))));
}

#[test]
fn columns_that_contradict_each_other_are_an_error() {
    let (_home, sandbox) = sandbox();
    let lww = BUILTINS.resolver_hashes()[0].1;
    let mut beyond = conflicts(2);
    beyond.ends[1] = 100;
    let mut backwards = conflicts(2);
    backwards.ends[0] = 3;
    backwards.ends[1] = 1;
    let mut short = conflicts(2);
    short.digests.pop();
    for columns in [beyond, backwards, short] {
        let columns: Columns = columns;
        assert!(sandbox.resolve(lww, &columns).is_err(), "{columns:?}");
    }
    assert_still_works(&sandbox);
    let failures = sandbox.counters().resolvers[0].failures;
    assert_eq!(failures, 3);
}

#[test]
fn five_failures_within_a_minute_suspend_a_resolver_until_resumed() {
    let (_home, sandbox) = sandbox();
    let hash = sandbox.install_resolver("by-hand.wasm", &resolver("(unreachable)")).expect("it is a resolver");
    for _ in 0..5 {
        assert!(sandbox.has(hash) && sandbox.suspended().is_empty());
        assert!(sandbox.resolve(hash, &conflicts(1)).is_err());
    }
    let calls = |sandbox: &Sandbox| sandbox.counters().resolvers.iter().find(|r| r.hash == hash).map(|r| r.calls);
    let Err(ResolveError::Failed(said)) = sandbox.resolve(hash, &conflicts(1)) else { panic!("it is suspended") };
    assert!(said.contains("suspended") && !said.contains("unreachable"), "{said}");
    assert_eq!(calls(&sandbox), Some(5));
    let suspended = sandbox.suspended();
    assert!(matches!(&suspended[..], [(h, reason)] if *h == hash && reason.contains("5 failures")), "{suspended:?}");
    assert!(!sandbox.has(hash));

    sandbox.resume(hash);
    assert!(sandbox.has(hash) && sandbox.resolve(hash, &conflicts(1)).is_err());
    assert_eq!(calls(&sandbox), Some(6));
    sandbox.uninstall(hash);
    assert!(!sandbox.has(hash) && sandbox.installed_resolvers().is_empty());
    assert_eq!(sandbox.resolve(hash, &conflicts(1)), Err(ResolveError::Unknown(hash)));
    assert_still_works(&sandbox);
}

#[test]
fn an_exhausted_instance_pool_is_not_a_failure_of_the_resolver() {
    let home = tempfile::tempdir().expect("a directory");
    let (slow, quick) = (resolver(&format!("{SLOW}{KEEP_FIRST}")), resolver(KEEP_FIRST));
    // Find the smallest pool of plugin instances with which the sandbox opens and both test resolvers install.
    let open = |instances_max| {
        let options = patient_options(&home);
        let sandbox = Sandbox::new(BUILTINS, SandboxOptions { instances_max, ..options }).ok()?;
        let install = |bytes: &[u8]| sandbox.install_resolver("by-hand.wasm", bytes);
        let hashes = (install(&slow).ok()?, install(&quick).ok()?);
        Some((sandbox, hashes))
    };
    let (sandbox, (slow, quick)) = (1..64).find_map(open).expect("a pool of under 64 slots is enough");
    assert_eq!(sandbox.resolve(quick, &conflicts(1)), Ok(vec![Verdict::Keep(0)]));
    let (begun, is_enough) = (Instant::now(), AtomicBool::new(false));
    let refused = std::thread::scope(|scope| {
        // The other thread may get no CPU during a whole slow call, so the call is repeated.
        let busy = scope.spawn(|| {
            while !is_enough.load(Relaxed) && begun.elapsed() < Duration::from_secs(180) {
                sandbox.resume(slow);
                drop(sandbox.resolve(slow, &conflicts(1)));
            }
        });
        let mut refused = 0;
        while !busy.is_finished() && refused <= 5 {
            match sandbox.resolve(quick, &conflicts(1)) {
                Ok(_) => {}
                Err(ResolveError::NoSpace(_)) => refused += 1,
                Err(other) => panic!("{other}"),
            }
        }
        is_enough.store(true, Relaxed);
        refused
    });
    assert!(refused > 5, "the slow call must hold the only free slot");
    assert_eq!((sandbox.suspended(), sandbox.has(quick)), (vec![], true));
    assert!(sandbox.shortages() >= refused);
    let quick = sandbox.counters().resolvers.into_iter().find(|resolver| resolver.hash == quick).expect("it is there");
    assert_eq!(quick.failures, 0);
}

/// A resolver is slow if it gets 250 ms of CPU time within a second.
mod real_time {
    use super::*;

    #[test]
    fn a_slow_resolver_that_blocks_the_event_loop_is_suspended() {
        let home = tempfile::tempdir().expect("a directory");
        let options = patient_options(&home);
        let sandbox = Sandbox::new(BUILTINS, options).expect("a sandbox");
        let slow = resolver(&format!("{SLOW}{KEEP_FIRST}"));
        let hash = sandbox.install_resolver("by-hand.wasm", &slow).expect("it is a resolver");
        let mut calls = 0;
        while sandbox.has(hash) {
            assert_eq!(sandbox.resolve(hash, &conflicts(1)), Ok(vec![Verdict::Keep(0)]));
            calls += 1;
            assert!(calls < 100, "the slow resolver was not suspended");
        }
        let suspended = sandbox.suspended();
        assert!(matches!(&suspended[..], [(_, reason)] if reason.contains("slow calls blocked")), "{suspended:?}");
    }
}
