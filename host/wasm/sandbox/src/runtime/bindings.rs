//! Host bindings, generated from the WIT contracts in `proto/plugin`.
//!
//! Some generated code is unused: where a plugin may implement only part of a WIT world, the host binds each interface
//! separately.
#![allow(dead_code, unsafe_code, missing_debug_implementations, unreachable_pub, clippy::all)]

/// Bindings for resolvers. A resolver that reads only metadata implements a subset of the WIT world `value-resolver`.
pub(crate) mod resolver {
    wasmtime::component::bindgen!({
        path: ["../../../proto/plugin/common.wit", "../../../proto/plugin/resolver.wit"],
        world: "my-key-store:resolver/value-resolver@0.1.1",
        ownership: Borrowing { duplicate_if_necessary: false },
        imports: { default: trappable },
    });

    pub(crate) use exports::my_key_store::resolver::{resolve, settle};
    pub(crate) use my_key_store::resolver::siblings;
}

/// Bindings for data type plugins. A CRDT that computes no deltas implements a subset of the WIT world
/// `delta-datatype`.
pub(crate) mod datatype {
    wasmtime::component::bindgen!({
        path: ["../../../proto/plugin/common.wit", "../../../proto/plugin/datatype.wit"],
        world: "my-key-store:datatype/delta-datatype@0.1.0",
        ownership: Borrowing { duplicate_if_necessary: false },
    });

    pub(crate) use exports::my_key_store::datatype::{crdt, crdt_delta};
}

/// Bindings for the optional export with which a data type says what its states mean.
pub(crate) mod meanings {
    wasmtime::component::bindgen!({
        path: "../../../proto/plugin/meaning.wit",
        world: "my-key-store:meaning/meanings@0.1.0",
    });

    pub(crate) use exports::my_key_store::meaning::meaning;
}

/// Bindings for the optional export with which a data type drops deleted content.
pub(crate) mod trimmable {
    wasmtime::component::bindgen!({
        path: "../../../proto/plugin/trimming.wit",
        world: "my-key-store:trimming/trimmable@0.1.0",
    });

    pub(crate) use exports::my_key_store::trimming::trimming;
}

/// Bindings for the optional export with which a data type keeps deletes, expiry and imports in its states.
pub(crate) mod removable {
    wasmtime::component::bindgen!({
        path: "../../../proto/plugin/removals.wit",
        world: "my-key-store:removals/removable@0.1.0",
    });

    pub(crate) use exports::my_key_store::removals::removals;
}

/// Bindings for the optional export with which a data type takes puts.
pub(crate) mod replaceable {
    wasmtime::component::bindgen!({
        path: "../../../proto/plugin/documents.wit",
        world: "my-key-store:documents/replaceable@0.1.0",
    });

    pub(crate) use exports::my_key_store::documents::documents;
}

/// Bindings for storage adapter plugins. An adapter that does not transform values implements only a part of the WIT
/// world `value-adapter`.
pub(crate) mod storage_adapter {
    wasmtime::component::bindgen!({
        path: ["../../../proto/plugin/common.wit", "../../../proto/plugin/storage-adapter.wit"],
        world: "my-key-store:storage-adapter/value-adapter@0.1.1",
        ownership: Borrowing { duplicate_if_necessary: false },
    });

    pub(crate) use exports::my_key_store::storage_adapter::{adapter, values};
}

/// Bindings for storage engine plugins.
pub(crate) mod storage_engine {
    wasmtime::component::bindgen!({
        path: ["../../../proto/plugin/common.wit", "../../../proto/plugin/storage-engine.wit"],
        world: "my-key-store:storage-engine/storage-engine@0.1.0",
        ownership: Borrowing { duplicate_if_necessary: false },
        imports: { default: trappable },
    });

    pub(crate) use exports::my_key_store::storage_engine::engine;
    pub(crate) use my_key_store::storage_engine::files;
}

/// Bindings for the optional interfaces of storage engine plugins.
pub(crate) mod engine_extensions {
    wasmtime::component::bindgen!({
        path: "../../../proto/plugin/engine-extensions.wit",
        world: "my-key-store:engine-extensions/engine-extensions@0.1.0",
    });

    pub(crate) use exports::my_key_store::engine_extensions::{capacity, formats, locator};
    pub(crate) use my_key_store::engine_extensions::disk;
}

/// Bindings for validators and filters.
pub(crate) mod inspector {
    wasmtime::component::bindgen!({
        path: ["../../../proto/plugin/common.wit", "../../../proto/plugin/inspector.wit"],
        world: "my-key-store:inspector/inspector@0.1.0",
        ownership: Borrowing { duplicate_if_necessary: false },
    });

    pub(crate) use exports::my_key_store::inspector::inspect;
}

/// Bindings for the optional export with which a plugin checks its parameters.
pub(crate) mod checking {
    wasmtime::component::bindgen!({
        path: "../../../proto/plugin/parameters.wit",
        world: "my-key-store:parameters/checking@0.1.0",
    });

    pub(crate) use exports::my_key_store::parameters::configured;
}
