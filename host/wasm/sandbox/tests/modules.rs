//! Test plugins: core modules in WebAssembly text format, which `wit-component` wraps according to a WIT contract.

use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

const COMMON: &str = include_str!("../../../../proto/plugin/common.wit");
/// The current WIT contracts for plugins.
pub(crate) const RESOLVER: &str = include_str!("../../../../proto/plugin/resolver.wit");
pub(crate) const DATATYPE: &str = include_str!("../../../../proto/plugin/datatype.wit");
/// The first released version of the WebAssembly interface (WIT) for resolvers. Plugins built against this version must
/// keep working.
pub(crate) const RESOLVER_0_1_0: &str = include_str!("../../../../proto/past/resolver-0.1.0.wit");

pub(crate) const STORAGE_ADAPTER: &str = include_str!("../../../../proto/plugin/storage-adapter.wit");
const STORAGE_ENGINE: &str = include_str!("../../../../proto/plugin/storage-engine.wit");
const ENGINE_EXTENSIONS: &str = include_str!("../../../../proto/plugin/engine-extensions.wit");
pub(crate) const STORAGE_ADAPTER_0_1_0: &str = include_str!("../../../../proto/past/storage-adapter-0.1.0.wit");

/// WebAssembly code for the test plugins' bump allocator, whose heap starts at address 65536.
const REALLOC: &str = r#"
    (global $next (mut i32) (i32.const 65536))
    (func (export "cabi_realloc") (param i32 i32) (param $align i32) (param $size i32) (result i32)
        (local $at i32)
        (local.set $at (i32.and
            (i32.add (global.get $next) (i32.sub (local.get $align) (i32.const 1)))
            (i32.sub (i32.const 0) (local.get $align))))
        (global.set $next (i32.add (local.get $at) (local.get $size)))
        (local.get $at))"#;
/// WebAssembly data segments with the fixed result of the plugin's `describe` function. The result is at address 16,
/// the plugin's name at address 128, and its version at address 120.
const ABOUT: &str = r#"
    (data (i32.const 16) "\80\00\00\00\07\00\00\00\78\00\00\00\01\00\00\00")
    (data (i32.const 120) "1")
    (data (i32.const 128) "by-hand")"#;

/// Builds a component for `world` from a core module's `imports` and `functions`, both in WebAssembly text format.
pub(crate) fn component(contract: &str, world: &str, imports: &str, functions: &str) -> Vec<u8> {
    let memory = r#"(memory (export "memory") 3)"#;
    let text = format!("(module {imports} {memory} {ABOUT} {REALLOC} {functions})");
    let mut module = wat::parse_str(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let mut resolve = Resolve::default();
    resolve.push_source("common.wit", COMMON).expect("a contract");
    resolve.push_source("extensions.wit", ENGINE_EXTENSIONS).expect("a contract");
    let package = resolve.push_source("contract.wit", contract).expect("a contract");
    let world = resolve.select_world(&[package], Some(world)).expect("a world");
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false).expect("a world's types");
    let encoded = ComponentEncoder::default().validate(true).module(&module).and_then(ComponentEncoder::encode);
    encoded.unwrap_or_else(|error| panic!("{error:#}\n{text}"))
}

/// Builds a resolver plugin that uses only metadata. `body` is the WebAssembly code that decides a batch of conflicts.
/// The code can use two parameters:
/// - `$conflicts` is the number of conflicts.
/// - `$ends` points to an array with the index at which each conflict's versions end.
pub(crate) fn resolver(contract: &str, version: &str, body: &str) -> Vec<u8> {
    component(contract, "resolver", "", &resolve(version, body))
}

fn resolve(version: &str, body: &str) -> String {
    let columns = "(param i32)".repeat(14);
    format!(
        r#"(global $calls (mut i32) (i32.const 0))
        (func (export "my-key-store:resolver/resolve@{version}#describe") (result i32) (i32.const 16))
        (func (export "my-key-store:resolver/resolve@{version}#by-metadata")
            (param $ends i32) (param $conflicts i32) {columns} (result i32) {body})"#
    )
}

/// The body of a WebAssembly function that resolves a batch of conflicts. It returns the array at address 32768, with
/// one `u32` per conflict. The default, 0, means "keep the first version".
pub(crate) const ANSWERS: &str = "
    (i32.store (i32.const 64) (i32.const 32768))
    (i32.store (i32.const 68) (local.get $conflicts))
    (i32.const 64)";

/// Builds a resolver plugin that always asks for the conflicting values, and then runs the WebAssembly code `body`.
/// That code may call the host functions `$value`, `$read` and `$key`.
pub(crate) fn value_resolver(body: &str) -> Vec<u8> {
    value_resolver_with(ANSWERS, body)
}

/// Builds a resolver plugin from two pieces of WebAssembly code. `by_metadata` is the code that sees only the metadata
/// of conflicting versions. `body` is the code that also reads their values.
pub(crate) fn value_resolver_with(by_metadata: &str, body: &str) -> Vec<u8> {
    let imports = r#"
        (import "my-key-store:resolver/siblings@0.1.1" "key" (func $key (param i32)))
        (import "my-key-store:resolver/siblings@0.1.1" "value" (func $value (param i32 i32)))
        (import "my-key-store:resolver/siblings@0.1.1" "read" (func $read (param i32 i32 i32 i32)))"#;
    let functions = format!(
        r#"(data (i32.const 32768) "{ask}")
        {resolve}
        (func $deeper (param i32) (result i32) (i32.add (i32.const 1) (call $deeper (local.get 0))))
        (func (export "my-key-store:resolver/settle@0.1.1#when") (result i32) (i32.const 0))
        (func (export "my-key-store:resolver/settle@0.1.1#by-value") (param i32 $rows i32) (result i32) {body})
        (func (export "my-key-store:resolver/settle@0.1.1#sample") (param i64) (result i32) (i32.const 512))"#,
        ask = "\\ff".repeat(64),
        resolve = resolve("0.1.1", by_metadata),
        body = body,
    );
    // WebAssembly text format requires a separate `param` clause for a named parameter such as `$rows`.
    component(
        RESOLVER,
        "value-resolver",
        imports,
        &functions.replace("(param i32 $rows i32)", "(param i32) (param $rows i32)"),
    )
}

/// Builds a CRDT plugin for tests. Its `update` and `merge` run the WebAssembly code `body`. Its other operations
/// succeed with an empty result: they return the address 256, where the memory is all zeroes.
pub(crate) fn data_type(body: &str) -> Vec<u8> {
    let functions = format!(
        r#"(func $deeper (param i32) (result i32) (i32.add (i32.const 1) (call $deeper (local.get 0))))
        (func $body (result i32) {body})
        (func (export "my-key-store:datatype/crdt@0.1.0#describe") (result i32) (i32.const 16))
        (func (export "my-key-store:datatype/crdt@0.1.0#update")
            (param i64 i64 i64 i64 i32 i32 i32 i32 i32) (result i32) (call $body))
        (func (export "my-key-store:datatype/crdt@0.1.0#merge") (param i32 i32) (result i32) (call $body))
        (func (export "my-key-store:datatype/crdt@0.1.0#query") (param i32 i32 i32 i32) (result i32) (i32.const 256))
        (func (export "my-key-store:datatype/crdt@0.1.0#validate") (param i32 i32) (result i32) (i32.const 256))
        (func (export "my-key-store:datatype/crdt@0.1.0#sample") (param i64) (result i32) (i32.const 256))"#
    );
    component(DATATYPE, "datatype", "", &functions)
}

/// Builds a storage engine plugin that stores no data. Its `get` runs the WebAssembly code `body`, which may call the
/// host function `$create` to create a file.
pub(crate) fn storage_engine(body: &str) -> Vec<u8> {
    engine_in(STORAGE_ENGINE, body, "")
}

/// Builds a storage engine plugin that stores no data, and exports `locator` and `capacity`. Their answers are zeroes,
/// unless the segments in `data` change them: `locate` at address 512, `locate-range` at 576, and `memory` at 640.
pub(crate) fn extended_engine(data: &str) -> Vec<u8> {
    let package = "my-key-store:engine-extensions";
    let exports = format!("export engine; export {package}/locator@0.1.0; export {package}/capacity@0.1.0;");
    // Address 292 marks the empty page of `scan` as the last one.
    let functions = format!(
        r#"(data (i32.const 292) "\01") {data}
        (func (export "{package}/locator@0.1.0#locate") (param i32 i32 i32 i32 i32) (result i32) (i32.const 512))
        (func (export "{package}/locator@0.1.0#locate-range")
            (param i32 i32 i32 i32 i32 i32 i32 i32) (result i32) (i32.const 576))
        (func (export "{package}/capacity@0.1.0#memory") (result i32) (i32.const 640))"#
    );
    engine_in(&STORAGE_ENGINE.replace("export engine;", &exports), "(i32.const 256)", &functions)
}

fn engine_in(contract: &str, body: &str, more: &str) -> Vec<u8> {
    let create = r#"(import "my-key-store:storage-engine/files@0.1.0" "create" (func $create (param i32 i32 i32)))"#;
    // Each stub function returns a pointer to its result. Address 256 holds only zeroes, which decode as an empty
    // success.
    let engine = "my-key-store:storage-engine/engine@0.1.0";
    let batch = "(param i32)".repeat(12);
    let functions = format!(
        r#"(func (export "{engine}#describe") (result i32) (i32.const 16))
        (func (export "{engine}#open") (param i32 i32 i64 i32 i32) (result i32) (i32.const 256))
        (func (export "{engine}#write") {batch} (result i32) (i32.const 256))
        (func (export "{engine}#get") (param i32 i32 i32 i32 i32) (result i32) {body})
        (func (export "{engine}#scan") (param i32 i32 i32 i32 i32 i32 i32 i32) (result i32) (i32.const 256))
        (func (export "{engine}#open-view") (result i32) (i32.const 0))
        (func (export "{engine}#close-view") (param i32))
        (func (export "{engine}#stats") (result i32) (i32.const 256))
        (func (export "{engine}#maintain") (param i32 i32) (result i32) (i32.const 256))
        {more}"#
    );
    component(contract, "storage-engine", create, &functions)
}

/// Builds a storage adapter plugin that only selects fjall as the storage engine. It does not transform values.
pub(crate) fn storage_adapter(contract: &str, version: &str) -> Vec<u8> {
    component(contract, "storage-adapter", "", &plan(version, 0, 5))
}

/// Returns WebAssembly code for a test plugin that tells the host which storage engine to use. Its `open` function
/// always returns the same engine name and settings. The name is "fjall", cut to `engine_bytes` bytes.
fn plan(version: &str, sees: u8, engine_bytes: u8) -> String {
    // This test plugin asks the host for an engine with two worker threads, a cache size of 0 and a memtable size of 0.
    format!(
        r#"(data (i32.const 256) "\00\00\00\00\00\00\00\00\00\02\00\00\{engine_bytes:02x}\00\00\00\{sees:02x}")
        (data (i32.const 308) "\02")
        (data (i32.const 512) "fjall")
        (func (export "my-key-store:storage-adapter/adapter@{version}#describe") (result i32) (i32.const 16))
        (func (export "my-key-store:storage-adapter/adapter@{version}#open") (param i32 i32 i64) (result i32)
            (i32.const 256))"#
    )
}

/// Builds a storage adapter plugin from two pieces of WebAssembly code: `pack` encodes values, and `unpack` decodes
/// them. Both can read the batch of values through the parameters `$values`, `$values_bytes`, `$ends` and `$rows`.
pub(crate) fn value_adapter(pack: &str, unpack: &str) -> Vec<u8> {
    let params = "(param i32 i32) (param i32 i32 i32 i32) (param $values i32) (param $values_bytes i32)
        (param $ends i32) (param $rows i32) (param i32 i32) (result i32)";
    // Address 600 holds the fixed result of `start`: success, no state, and no need for random bytes. Address 640 holds
    // the name of the value format.
    let functions = format!(
        r#"{plan}
        (data (i32.const 600) "\00\00\00\00\00\00\00\00\00\00\00\00\80\02\00\00\07\00\00\00\00\00\00\00")
        (data (i32.const 640) "as-is/1")
        (func (export "my-key-store:storage-adapter/values@0.1.1#start") (param i32 i32 i32 i32) (result i32)
            (i32.const 600))
        (func (export "my-key-store:storage-adapter/values@0.1.1#pack") {params} {pack})
        (func (export "my-key-store:storage-adapter/values@0.1.1#unpack") {params} {unpack})"#,
        plan = plan("0.1.1", 1, 0),
    );
    component(STORAGE_ADAPTER, "value-adapter", "", &functions)
}
