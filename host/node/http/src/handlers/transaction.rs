//! The HTTP handler for transactions. A request body is a JSON array, or JSON lines.

use super::keys::{answer, call_write, query, write_options};
use super::typed::check_idempotency_key;
use crate::answer::with_session;
use crate::body::read_text;
use crate::params::Params;
use crate::{CallerExtension, origin};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use mks_format::input::transaction::{JSON_BYTES_MAX, committed_json, parse};
use mks_proto::v1::TransactRequest;
use mks_runtime::net::Unread;
use mks_runtime::service::convert;
use mks_runtime::service::handle::Handle;
use std::sync::Arc;

pub(crate) const ROUTE: &str = "/v1/transaction";

/// `POST /v1/transaction?keyspace=&deadline_ms=&request_id=&retried=`. The body lists the items.
pub(crate) async fn transact(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let committed = async {
        origin::check(&headers, &handle.http_origins)?;
        let mut params = Params::parse(query(&uri), &["keyspace", "deadline_ms", "request_id", "retried"])?;
        let keyspace = params.take("keyspace").map(|name| String::from_utf8_lossy(&name).into_owned());
        let options = write_options(&mut params, &headers)?;
        check_idempotency_key(&headers, &options)?;
        let items = parse(&read_text(&handle, &headers, body, JSON_BYTES_MAX).await?, keyspace.as_deref())?;
        let request = TransactRequest { items, options: Some(options) };
        let (reply, signer) = call_write(&handle, &caller, unread, |checker| checker.transact(request)).await?;
        let response = convert::transacted(&handle, reply, &signer)?;
        Ok(with_session(committed_json(&response.results), &response.session))
    };
    answer(&handle, committed.await)
}
