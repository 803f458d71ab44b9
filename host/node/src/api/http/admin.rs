//! The read-only calls of `mks.v1.Admin` in protobuf's JSON mapping, and the dashboard's login.

use super::answer::Refusal;
use super::keys::{query, read_body};
use super::params::Params;
use super::{Called, origin};
use crate::api::grpc::AdminService;
use crate::format::fault::{Fault, Reason};
use crate::security::Caller;
use crate::service::handle::Handle;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Json};
use mks_proto::v1::admin_server::Admin;
use mks_proto::v1::{HistoryRequest, Key, RingRequest};
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde::Deserialize;
use serde_json::Value;
use std::sync::{Arc, LazyLock};

const LOGIN_BYTES_MAX: usize = 8 << 10;

static CONTRACTS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(mks_proto::FILE_DESCRIPTOR_SET).expect("the build has compiled them"));

pub(super) fn routes() -> [(&'static str, MethodRouter<Handle>); 14] {
    /// Builds the HTTP GET handler for an `Admin` gRPC method that is called with an empty request.
    macro_rules! call {
        ($method:ident, $response:literal) => {
            get(async |State(handle): State<Handle>, Extension(caller): Called| {
                let answer = Admin::$method(&AdminService::new(handle), request(caller, Default::default())).await;
                respond($response, answer.map(tonic::Response::into_inner).map_err(fault_of))
            })
        };
    }
    [
        ("/v1/admin/status", call!(status, "StatusResponse")),
        ("/v1/admin/diagnosis", call!(diagnose, "DiagnoseResponse")),
        ("/v1/admin/members", call!(members, "MembersResponse")),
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
        ("/v1/login", post(login)),
    ]
}

/// `GET /v1/admin/history?since_ms=&step_ms=`: the load of the cluster in the last hour.
async fn history(State(handle): State<Handle>, Extension(caller): Called, uri: Uri) -> Response {
    let answer = async {
        let mut params = Params::parse(query(&uri), &["since_ms", "step_ms"])?;
        let (since_ms, step_ms) = (params.number("since_ms")?.unwrap_or(0), params.number("step_ms")?.unwrap_or(0));
        let request = request(caller, HistoryRequest { since_ms, step_ms });
        Admin::history(&AdminService::new(handle), request).await.map(tonic::Response::into_inner).map_err(fault_of)
    };
    respond("HistoryResponse", answer.await)
}

/// `GET /v1/admin/ring?keyspace=&key=`: all partitions, or the partition of one key.
async fn ring(State(handle): State<Handle>, Extension(caller): Called, uri: Uri) -> Response {
    let answer = async {
        let mut params = Params::parse(query(&uri), &["keyspace", "key"])?;
        let keyspace = String::from_utf8_lossy(&params.take("keyspace").unwrap_or_default()).into_owned();
        let key = params.take("key").map(|partition_key| Key { keyspace, partition_key, ..Key::default() });
        let answer = Admin::ring(&AdminService::new(handle), request(caller, RingRequest { key })).await;
        answer.map(tonic::Response::into_inner).map_err(fault_of)
    };
    respond("RingResponse", answer.await)
}

#[derive(Deserialize)]
struct Login {
    user: String,
    password: String,
}

/// `POST /v1/login`: exchanges a password for a token.
async fn login(State(handle): State<Handle>, Extension(caller): Called, headers: HeaderMap, body: Body) -> Response {
    let answer = async {
        origin::check(&headers, &handle.http_origins)?;
        let body = read_body(&handle, body, LOGIN_BYTES_MAX).await?;
        // Discard the JSON parser's error message, which could quote the password.
        let malformed = |_| Fault::invalid(r#"the body must be like {"user": "NAME", "password": "PASSWORD"}"#);
        let Login { user, password } = serde_json::from_slice(&body).map_err(malformed)?;
        Ok(respond("LoginResponse", caller.log_in(user, &password).await))
    };
    answer.await.unwrap_or_else(|refusal: Refusal| refusal.counted(&handle))
}

fn request<M>(caller: Arc<Caller>, message: M) -> tonic::Request<M> {
    let mut request = tonic::Request::new(message);
    request.extensions_mut().insert(caller);
    request
}

fn fault_of(status: tonic::Status) -> Fault {
    let word = mks_proto::detail_of(&status).map(|detail| detail.reason).unwrap_or_default();
    let reason = Reason::ALL.iter().find(|reason| reason.word() == word).copied();
    Fault::new(reason.unwrap_or(Reason::Internal), status.message())
}

fn respond(name: &str, answer: Result<impl prost::Message, Fault>) -> Response {
    match answer.and_then(|message| json(name, &message.encode_to_vec()).ok_or_else(Fault::wrong_answer)) {
        Ok(json) => ([(CACHE_CONTROL, "no-store")], Json(json)).into_response(),
        Err(fault) => Refusal::from(fault).into_response(),
    }
}

fn json(name: &str, encoded: &[u8]) -> Option<Value> {
    let message = DynamicMessage::decode(CONTRACTS.get_message_by_name(&format!("mks.v1.{name}"))?, encoded).ok()?;
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    message.serialize_with_options(serde_json::value::Serializer, &options).ok()
}
