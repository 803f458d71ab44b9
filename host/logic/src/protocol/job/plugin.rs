//! Jobs that call a plugin for a client's read. They run on a dedicated thread, because a plugin may be slow.

use super::JobId;
use crate::model::id::Key;
use crate::model::time::MonoUs;
use crate::port::{DataTypes, Merged, Resolve, ResolveError, ResolverHash, Siblings, TypeError};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A call of a data type or a resolver for a client's read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AskJob {
    pub job: JobId,
    /// The key that the client reads.
    pub key: Key,
    pub code: ResolverHash,
    pub question: Question,
    /// The request's deadline. After it, the call can be skipped, because no client waits for the result.
    pub until: MonoUs,
}

/// The input of a [`PluginJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// A client's query on the join of a data type's states.
    View {
        /// The states that R owners returned, at least one.
        states: Vec<Bytes>,
        /// The client's query.
        text: Bytes,
    },
    /// Two or more siblings that a resolver must merge for a read.
    Merge(Box<Siblings>),
    /// Several inputs, for the keys of one page.
    Many(Vec<Question>),
}

impl Question {
    /// The total size of the states or values in the input.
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

/// The output of a [`PluginJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    /// The result of [`PluginInput::View`].
    View(Result<Bytes, TypeError>),
    /// The result of [`PluginInput::Merge`].
    Merge(Result<Merged, ResolveError>),
    /// The results of [`PluginInput::Many`], in order.
    Many(Vec<Told>),
}

impl AskJob {
    /// Calls the plugin.
    #[must_use]
    pub fn ask(&self, types: &dyn DataTypes, resolve: &dyn Resolve) -> Told {
        self.question.ask(self.code, types, resolve)
    }

    /// The error output for a job that did not start before its deadline.
    #[must_use]
    pub fn too_late(&self) -> Told {
        self.question.too_late()
    }
}
