//! Builds the responses to `Admin.History`, `Admin.Traffic` and `Admin.Identity`.

use super::AdminService;
use mks_format::fault::Fault;
use mks_logic::cluster::access::Right;
use mks_proto::v1::{HistoryRequest, HistoryResponse, IdentityResponse, KeyspaceTraffic, TrafficResponse};
use mks_runtime::security::Caller;
use mks_runtime::service::status;

const STEP_SECONDS_DEFAULT: u32 = 10;
const STEP_SECONDS_MAX: u32 = 600;

impl AdminService {
    pub(super) async fn load_history(&self, request: HistoryRequest) -> Result<HistoryResponse, Fault> {
        let HistoryRequest { since_ms, step_ms } = request;
        if !step_ms.is_multiple_of(1_000) || step_ms > STEP_SECONDS_MAX * 1_000 {
            let limit = STEP_SECONDS_MAX * 1_000;
            return Err(Fault::invalid(format!("step_ms is {step_ms}; use a multiple of 1000 up to {limit}")));
        }
        let step_seconds = if step_ms == 0 { STEP_SECONDS_DEFAULT } else { step_ms / 1_000 };
        Ok(status::history(&self.handle, since_ms, step_seconds).await)
    }

    /// The rates of the keyspaces that the caller may read or observe, with the busiest keys of those that it may read.
    pub(super) async fn visible_traffic(&self, caller: &Caller) -> TrafficResponse {
        let select = || {
            let state = caller.state();
            let permit = caller.permit(&state);
            let all = state.keyspaces.iter().map(|(id, keyspace)| KeyspaceTraffic {
                id: id.0,
                name: keyspace.name.clone(),
                keys_hidden: !permit.shows(Right::Read, &keyspace.name),
                ..KeyspaceTraffic::default()
            });
            all.filter(|keyspace| !keyspace.keys_hidden || permit.shows(Right::Observe, "")).collect()
        };
        status::traffic(&self.handle, select).await
    }

    pub(super) fn identity_of(&self, caller: &Caller) -> IdentityResponse {
        let state = caller.state();
        let permit = caller.permit(&state);
        let names = state.keyspaces.values().map(|keyspace| &keyspace.name);
        let lost = state.losses.open.keys().filter_map(|id| Some(&state.keyspaces.get(id)?.name));
        IdentityResponse {
            lost: lost.filter(|name| permit.shows_keyspace(name)).cloned().collect(),
            cluster: format!("{:032x}", state.cluster),
            cluster_name: self.handle.site.cluster_name.clone(),
            node: self.handle.node.0,
            user: permit.user().unwrap_or_default().to_owned(),
            enforced: permit.enforces(),
            observes: permit.shows(Right::Observe, ""),
            readable: names.filter(|name| permit.shows(Right::Read, name)).cloned().collect(),
            partitions: status::partition_counts(&self.handle),
            ready: status::not_ready(&self.handle).is_none(),
        }
    }
}
