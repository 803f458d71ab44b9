//! Removes a keyspace with its data, and waits until its name is free again.

use super::AdminService;
use super::keyspaces::keyspace_response;
use super::rights::signer_and_message;
use crate::format::fault::{Fault, Reason};
use mks_logic::cluster::{Applied, Entry, Refusal};
use mks_logic::model::id::Epoch;
use mks_proto::v1::{DropKeyspaceRequest, KeyspaceResponse};
use std::time::Duration;
use tonic::Request;

/// How long a call waits for all members to apply the removal of a keyspace.
const DROP_WAIT: Duration = Duration::from_secs(5);

impl AdminService {
    pub(super) async fn drop_one(&self, request: Request<DropKeyspaceRequest>) -> Result<KeyspaceResponse, Fault> {
        let (sign, DropKeyspaceRequest { keyspace: name, planned_in }) = signer_and_message(request);
        let state = self.committed_state();
        let known = state.keyspace(&name);
        let (id, keyspace) = known.ok_or_else(|| Fault::from(Refusal::KeyspaceUnknown(name.clone())))?;
        self.propose(sign(Entry::DropKeyspace { keyspace: name.clone(), seen: planned_in.map(Epoch) })?).await?;
        let dropped = keyspace_response(id, keyspace, keyspace.copies(), self.committed_state().epoch.0);
        Ok(KeyspaceResponse { waits: self.wait_for_name(&name).await, ..dropped })
    }

    /// Proposes the creation of a keyspace through Raft. If the name is still reserved by a dropped keyspace, waits for
    /// the name to become free and retries once.
    pub(super) async fn propose_with_free_name(&self, name: &str, create: Entry) -> Result<Applied, Fault> {
        match self.propose(create.clone()).await {
            Err(fault) if fault.reason == Reason::NameHeld => {
                self.wait_for_name(name).await;
                self.propose(create).await
            }
            outcome => outcome,
        }
    }

    /// Waits until a dropped keyspace's name is free. Returns the members that have not applied the drop in time.
    async fn wait_for_name(&self, name: &str) -> Vec<u64> {
        let mut states = self.handle.epoch_log.watch();
        let free = async { states.wait_for(|state| !state.held_names.contains_key(name)).await.map(drop) };
        drop(tokio::time::timeout(DROP_WAIT, free).await);
        self.committed_state().held_names.get(name).iter().flat_map(|held| &held.waits).map(|node| node.0).collect()
    }
}
