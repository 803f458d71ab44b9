//! Which inspector validates the values of which keyspace.

use super::Plugin;
use crate::cluster::{Applied, DOCUMENTS_LEVEL, INSPECTOR_LEVEL, Keyspace, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId};
use crate::port::{InspectError, ResolverHash, Role};
use alloc::format;
use alloc::string::String;

impl State {
    /// The validator of a keyspace, if it has one.
    #[must_use]
    pub fn validator(&self, keyspace: KeyspaceId) -> Option<&Plugin> {
        self.plugins.get(self.validators.get(&keyspace)?)
    }

    /// Names an inspector in an error. `purpose` is `validator` or `filter`.
    pub(crate) fn describe_inspector(&self, purpose: &str, inspector: ResolverHash) -> String {
        let name = self.plugins.get(&inspector).map(|plugin| format!(" {}", plugin.full_name())).unwrap_or_default();
        format!("the {purpose}{name}")
    }

    /// The error for an inspector that this node can't run now.
    pub(crate) fn inspector_not_ready(&self, purpose: &str, inspector: ResolverHash, why: &str) -> InspectError {
        let inspector = self.describe_inspector(purpose, inspector);
        InspectError::NoSpace(format!(
            "this node can't run {inspector} now: {why}. Try again shortly, or ask another node"
        ))
    }

    /// Checks that a request may call an inspector. A built-in one has no entry here, and always may run.
    ///
    /// # Errors
    /// [`InspectError::Quarantined`].
    pub fn check_inspector(&self, inspector: ResolverHash) -> Result<(), InspectError> {
        let stopped = self.plugins.get(&inspector).filter(|plugin| plugin.quarantine.is_some());
        stopped.map_or(Ok(()), |plugin| Err(InspectError::Quarantined(plugin.full_name())))
    }

    pub(in crate::cluster) fn create_validated(
        &mut self,
        keyspace: &Keyspace,
        validator: ResolverHash,
    ) -> Result<Applied, Refusal> {
        self.check_validator(keyspace, validator)?;
        let id = self.create_keyspace(keyspace)?;
        self.validators.insert(id, validator);
        Ok(Applied::Keyspace(id))
    }

    pub(in crate::cluster) fn alter_validated(
        &mut self,
        keyspace: &Keyspace,
        seen: Epoch,
        validator: Option<ResolverHash>,
    ) -> Result<Applied, Refusal> {
        self.check_seen(Some(seen))?;
        let (id, _) = self.keyspace(&keyspace.name).ok_or_else(|| Refusal::KeyspaceUnknown(keyspace.name.clone()))?;
        if let Some(new) = validator.filter(|validator| self.validators.get(&id) != Some(validator)) {
            self.check_validator(keyspace, new)?;
        }
        let applied = self.alter_keyspace(keyspace)?;
        if let Some(earlier) = self.validators.remove(&id).filter(|earlier| Some(*earlier) != validator) {
            self.keep_for_rollback(id, earlier, true);
        }
        self.validators.extend(validator.map(|validator| (id, validator)));
        Ok(applied)
    }

    /// Checks that a keyspace may get `validator`.
    ///
    /// # Errors
    /// If the plugin is no usable inspector, or some members would ignore it.
    pub fn check_validator(&self, keyspace: &Keyspace, validator: ResolverHash) -> Result<(), Refusal> {
        let plugin = self.plugins.get(&validator).ok_or_else(|| Refusal::PluginUnknown(format!("{validator:?}")))?;
        let problem = if self.level < if keyspace.typed() { DOCUMENTS_LEVEL } else { INSPECTOR_LEVEL } {
            "some members run an earlier release, which would ignore a validator. Upgrade all members first".into()
        } else if plugin.role != Role::Inspector {
            format!("{} is a {}, but a validator must be an inspector", plugin.full_name(), plugin.role.name())
        } else {
            return self.check_usable(plugin);
        };
        Err(Refusal::Invalid(problem))
    }
}
