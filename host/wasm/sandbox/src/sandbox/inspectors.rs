//! Installs and calls validators and filters.

use super::Sandbox;
use crate::builtin::builtin_filter_id;
use crate::error::SandboxError;
use crate::inspector::Inspector;
use mks_logic::port::{Finding, InspectError, InspectedRow, Inspectors, ResolverHash};
use std::sync::Arc;

impl Sandbox {
    /// Installs a validator or a filter. Installing the same bytes again has no effect.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid inspector, or if it refuses its parameters.
    pub fn install_inspector(&self, source: &str, bytes: &[u8]) -> Result<Arc<Inspector>, SandboxError> {
        let inspector = self.load_inspector(source, bytes)?;
        Ok(Arc::clone(self.inspectors.write().entry(inspector.hash()).or_insert_with(|| Arc::new(inspector))))
    }

    /// Returns the installed inspector with this hash.
    #[must_use]
    pub fn inspector(&self, hash: ResolverHash) -> Option<Arc<Inspector>> {
        self.inspectors.read().get(&hash).map(Arc::clone)
    }

    pub(super) fn load_inspector(&self, source: &str, bytes: &[u8]) -> Result<Inspector, SandboxError> {
        Inspector::load(&self.engine, &self.loader, source, bytes, self.data_type_limits.budget, &self.idle_inspectors)
    }

    /// Returns an installed inspector. A built-in filter is loaded on first use, so that it costs nothing at a start.
    fn inspector_or_builtin(&self, id: ResolverHash) -> Result<Arc<Inspector>, InspectError> {
        if let Some(known) = self.inspector(id) {
            return Ok(known);
        }
        if self.pending.lock().contains(&id) {
            return Err(InspectError::NoSpace("it is still being fetched and compiled".into()));
        }
        let builtin = self.builtins().filters.iter().find(|builtin| builtin_filter_id(builtin.name) == id);
        let unknown = || InspectError::Failed(format!("this node does not have it ({id:?}); it may have been removed"));
        let builtin = builtin.ok_or_else(unknown)?;
        let filter = self.load_inspector(builtin.name, builtin.bytes).map_err(|error| match error {
            SandboxError::NoSpace { reason, .. } => InspectError::NoSpace(reason),
            error => InspectError::Failed(error.to_string()),
        })?;
        Ok(Arc::clone(self.inspectors.write().entry(id).or_insert_with(|| Arc::new(filter))))
    }
}

impl Inspectors for Sandbox {
    fn inspect(
        &self,
        inspector: ResolverHash,
        argument: &[u8],
        rows: &[InspectedRow],
    ) -> Result<Vec<Finding>, InspectError> {
        self.inspector_or_builtin(inspector)?.inspect(argument, rows)
    }
}
