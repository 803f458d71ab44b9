//! Runs resolvers and data types that an operator is trying out ("shadows"). Their results do not affect stored data.

use crate::sandbox::Sandbox;
use bytes::Bytes;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{
    Columns, DataTypes, Merged, NewState, Resolve, ResolveError, ResolverHash, Siblings, TypeError, Verdict,
};
use std::sync::Arc;

/// Calls plugins that an operator is trying out, under the normal resource limits. A failure here never suspends the
/// plugin, because other keyspaces may depend on it.
#[derive(Clone, Debug)]
pub struct ShadowSandbox(Arc<Sandbox>);

impl ShadowSandbox {
    #[must_use]
    pub const fn new(sandbox: Arc<Sandbox>) -> Self {
        Self(sandbox)
    }
}

impl Resolve for ShadowSandbox {
    fn resolve(&self, hash: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        self.0
            .with_resolver(hash, |resolver| resolver.resolve_uncounted(conflicts))
            .ok_or(ResolveError::Unknown(hash))?
    }

    fn has(&self, hash: ResolverHash) -> bool {
        self.0.with_resolver(hash, |_| ()).is_some() || self.0.data_type(hash).is_some()
    }

    fn merge(&self, hash: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        self.0.merge_with(hash, siblings, |resolver, versions, values| resolver.by_value_uncounted(versions, values))
    }
}

impl DataTypes for ShadowSandbox {
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        self.0.data_type_or_builtin(data_type)?.apply(at, states, operation)
    }

    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        self.0.data_type_or_builtin(data_type)?.join_all(states)
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], question: &Bytes) -> Result<Bytes, TypeError> {
        self.0.view(data_type, states, question)
    }
}
