//! Removes a keyspace with its data.

use super::{AdminService, keyspace_response, signed};
use crate::fault::Fault;
use mks_logic::cluster::{Entry, Refusal};
use mks_logic::id::Epoch;
use mks_proto::v1::{DropKeyspaceRequest, KeyspaceResponse};
use tonic::Request;

impl AdminService {
    pub(super) async fn drop_one(&self, request: Request<DropKeyspaceRequest>) -> Result<KeyspaceResponse, Fault> {
        let (sign, DropKeyspaceRequest { keyspace: name, planned_in }) = signed(request);
        let state = self.agreed();
        let known = state.keyspace(&name);
        let (id, keyspace) = known.ok_or_else(|| Fault::from(Refusal::KeyspaceUnknown(name.clone())))?;
        self.propose(sign(Entry::DropKeyspace { keyspace: name, seen: planned_in.map(Epoch) })?).await?;
        Ok(keyspace_response(id, (keyspace, keyspace.copies()), self.agreed().epoch.0))
    }
}
