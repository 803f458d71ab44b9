//! The HTTP handlers that create and drop a keyspace.

use super::calls::{audited, request};
use super::keys::query;
use super::screen::NoParams;
use crate::body::read_text;
use crate::params::Params;
use crate::{CallerExtension, origin};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use mks_admin::AdminService;
use mks_format::fault::Fault;
use mks_format::input::{self, WholeNumber};
use mks_proto::v1::admin_server::Admin as _;
use mks_proto::v1::{CreateKeyspaceRequest, Deletes, DropKeyspaceRequest, Durability, KeyspaceDefinition};
use mks_runtime::service::handle::Handle;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use std::sync::Arc;

/// This is not the parent of the routes of keys. So a DELETE with a missing part of its path can't drop a keyspace.
pub(crate) const ROUTE: &str = "/v1/admin/keyspaces/{keyspace}";
const SETTINGS_BYTES_MAX: usize = 4 << 10;

/// The body that creates a keyspace. It may be a definition from the list of keyspaces.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct Settings {
    name: Option<String>,
    n: Option<u32>,
    regions: Option<u32>,
    r: Option<u32>,
    w: Option<u32>,
    durability: Option<String>,
    ttl_ms: Option<Milliseconds>,
    resolver: Option<String>,
    data_type: Option<String>,
    causal: Option<bool>,
    linearizable: Option<bool>,
    validator: Option<String>,
    deletes: Option<String>,
}

/// Protobuf's JSON mapping writes 64-bit numbers as strings.
#[derive(Deserialize)]
#[serde(untagged, expecting = "ttl_ms must be a whole number of milliseconds")]
enum Milliseconds {
    Number(WholeNumber),
    Text(String),
}

/// `PUT /v1/admin/keyspaces/{keyspace}?if_not_exists=`. The optional body has the [`Settings`].
pub(crate) async fn create(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    audited(&caller, "KeyspaceResponse", async {
        origin::check(&headers, &handle.http_origins)?;
        let if_not_exists = Params::parse(query(&uri), &["if_not_exists"])?.flag("if_not_exists")?;
        let body = read_text(&handle, &headers, body, SETTINGS_BYTES_MAX).await?;
        let keyspace = definition(name_of(&uri), &body).map_err(|problem| {
            let form = r#"{"data_type": "pn-counter", "linearizable": true}"#;
            Fault::invalid(format!("the settings can't be read: {problem}. Nothing was created; send JSON like {form}"))
        })?;
        let message = CreateKeyspaceRequest { keyspace: Some(keyspace), if_not_exists };
        Ok(AdminService::new(handle).create_keyspace(request(Arc::clone(&caller), message)).await?)
    })
    .await
}

/// `DELETE /v1/admin/keyspaces/{keyspace}`
pub(crate) async fn drop_keyspace(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    _: NoParams,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    audited(&caller, "KeyspaceResponse", async {
        origin::check(&headers, &handle.http_origins)?;
        let message = DropKeyspaceRequest { keyspace: name_of(&uri), planned_in: None };
        Ok(AdminService::new(handle).drop_keyspace(request(Arc::clone(&caller), message)).await?)
    })
    .await
}

fn name_of(uri: &Uri) -> String {
    percent_decode_str(uri.path().rsplit('/').next().unwrap_or_default()).decode_utf8_lossy().into_owned()
}

fn definition(name: String, body: &[u8]) -> Result<KeyspaceDefinition, String> {
    let text = str::from_utf8(body).map_err(|_| "they are not UTF-8")?.trim_start_matches('\u{feff}').trim();
    let settings = if text.is_empty() { Settings::default() } else { input::object(text)? };
    let Settings { name: named, n, r, w, regions, durability, ttl_ms, .. } = settings;
    let Settings { resolver, data_type, causal, linearizable, validator, deletes, .. } = settings;
    if let Some(other) = named.filter(|named| *named != name) {
        return Err(format!("they have the name {other:?}, but the path has {name:?}"));
    }
    let durability = match durability.as_deref() {
        None => Durability::Unspecified,
        Some("os" | "DURABILITY_OS") => Durability::Os,
        Some("sync" | "DURABILITY_SYNC") => Durability::Sync,
        Some(other) => return Err(format!("durability is {other:?}, but must be os or sync")),
    }
    .into();
    let deletes = match deletes.as_deref() {
        None | Some("DELETES_UNSPECIFIED") => Deletes::Unspecified,
        Some("erase" | "DELETES_ERASE") => Deletes::Erase,
        Some("resolve" | "DELETES_RESOLVE") => Deletes::Resolve,
        Some(other) => return Err(format!("deletes is {other:?}, but must be erase or resolve")),
    }
    .into();
    let ttl_ms = match ttl_ms {
        None => None,
        Some(Milliseconds::Number(WholeNumber(ms))) => Some(ms),
        Some(Milliseconds::Text(text)) => {
            Some(text.parse().map_err(|_| format!("ttl_ms is {text:?}, but must be a whole number of milliseconds"))?)
        }
    };
    Ok(KeyspaceDefinition {
        name,
        n,
        r,
        w,
        durability,
        ttl_ms,
        resolver,
        causal,
        data_type,
        linearizable,
        validator,
        regions,
        deletes,
    })
}
