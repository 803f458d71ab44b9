//! The options and resource limits of the sandbox.

use mks_logic::cluster::PLUGINS_MAX;
use std::path::PathBuf;

/// The size limit of a component in the world `resolver`, and of any component in older releases.
pub const SMALL_COMPONENT_BYTES_MAX: usize = 4 << 20;

/// The options of a [`crate::Sandbox`]. Every field has a default, and callers usually set only `directory`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SandboxOptions {
    /// The directory for cached native code, created if missing. The sandbox deletes unknown files from its cache.
    pub directory: PathBuf,
    /// The CPU time in which a resolver must decide by metadata, in milliseconds. Large batches get more time.
    pub resolver_deadline_ms: u64,
    /// The deadline for one call of a storage adapter while the node starts, in milliseconds.
    pub adapter_deadline_ms: u64,
    /// The deadline, in milliseconds, for a compression or encryption plugin to process one batch of values. A batch is
    /// the values of one group commit, or one page of a scan (up to about 1 MiB).
    pub values_deadline_ms: u64,
    /// The deadline for one call of a storage engine other than `open`, in milliseconds.
    pub engine_deadline_ms: u64,
    /// The CPU time of one call to a data type, an inspector or a resolver by value, in milliseconds. Large inputs get
    /// more time.
    pub data_type_deadline_ms: u64,
    /// The size limit, in bytes, for a CRDT operation or query that a client sends. The limit also applies to a CRDT
    /// state that an operation has made larger.
    pub state_bytes_max: usize,
    /// The memory limit of a data type or a resolver by value for its largest inputs, in bytes; a multiple of 64 KiB.
    ///
    /// Operations that grow a value get only `instance_bytes_max`. The difference leaves room to merge diverged
    /// replicas later.
    pub data_type_bytes_max: usize,
    /// The maximum number of installed data types, not counting built-in data types.
    pub data_types_max: usize,
    /// The maximum number of versions in one batch of conflicts.
    pub batch_rows_max: usize,
    /// The size limit for a component, in bytes.
    pub component_bytes_max: usize,
    /// How much the memory of an instance may exceed its initial size, in bytes; a multiple of 64 KiB.
    pub instance_bytes_max: usize,
    /// The maximum number of plugin instances that exist at once, including idle instances that are kept for reuse. At
    /// this limit, a call that needs a new instance fails.
    pub instances_max: u32,
    /// The maximum number of installed resolvers, not counting built-in resolvers.
    pub resolvers_max: usize,
    /// The maximum host memory that the output of one call may occupy, in bytes.
    pub answer_bytes_max: usize,
}

impl Default for SandboxOptions {
    fn default() -> Self {
        Self {
            directory: PathBuf::from("data/plugins"),
            resolver_deadline_ms: 20,
            adapter_deadline_ms: 2_000,
            values_deadline_ms: 500,
            engine_deadline_ms: 5_000,
            data_type_deadline_ms: 200,
            state_bytes_max: 4 << 20,
            data_type_bytes_max: 256 << 20,
            data_types_max: PLUGINS_MAX,
            batch_rows_max: 100_000,
            component_bytes_max: 32 << 20,
            instance_bytes_max: 16 << 20,
            instances_max: 64,
            resolvers_max: PLUGINS_MAX,
            answer_bytes_max: 1 << 20,
        }
    }
}
