//! Applies an entry of the epoch log: passes it to the part of the state that it changes, and records it in the
//! history.

use super::history::Signed;
use super::{Applied, Entry, Member, MemberState, Refusal, State};
use crate::model::id::Incarnation;
use alloc::string::ToString;

impl State {
    /// Applies one entry. Pure: equal states and entries give equal results on every node.
    ///
    /// # Errors
    /// [`Refusal`], and the state is unchanged.
    pub fn apply(&mut self, entry: &Entry) -> Result<Applied, Refusal> {
        let signed = Signed::of(entry)?;
        let before = self.epoch;
        let change = self.change.as_ref().map(|change| (change.id, change.moving));
        let of_plugin = self.plugin_history_text(signed.entry);
        let of_backup = self.text_of_backup(signed.entry);
        let applied = self.dispatch(signed.entry, signed.at_ms)?;
        self.advance_regions();
        self.trim_rebuilds();
        self.advance_generation();
        self.follow_members();
        self.close_drained_epochs();
        self.release_names();
        self.record_history(&signed, before, change, of_backup);
        let of_plugin = if before < self.epoch { of_plugin } else { None };
        self.record_plugin_history(&signed, of_plugin);
        Ok(applied)
    }

    /// Until the cluster exists, refuses every entry but the one that creates it.
    fn check_bootstrapped(&self, entry: &Entry) -> Result<(), Refusal> {
        if self.cluster == 0 && !matches!(entry, Entry::Found { .. }) {
            return Err(Refusal::Order("the cluster does not exist yet; start one node with --bootstrap".to_string()));
        }
        Ok(())
    }

    fn end_period(&mut self) -> Result<Applied, Refusal> {
        self.require_formed()?;
        self.end_period_of_plugins();
        self.advance_epoch();
        Ok(Applied::Done)
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of entry")]
    fn dispatch(&mut self, entry: &Entry, at_ms: u64) -> Result<Applied, Refusal> {
        self.check_bootstrapped(entry)?;
        match entry {
            Entry::Found { cluster, partition_bits, expect, resolver, resolver_hash } => {
                self.bootstrap(*cluster, *partition_bits, *expect, resolver, *resolver_hash)
            }
            Entry::Open { node, directory, boot_id, addresses, zone, weight, boot_ids } => {
                let member = Member {
                    directory: *directory,
                    boot_id: *boot_id,
                    incarnation: Incarnation(0),
                    addresses: addresses.clone(),
                    zone: zone.clone(),
                    weight: *weight,
                    state: MemberState::Joining,
                };
                self.admit_node(*node, member, boot_ids)
            }
            Entry::Form { ring } => self.form(ring),
            Entry::CreateKeyspace { keyspace } => self.create_keyspace(keyspace).map(Applied::Keyspace),
            Entry::AlterKeyspace { keyspace } => self.alter_keyspace(keyspace),
            Entry::Advance => self.end_period(),
            Entry::Change { request, seen } => self.request_change(request, *seen).map(|()| Applied::Done),
            Entry::Begin { requested_changes, ring } => {
                self.begin_ring_change(*requested_changes, ring).map(|()| Applied::Done)
            }
            Entry::Hold { change, node, partitions } => {
                self.record_fetched(*change, *node, partitions).map(|()| Applied::Done)
            }
            Entry::Seen { change, node } => self.record_cutover_seen(*change, *node).map(|()| Applied::Done),
            Entry::Left { node } => self.remove_left_member(*node).map(|()| Applied::Done),
            Entry::InstallPlugin { plugin, node, name, version, bytes, role } => {
                self.install_plugin(*plugin, *node, name, version, *bytes, *role)
            }
            Entry::HoldPlugin { plugin, node } => self.hold_plugin(*plugin, *node),
            Entry::RemovePlugin { plugin } => self.remove_plugin(*plugin),
            Entry::QuarantinePlugin { plugin, node, reason } => self.stop_plugin(*plugin, *node, reason),
            Entry::ReleasePlugin { plugin } => self.release_plugin(*plugin),
            Entry::Drained { node, incarnation, watermark } => {
                self.record_drained(*node, *incarnation, *watermark).map(|()| Applied::Done)
            }
            Entry::Confirm { node, closed, changes, partitions } => {
                self.record_confirmed(*node, *closed, *changes, partitions).map(|()| Applied::Done)
            }
            Entry::ShadowPlugin { plugin, keyspace, on } => self.shadow_plugin(*plugin, keyspace, *on),
            Entry::BeginCopies { changes } => self.begin_copies(*changes).map(|()| Applied::Done),
            Entry::AlterPlanned { keyspace, seen } => {
                self.check_seen(Some(*seen))?;
                self.alter_keyspace(keyspace)
            }
            Entry::Rid { node, changes } => self.record_data_deleted(*node, *changes).map(|()| Applied::Done),
            Entry::Level { level, members } => self.raise_level(*level, members),
            Entry::DropKeyspace { keyspace, seen } => self.drop_keyspace(keyspace, *seen),
            Entry::PausePlugin { plugin, node, reason } => self.pause_plugin(*plugin, *node, reason),
            Entry::ResumePlugin { plugin, since } => self.resume_plugin(*plugin, *since),
            Entry::Access { author, change } => self.change_access(author, change, at_ms),
            Entry::DropsApplied { node, epoch } => self.drops_applied(*node, *epoch),
            Entry::PivotsSettled { node, keyspace, epoch } => self.record_settled(*node, *keyspace, *epoch),
            Entry::DrainedAt { node, incarnation, watermark, wall_ms } => {
                self.record_drained_at(*node, *incarnation, *watermark, *wall_ms).map(|()| Applied::Done)
            }
            Entry::Backup { change } => self.change_backups(change),
            Entry::CreateValidated { keyspace, validator } => self.create_validated(keyspace, *validator),
            Entry::AlterValidated { keyspace, seen, validator } => self.alter_validated(keyspace, *seen, *validator),
            Entry::CreateWithRule { keyspace, validator, rule } => self.create_with_rule(keyspace, *validator, *rule),
            Entry::AlterWithRule { keyspace, seen, validator, rule } => {
                self.with_rule(keyspace, *rule, |state| state.alter_validated(keyspace, *seen, *validator))
            }
            Entry::Region { change, seen } => self.change_regions(change, *seen).map(|()| Applied::Done),
            Entry::Rebuild { change } => self.change_rebuilds(change),
            Entry::AcceptLoss { keyspace, seen } => self.accept_loss(keyspace, *seen),
            Entry::Recover { recovery } => self.recover(recovery),
            Entry::NewIdentity { original, cluster } => self.change_identity(*original, *cluster),
            Entry::FilterUsed { plugin } => self.record_filter_use(*plugin),
            // `State::apply` has already removed one `Entry::Signed` wrapper, and a second one is invalid.
            Entry::Signed { .. } => Err(Refusal::Invalid("an entry can't be signed twice".to_string())),
        }
    }
}
