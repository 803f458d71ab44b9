//! The read-only calls of `mks.v1.Admin`, in protobuf's JSON mapping.

use super::browse;
use super::calls::{request, respond};
use super::keys::query;
use crate::CallerExtension;
use crate::answer::Refusal;
use crate::params::Params;
use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use mks_admin::AdminService;
use mks_format::fault::Fault;
use mks_proto::v1::admin_server::Admin;
use mks_proto::v1::{HistoryRequest, Key, RingRequest};
use mks_runtime::service::handle::Handle;

pub(crate) fn routes() -> [(&'static str, MethodRouter<Handle>); 16] {
    /// Builds the HTTP GET handler for an `Admin` gRPC method that is called with an empty request.
    macro_rules! call {
        ($method:ident, $response:literal) => {
            get(async |State(handle): State<Handle>, Extension(caller): CallerExtension| {
                let answer = Admin::$method(&AdminService::new(handle), request(caller, Default::default())).await;
                respond($response, answer)
            })
        };
    }
    [
        ("/v1/admin/status", call!(status, "StatusResponse")),
        ("/v1/admin/diagnosis", call!(diagnose, "DiagnoseResponse")),
        ("/v1/admin/members", call!(members, "MembersResponse")),
        ("/v1/regions", call!(list_regions, "ListRegionsResponse")),
        ("/v1/admin/moves", call!(moves, "MovesResponse")),
        ("/v1/admin/epochs", call!(epochs, "EpochsResponse")),
        ("/v1/admin/keyspaces", call!(list_keyspaces, "ListKeyspacesResponse")),
        ("/v1/admin/usage", call!(usage, "UsageResponse")),
        ("/v1/admin/plugins", call!(list_plugins, "ListPluginsResponse")),
        ("/v1/admin/conflicts", call!(list_conflicts, "ListConflictsResponse")),
        ("/v1/admin/traffic", call!(traffic, "TrafficResponse")),
        ("/v1/admin/identity", call!(identity, "IdentityResponse")),
        ("/v1/admin/history", get(history)),
        ("/v1/admin/ring", get(ring)),
        ("/v1/admin/keys", get(browse::keys)),
        ("/v1/admin/versions", get(browse::versions)),
    ]
}

/// `GET /v1/admin/history?since_ms=&step_ms=`: the load of the cluster in the last hour.
async fn history(State(handle): State<Handle>, Extension(caller): CallerExtension, uri: Uri) -> Response {
    let answer = async {
        let mut params = Params::parse(query(&uri), &["since_ms", "step_ms"])?;
        let since_ms = params.number("since_ms")?.unwrap_or(0);
        let step_ms = params.number("step_ms")?.unwrap_or(0);
        let request = request(caller, HistoryRequest { since_ms, step_ms });
        Admin::history(&AdminService::new(handle), request).await.map_err(Refusal::from)
    };
    respond("HistoryResponse", answer.await)
}

/// `GET /v1/admin/ring?keyspace=&key=`: all partitions, or the partition of one key.
async fn ring(State(handle): State<Handle>, Extension(caller): CallerExtension, uri: Uri) -> Response {
    let answer = async {
        let key = ring_key(&uri)?;
        let answer = Admin::ring(&AdminService::new(handle), request(caller, RingRequest { key })).await;
        answer.map_err(Refusal::from)
    };
    respond("RingResponse", answer.await)
}

fn ring_key(uri: &Uri) -> Result<Option<Key>, Fault> {
    let mut params = Params::parse(query(uri), &["keyspace", "key"])?;
    match (params.take("keyspace"), params.take("key")) {
        (None, None) => Ok(None),
        (Some(_), None) => Err(Fault::invalid("keyspace needs key; add it, or leave both out for all partitions")),
        (Some(name), _) if name.is_empty() => Err(Fault::invalid("keyspace is empty; name one, or leave it out")),
        (name, Some(partition_key)) => {
            let keyspace = String::from_utf8_lossy(&name.unwrap_or_default()).into_owned();
            Ok(Some(Key { keyspace, partition_key, ..Key::default() }))
        }
    }
}
