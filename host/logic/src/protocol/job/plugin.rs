//! Jobs that call a plugin for a reader. They run on a thread of their own, because a plugin may be slow.

use super::JobId;
use crate::model::id::Key;
use crate::model::time::MonoUs;
use crate::port::{DataTypes, Merged, Resolve, ResolveError, ResolverHash, Siblings, TypeError};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A call of a plugin that may take its time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AskJob {
    pub job: JobId,
    /// The key that the call is about.
    pub key: Key,
    /// The plugin.
    pub code: ResolverHash,
    /// The input of the call.
    pub question: Question,
    /// The deadline: after it no request waits for the answer, and the call can be left out.
    pub until: MonoUs,
}

/// The input of an [`AskJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// A client's question to a data type about the merge of these states, at least one.
    View {
        /// The states that R owners have.
        states: Vec<Bytes>,
        /// The client's question.
        text: Bytes,
    },
    /// A resolver merges these siblings, at least two, for a reader.
    Merge(Box<Siblings>),
    /// Several questions about the keys of one page.
    Many(Vec<Question>),
}

impl Question {
    /// Bytes of the values that it holds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let values = match self {
            Self::View { states, .. } => states,
            Self::Merge(siblings) => &siblings.values,
            Self::Many(questions) => return questions.iter().map(Self::bytes).sum(),
        };
        values.iter().map(Bytes::len).sum()
    }

    fn ask(&self, code: ResolverHash, types: &dyn DataTypes, resolve: &dyn Resolve) -> Told {
        match self {
            Self::View { states, text } => Told::View(types.view(code, states, text)),
            Self::Merge(siblings) => Told::Merge(resolve.merge(code, siblings)),
            Self::Many(questions) => Told::Many(questions.iter().map(|one| one.ask(code, types, resolve)).collect()),
        }
    }

    fn too_late(&self) -> Told {
        let reason = || "it did not run before the deadline".into();
        match self {
            Self::View { .. } => Told::View(Err(TypeError::Failed(reason()))),
            Self::Merge(_) => Told::Merge(Err(ResolveError::Failed(reason()))),
            Self::Many(questions) => Told::Many(questions.iter().map(Self::too_late).collect()),
        }
    }
}

/// The output of an [`AskJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    /// The answer to [`Question::View`].
    View(Result<Bytes, TypeError>),
    /// The answer to [`Question::Merge`].
    Merge(Result<Merged, ResolveError>),
    /// The answers to [`Question::Many`], in order.
    Many(Vec<Told>),
}

impl AskJob {
    /// Asks.
    #[must_use]
    pub fn ask(&self, types: &dyn DataTypes, resolve: &dyn Resolve) -> Told {
        self.question.ask(self.code, types, resolve)
    }

    /// The answer when the plugin did not run before the deadline.
    #[must_use]
    pub fn too_late(&self) -> Told {
        self.question.too_late()
    }
}
