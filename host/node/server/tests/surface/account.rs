//! Tests that users can change their own password and API tokens, and nothing else.

use super::access::{Guarded, root};
use super::fake::until;
use super::http::{Page, ask_with};
use mks_proto::v1::UserSettings;
use mks_proto::v1::change_access_request::Change;
use serde_json::{Value, json};

async fn send(guarded: &Guarded, token: &str, request: &str, body: Value) -> Page {
    let ((method, path), header) = (request.split_once(' ').unwrap(), format!("authorization: Bearer {token}\r\n"));
    ask_with(&guarded.node, method, path, &header, body.to_string().as_bytes()).await
}

async fn log_in(guarded: &Guarded, password: &str) -> Option<String> {
    let page = send(guarded, "", "POST /v1/login", json!({ "user": "ada", "password": password })).await;
    page.json()["token"].as_str().map(str::to_owned)
}

/// Starts a node with the user "ada". Returns her API token and her login.
async fn with_ada() -> (Guarded, String, String) {
    let guarded = Guarded::start().await;
    let token = guarded.user("ada", "read:default").await;
    let password = UserSettings { name: "ada".into(), password: Some("the old one".into()), ..UserSettings::default() };
    guarded.change(Change::AlterUser(password)).await;
    let login = log_in(&guarded, "the old one").await.unwrap();
    (guarded, token, login)
}

#[tokio::test]
async fn a_new_password_needs_the_old_one_and_ends_logins() {
    let (guarded, token, login) = with_ada().await;
    let change = async |old, new| {
        send(&guarded, &login, "POST /v1/account/password", json!({ "old_password": old, "new_password": new })).await
    };
    assert_eq!(change("a wrong one", "the new one").await.error(), (403, "FORBIDDEN".into()));
    assert_eq!(change("the old one", "").await.error(), (400, "INVALID".into()));
    assert_eq!(change("the old one", "the new one").await.status, 200);
    assert_eq!(send(&guarded, &login, "GET /v1/account", Value::Null).await.status, 401);
    assert_eq!(send(&guarded, &token, "GET /v1/account", Value::Null).await.json()["user"]["name"], "ada");
    assert!(log_in(&guarded, "the old one").await.is_none() && log_in(&guarded, "the new one").await.is_some());
    let is_audited = |line: &str| line.contains("/v1/account/password") && line.contains("new password");
    until("the audit line", || guarded.audit_log().lines().any(is_audited)).await;
    assert!(!guarded.audit_log().contains(" one"), "the audit log has no password");
}

#[tokio::test]
async fn a_logout_ends_only_its_own_login() {
    let (guarded, token, login) = with_ada().await;
    guarded.node.log.edit(|state| state.level = mks_logic::cluster::LOGOUT_LEVEL);
    let other = log_in(&guarded, "the old one").await.unwrap();
    let status = async |token: &str, request| send(&guarded, token, request, Value::Null).await.status;
    assert_eq!([status(&token, "POST /v1/logout").await, status(&login, "POST /v1/logout").await], [400, 200]);
    for (token, expected) in [(login, 401), (other, 200), (token, 200)] {
        assert_eq!(status(&token, "GET /v1/account").await, expected);
    }
}

#[tokio::test]
async fn users_create_list_and_revoke_only_their_own_tokens() {
    let (guarded, token, login) = with_ada().await;
    let of_grace = guarded.user("grace", "write:default").await;
    let create = async |token: &str| {
        send(&guarded, token, "POST /v1/account/tokens", json!({ "lifetime_ms": 3_600_000, "roles": ["admin"] })).await
    };
    assert_eq!(create(&token).await.error(), (403, "FORBIDDEN".into()), "a token creates no tokens");
    assert_eq!(create(&root()).await.error(), (400, "INVALID".into()), "the cluster key has no account");
    let made = create(&login).await.json();
    let (new, id) = (made["token"].as_str().unwrap(), made["token_id"].as_str().unwrap());
    let tokens = send(&guarded, new, "GET /v1/account", Value::Null).await.json()["tokens"].take();
    let grants: Vec<_> = tokens.as_array().unwrap().iter().map(|token| &token["grants"]).collect();
    assert_eq!(grants, [&json!(["read:default"]); 2], "the role of a token adds no right");
    let revoke =
        async |token: &str| send(&guarded, token, &format!("DELETE /v1/account/tokens/{id}"), Value::Null).await;
    assert_eq!([revoke(&of_grace).await.status, revoke(&token).await.status], [400, 403]);
    assert_eq!(revoke(&login).await.status, 200);
    assert_eq!(send(&guarded, new, "GET /v1/account", Value::Null).await.status, 401);
}

#[tokio::test]
async fn a_login_has_at_most_8_kib() {
    let body = json!({ "user": "ada", "password": "x".repeat(8 << 10) });
    assert_eq!(send(&Guarded::start().await, "", "POST /v1/login", body).await.status, 413);
}
