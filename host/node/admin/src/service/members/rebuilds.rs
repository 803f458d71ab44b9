//! Requests the rebuild of a member, and lists the rebuilds that have not ended.

use crate::service::AdminService;
use crate::service::rights::signer_and_message;
use mks_format::fault::Fault;
use mks_logic::cluster::{Entry, RebuildChange, RebuildStage, State};
use mks_logic::model::id::NodeId;
use mks_proto::v1::{NodeRebuild, RebuildAction, RebuildNodeRequest, RebuildNodeResponse};
use tonic::Request;

impl AdminService {
    pub(in crate::service) async fn rebuild(
        &self,
        request: Request<RebuildNodeRequest>,
    ) -> Result<RebuildNodeResponse, Fault> {
        let (sign, RebuildNodeRequest { node, action }) = signer_and_message(request);
        let node = NodeId(node);
        let change = match RebuildAction::try_from(action) {
            Ok(RebuildAction::Unspecified) => RebuildChange::Request { node },
            Ok(RebuildAction::Cancel) => RebuildChange::Cancel { node },
            Err(_) => return Err(Fault::invalid(format!("this node does not know the action {action}"))),
        };
        self.propose(sign(Entry::Rebuild { change })?).await?;
        Ok(RebuildNodeResponse { epoch: self.committed_state().epoch.0 })
    }
}

pub(in crate::service) fn progress(state: &State) -> Vec<NodeRebuild> {
    let describe = |node: &NodeId| {
        let (state, partitions, left) = match state.rebuilds.stage(*node)? {
            RebuildStage::Requested => ("requested", 0, 0),
            RebuildStage::Copying => ("copying", 0, 0),
            RebuildStage::Fetching { partitions, left } => ("fetching", partitions, left),
        };
        Some(NodeRebuild { node: node.0, state: state.into(), partitions, left })
    };
    state.members.keys().filter_map(describe).collect()
}
