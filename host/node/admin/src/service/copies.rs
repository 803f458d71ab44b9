//! Alters a keyspace's settings, and previews which partitions would move as a result. Partitions move mainly when the
//! replication factor changes.

use super::AdminService;
use super::keyspaces::{
    Validator, changed_keyspace, copies_rule, find_validator, keyspace_response, named, order, validator_of,
};
use super::resolvers::{REPAIR_WAIT, needs_repair};
use super::rights::SignEntry;
use mks_epoch_log::ProposeError;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Copies, CopiesRule, Entry, Keyspace, Refusal, State};
use mks_logic::model::id::{Epoch, KeyspaceId};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::error::OpError;
use mks_proto::v1::{AlterKeyspaceRequest, ChangePlan, Deletes, KeyspaceDefinition, KeyspaceResponse};
use mks_registry::Unreadable;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long this node retries altering a keyspace if concurrent changes of the cluster state make the proposal stale.
const ALTER_WAIT: Duration = Duration::from_secs(5);

/// A keyspace as a request wants it.
struct Altered {
    id: KeyspaceId,
    /// Its current N, R and W. New values take effect only after any rebalancing that they need.
    in_force: Copies,
    keyspace: Keyspace,
    validator: Option<Validator>,
    rule: Option<CopiesRule>,
}

impl AdminService {
    pub(super) async fn alter(
        &self,
        mut request: AlterKeyspaceRequest,
        sign: impl SignEntry,
    ) -> Result<KeyspaceResponse, Fault> {
        self.handle.check_upgraded()?;
        if request.accept_loss {
            return self.accept_loss(request, sign).await;
        }
        let state = self.committed_state();
        let altered = self.altered(&state, &request, None)?;
        if needs_repair(&state, altered.id, &altered.keyspace) {
            self.prepare_resolver(&state, &altered, &mut request, &sign).await?;
        }
        self.commit_alteration(request, None, sign).await
    }

    /// Repairs a keyspace before it gets the resolver of `altered`.
    ///
    /// If its deletes begin to erase, they do so before a second repair. Otherwise the new resolver could overrule a
    /// running one. That switch can't be taken back, so the first repair shows that the second is likely to succeed.
    async fn prepare_resolver(
        &self,
        state: &State,
        altered: &Altered,
        request: &mut AlterKeyspaceRequest,
        sign: &impl SignEntry,
    ) -> Result<(), Fault> {
        let (present, name) = (&state.keyspaces[&altered.id], &altered.keyspace.name);
        // A change that the epoch log would refuse must leave no trace.
        let seen = request.planned_in.take().map_or(state.epoch, Epoch);
        state.clone().apply(&altered.entry(state, seen))?;
        self.check_can_repair(state, name)?;
        let deadline = Instant::now() + REPAIR_WAIT;
        self.repair_all(deadline, &format!("Keyspace {name:?} keeps its resolver")).await?;
        if !altered.keyspace.mode.erases() || present.mode.erases() {
            return Ok(());
        }
        let state = self.committed_state();
        let present = state.keyspaces.get(&altered.id).ok_or(OpError::UnknownKeyspace(altered.id))?;
        let Copies { n, r, w } = state.copies_wanted(altered.id).unwrap_or(present.copies());
        let keyspace = Keyspace { n, r, w, mode: altered.keyspace.mode, ..present.clone() };
        self.propose(sign(Entry::AlterPlanned { keyspace, seen: state.epoch })?).await?;
        self.members_behind(self.committed_state().epoch.0).await;
        self.repair_all(deadline, &format!("Keyspace {name:?} keeps its resolver, but its deletes now erase")).await
    }

    /// Proposes the changes of `request`. `first_rule` says who decides N, if the epoch log has no rule for it yet.
    pub(super) async fn commit_alteration(
        &self,
        request: AlterKeyspaceRequest,
        first_rule: Option<CopiesRule>,
        sign: impl SignEntry,
    ) -> Result<KeyspaceResponse, Fault> {
        let deadline = Instant::now() + ALTER_WAIT;
        loop {
            let state = self.committed_state();
            let altered = self.altered(&state, &request, first_rule)?;
            let begins_to_erase = altered.keyspace.mode.erases() && !state.keyspaces[&altered.id].mode.erases();
            order::check_new_version(&self.handle, &state, &state.keyspaces[&altered.id], &altered.keyspace).await?;
            self.try_data_type(&state, altered.id, &altered.keyspace).await?;
            let outages = self.outages_of(&state, &altered).await?;
            let entry = altered.entry(&state, request.planned_in.map_or(state.epoch, Epoch));
            match self.handle.propose(sign(entry)?).await {
                // The cluster state changed after this node read it. The settings that the request omits were copied
                // from the old state, and may be outdated. So retry with the current state.
                Err(ProposeError::Refused(Refusal::Stale { now, .. }))
                    if request.planned_in.is_none() && Instant::now() < deadline =>
                {
                    self.await_state(deadline, |state| state.epoch >= now).await;
                }
                done => {
                    done?;
                    let mut response = altered.response(&self.committed_state());
                    response.plan = (!outages.is_empty()).then(|| ChangePlan { outages, ..ChangePlan::default() });
                    let binds_all = |changes: KeyspaceDefinition| {
                        changes.validator.is_some() || changes.deletes() == Deletes::Erase
                    };
                    if begins_to_erase || request.keyspace.is_some_and(binds_all) {
                        response.waits = self.members_behind(response.epoch).await;
                    }
                    return Ok(self.with_tombstones(response).await);
                }
            }
        }
    }

    async fn accept_loss(
        &self,
        request: AlterKeyspaceRequest,
        sign: impl SignEntry,
    ) -> Result<KeyspaceResponse, Fault> {
        let asked = named(request.keyspace)?;
        if asked != (KeyspaceDefinition { name: asked.name.clone(), ..KeyspaceDefinition::default() }) {
            return Err(Fault::invalid("a request can't both accept a loss and change settings. Nothing was changed"));
        }
        // Only a cluster whose members can all decode the entry has losses.
        let state = self.committed_state();
        let id = state.check_has_loss(&asked.name)?;
        self.propose(sign(Entry::AcceptLoss { keyspace: asked.name, seen: request.planned_in.map(Epoch) })?).await?;
        let keyspace = &state.keyspaces[&id];
        let wanted = state.copies_wanted(id).unwrap_or(keyspace.copies());
        Ok(keyspace_response(id, keyspace, validator_of(&state, id), wanted, &self.committed_state()))
    }

    async fn outages_of(&self, state: &Arc<State>, altered: &Altered) -> Result<Vec<String>, Fault> {
        if state.copies_wanted(altered.id) == Some(altered.keyspace.copies()) {
            return Ok(Vec::new());
        }
        self.outages(state, vec![Entry::AlterKeyspace { keyspace: altered.keyspace.clone() }]).await
    }

    /// Checks that a new version of a data type plugin can read a sample of the keyspace's stored values. Clients would
    /// lose access to any value that the new version can't read.
    async fn try_data_type(&self, state: &State, id: KeyspaceId, keyspace: &Keyspace) -> Result<(), Fault> {
        let plugin = keyspace.resolver_hash;
        let is_new = |current: &Keyspace| current.is_of_same_type(keyspace) && current.resolver_hash != plugin;
        if !keyspace.typed() || !state.keyspaces.get(&id).is_some_and(is_new) {
            return Ok(());
        }
        let opened = self.handle.lifecycle.opened.get().ok_or(mks_logic::protocol::error::OpError::NotAdmitted)?;
        let plugins = Arc::clone(&self.handle.plugins);
        let store = Arc::clone(&opened.store);
        plugins.logs().add_source(plugin, id, &keyspace.name);
        let tried = tokio::task::spawn_blocking(move || plugins.try_on_states(&*store, id, plugin));
        let tried = tried.await.map_err(|_| Fault::wrong_answer())?;
        tried.map(drop).map_err(|Unreadable { key, reason }| {
            let key = String::from_utf8_lossy(&key.partition_key);
            let Keyspace { name, resolver, .. } = keyspace;
            Fault::new(
                Reason::UnreadableValues,
                format!(
                    "{resolver} can't read the stored value of key {key:?} in keyspace {name:?}: {reason}. Nothing was \
                     changed"
                ),
            )
        })
    }

    pub(super) async fn plan_copies(&self, request: AlterKeyspaceRequest) -> Result<KeyspaceResponse, Fault> {
        let state = self.committed_state();
        if let Some(seen) = request.planned_in.map(Epoch).filter(|seen| *seen != state.epoch) {
            return Err(Refusal::Stale { seen, now: state.epoch }.into());
        }
        let altered = self.altered(&state, &request, None)?;
        if needs_repair(&state, altered.id, &altered.keyspace) {
            self.check_can_repair(&state, &altered.keyspace.name)?;
        }
        let planned = Arc::clone(&state);
        let wanted = altered.keyspace.clone();
        let plan = self.compute_plan(move || planned.plan_keyspace(&wanted)).await?;
        let widens = altered.keyspace.n > state.ring_width();
        let note = || "the ring has too few owners per partition for this N, and must get more first".to_owned();
        let plan = self.plan_response(&state, &plan, widens.then(note).into_iter().collect());
        let plan = ChangePlan { outages: self.outages_of(&state, &altered).await?, ..plan };
        Ok(KeyspaceResponse { plan: Some(plan), ..altered.response(&state) })
    }

    fn altered(
        &self,
        state: &State,
        request: &AlterKeyspaceRequest,
        first_rule: Option<CopiesRule>,
    ) -> Result<Altered, Fault> {
        let changes = named(request.keyspace.clone())?;
        let known = state.keyspace(&changes.name);
        let (id, current) = known.ok_or_else(|| Fault::from(Refusal::KeyspaceUnknown(changes.name.clone())))?;
        let wanted = state.copies_wanted(id).unwrap_or(current.copies());
        let present = validator_of(state, id);
        let validator =
            changes.validator.as_deref().map_or(Ok(present.clone()), |name| find_validator(&self.handle, name))?;
        let keyspace = changed_keyspace(&self.handle, state, current, wanted, changes.clone())?;
        let rule = copies_rule(state, &keyspace, state.copies_rules.get(&id).copied().or(first_rule), &changes);
        if let Some((_, new)) = &validator
            && validator != present
        {
            state.check_validator(&keyspace, *new)?;
        }
        if !request.reset_parameters {
            check_keeps_parameters(state, current.resolver_hash, keyspace.resolver_hash)?;
            if let Some(((_, old), (_, new))) = present.as_ref().zip(validator.as_ref()) {
                check_keeps_parameters(state, *old, *new)?;
            }
        }
        let at_once = state.applies_at_once(id, keyspace.copies());
        let in_force = if at_once { keyspace.copies() } else { current.copies() };
        Ok(Altered { id, in_force, keyspace, validator, rule })
    }
}

/// Refuses to replace a plugin that has parameters by a version of it that would run with its defaults.
fn check_keeps_parameters(state: &State, old_hash: ResolverHash, new_hash: ResolverHash) -> Result<(), Fault> {
    let Some((old, new)) = state.plugins.get(&old_hash).zip(state.plugins.get(&new_hash)) else { return Ok(()) };
    if old.name != new.name || old.unbound_version(old_hash).is_none() || new.unbound_version(new_hash).is_some() {
        return Ok(());
    }
    Err(Fault::invalid(format!(
        "the keyspace has {} with parameters, and {} has none. Nothing was changed; install it with parameters, as \
         `mks keyspace alter` does, or drop them with `--reset-params` (`reset_parameters` in gRPC)",
        old.full_name(),
        new.full_name()
    )))
}

impl Altered {
    /// The simplest entry that makes the change, so that earlier releases can decode it if they know the change.
    fn entry(&self, state: &State, seen: Epoch) -> Entry {
        let (keyspace, validator) = (self.keyspace.clone(), self.validator.as_ref().map(|(_, hash)| *hash));
        match self.rule.filter(|rule| state.copies_rules.get(&self.id) != Some(rule)) {
            Some(rule) => Entry::AlterWithRule { keyspace, seen, validator, rule },
            None if validator == state.validators.get(&self.id).copied() => Entry::AlterPlanned { keyspace, seen },
            None => Entry::AlterValidated { keyspace, seen, validator },
        }
    }

    fn response(self, state: &State) -> KeyspaceResponse {
        let Self { id, in_force: Copies { n, r, w }, keyspace, validator, .. } = self;
        let wanted = keyspace.copies();
        keyspace_response(id, &Keyspace { n, r, w, ..keyspace }, validator, wanted, state)
    }
}
