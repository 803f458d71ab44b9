//! Serves gRPC methods over HTTP. The responses use protobuf's JSON mapping.

use crate::answer::Refusal;
use axum::Json;
use axum::response::{IntoResponse, Response};
use mks_format::fault::Fault;
use mks_runtime::security::Caller;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde_json::Value;
use std::sync::{Arc, LazyLock};

static CONTRACTS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(mks_proto::FILE_DESCRIPTOR_SET).expect("the build has compiled them"));

/// Wraps a message as a gRPC request of `caller`.
pub(super) fn request<M>(caller: Arc<Caller>, message: M) -> tonic::Request<M> {
    let mut request = tonic::Request::new(message);
    request.extensions_mut().insert(caller);
    request
}

/// Responds with the result of a gRPC method, whose message type is `name`.
pub(super) fn respond(
    name: &str,
    answer: Result<tonic::Response<impl prost::Message>, impl Into<Refusal>>,
) -> Response {
    let json = |message: tonic::Response<_>| json(name, message.get_ref()).ok_or_else(|| Fault::wrong_answer().into());
    match answer.map_err(Into::into).and_then(json) {
        Ok(json) => Json(json).into_response(),
        Err(refusal) => refusal.into_response(),
    }
}

/// Runs a change of the cluster, and records its outcome in the audit log. `name` is the message type of its result.
pub(super) async fn audited<M: prost::Message>(
    caller: &Arc<Caller>,
    name: &str,
    change: impl Future<Output = Result<tonic::Response<M>, Refusal>>,
) -> Response {
    let record = caller.change_record();
    let answer = change.await;
    if let Some(mut record) = record {
        answer.as_ref().map_or_else(|refusal| refusal.reason, |_| "OK").clone_into(&mut record.outcome);
    }
    respond(name, answer)
}

fn json(name: &str, message: &impl prost::Message) -> Option<Value> {
    let descriptor = CONTRACTS.get_message_by_name(&format!("mks.v1.{name}"))?;
    let message = DynamicMessage::decode(descriptor, message.encode_to_vec().as_slice()).ok()?;
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    message.serialize_with_options(serde_json::value::Serializer, &options).ok()
}
