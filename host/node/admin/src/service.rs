//! `mks.v1.Admin`: the gRPC service that shows and changes the node and its cluster.

mod rights;
mod keyspaces;
mod members;
mod moves;
mod lifecycle;
mod resolvers;
mod copies;
mod shadows;
mod plugins;
mod scrub;
mod space;
mod store;
mod status;
mod backups;
mod load;

use futures_util::future::join_all;
use futures_util::stream::{BoxStream, StreamExt};
use keyspaces::{keyspace_response, validator_of};
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::ring::{RING_WIDTH_MAX, Ring};
use mks_logic::cluster::{Applied, Copies, DEFAULT_KEYSPACE, Entry, Keyspace, Owners, State};
use mks_logic::model::id::{KeyspaceId, NodeId, PartitionId};
use mks_logic::protocol::job::HintCount;
use mks_proto::v1::admin_server::Admin;
use mks_proto::v1::alter_plugin_request::Change;
use mks_proto::v1::{
    self, AlterKeyspaceRequest, AlterPluginRequest, AlterPluginResponse, ChangeMembersRequest, ChangePlan,
    CreateKeyspaceRequest, DropKeyspaceRequest, EpochsRequest, EpochsResponse, InstallPluginProgress,
    InstallPluginRequest, KeyspaceResponse, ListKeyspacesRequest, ListKeyspacesResponse, ListPluginsRequest,
    ListPluginsResponse, MemberStatus, MembersRequest, MembersResponse, MovesRequest, MovesResponse, PlanChangeRequest,
    RemovePluginRequest, RemovePluginResponse, RepairRequest, RingRange, RingRequest, RingResponse, ScrubProgress,
    ScrubRequest, StatusRequest, StatusResponse,
};
use mks_runtime::observe::metrics::Surface;
use mks_runtime::security::{Action, Caller};
use mks_runtime::service::convert::Checker;
use mks_runtime::service::handle::{Handle, RepairStream};
use mks_runtime::service::repair;
use mks_runtime::service::status::region_name;
use rights::hide_samples;
use rights::name_of;
use rights::require_keyspace_admin;
use rights::signer_and_message;
use rights::visible_status;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status, Streaming};

/// How often a progress stream sends an update. The event loop publishes its statistics at the same interval.
const PROGRESS_PERIOD: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
pub struct AdminService {
    handle: Handle,
}

impl AdminService {
    pub const fn new(handle: Handle) -> Self {
        Self { handle }
    }

    fn state(&self) -> Arc<State> {
        self.handle.state.load_full()
    }

    /// The first committed cluster state that satisfies `is_reached`, unless the deadline passes before.
    async fn await_state(&self, deadline: Instant, is_reached: impl Fn(&State) -> bool) -> Option<Arc<State>> {
        let mut log = self.handle.epoch_log.watch();
        let state = timeout_at(deadline, log.wait_for(|state| is_reached(state))).await.ok()?.ok()?;
        Some(Arc::clone(&state))
    }

    /// Converts a result into a gRPC response. If the client's input caused an error, increments the metric of
    /// malformed inputs.
    fn answer<T>(&self, result: Result<T, Fault>) -> Result<Response<T>, Status> {
        if let Err(fault) = &result
            && fault.reason.blames_input()
        {
            self.handle.metrics.malformed(Surface::Grpc);
        }
        Ok(Response::new(result?))
    }

    async fn propose(&self, entry: Entry) -> Result<Applied, Fault> {
        self.handle.check_upgraded()?;
        self.handle.propose(entry).await.map_err(Fault::from)
    }

    fn members(&self) -> Vec<MemberStatus> {
        let state = self.state();
        let view = self.handle.view.load();
        let log = self.handle.epoch_log.status();
        let delays = mks_runtime::service::status::delays(&self.handle);
        let member = |(node, member): (&NodeId, &mks_logic::cluster::Member)| {
            let is_me = *node == self.handle.node;
            let peer = view.peers.iter().find(|peer| peer.node == *node);
            let hints = peer.map_or_else(HintCount::default, |peer| peer.pending);
            MemberStatus {
                node: node.0,
                incarnation: member.incarnation.0,
                client_address: member.addresses.client.clone(),
                peer_address: member.addresses.peer.clone(),
                http_address: member.addresses.http.clone(),
                zone: member.zone.clone(),
                weight: member.weight,
                alive: self.handle.is_alive(*node).unwrap_or(false),
                linked: is_me || peer.is_some_and(|peer| peer.linked),
                clock_offset_ms: peer.map_or(0, |peer| peer.clock_offset_ms),
                leader: log.leader == Some(*node),
                voter: log.voters.contains(node),
                partitions: state.ring.as_ref().map_or(0, |ring| owned(ring, *node)),
                hints: hints.count,
                hint_bytes: hints.bytes,
                hints_since_ms: hints.oldest.ms(),
                hints_counted: hints.counted,
                needs_sync: peer.map_or(0, |peer| peer.needs_sync),
                standing: members::member_state(member.state).into(),
                partitions_next: state.change.as_ref().map(|change| owned(&change.next, *node)),
                delay: delays.iter().find(|delay| delay.node == node.0).copied(),
                region: region_name(&state, *node).to_owned(),
            }
        };
        state.members.iter().map(member).collect()
    }

    /// Validates the optional partition number of a request.
    fn partition(&self, partition: Option<u32>) -> Result<Option<PartitionId>, Fault> {
        let partitions = ring(&self.state())?.partitions();
        let Some(partition) = partition else { return Ok(None) };
        let known = u16::try_from(partition).ok().filter(|partition| usize::from(*partition) < partitions);
        let none =
            || Fault::invalid(format!("there is no partition {partition}; the partitions are 0 to {}", partitions - 1));
        known.map(PartitionId).map(Some).ok_or_else(none)
    }

    /// Starts anti-entropy for the requested partitions. Returns the anti-entropy counters from before the start, as
    /// the baseline for progress reports.
    async fn start_repair(&self, request: RepairRequest) -> Result<RepairStream, Fault> {
        let partition = self.partition(request.partition)?;
        repair::start(&self.handle, partition).await.ok_or_else(too_many)
    }

    fn ring(&self, caller: &Caller, request: RingRequest) -> Result<RingResponse, Fault> {
        let state = self.state();
        let ring = ring(&state)?;
        let (ranges, partition) = match request.key {
            None => (ranges(&state, ring), None),
            Some(key) => {
                let latest = caller.state();
                let name = if key.keyspace.is_empty() { DEFAULT_KEYSPACE } else { &key.keyspace };
                let permit = Some(caller.permit(&latest)).filter(|permit| !permit.shows_keyspace(name));
                let checker = Checker::new(&self.handle.limits, &state, &self.handle.tokens, permit.as_ref());
                let (key, _) = checker.key(Action::LOCATE, Some(key))?;
                let partition = key.place(state.partition_bits).partition;
                let number = u32::from(partition.0);
                (vec![range(partition, state.owners_of(partition, key.keyspace))], Some(number))
            }
        };
        let change = state.change.as_ref().map(|change| change.id);
        let epoch = state.epoch.0;
        let partitions = ring.partitions() as u32;
        let due = state.has_pending_requests();
        let (region, region_copies) = (region_name(&state, self.handle.node).to_owned(), state.regions.copies.into());
        Ok(RingResponse { epoch, partitions, ranges, partition, change, due, region, region_copies })
    }
}

fn too_many() -> Fault {
    Fault::new(
        Reason::Busy,
        "this node has too many administrative requests in progress, or is stopping. Nothing was started; try again",
    )
}

#[tonic::async_trait]
impl Admin for AdminService {
    type RepairStream = RepairStream;
    type ScrubStream = BoxStream<'static, Result<ScrubProgress, Status>>;
    type CompactStream = BoxStream<'static, Result<v1::CompactProgress, Status>>;
    type InstallPluginStream = BoxStream<'static, Result<InstallPluginProgress, Status>>;

    async fn repair(&self, request: Request<RepairRequest>) -> Result<Response<Self::RepairStream>, Status> {
        self.answer(self.start_repair(request.into_inner()).await)
    }

    async fn scrub(&self, request: Request<ScrubRequest>) -> Result<Response<Self::ScrubStream>, Status> {
        let started = match self.partition(request.into_inner().partition) {
            Ok(partition) => self.handle.scrub(partition).await.ok_or_else(too_many),
            Err(fault) => Err(fault),
        };
        let before = self.answer(started)?.into_inner();
        Ok(Response::new(scrub::progress(self.handle.clone(), before)))
    }

    async fn compact(&self, _: Request<v1::CompactRequest>) -> Result<Response<Self::CompactStream>, Status> {
        self.answer(self.start_compaction().await)
    }

    async fn usage(&self, request: Request<v1::UsageRequest>) -> Result<Response<v1::UsageResponse>, Status> {
        self.answer(self.estimate_usage(&*Caller::of(&request)?).await)
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(visible_status(&*Caller::of(&request)?, self.status().await)))
    }

    async fn diagnose(&self, _: Request<v1::DiagnoseRequest>) -> Result<Response<v1::DiagnoseResponse>, Status> {
        Ok(Response::new(mks_runtime::service::status::diagnose(&self.handle).await))
    }

    async fn history(&self, request: Request<v1::HistoryRequest>) -> Result<Response<v1::HistoryResponse>, Status> {
        self.answer(self.load_history(request.into_inner()).await)
    }

    async fn traffic(&self, request: Request<v1::TrafficRequest>) -> Result<Response<v1::TrafficResponse>, Status> {
        Ok(Response::new(self.visible_traffic(&*Caller::of(&request)?).await))
    }

    async fn identity(&self, request: Request<v1::IdentityRequest>) -> Result<Response<v1::IdentityResponse>, Status> {
        Ok(Response::new(self.identity_of(&*Caller::of(&request)?)))
    }

    async fn members(&self, _: Request<MembersRequest>) -> Result<Response<MembersResponse>, Status> {
        let removed = self.state().removed.keys().map(|node| node.0).collect();
        Ok(Response::new(MembersResponse { members: self.members(), removed }))
    }

    async fn ring(&self, request: Request<RingRequest>) -> Result<Response<RingResponse>, Status> {
        self.answer(self.ring(&*Caller::of(&request)?, request.into_inner()))
    }

    async fn plan_change(&self, request: Request<PlanChangeRequest>) -> Result<Response<ChangePlan>, Status> {
        self.answer(self.plan(request.into_inner()).await)
    }

    async fn change_members(&self, request: Request<ChangeMembersRequest>) -> Result<Response<ChangePlan>, Status> {
        self.answer(self.change(request).await)
    }

    async fn rebuild_node(
        &self,
        request: Request<v1::RebuildNodeRequest>,
    ) -> Result<Response<v1::RebuildNodeResponse>, Status> {
        self.answer(self.rebuild(request).await)
    }

    async fn recover(&self, request: Request<v1::RecoverRequest>) -> Result<Response<v1::RecoverResponse>, Status> {
        self.answer(self.recovery(request).await)
    }

    async fn new_identity(
        &self,
        request: Request<v1::NewIdentityRequest>,
    ) -> Result<Response<v1::NewIdentityResponse>, Status> {
        self.answer(self.change_identity(request).await)
    }

    async fn list_regions(
        &self,
        _: Request<v1::ListRegionsRequest>,
    ) -> Result<Response<v1::ListRegionsResponse>, Status> {
        Ok(Response::new(self.regions().await))
    }

    async fn plan_region(&self, request: Request<v1::ChangeRegionRequest>) -> Result<Response<v1::RegionPlan>, Status> {
        self.answer(self.region_plan(request.into_inner()).await)
    }

    async fn change_region(
        &self,
        request: Request<v1::ChangeRegionRequest>,
    ) -> Result<Response<v1::RegionPlan>, Status> {
        self.answer(self.region_change(request).await)
    }

    async fn moves(&self, _: Request<MovesRequest>) -> Result<Response<MovesResponse>, Status> {
        Ok(Response::new(self.moves()))
    }

    async fn epochs(&self, request: Request<EpochsRequest>) -> Result<Response<EpochsResponse>, Status> {
        let caller = Caller::of(&request)?;
        Ok(Response::new(self.epochs(&caller)))
    }

    async fn create_keyspace(
        &self,
        request: Request<CreateKeyspaceRequest>,
    ) -> Result<Response<KeyspaceResponse>, Status> {
        require_keyspace_admin(&request, name_of(request.get_ref().keyspace.as_ref()))?;
        self.answer(self.create(request).await)
    }

    async fn list_keyspaces(
        &self,
        request: Request<ListKeyspacesRequest>,
    ) -> Result<Response<ListKeyspacesResponse>, Status> {
        let state = self.state();
        let response = |(id, keyspace): (&KeyspaceId, &Keyspace)| {
            let wanted = state.copies_wanted(*id).unwrap_or(keyspace.copies());
            keyspace_response(*id, keyspace, validator_of(&state, *id), wanted, &state)
        };
        let caller = Caller::of(&request)?;
        let latest = self.committed_state();
        let permit = caller.permit(&latest);
        let visible = state.keyspaces.iter().filter(|(_, keyspace)| permit.shows_keyspace(&keyspace.name));
        let keyspaces = join_all(visible.map(|keyspace| self.with_tombstones(response(keyspace)))).await;
        Ok(Response::new(ListKeyspacesResponse { keyspaces }))
    }

    async fn alter_keyspace(
        &self,
        request: Request<AlterKeyspaceRequest>,
    ) -> Result<Response<KeyspaceResponse>, Status> {
        require_keyspace_admin(&request, name_of(request.get_ref().keyspace.as_ref()))?;
        let (sign, request) = signer_and_message(request);
        self.answer(self.alter(request, sign).await)
    }

    async fn drop_keyspace(&self, request: Request<DropKeyspaceRequest>) -> Result<Response<KeyspaceResponse>, Status> {
        require_keyspace_admin(&request, &request.get_ref().keyspace)?;
        self.answer(self.drop_one(request).await)
    }

    async fn plan_keyspace(
        &self,
        request: Request<AlterKeyspaceRequest>,
    ) -> Result<Response<KeyspaceResponse>, Status> {
        require_keyspace_admin(&request, name_of(request.get_ref().keyspace.as_ref()))?;
        self.answer(self.plan_copies(request.into_inner()).await)
    }

    async fn install_plugin(
        &self,
        request: Request<Streaming<InstallPluginRequest>>,
    ) -> Result<Response<Self::InstallPluginStream>, Status> {
        let caller = Caller::of(&request)?;
        let (sign, pieces) = signer_and_message(request);
        let installed = self.answer(self.install(pieces, sign).await)?.into_inner();
        let progress = plugins::progress(self.clone(), installed).map(move |mut progress| {
            hide_samples(&caller, progress.iter_mut().flat_map(|progress| &mut progress.plugin));
            progress
        });
        Ok(Response::new(progress.boxed()))
    }

    async fn list_plugins(
        &self,
        request: Request<ListPluginsRequest>,
    ) -> Result<Response<ListPluginsResponse>, Status> {
        let mut list = self.list_of_plugins().await;
        hide_samples(&*Caller::of(&request)?, &mut list.plugins);
        Ok(Response::new(list))
    }

    async fn plugin_logs(
        &self,
        request: Request<v1::PluginLogsRequest>,
    ) -> Result<Response<v1::PluginLogsResponse>, Status> {
        let caller = Caller::of(&request)?;
        self.answer(self.logs_of(&request.get_ref().plugin, &caller).await)
    }

    async fn list_conflicts(
        &self,
        request: Request<v1::ListConflictsRequest>,
    ) -> Result<Response<v1::ListConflictsResponse>, Status> {
        Ok(Response::new(shadows::conflicts(&self.handle.metrics.traffic.conflicts, &*Caller::of(&request)?)))
    }

    async fn remove_plugin(
        &self,
        request: Request<RemovePluginRequest>,
    ) -> Result<Response<RemovePluginResponse>, Status> {
        let (sign, request) = signer_and_message(request);
        self.answer(self.remove(request, sign).await)
    }

    async fn alter_plugin(
        &self,
        request: Request<AlterPluginRequest>,
    ) -> Result<Response<AlterPluginResponse>, Status> {
        if let Some(Change::Shadow(keyspace) | Change::ShadowOff(keyspace)) = &request.get_ref().change {
            require_keyspace_admin(&request, keyspace)?;
        }
        let caller = Caller::of(&request)?;
        let (sign, request) = signer_and_message(request);
        let mut altered = self.answer(self.alter_plugin_entry(request, sign).await)?;
        hide_samples(&caller, &mut altered.get_mut().plugin);
        Ok(altered)
    }
}

fn ring(state: &State) -> Result<&Ring, Fault> {
    state.ring.as_ref().ok_or_else(|| {
        let joined = state.members.len() as u32;
        let expected = state.expect;
        mks_logic::protocol::error::OpError::Forming { joined, expected }.into()
    })
}

fn owned(ring: &Ring, node: NodeId) -> u32 {
    ring.owned_by(node, RING_WIDTH_MAX) as u32
}

fn range(partition: PartitionId, owners: Owners<'_>) -> RingRange {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let number = u32::from(partition.0);
    RingRange {
        first: number,
        last: number,
        owners: ids(owners.old),
        next: owners.next.map_or_else(Vec::new, ids),
        cut_over: owners.next.is_some_and(|next| next == owners.read),
    }
}

/// The whole ring, with adjacent partitions that have equal owners merged into one range.
fn ranges(state: &State, ring: &Ring) -> Vec<RingRange> {
    let mut ranges: Vec<RingRange> = Vec::new();
    for (partition, _) in ring.iter() {
        let all = Copies { n: RING_WIDTH_MAX, ..Copies::default() };
        let next = range(partition, state.owners_for(partition, (all, all)));
        let same =
            |last: &RingRange| (&last.owners, &last.next, last.cut_over) == (&next.owners, &next.next, next.cut_over);
        match ranges.last_mut() {
            Some(last) if same(last) => last.last = next.last,
            _ => ranges.push(next),
        }
    }
    ranges
}
