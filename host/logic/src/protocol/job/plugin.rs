//! Jobs that call a plugin for a client's read. They run on the plugin threads, because a plugin may be slow.

use super::JobId;
use crate::model::id::Key;
use crate::model::time::MonoUs;
use crate::port::{DataTypes, Merged, Resolve, ResolveError, ResolverHash, Siblings, TypeError};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A job that calls a plugin (a data type or a resolver) to compute the result of a client's read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginJob {
    pub job: JobId,
    /// The key that the client reads.
    pub key: Key,
    pub plugin: ResolverHash,
    pub input: PluginInput,
    /// The deadline of the client's request. A plugin call that has not started by then can be skipped.
    pub until: MonoUs,
}

/// The arguments of a plugin call that merges or queries a key's values for a client's read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PluginInput {
    /// A client's query on a CRDT. The replicas' states are merged, and the query runs on the result.
    View {
        /// The CRDT states that the read quorum returned, at least one.
        states: Vec<Bytes>,
        /// The client's query, in the data type's own format.
        text: Bytes,
    },
    /// Concurrent CRDT states of one key, to be merged into one state for a data export. The result is a
    /// [`PluginOutput::View`].
    Join(Vec<Bytes>),
    /// Two or more siblings that a resolver must merge for a read.
    Merge(Box<Siblings>),
    /// A batch of calls to the keyspace's plugin for a range read or a scan, one call per key. Keys that need no merge
    /// or query are left out.
    Many(Vec<PluginInput>),
}

impl PluginInput {
    /// Returns the total size in bytes of the CRDT states or sibling values that this call passes to the plugin.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let values = match self {
            Self::View { states, .. } | Self::Join(states) => states,
            Self::Merge(siblings) => &siblings.values,
            Self::Many(inputs) => return inputs.iter().map(Self::bytes).sum(),
        };
        values.iter().map(Bytes::len).sum()
    }

    fn call(&self, plugin: ResolverHash, types: &dyn DataTypes, resolve: &dyn Resolve) -> PluginOutput {
        match self {
            Self::View { states, text } => PluginOutput::View(types.view(plugin, states, text)),
            Self::Join(states) => PluginOutput::View(types.join(plugin, states)),
            Self::Merge(siblings) => PluginOutput::Merge(resolve.merge(plugin, siblings)),
            Self::Many(inputs) => {
                PluginOutput::Many(inputs.iter().map(|one| one.call(plugin, types, resolve)).collect())
            }
        }
    }
}

/// What a plugin returned for a client's read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PluginOutput {
    /// The data type's answer to a client's query.
    View(Result<Bytes, TypeError>),
    /// The result of merging a key's siblings with the keyspace's conflict resolver plugin.
    Merge(Result<Merged, ResolveError>),
    /// One plugin output for each key of a range or a scan, in the order of the inputs.
    Many(Vec<PluginOutput>),
}

impl PluginJob {
    #[must_use]
    pub fn call(&self, types: &dyn DataTypes, resolve: &dyn Resolve) -> PluginOutput {
        self.input.call(self.plugin, types, resolve)
    }
}
