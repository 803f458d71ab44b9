//! The HTTP handlers for a user's own account: the login, the password and API tokens.

use super::calls::{audited, request, respond};
use super::screen::NoParams;
use crate::answer::Refusal;
use crate::body::read_text;
use crate::{CallerExtension, origin};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::routing::{MethodRouter, delete, get, post};
use mks_admin::AccessService;
use mks_format::fault::Fault;
use mks_format::input::{self, WholeNumber};
use mks_proto::v1::access_server::Access;
use mks_proto::v1::{AccountRequest, ChangePasswordRequest, CreateTokenRequest, LogoutRequest, RevokeTokenRequest};
use mks_runtime::service::handle::Handle;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// The size limit of a login, which clients send without a credential.
const LOGIN_BYTES_MAX: usize = 8 << 10;
/// The size limit of a change of an account, which may have two passwords.
const CHANGE_BYTES_MAX: usize = 2 * LOGIN_BYTES_MAX;

pub(crate) fn routes() -> [(&'static str, MethodRouter<Handle>); 6] {
    [
        ("/v1/login", post(login)),
        ("/v1/logout", post(logout)),
        ("/v1/account", get(account)),
        ("/v1/account/password", post(change_password)),
        ("/v1/account/tokens", post(create_token)),
        ("/v1/account/tokens/{id}", delete(revoke_token)),
    ]
}

/// `POST /v1/login`: exchanges a password for a token.
async fn login(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    _: NoParams,
    headers: HeaderMap,
    body: Body,
) -> Response {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Login {
        user: String,
        password: String,
    }
    let answer = async {
        let form = r#"{"user": "NAME", "password": "PASSWORD"}"#;
        let Login { user, password } = read_json(&handle, &headers, body, LOGIN_BYTES_MAX, form).await?;
        Ok(respond("LoginResponse", caller.log_in(user, &password).await.map(tonic::Response::new)))
    };
    answer.await.unwrap_or_else(|refusal: Refusal| refusal.counted(&handle))
}

/// `POST /v1/logout`
async fn logout(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    _: NoParams,
    headers: HeaderMap,
) -> Response {
    audited(&caller, "ChangeAccessResponse", async {
        origin::check(&headers, &handle.http_origins)?;
        Ok(AccessService::new(handle).logout(request(Arc::clone(&caller), LogoutRequest {})).await?)
    })
    .await
}

/// `GET /v1/account`
async fn account(State(handle): State<Handle>, Extension(caller): CallerExtension) -> Response {
    respond("AccountResponse", AccessService::new(handle).account(request(caller, AccountRequest {})).await)
}

/// `POST /v1/account/password`
async fn change_password(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    _: NoParams,
    headers: HeaderMap,
    body: Body,
) -> Response {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Passwords {
        old_password: String,
        new_password: String,
    }
    audited(&caller, "ChangeAccessResponse", async {
        let form = r#"{"old_password": "OLD", "new_password": "NEW"}"#;
        let Passwords { old_password, new_password } =
            read_json(&handle, &headers, body, CHANGE_BYTES_MAX, form).await?;
        let request = request(Arc::clone(&caller), ChangePasswordRequest { old_password, new_password });
        Ok(AccessService::new(handle).change_password(request).await?)
    })
    .await
}

/// `POST /v1/account/tokens`
async fn create_token(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    _: NoParams,
    headers: HeaderMap,
    body: Body,
) -> Response {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Settings {
        lifetime_ms: WholeNumber,
        #[serde(default)]
        roles: Vec<String>,
    }
    audited(&caller, "ChangeAccessResponse", async {
        let form = r#"{"lifetime_ms": 86400000}, with an optional list "roles""#;
        let Settings { lifetime_ms: WholeNumber(lifetime_ms), roles } =
            read_json(&handle, &headers, body, CHANGE_BYTES_MAX, form).await?;
        let request = request(Arc::clone(&caller), CreateTokenRequest { roles, lifetime_ms });
        Ok(AccessService::new(handle).create_token(request).await?)
    })
    .await
}

/// `DELETE /v1/account/tokens/{id}`
async fn revoke_token(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    _: NoParams,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    audited(&caller, "ChangeAccessResponse", async {
        origin::check(&headers, &handle.http_origins)?;
        let id = uri.path().rsplit('/').next().unwrap_or_default().to_owned();
        Ok(AccessService::new(handle).revoke_token(request(Arc::clone(&caller), RevokeTokenRequest { id })).await?)
    })
    .await
}

/// Reads a body with a JSON object. `form` is an example of that object.
async fn read_json<T: DeserializeOwned>(
    handle: &Handle,
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    form: &str,
) -> Result<T, Refusal> {
    origin::check(headers, &handle.http_origins)?;
    let body = read_text(handle, headers, body, bytes_max).await?;
    // Discard the JSON parser's error message, which could quote a password.
    let object = str::from_utf8(&body).ok().and_then(|text| input::object(text.trim_start_matches('\u{feff}')).ok());
    Ok(object.ok_or_else(|| Fault::invalid(format!("the body must be like {form}")))?)
}
