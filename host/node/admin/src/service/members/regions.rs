//! Lists the regions, and plans and requests their changes.

use super::not_committed;
use crate::service::AdminService;
use crate::service::rights::signer_and_message;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Entry, Region, RegionChange, RegionDryRun, State};
use mks_logic::model::id::{Epoch, KeyspaceId, NodeId, RegionId};
use mks_proto::v1::change_region_request::Change;
use mks_proto::v1::{
    AddRegion, ChangeRegionRequest, ListRegionsResponse, LoweredKeyspace, NodeReport, RegionPlan, RegionStatus,
    RemoveRegion,
};
use mks_runtime::service::status;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Request;

impl AdminService {
    pub(in crate::service) async fn regions(&self) -> ListRegionsResponse {
        let me = self.handle.node;
        if !self.state().regions.exist() {
            return ListRegionsResponse { node: me.0, ..ListRegionsResponse::default() };
        }
        let reports = status::diagnose(&self.handle).await.nodes;
        let state = self.state();
        let living = || state.members.keys().copied().filter(|node| state.has_living(*node));
        let is_missing = |node: &NodeId| reports.iter().all(|report| report.node != node.0);
        ListRegionsResponse {
            regions: state.regions.list.iter().map(|region| self.region_status(&state, region, &reports)).collect(),
            copies: state.regions.copies.into(),
            without_region: ids(living().filter(|node| state.regions.of(*node) == RegionId::NONE)),
            node: me.0,
            region: status::region_name(&state, me).to_owned(),
            missing: ids(living().filter(is_missing)),
        }
    }

    fn region_status(&self, state: &State, region: &Region, reports: &[NodeReport]) -> RegionStatus {
        let is_there = |node: &NodeId| state.regions.of(*node) == region.id;
        let hints = || reports.iter().flat_map(|report| &report.region_hints).filter(|held| held.region == region.name);
        let keyspaces = state.keyspaces.iter().filter(|(id, _)| status::has_copies_in(state, **id, region.id));
        let delays = status::delays(&self.handle).into_iter();
        let delays = delays.filter(|delay| delay.node != self.handle.node.0 && is_there(&NodeId(delay.node)));
        RegionStatus {
            name: region.name.clone(),
            witness: region.is_witness,
            leaving: region.is_leaving,
            members: ids(state.regions.members_of(region.id)),
            reachable: status::reachable_members(&self.handle, state).into_iter().filter(is_there).count() as u32,
            voters: ids(self.handle.epoch_log.status().voters.into_iter().filter(is_there)),
            keyspaces: keyspaces.map(|(_, keyspace)| keyspace.name.clone()).collect(),
            round_trip_us: delays.map(|delay| delay.round_trip_us).min(),
            hints: hints().map(|held| held.hints).fold(0, u64::saturating_add),
            oldest_hint_ms: hints().map(|held| held.oldest_hint_ms).max().unwrap_or(0),
        }
    }

    pub(in crate::service) async fn region_plan(&self, request: ChangeRegionRequest) -> Result<RegionPlan, Fault> {
        self.planned_region(&region_change(request.change)?).await
    }

    pub(in crate::service) async fn region_change(
        &self,
        request: Request<ChangeRegionRequest>,
    ) -> Result<RegionPlan, Fault> {
        let (sign, request) = signer_and_message(request);
        let change = region_change(request.change)?;
        let mut response = self.planned_region(&change).await?;
        let entry = Entry::Region { change, seen: request.planned_in.map(Epoch) };
        self.handle.propose(sign(entry)?).await.map_err(not_committed)?;
        self.mark_committed(response.plan.get_or_insert_default());
        Ok(response)
    }

    async fn planned_region(&self, change: &RegionChange) -> Result<RegionPlan, Fault> {
        let state = self.committed_state();
        let dead = match change {
            RegionChange::Remove { name, dead: true } => state.regions.named(name),
            _ => None,
        };
        dead.map_or(Ok(()), |region| self.check_is_dead(&state, region))?;
        let (planned, asked) = (Arc::clone(&state), change.clone());
        let RegionDryRun { mut plan, then, entering } = self.compute_plan(move || planned.plan_region(&asked)).await?;
        // The response has a field for those that fall.
        plan.changes_of_n.retain(|(_, before, after)| after > before);
        let notes = self.region_note(&then, change).into_iter().collect();
        let mut plan = self.plan_response(&state, &plan, notes);
        plan.outages = self.outages(&state, vec![Entry::Region { change: change.clone(), seen: None }]).await?;
        plan.notes.extend(entering.into_iter().filter_map(|(id, region)| entering_note(&state, id, region)));
        if matches!(change, RegionChange::Remove { .. }) {
            // This node's disk may hold other keyspaces than those that move.
            plan.bytes = None;
        }
        Ok(RegionPlan {
            plan: Some(plan),
            lowered: lowered_keyspaces(&state, &then),
            warnings: status::layout_warnings(&then, &self.future_voters(&then)),
        })
    }

    fn check_is_dead(&self, state: &State, region: &Region) -> Result<(), Fault> {
        let is_alive = |node: &NodeId| state.has_living(*node) && self.seems_alive(state, *node);
        let Some(node) = state.regions.members_of(region.id).find(is_alive) else { return Ok(()) };
        let name = &region.name;
        let message = format!(
            "{node} answers gossip, so region {name:?} is not dead. Nothing was changed; remove the region without \
             --force, which first moves its data, or stop all its nodes"
        );
        Err(Fault::new(Reason::NodeAlive, message))
    }

    /// What the operator should know besides the moves. `then` is the state after the request.
    fn region_note(&self, then: &State, change: &RegionChange) -> Option<String> {
        let (RegionChange::Add { name, .. } | RegionChange::Remove { name, .. }) = change;
        let region = then.regions.named(name)?;
        match change {
            RegionChange::Add { .. } => {
                let mut with_data = then.regions.list.iter().filter(|other| other.keeps_data());
                let count = with_data.position(|other| other.id == region.id)? + 1;
                let is_empty = then.keyspaces.keys().all(|id| !status::has_copies_in(then, *id, region.id));
                (count > 1 && is_empty).then(|| {
                    format!(
                        "region {name:?} holds no keyspace until you run: mks keyspace alter NAME --regions {count}"
                    )
                })
            }
            RegionChange::Remove { dead: true, .. } => (!region.is_witness)
                .then(|| format!("writes that region {name:?} has not yet replicated to another region are lost")),
            RegionChange::Remove { dead: false, .. } => {
                let is_down = |node: NodeId| !self.seems_alive(then, node);
                let node = then.regions.members_of(region.id).find(|node| then.has_living(*node) && is_down(*node))?;
                let advice = status::advice_if_lost(then, node, &is_down);
                Some(format!("{node} does not answer gossip, and the removal ends only when it is back. If {advice}"))
            }
        }
    }

    /// The voters once the leader has followed `then`, and a leaving region is gone.
    fn future_voters(&self, then: &State) -> BTreeSet<NodeId> {
        let stays = |node: NodeId| then.regions.get(then.regions.of(node)).is_none_or(|region| !region.is_leaving);
        let voting = self.handle.epoch_log.status().voters.into_iter().filter(|node| stays(*node)).collect();
        then.voters(&voting, stays, |_| true)
    }
}

fn region_change(change: Option<Change>) -> Result<RegionChange, Fault> {
    match change {
        Some(Change::Add(AddRegion { name, nodes, witness, copies })) => {
            let copies = copies.map(u8::try_from).transpose();
            let copies = copies.map_err(|_| Fault::invalid("copies is a number of owners, 255 at most"))?;
            Ok(RegionChange::Add { name, nodes: nodes.into_iter().map(NodeId).collect(), is_witness: witness, copies })
        }
        Some(Change::Remove(RemoveRegion { name, force })) => Ok(RegionChange::Remove { name, dead: force }),
        None => Err(Fault::invalid("this node does not know the requested change; it may run an older release")),
    }
}

fn entering_note(state: &State, id: KeyspaceId, region: RegionId) -> Option<String> {
    let (name, region) = (&state.keyspaces.get(&id)?.name, &state.regions.get(region)?.name);
    Some(format!("keyspace {name:?} moves into region {region:?}, which gets all its data"))
}

fn lowered_keyspaces(now: &State, then: &State) -> Vec<LoweredKeyspace> {
    let lowered = now.changes_of_n(then).filter(|(_, before, after)| after < before).map(|(id, before, after)| {
        LoweredKeyspace { name: now.keyspaces[&id].name.clone(), n_before: before.into(), n_after: after.into() }
    });
    lowered.collect()
}

fn ids(nodes: impl Iterator<Item = NodeId>) -> Vec<u64> {
    nodes.map(|node| node.0).collect()
}
