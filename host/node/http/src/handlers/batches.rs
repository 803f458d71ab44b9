//! The HTTP handlers that read or write several keys of one keyspace. A request body is a JSON array, or JSON lines.

use super::keys::{WRITE_PARAMS, answer, call_write, query, session_of, write_options, written_fields};
use crate::answer::{Refusal, with_session};
use crate::body::read_text;
use crate::params::{Params, keyspace_of};
use crate::{CallerExtension, origin};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_format::input;
use mks_format::items::{self, Detail, token_text};
use mks_logic::model::id::KeyspaceId;
use mks_logic::protocol::operation::OperationKind;
use mks_proto::v1::{
    BatchIfRequest, BatchResult, GetManyRequest, GetResponse, GetResult, Item, Key, ReadOptions, batch_result,
    get_result,
};
use mks_runtime::net::Unread;
use mks_runtime::security::Caller;
use mks_runtime::service::convert::{self, check};
use mks_runtime::service::get_many::get_many;
use mks_runtime::service::handle::Handle;
use serde_json::{Value, json};
use std::sync::Arc;

/// How many times larger than the node's limit for a batch its JSON may be. Base64 and escapes need the extra space.
const JSON_GROWTH: usize = 2;

/// `POST /v1/keyspaces/{keyspace}/get?r=&node_confirms=&region=&deadline_ms=`. The body lists the keys.
pub(crate) async fn get(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let found = async {
        let keyspace = keyspace_of(uri.path(), "get")?;
        let mut params = Params::parse(query(&uri), &["r", "node_confirms", "region", "deadline_ms"])?;
        let options = Some(ReadOptions { session: session_of(&headers)?, ..params.read_options()? });
        let id = permitted(&handle, &caller, OperationKind::Get, &keyspace)?;
        let keys =
            read_list(&handle, &headers, body, (OperationKind::Get, id), |text| input::key(text, &keyspace)).await?;
        let got = get_many(&handle, &caller, unread, GetManyRequest { keys: keys.clone(), options }, None).await?;
        let remaining = keys.len() - got.results.len();
        let items: Vec<Value> = keys.into_iter().zip(got.results).map(got_json).collect();
        Ok(with_session(json!({ "items": items, "remaining": remaining }), &got.session))
    };
    answer(&handle, found.await)
}

/// `POST /v1/keyspaces/{keyspace}/batch?ttl_ms=&expires_ms=` and [`WRITE_PARAMS`]. The body lists puts and deletes.
pub(crate) async fn write(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let written = async {
        origin::check(&headers, &handle.http_origins)?;
        let keyspace = keyspace_of(uri.path(), "batch")?;
        let mut params = Params::parse(query(&uri), &[&["ttl_ms", "expires_ms"][..], &WRITE_PARAMS].concat())?;
        let options = Some(write_options(&mut params, &headers)?);
        let id = permitted(&handle, &caller, OperationKind::Put, &keyspace)?;
        let items =
            read_list(&handle, &headers, body, (OperationKind::Batch, id), |text| input::write(text, &keyspace))
                .await?;
        let request = BatchIfRequest { items, options };
        let (reply, signer) = call_write(&handle, &caller, unread, |checker| checker.batch_if(request)).await?;
        let batch = convert::batch(&handle, reply, &signer)?;
        let results: Vec<Value> = batch.results.into_iter().map(result_json).collect();
        let failed = results.iter().filter(|result| result.get("error").is_some()).count();
        Ok(with_session(json!({ "results": results, "failed": failed }), &batch.session))
    };
    answer(&handle, written.await)
}

/// Checks a request before its body is read.
fn permitted(handle: &Handle, caller: &Caller, kind: OperationKind, keyspace: &str) -> Result<KeyspaceId, Fault> {
    check(handle, caller, |checker| checker.preview().keyspace(kind, keyspace).map(|(id, _)| id))
}

/// Reads a body that lists the keys of a get or the items of a batch, and parses each one.
async fn read_list<T>(
    handle: &Handle,
    headers: &HeaderMap,
    body: Body,
    (kind, keyspace): (OperationKind, KeyspaceId),
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Refusal> {
    let body = read_text(handle, headers, body, JSON_GROWTH * handle.limits.batch_bytes_max).await?;
    let (max, what) = (handle.limits.batch_items_max, if kind == OperationKind::Get { "key" } else { "item" });
    let (texts, count) = input::elements(&body, max).map_err(|error| {
        Fault::invalid(format!("the body is neither a JSON array nor JSON lines: {error}. Nothing was done"))
    })?;
    if count > max {
        return Err(Fault::new(
            Reason::TooLarge,
            format!("the body has {count} {what}s, the limit is {max}; split it"),
        )
        .into());
    }
    // Parsing costs far more than a refusal.
    drop(handle.count_keys(kind, keyspace, count).map_err(Fault::from)?);
    let parse = |(position, text)| {
        parse(text).map_err(|reason| Fault::invalid(format!("{what} {position}: {reason}. Nothing was done")).into())
    };
    texts.into_iter().enumerate().map(parse).collect()
}

/// Formats one key of a get like an item of a range. An absent key or an error takes the place of the value.
fn got_json((Key { partition_key, sort_key, .. }, GetResult { result }): (Key, GetResult)) -> Value {
    let item = |record| items::json(&Item { partition_key, sort_key, record, value_bytes: 0 }, Detail::Answer);
    match result {
        Some(get_result::Result::Found(found @ GetResponse { version: Some(_), .. })) => item(Some(found)),
        Some(get_result::Result::Found(GetResponse { context, .. })) => {
            let mut item = item(None);
            item["absent"] = true.into();
            with_context(item, &context)
        }
        Some(get_result::Result::Error(detail)) => {
            let mut item = item(None);
            item["error"] = Refusal::from(detail).json()["error"].take();
            item
        }
        None => Refusal::from(Fault::wrong_answer()).json(),
    }
}

fn result_json(BatchResult { result }: BatchResult) -> Value {
    match result {
        Some(batch_result::Result::Written(written)) => with_context(written_fields(&written), &written.context),
        Some(batch_result::Result::Error(detail)) => Refusal::from(detail).json(),
        None => Refusal::from(Fault::wrong_answer()).json(),
    }
}

fn with_context(mut json: Value, context: &Bytes) -> Value {
    if let Some(text) = token_text(context) {
        json["context"] = text.into();
    }
    json
}
