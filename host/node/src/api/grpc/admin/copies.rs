//! Alters a keyspace's settings, and previews which partitions would move as a result. Partitions move mainly when the
//! replication factor changes.

use super::AdminService;
use super::keyspaces::{changed_keyspace, keyspace_response, named};
use super::rights::signer_and_message;
use crate::cluster::epoch_log::ProposeError;
use crate::cluster::plugins::Unreadable;
use crate::format::fault::{Fault, Reason};
use mks_logic::cluster::{Copies, Entry, Keyspace, Refusal, State};
use mks_logic::model::id::{Epoch, KeyspaceId};
use mks_proto::v1::{AlterKeyspaceRequest, KeyspaceDefinition, KeyspaceResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::Request;

/// How long this node retries altering a keyspace if concurrent changes of the cluster state make the proposal stale.
const ALTER_WAIT: Duration = Duration::from_secs(5);

impl AdminService {
    pub(super) async fn alter(&self, request: Request<AlterKeyspaceRequest>) -> Result<KeyspaceResponse, Fault> {
        let (sign, request) = signer_and_message(request);
        let deadline = Instant::now() + ALTER_WAIT;
        loop {
            let state = self.committed_state();
            let (id, in_force, keyspace) = self.altered(&state, request.keyspace.clone())?;
            self.try_data_type(&state, id, &keyspace).await?;
            let seen = request.planned_in.map_or(state.epoch, Epoch);
            let entry = Entry::AlterPlanned { keyspace: keyspace.clone(), seen };
            match self.handle.propose(sign(entry)?).await {
                // The cluster state changed after this node read it. The settings that the request omits were copied
                // from the old state, and may be outdated. So retry with the current state.
                Err(ProposeError::Refused(Refusal::Stale { now, .. }))
                    if request.planned_in.is_none() && Instant::now() < deadline =>
                {
                    let mut log = self.handle.epoch_log.watch();
                    drop(timeout_at(deadline, log.wait_for(|state| state.epoch >= now)).await);
                }
                done => {
                    done?;
                    let altered = altered_response(&self.committed_state(), id, in_force, keyspace);
                    return Ok(self.with_tombstones(altered).await);
                }
            }
        }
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
        let (id, in_force, keyspace) = self.altered(&state, request.keyspace)?;
        let planned = Arc::clone(&state);
        let wanted = keyspace.clone();
        let plan = self.compute_plan(move || planned.plan_keyspace(&wanted)).await?;
        let widens = keyspace.n > state.ring_width();
        let note = || "the ring has fewer owners per partition, and must become wider first".to_owned();
        let plan = self.plan_response(&state, &plan, widens.then(note).into_iter().collect());
        Ok(KeyspaceResponse { plan: Some(plan), ..altered_response(&state, id, in_force, keyspace) })
    }

    /// Returns a keyspace's id, its current N, R and W, and its definition after `changes`. New values of N, R and W
    /// take effect only after any rebalancing that they need.
    fn altered(
        &self,
        state: &State,
        changes: Option<KeyspaceDefinition>,
    ) -> Result<(KeyspaceId, Copies, Keyspace), Fault> {
        let changes = named(changes)?;
        let known = state.keyspace(&changes.name);
        let (id, current) = known.ok_or_else(|| Fault::from(Refusal::KeyspaceUnknown(changes.name.clone())))?;
        let wanted = state.copies_wanted(id).unwrap_or(current.copies());
        let keyspace = changed_keyspace(&self.handle, current, wanted, changes)?;
        let at_once = state.applies_at_once(id, keyspace.copies());
        Ok((id, if at_once { keyspace.copies() } else { current.copies() }, keyspace))
    }
}

fn altered_response(state: &State, id: KeyspaceId, in_force: Copies, keyspace: Keyspace) -> KeyspaceResponse {
    let Copies { n, r, w } = in_force;
    let wanted = keyspace.copies();
    keyspace_response(id, &Keyspace { n, r, w, ..keyspace }, wanted, state.epoch.0)
}
