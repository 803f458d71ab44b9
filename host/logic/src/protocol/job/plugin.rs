//! Jobs that call a plugin for a client's read, or a validator for its put. They run on the plugin threads, because a
//! plugin may be slow.

use super::JobId;
use crate::model::id::Key;
use crate::model::time::MonoUs;
use crate::model::version::Version;
use crate::port::{
    DataTypes, Finding, InspectError, InspectedRow, Inspectors, Merged, Policy, Resolve, ResolveError, ResolverHash,
    Siblings, States, TwoConflicts, TypeError, objection, siblings,
};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

/// A job that calls a plugin for a client's request, and stores nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginJob {
    pub job: JobId,
    /// The key of the request. For a page or a batch, only its keyspace counts.
    pub key: Key,
    pub plugin: ResolverHash,
    pub input: PluginInput,
    /// The deadline of the client's request. A plugin call that has not started by then can be skipped.
    pub until: MonoUs,
}

/// The arguments of a plugin call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PluginInput {
    /// A client's query on a CRDT. The replicas' states are merged, and the query runs on the result.
    View {
        /// The CRDT states that the read quorum returned, at least one.
        states: States,
        /// The client's query, in the data type's own format.
        text: Bytes,
    },
    /// Concurrent CRDT states of one key, to be merged into one state for a data export. The result is a
    /// [`PluginOutput::View`].
    Join(States),
    /// Two or more siblings that a resolver must merge for a read.
    Merge(Box<Siblings>),
    MergeTwice(Box<TwoConflicts>),
    /// The values that a validator or a filter must decide about.
    Inspect {
        argument: Bytes,
        rows: Vec<InspectedRow>,
    },
    /// The stored values that a validator must judge. It gets each alone, as for a put. The result is a
    /// [`PluginOutput::Inspect`] that replaces each refused value by the reason, and rejects the others.
    Refusals(Vec<InspectedRow>),
    /// The calls for the keys of a page or the puts of a batch. Each can fail without the others.
    Many(Vec<PluginInput>),
}

impl PluginInput {
    /// The calls by which a resolver decides between the `rivals` of a read.
    pub(crate) fn merge(policy: Policy, key: &Key, rivals: &[Version]) -> Self {
        match TwoConflicts::of(policy, key, rivals) {
            Some(conflicts) => Self::MergeTwice(Box::new(conflicts)),
            None => Self::Merge(Box::new(siblings(key, rivals))),
        }
    }

    /// Returns the total size in bytes of the states or values that this call passes to the plugin.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::View { states, .. } | Self::Join(states) => states.bytes(),
            Self::Merge(siblings) => siblings.values.iter().map(Bytes::len).sum(),
            Self::MergeTwice(conflicts) => conflicts.bytes(),
            Self::Inspect { argument, rows } => argument.len() + rows.iter().map(InspectedRow::bytes).sum::<usize>(),
            Self::Refusals(rows) => rows.iter().map(InspectedRow::bytes).sum(),
            Self::Many(inputs) => inputs.iter().map(Self::bytes).sum(),
        }
    }

    fn call(
        &self,
        plugin: ResolverHash,
        types: &dyn DataTypes,
        resolve: &dyn Resolve,
        inspectors: &dyn Inspectors,
    ) -> PluginOutput {
        match self {
            Self::View { states, text } => {
                PluginOutput::View(states.trimmed(types, plugin).and_then(|states| types.view(plugin, &states, text)))
            }
            Self::Join(states) => {
                PluginOutput::View(states.trimmed(types, plugin).and_then(|states| types.join(plugin, &states)))
            }
            Self::Merge(siblings) => PluginOutput::Merge(resolve.merge(plugin, siblings)),
            Self::MergeTwice(conflicts) => {
                let (rivals, verdict) = conflicts.merge(resolve, plugin);
                PluginOutput::MergeTwice { rivals, verdict }
            }
            Self::Inspect { argument, rows } => PluginOutput::Inspect(inspectors.inspect(plugin, argument, rows)),
            Self::Refusals(rows) => {
                let finding = |row| match objection(inspectors.inspect(plugin, &[], core::slice::from_ref(row))) {
                    Ok(None) => Ok(Finding::Reject(String::new())),
                    Ok(Some(reason)) => Ok(Finding::Replace(reason.into())),
                    Err(failure @ InspectError::Failed(_)) => Ok(Finding::Replace(failure.to_string().into())),
                    Err(error) => Err(error),
                };
                PluginOutput::Inspect(rows.iter().map(finding).collect())
            }
            Self::Many(inputs) => {
                PluginOutput::Many(inputs.iter().map(|one| one.call(plugin, types, resolve, inspectors)).collect())
            }
        }
    }
}

/// What a plugin returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PluginOutput {
    /// The data type's answer to a client's query.
    View(Result<Bytes, TypeError>),
    /// The result of merging a key's siblings with the keyspace's conflict resolver plugin.
    Merge(Result<Merged, ResolveError>),
    /// The verdict of the last call, and the versions that it is about.
    MergeTwice { rivals: Vec<Version>, verdict: Result<Merged, ResolveError> },
    /// One finding for each row.
    Inspect(Result<Vec<Finding>, InspectError>),
    /// One output for each input, in their order.
    Many(Vec<PluginOutput>),
}

impl PluginOutput {
    /// Turns the output of two calls into that of the last one, and `asked` into its rivals.
    pub(crate) fn of_last_call(self, asked: &mut Vec<Version>) -> Self {
        let Self::MergeTwice { rivals, verdict } = self else { return self };
        *asked = rivals;
        Self::Merge(verdict)
    }
}

impl PluginJob {
    #[must_use]
    pub fn call(&self, types: &dyn DataTypes, resolve: &dyn Resolve, inspectors: &dyn Inspectors) -> PluginOutput {
        self.input.call(self.plugin, types, resolve, inspectors)
    }
}
