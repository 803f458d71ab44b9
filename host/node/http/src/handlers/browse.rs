//! The dashboard's views of data: a list of keys, and the versions of one key on each of its owners.

mod reader;
mod search;
mod versions;

use super::keys::{NO_SNIFFING, query};
use crate::CallerExtension;
use crate::answer::Refusal;
use crate::params::Params;
use axum::Extension;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use mks_format::fault::Fault;
use mks_format::items::token_text;
use mks_logic::protocol::operation::Operation;
use mks_os::clock::wall_ms;
use mks_proto::v1::{Key, RangeRequest, ScanRequest};
use mks_runtime::net::Unread;
use mks_runtime::security::Caller;
use mks_runtime::service::convert::check;
use mks_runtime::service::handle::Handle;
use mks_runtime::service::stream::scan;
use reader::Reader;
use search::{Search, Wanted};
use serde_json::{Value, json};
use versions::Comparison;

/// The number of sort keys that one request reads from each owner.
const SORT_KEYS_MAX: u32 = 25;

/// `GET /v1/admin/keys?keyspace=&prefix=&siblings=&next=`
pub(super) async fn keys(State(handle): State<Handle>, Extension(caller): CallerExtension, uri: Uri) -> Response {
    let answer = async {
        let mut params = Params::parse(query(&uri), &["keyspace", "prefix", "siblings", "next"])?;
        let prefix = params.take("prefix").unwrap_or_default();
        let wanted = Wanted { prefix: prefix.clone(), siblings: params.flag("siblings")? };
        let request =
            ScanRequest { keyspace: keyspace(&mut params)?, prefix, next: params.token("next")?, ..Default::default() };
        let plan = check(&handle, &caller, |checker| checker.scan(request))?;
        let Operation::List(listing) = &plan.request.operation else { return Err(Fault::wrong_answer()) };
        let _slot = scan::enter(&handle, plan.keyspace)?;
        let reader = Reader::new(&handle, plan.keyspace)?;
        let mut search = Search::new(&reader, wanted);
        let rest = search.run(listing).await?;
        let next = handle.signer(&plan.request).next_page_token(rest.as_ref().map(|span| &span.start));
        Ok(json!({
            "keys": search.keys,
            "next": token_text(&next),
            "now_ms": wall_ms(),
            "partitions": plan.partitions.end,
            "partitions_done": rest.map_or(plan.partitions.end, |span| span.partition.0.into()),
            "partitions_missing": search.partitions_missing,
        }))
    };
    respond(&handle, &caller, answer.await)
}

/// `GET /v1/admin/versions?keyspace=&key=&prefix=&next=`
pub(super) async fn versions(State(handle): State<Handle>, Extension(caller): CallerExtension, uri: Uri) -> Response {
    let answer = async {
        let mut params = Params::parse(query(&uri), &["keyspace", "key", "prefix", "next"])?;
        let partition_key = params.take("key").unwrap_or_default();
        let request = RangeRequest {
            key: Some(Key { keyspace: keyspace(&mut params)?, partition_key, ..Key::default() }),
            prefix: params.take("prefix").unwrap_or_default(),
            next: params.token("next")?,
            limit: Some(SORT_KEYS_MAX),
            ..RangeRequest::default()
        };
        let request = check(&handle, &caller, |checker| checker.range(request))?;
        let Operation::List(listing) = &request.operation else { return Err(Fault::wrong_answer()) };
        // The slots bound the memory of the owners' pages.
        let _slot = scan::enter(&handle, listing.span.keyspace)?;
        let reader = Reader::new(&handle, listing.span.keyspace)?;
        let Comparison { owners, items, rest } = versions::compare(&reader, listing).await?;
        let next = token_text(&handle.signer(&request).next_page_token(rest.as_ref()));
        Ok(json!({
            "partition": listing.span.partition.0,
            "causal": reader.policy.kind.is_causal(),
            "owners": owners,
            "items": items,
            "next": next,
        }))
    };
    respond(&handle, &caller, answer.await)
}

fn keyspace(params: &mut Params) -> Result<String, Fault> {
    match params.take("keyspace") {
        Some(name) if name.is_empty() => Err(Fault::invalid("keyspace is empty; name one, or leave it out")),
        name => Ok(String::from_utf8_lossy(&name.unwrap_or_default()).into_owned()),
    }
}

fn respond(handle: &Handle, caller: &Caller, answer: Result<Value, Fault>) -> Response {
    let response = answer.and_then(|answer| {
        let body = answer.to_string();
        caller.charge_bytes(|| body.len());
        Unread::new(handle.buffer_budget.clone()).check_fits(body.len())?;
        Ok(([(CONTENT_TYPE, HeaderValue::from_static("application/json")), NO_SNIFFING], body).into_response())
    });
    response.unwrap_or_else(|fault| Refusal::from(fault).counted(handle))
}
