//! Host bindings, generated from the WIT contracts in `proto/plugin`.
// The host uses only the interfaces of some worlds, because a component may implement just a part of a world.
#![allow(dead_code, unsafe_code, missing_debug_implementations, unreachable_pub, clippy::all)]

/// World `value-resolver`. A plain resolver implements a subset of this world.
pub(crate) mod resolver {
    wasmtime::component::bindgen!({
        path: ["../../proto/plugin/common.wit", "../../proto/plugin/resolver.wit"],
        world: "my-key-store:resolver/value-resolver@0.1.1",
        ownership: Borrowing { duplicate_if_necessary: false },
        imports: { default: trappable },
    });

    pub(crate) use exports::my_key_store::resolver::{resolve, settle};
    pub(crate) use my_key_store::resolver::siblings;
}

/// World `delta-datatype`. A plain data type implements a subset of this world.
pub(crate) mod datatype {
    wasmtime::component::bindgen!({
        path: ["../../proto/plugin/common.wit", "../../proto/plugin/datatype.wit"],
        world: "my-key-store:datatype/delta-datatype@0.1.0",
        ownership: Borrowing { duplicate_if_necessary: false },
    });

    pub(crate) use exports::my_key_store::datatype::{crdt, crdt_delta};
}

/// World `value-adapter`. A plain storage adapter implements a subset of this world.
pub(crate) mod storage_adapter {
    wasmtime::component::bindgen!({
        path: ["../../proto/plugin/common.wit", "../../proto/plugin/storage-adapter.wit"],
        world: "my-key-store:storage-adapter/value-adapter@0.1.1",
        ownership: Borrowing { duplicate_if_necessary: false },
    });

    pub(crate) use exports::my_key_store::storage_adapter::{adapter, values};
}

/// World `storage-engine`.
pub(crate) mod storage_engine {
    wasmtime::component::bindgen!({
        path: ["../../proto/plugin/common.wit", "../../proto/plugin/storage-engine.wit"],
        world: "my-key-store:storage-engine/storage-engine@0.1.0",
        ownership: Borrowing { duplicate_if_necessary: false },
        imports: { default: trappable },
    });

    pub(crate) use exports::my_key_store::storage_engine::engine;
    pub(crate) use my_key_store::storage_engine::files;
}
