//! Tests of storage engine plugins: `bitcask` meets the engine contract, and a misbehaving plugin causes only errors.

use crate::modules::{extended_engine, storage_engine, value_adapter};
use crate::{patient_options, sandbox};
use mks_builtin::BUILTINS;
use mks_logic::port::{EngineMemory, FileError, Files, KeyRange, PluginEngine, StartEngine as _, StoreError, Table};
use mks_sandbox::{AdapterConfig, AdapterSource, Plugin, Sandbox, SandboxError, SandboxOptions, StorageEngine, check};
use mks_store::{Components, Engine, OpenError, Options, open};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const BITCASK: AdapterSource = AdapterSource::Builtin("bitcask");

fn config(options: &[(&str, &str)]) -> AdapterConfig {
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    AdapterConfig { options, ..AdapterConfig::default() }
}

fn engine(sandbox: &Sandbox, source: &AdapterSource, options: &[(&str, &str)]) -> Arc<StorageEngine> {
    sandbox.adapter(source, &config(options)).expect("it loads").engine.expect("it is an engine")
}

fn store_options(engine: Arc<StorageEngine>, directory: &Path) -> Options {
    let name = engine.info().name.clone();
    let components = Components(vec![engine]);
    let engine = Engine::component(&name).expect("no native one");
    Options { directory: directory.join("store"), engine, components, reserve_bytes: 0, ..Options::default() }
}

/// A mock of a plugin engine's directory. It is empty, and every attempt to access a file fails. Only the
/// creation of the file `by-hand` succeeds, and takes long.
struct NoFiles;

impl Files for NoFiles {
    fn names(&self) -> Result<Vec<String>, FileError> {
        Ok(Vec::new())
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        (name == "by-hand").then(|| std::thread::sleep(Duration::from_millis(200))).ok_or(FileError::BadName)
    }

    fn length(&self, _: &str) -> Result<u64, FileError> {
        Err(FileError::BadName)
    }

    fn read(&self, _: &str, _: u64, _: u32) -> Result<Vec<u8>, FileError> {
        Err(FileError::BadName)
    }

    fn append(&self, _: &str, _: &[u8]) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn cut(&self, _: &str, _: u64) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn rename(&self, _: &str, _: &str) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn remove(&self, _: &str) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn sync(&self, _: &str) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn sync_names(&self) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn write_at(&self, _: &str, _: u64, _: &[u8], _: bool) -> Result<(), FileError> {
        Err(FileError::BadName)
    }

    fn sync_later(&self) {}

    fn sync_ticket(&self) -> u64 {
        0
    }

    fn synced(&self) -> u64 {
        0
    }

    fn prefetch(&self, _: &str, _: u64, _: u32) {}
}

/// Loads a storage engine plugin whose calls may take 50 ms of CPU time.
fn load(bytes: Vec<u8>) -> Arc<StorageEngine> {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox = Sandbox::new(BUILTINS, SandboxOptions { engine_deadline_ms: 50, ..patient_options(&home) });
    let path = home.path().join("engine.wasm");
    fs::write(&path, bytes).expect("writable");
    engine(&sandbox.expect("a sandbox"), &AdapterSource::Path(path), &[])
}

fn start(engine: &StorageEngine) -> Box<dyn PluginEngine> {
    engine.start(Arc::new(NoFiles), true).expect("it opens")
}

/// Opens a storage engine plugin without data, whose `get` runs the WebAssembly code `body`.
fn by_hand(body: &str) -> Box<dyn PluginEngine> {
    start(&load(storage_engine(body)))
}

fn range() -> KeyRange {
    KeyRange { table: Table::Records, start: b"a".to_vec(), end: b"b".to_vec() }
}

#[test]
fn bitcask_obeys_the_laws_inside_the_sandbox() {
    let (_home, sandbox) = sandbox();
    let bitcask = engine(&sandbox, &BITCASK, &[("segment", "1 KiB")]);
    if let Err(broken) = check::engine(&bitcask, &check::Options { cases: 200, ..check::Options::default() }) {
        panic!("{broken}");
    }
}

#[test]
fn after_a_failed_call_the_engine_returns_the_same_fatal_error() {
    let name_outside = "(call $create (i32.const 1024) (i32.const 9) (i32.const 2048)) (i32.const 256)";
    let greedy = "(loop $again (br_if $again (i32.ne (memory.grow (i32.const 256)) (i32.const -1)))) (i32.const 256)";
    let bodies = [
        ("unreachable", "unreachable"),
        ("(loop $again (br $again)) (i32.const 256)", "no answer within"),
        (greedy, "memory"),
        (name_outside, "a file name that is not allowed"),
    ];
    for (body, words) in bodies {
        let mut engine = by_hand(body);
        assert_eq!(engine.write(&[]), Ok(()));
        let first = engine.get(None, Table::Records, b"key").expect_err("there is no answer");
        assert!(matches!(&first, StoreError::Fatal(why) if why.contains(words)), "{words}: {first}");
        assert_eq!(engine.get(None, Table::Records, b"key"), Err(first.clone()));
        assert_eq!(engine.write(&[]), Err(first));
    }
}

#[test]
fn a_scan_that_would_never_end_is_a_failure() {
    let mut engine = by_hand("(i32.const 256)");
    assert_eq!(engine.get(None, Table::Records, b"key"), Ok(None));
    let page = engine.page(0, &range(), 1);
    assert!(matches!(&page, Err(StoreError::Fatal(why)) if why.contains("not the last one")), "{page:?}");
}

#[test]
fn an_engine_needs_none_of_the_optional_exports() {
    let mut engine = by_hand("(i32.const 256)");
    assert!(!engine.has_locator());
    assert_eq!(engine.stats().map(|stats| stats.memory), Ok(None));
    assert_eq!(engine.upgrade_format(), Ok(()));
}

#[test]
fn an_engine_gets_the_memory_that_the_node_offers_also_above_2_gib() {
    // It grows by 4,000 MiB, and returns a value of one byte from near the end.
    let engine = load(storage_engine(
        "(drop (memory.grow (i32.const 64000)))
        (i64.store (i32.const 0xf0000000) (i64.const 0x00000001_00000000))
        (i64.store (i32.const 0xf0000008) (i64.const 0x00000001_f0000010))
        (i32.store (i32.const 0xf0000010) (i32.const 7))
        (i32.const 0xf0000000)",
    ));
    let get = |bytes| start(&engine.with_memory(bytes)).get(None, Table::Records, b"key");
    assert_eq!(get(u64::MAX), Ok(Some(vec![7].into())));
    assert!(matches!(get(3 << 30), Err(StoreError::Fatal(why)) if why.contains("memory")));
}

#[test]
fn an_engine_that_is_full_without_a_full_disk_lacks_memory() {
    let mut engine = by_hand("(i32.store (i32.const 512) (i32.const 1)) (i32.const 512)");
    assert!(matches!(engine.get(None, Table::Records, b"key"), Err(StoreError::MemoryFull(_))));
}

#[test]
fn waits_for_the_disk_do_not_count_for_the_deadline() {
    // The waits add up to 60 times the deadline.
    let mut engine = by_hand(
        "(local $n i32) (loop $again
            (call $create (i32.const 128) (i32.const 7) (i32.const 2048))
            (br_if $again (i32.lt_u (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const 15))))
        (i32.const 256)",
    );
    assert_eq!(engine.get(None, Table::Records, b"key"), Ok(None));
}

#[test]
fn a_malformed_page_of_locations_stops_only_the_engine() {
    // The one key is "by-hand", and its end is at address 20.
    let key = r"\80\00\00\00\07\00\00\00\14\00\00\00\01\00\00\00";
    let located = format!(r"{key}\00\04\00\00\01");
    for (page, words) in [("", "not the last one"), (key, "1 rows for 0"), (&located, "outside the range")] {
        let mut engine = start(&load(extended_engine(&format!(r#"(data (i32.const 580) "{page}")"#))));
        assert_eq!(engine.stats().map(|stats| stats.memory), Ok(Some(EngineMemory { used_bytes: 0, limit_bytes: 1 })));
        let page = engine.locate_range(0, &range(), false, 1);
        assert!(matches!(&page, Err(StoreError::Fatal(why)) if why.contains(words)), "{page:?}");
    }
}

#[test]
fn the_check_finds_false_locations_and_a_false_use_of_memory() {
    for (address, words) in [(512, "finds a key that does not exist"), (640, "bytes of memory")] {
        let engine =
            load(extended_engine(&format!(r#"(data (i32.const 604) "\01") (data (i32.const {address}) "\01")"#)));
        // The engine also forgets its writes, which some histories find first.
        let check = |seed| check::engine(&engine, &check::Options { seed, cases: 1, ..check::Options::default() });
        assert!((0..50).any(|seed| check(seed).is_err_and(|broken| broken.reason.contains(words))), "{words}");
    }
}

#[test]
fn invalid_options_are_rejected_with_an_explanation() {
    let (home, sandbox) = sandbox();
    let refused = |config: &AdapterConfig| sandbox.adapter(&BITCASK, config).expect_err("it is refused").to_string();
    assert!(refused(&config(&[("cache", "1 MiB")])).contains("no option `cache`; it knows segment"));
    let secret = AdapterConfig { secrets: vec![("key".into(), vec![1; 32])], ..AdapterConfig::default() };
    assert!(refused(&secret).contains("takes no secrets"));
    let options = store_options(engine(&sandbox, &BITCASK, &[("segment", "1 byte")]), home.path());
    let refused = open(&options).err().expect("it is refused");
    assert!(refused.to_string().contains("a size from 1 KiB to 1 GiB"), "{refused}");
}

#[test]
fn only_a_storage_engine_may_import_files() {
    let (home, sandbox) = sandbox();
    let found = sandbox.inspect("an engine", &storage_engine("(i32.const 256)")).expect("it may run");
    assert!(matches!(found, Plugin::Engine(engine) if engine.info().name == "by-hand"));
    let adapter = value_adapter("unreachable", "unreachable");
    assert!(matches!(sandbox.inspect("an adapter", &adapter), Ok(Plugin::Adapter(_))));
    let refused = sandbox.install_resolver("an engine", &storage_engine("(i32.const 256)")).expect_err("no resolver");
    assert!(matches!(refused, SandboxError::Import { .. }), "{refused}");
    drop(home);
}

#[test]
fn a_store_without_its_engine_plugin_fails_and_names_the_plugin() {
    let (home, sandbox) = sandbox();
    let options = store_options(engine(&sandbox, &BITCASK, &[]), home.path());
    drop(open(&options).expect("a new one"));
    for engine in [options.engine, Engine::Fjall] {
        let refused = open(&Options { engine, components: Components::default(), ..options.clone() });
        let refused = refused.err().expect("the engine plugin is missing");
        assert!(matches!(refused, OpenError::NoComponent { .. }), "{refused}");
        assert!(
            refused.to_string().contains("bitcask") && refused.to_string().contains("storage.previous_adapters"),
            "{refused}"
        );
    }
    assert!(Engine::component("fjall").is_err(), "a native engine keeps its name");
}
