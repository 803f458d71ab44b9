//! Tests a shadow data type plugin against the keyspace's active plugin.
//!
//! The two plugins may encode their CRDT states differently. So the test compares their answers to queries, never the
//! states.

use super::{Findings, RecordedWork, Replay, Sample, SampleValue, shadow_for};
use crate::cluster::Shadows;
use crate::model::id::{Dot, Key};
use crate::model::time::Hlc;
use crate::port::{DataTypes, ResolveError, ResolverHash, TypeError};
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

/// A recorded call to a keyspace's active data type plugin: the input and the result. A shadow plugin repeats the call
/// as a test.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Called {
    /// A call that applied a client's operation to a key's CRDT state.
    Operation {
        /// The dot and the timestamp of the operation.
        at: (Dot, Hlc),
        /// The key's CRDT states before the operation. Empty if the key was absent.
        states: Vec<Bytes>,
        operation: Bytes,
        /// The new state that the keyspace's active plugin returned.
        made: Bytes,
    },
    /// The data type answered a query.
    Question {
        /// The CRDT states that the query ran on. There is at least one.
        states: Vec<Bytes>,
        question: Bytes,
        /// The active data type plugin's answer to the client's query.
        answer: Bytes,
    },
}

impl Called {
    pub(super) fn bytes(&self) -> usize {
        let (states, other) = match self {
            Self::Operation { states, operation, made, .. } => (states, operation.len() + made.len()),
            Self::Question { states, question, answer } => (states, question.len() + answer.len()),
        };
        states.iter().map(Bytes::len).sum::<usize>() + other
    }
}

/// The empty CRDT query, which asks the plugin for the CRDT's whole value.
const WHOLE: Bytes = Bytes::new();

impl Replay {
    /// Captures a call to the active data type plugin, so that a shadow plugin can repeat the call as a test. Returns
    /// `None` if the keyspace has no shadow.
    #[must_use]
    pub fn by_type(
        shadows: &Shadows,
        active: ResolverHash,
        key: &Key,
        called: impl FnOnce() -> Called,
    ) -> Option<Self> {
        let shadow = shadow_for(shadows, key.keyspace, active)?;
        let resolved = RecordedWork::DataType { key: key.clone(), called: called() };
        Some(Self { keyspace: key.keyspace, shadow, resolved })
    }

    pub(super) fn run_by_type(
        &self,
        types: &dyn DataTypes,
        key: &Key,
        called: &Called,
    ) -> Result<Findings, ResolveError> {
        let active = self.shadow.active;
        let shadow = self.shadow.plugin;
        let failed = |error: TypeError| match error {
            TypeError::NoSpace(reason) => ResolveError::NoSpace(reason),
            error => ResolveError::Failed(error.to_string()),
        };
        let (ours, theirs) = match called {
            Called::Operation { at, states, operation, made } => {
                let theirs = types.apply(shadow, *at, states, operation).map_err(failed)?.state;
                let theirs = types.view(shadow, &[theirs], &WHOLE).map_err(failed)?;
                (types.view(active, core::slice::from_ref(made), &WHOLE).map_err(failed)?, theirs)
            }
            Called::Question { states, question, answer } => {
                (answer.clone(), types.view(shadow, states, question).map_err(failed)?)
            }
        };
        if ours == theirs {
            return Ok(Findings::default());
        }
        let (active, shadow) = (Some(SampleValue::new(&ours)), Some(SampleValue::new(&theirs)));
        let sample = Sample { active, shadow, ..Sample::of(key) };
        Ok(Findings { differs: 1, samples: alloc::vec![sample], ..Findings::default() })
    }
}
