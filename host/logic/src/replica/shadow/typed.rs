//! Another version of a data type beside the one of a keyspace.
//!
//! The two may store values in different forms. So what readers get is compared, and never the states.

use super::{Findings, Sample, SampleValue, Settled, Trial, beside};
use crate::cluster::Shadows;
use crate::model::id::{Dot, Key};
use crate::model::time::Hlc;
use crate::port::{DataTypes, ResolveError, ResolverHash, TypeError};
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

/// What a data type was called for, with the stored states that it was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Called {
    /// To apply an operation; `made` is the new state.
    Operation {
        /// See [`DataTypes::apply`].
        at: (Dot, Hlc),
        /// Empty: the key was absent.
        states: Vec<Bytes>,
        /// The client's operation.
        operation: Bytes,
        /// What the active version made of them.
        made: Bytes,
    },
    /// To answer a question.
    Question {
        /// At least one.
        states: Vec<Bytes>,
        /// The client's question.
        question: Bytes,
        /// What the active version said.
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

/// The question for the whole value.
const WHOLE: Bytes = Bytes::new();

impl Trial {
    /// Of what a data type has done or said, if another version is asked too.
    #[must_use]
    pub fn by_type(
        shadows: &Shadows,
        active: ResolverHash,
        key: &Key,
        called: impl FnOnce() -> Called,
    ) -> Option<Self> {
        let shadow = beside(shadows, key.keyspace, active)?;
        let settled = Settled::DataType { key: key.clone(), called: called() };
        Some(Self { keyspace: key.keyspace, shadow, settled })
    }

    pub(super) fn run_by_type(
        &self,
        types: &dyn DataTypes,
        key: &Key,
        called: &Called,
    ) -> Result<Findings, ResolveError> {
        let (active, candidate) = (self.shadow.active, self.shadow.candidate);
        let failed = |error: TypeError| match error {
            TypeError::NoRoom(reason) => ResolveError::NoRoom(reason),
            error => ResolveError::Failed(error.to_string()),
        };
        let (ours, theirs) = match called {
            Called::Operation { at, states, operation, made } => {
                let theirs = types.apply(candidate, *at, states, operation).map_err(failed)?.state;
                let theirs = types.view(candidate, &[theirs], &WHOLE).map_err(failed)?;
                (types.view(active, core::slice::from_ref(made), &WHOLE).map_err(failed)?, theirs)
            }
            Called::Question { states, question, answer } => {
                (answer.clone(), types.view(candidate, states, question).map_err(failed)?)
            }
        };
        if ours == theirs {
            return Ok(Findings::default());
        }
        let (active, candidate) = (Some(SampleValue::new(&ours)), Some(SampleValue::new(&theirs)));
        let sample = Sample { active, candidate, ..Sample::of(key) };
        Ok(Findings { differs: 1, samples: alloc::vec![sample], ..Findings::default() })
    }
}
