//! Creates, alters and drops keyspaces in the cluster state.
//!
//! The id of a dropped keyspace is never reused, so delayed data never reaches another keyspace. Its name can be reused
//! once every member has applied the drop.

pub(super) mod held_names;
pub(super) mod pending_drops;

use super::ring::{REGION_WIDTH_MAX, RING_WIDTH_MAX};
use super::{
    Applied, COPIES_RULES_LEVEL, CopiesRule, DEFAULT_KEYSPACE, DOCUMENTS_LEVEL, DROP_LEVEL, ERASE_LEVEL, KEYSPACES_MAX,
    Keyspace, KeyspaceMode, LINEARIZABLE_LEVEL, PURGE_LEVEL, Refusal, State,
};
use crate::model::id::{Epoch, KeyspaceId};
use crate::model::kind::KeyspaceKind;
use crate::port::ResolverHash;
use alloc::format;
use alloc::string::ToString;

impl State {
    /// Whether a keyspace with this id existed, and was dropped.
    #[must_use]
    pub fn is_dropped(&self, id: KeyspaceId) -> bool {
        id.0 < self.keyspace_next && !self.keyspaces.contains_key(&id)
    }

    /// How many keyspaces were dropped so far.
    #[must_use]
    pub fn dropped_keyspaces(&self) -> u32 {
        // Keyspace ids begin at 1, and are never reused.
        self.keyspace_next.saturating_sub(1 + self.keyspaces.len() as u32)
    }

    fn check_typed_lifetime(&self, keyspace: &Keyspace) -> Result<(), Refusal> {
        if keyspace.typed() && keyspace.ttl_ms != 0 && self.level < PURGE_LEVEL {
            return Err(Refusal::Invalid(format!(
                "keyspace {:?} can't have a lifetime yet: some members run an earlier release, in which values of data \
                 types can't expire. Upgrade all members first",
                keyspace.name
            )));
        }
        Ok(())
    }

    /// Checks that all members support the mode of a keyspace. A node must call this before it proposes the
    /// keyspace, because earlier releases can't even decode the log entry with a later mode.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] if some members run an earlier release.
    pub fn check_kind(&self, keyspace: &Keyspace) -> Result<(), Refusal> {
        if keyspace.is_linearizable() && self.level < LINEARIZABLE_LEVEL {
            return Err(Refusal::Invalid(format!(
                "keyspace {:?} can't be linearizable yet: some members run an earlier release, which has no such \
                 keyspaces. Nothing was created; upgrade all members first",
                keyspace.name
            )));
        }
        if keyspace.has_documents() && self.level < DOCUMENTS_LEVEL {
            return Err(Refusal::Order("some members run an earlier release, which has no documents".into()));
        }
        if keyspace.mode.erases() && self.level < ERASE_LEVEL {
            return Err(Refusal::Invalid(format!(
                "the deletes of keyspace {:?} can't erase yet: some members run an earlier release. Nothing was \
                 changed; upgrade all members first, or choose `--deletes resolve`",
                keyspace.name
            )));
        }
        Ok(())
    }

    pub(super) fn create_keyspace(&mut self, keyspace: &Keyspace) -> Result<KeyspaceId, Refusal> {
        self.check_fits_regions(keyspace)?;
        keyspace.check(self.owners_max(self.require_formed()?))?;
        self.check_typed_lifetime(keyspace)?;
        self.check_kind(keyspace)?;
        if self.keyspace(&keyspace.name).is_some() {
            return Err(Refusal::KeyspaceExists(keyspace.name.clone()));
        }
        self.check_name_free(&keyspace.name)?;
        if self.keyspaces.len() >= KEYSPACES_MAX {
            return Err(Refusal::Invalid(format!(
                "the cluster has {KEYSPACES_MAX} keyspaces, which is the limit; nothing was created"
            )));
        }
        self.check_resolver(keyspace, None)?;
        let id = KeyspaceId(self.keyspace_next);
        let Some(next) = self.keyspace_next.checked_add(1) else {
            return Err(Refusal::Invalid("all keyspace ids are used up".to_string()));
        };
        self.keyspace_next = next;
        self.keyspaces.insert(id, self.with_quarantine_flag(keyspace));
        self.advance_epoch();
        Ok(id)
    }

    pub(super) fn create_with_rule(
        &mut self,
        keyspace: &Keyspace,
        validator: Option<ResolverHash>,
        rule: CopiesRule,
    ) -> Result<Applied, Refusal> {
        self.with_rule(keyspace, rule, |state| match validator {
            Some(validator) => state.create_validated(keyspace, validator),
            None => state.create_keyspace(keyspace).map(Applied::Keyspace),
        })
    }

    /// Creates or alters `keyspace` by `change`, and records who decides its N.
    pub(super) fn with_rule(
        &mut self,
        keyspace: &Keyspace,
        rule: CopiesRule,
        change: impl FnOnce(&mut Self) -> Result<Applied, Refusal>,
    ) -> Result<Applied, Refusal> {
        if self.level < COPIES_RULES_LEVEL {
            return Err(Refusal::Order(
                "some members run an earlier release, in which N does not grow with the cluster".into(),
            ));
        }
        rule.check(keyspace)?;
        let applied = change(self)?;
        self.copies_rules.extend(self.keyspace(&keyspace.name).map(|(id, _)| (id, rule)));
        Ok(applied)
    }

    pub(super) fn alter_keyspace(&mut self, keyspace: &Keyspace) -> Result<Applied, Refusal> {
        self.require_formed()?;
        self.check_fits_regions(keyspace)?;
        keyspace.check(if self.regions.exist() { RING_WIDTH_MAX } else { REGION_WIDTH_MAX })?;
        self.check_typed_lifetime(keyspace)?;
        let Some((id, known)) = self.keyspace(&keyspace.name) else {
            return Err(Refusal::KeyspaceUnknown(keyspace.name.clone()));
        };
        let changes_n = self.copies_wanted(id).is_some_and(|wanted| wanted.n != keyspace.n);
        if changes_n {
            self.check_copies(keyspace)?;
        }
        self.check_kind(keyspace)?;
        if known.mode.with_erasing(false) != keyspace.mode.with_erasing(false) {
            return Err(Refusal::Invalid(format!(
                "keyspace {:?} is {}, and that can't change. Create a new keyspace, and copy the data",
                known.name,
                known.mode.name()
            )));
        }
        if known.mode == KeyspaceMode::PlainErasing && !keyspace.mode.erases() {
            return Err(Refusal::Invalid(format!(
                "keyspace {:?} uses `--deletes erase`, and that can't be undone. Nothing was changed; create a new \
                 keyspace with `--deletes resolve`, and copy the data",
                known.name
            )));
        }
        if !known.is_of_same_type(keyspace) {
            let is =
                |k: &Keyspace| if k.typed() { format!("the data type {}", k.resolver) } else { "no data type".into() };
            return Err(Refusal::Invalid(format!(
                "keyspace {:?} has {}, and that can't change to {}. Create a new keyspace",
                known.name,
                is(known),
                is(keyspace)
            )));
        }
        self.check_resolver(keyspace, Some(known.resolver_hash))?;
        let (has, wanted) = (known.copies(), keyspace.copies());
        let begins_to_erase = known.mode == KeyspaceMode::Plain && keyspace.mode.erases();
        let earlier_plugin = known.resolver_hash;
        let mut keyspace = self.with_quarantine_flag(keyspace);
        let reads_differ = known.resolver != keyspace.resolver
            || known.kind() == KeyspaceKind::MergeAtRead && known.policy() != keyspace.policy();
        keyspace.set_copies(has);
        // An operator who chooses the copies, also the present ones, no longer wants those from before a recovery.
        if self.copies_wanted(id) != Some(wanted) || keyspace == self.keyspaces[&id] {
            self.generation.copies.remove(&id);
        }
        if changes_n {
            self.copies_rules.entry(id).and_modify(|rule| *rule = CopiesRule::Chosen);
        }
        if earlier_plugin != keyspace.resolver_hash {
            self.keep_for_rollback(id, earlier_plugin, false);
        }
        if reads_differ {
            self.reset_watchers(id);
        }
        self.keyspaces.insert(id, keyspace);
        self.queue_copies(id, wanted);
        self.fit_shadow(id);
        if begins_to_erase {
            self.erasing_began = self.epoch;
        }
        Ok(Applied::Keyspace(id))
    }

    pub(super) fn drop_keyspace(&mut self, name: &str, seen: Option<Epoch>) -> Result<Applied, Refusal> {
        self.check_seen(seen)?;
        self.require_formed()?;
        let Some((id, _)) = self.keyspace(name) else { return Err(Refusal::KeyspaceUnknown(name.to_string())) };
        if self.level < DROP_LEVEL {
            return Err(Refusal::Invalid(format!(
                "keyspace {name:?} can't be dropped yet: some members run an earlier release, which can't drop \
                 keyspaces. Upgrade all members first"
            )));
        }
        if name == DEFAULT_KEYSPACE {
            return Err(Refusal::Invalid(format!(
                "keyspace {name:?} can't be dropped: clients use it when they name no keyspace. Delete its keys instead"
            )));
        }
        self.check_can_hold_name()?;
        if self.may_decide_for_others(id) {
            self.pending_drops.entry(id).or_default();
            self.advance_epoch();
        } else {
            self.remove_keyspace(id);
        }
        Ok(Applied::Keyspace(id))
    }

    fn remove_keyspace(&mut self, id: KeyspaceId) {
        let Some(keyspace) = self.keyspaces.remove(&id) else { return };
        self.hold_name(keyspace.name);
        self.pending_drops.remove(&id);
        self.shadows.remove(&id);
        self.validators.remove(&id);
        self.wanted.remove(&id);
        self.copies_rules.remove(&id);
        self.forget_losses(id);
        self.backups.restores.remove(&id);
        self.backup_details.opened_early.remove(&id);
        self.advance_epoch();
        self.cancel_copies(id);
    }
}
