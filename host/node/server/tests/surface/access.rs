//! Tests access control: credentials, revocation, rate limits, the audit log, and the trial mode in which rights are
//! not yet enforced.

use super::fake::{CLUSTER_KEY, FakeNode, key, security, until};
use super::http::{ask, ask_with};
use super::session::{Client, get, put};
use mks_logic::model::id::NodeId;
use mks_proto::v1::access_client::AccessClient;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::{
    AccessMode, BatchItem, BatchRequest, ChangeAccessRequest, Key, ListAccessRequest, ListKeyspacesRequest,
    LoginRequest, RoleGrants, StatusRequest, TokenSettings, UserSettings,
};
use mks_runtime::security::bearer::Signer;
use mks_runtime::security::settings::{Audit, Settings};
use serde_json::Value;
use tempfile::TempDir;
use tonic::{Request, Status};

/// Wraps a message in a request with a bearer token. An empty token sends no credential.
pub(crate) fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    request
}

pub(crate) fn reason(status: &Status) -> String {
    mks_proto::detail_of(status).map(|detail| detail.reason).unwrap_or_default()
}

pub(crate) fn root() -> String {
    Signer::new(&CLUSTER_KEY.into()).root(u64::MAX)
}

fn named(name: &str) -> UserSettings {
    UserSettings { name: name.into(), ..UserSettings::default() }
}

fn role(role: &str, grants: &str) -> RoleGrants {
    RoleGrants { role: role.into(), grants: grants.split(' ').map(Into::into).collect() }
}

/// A fake node that enforces access control, and records accesses to the keyspace `default` in its audit log.
pub(crate) struct Guarded {
    pub node: FakeNode,
    home: TempDir,
}

impl Guarded {
    pub(crate) async fn start() -> Self {
        let (home, audit) = (tempfile::tempdir().unwrap(), Audit { data: vec!["def*".into()], ..Audit::default() });
        let settings = Settings { data_dir: home.path().into(), audit, ..Settings::default() };
        let guarded = Self { node: FakeNode::start_with(|handle| handle.security = security(settings)).await, home };
        guarded.change(Change::Mode(AccessMode::On.into())).await;
        guarded
    }

    async fn change_as(&self, token: &str, change: Change) -> Result<String, Status> {
        let request = with_token(token, ChangeAccessRequest { change: Some(change) });
        Ok(AccessClient::new(self.node.channel().await).change(request).await?.into_inner().token)
    }

    pub(crate) async fn change(&self, change: Change) -> String {
        self.change_as(&root(), change).await.unwrap()
    }

    /// Adds a user with a role of the same name, and returns its API token.
    pub(crate) async fn user(&self, name: &str, grants: &str) -> String {
        if name != "admin" {
            self.change(Change::Grant(role(name, grants))).await;
        }
        self.change(Change::AddUser(UserSettings { add_roles: vec![name.into()], ..named(name) })).await;
        self.change(Change::CreateToken(TokenSettings { user: name.into(), roles: vec![], lifetime_ms: 1 << 30 })).await
    }

    /// Returns the lines that the node has written to its audit log so far.
    pub(crate) fn audit_log(&self) -> String {
        std::fs::read_to_string(self.home.path().join("audit.jsonl")).unwrap_or_default()
    }

    async fn http(&self, authorization: &str, method: &str, body: &[u8]) -> u16 {
        let header = format!("authorization: {authorization}\r\n");
        ask_with(&self.node, method, "/v1/keyspaces/default/keys/secret-key", &header, body).await.status
    }
}

#[tokio::test]
async fn each_kind_of_revocation_counts_from_the_next_operation_of_an_open_session() {
    let guarded = Guarded::start().await;
    for name in ["grant", "role", "token", "disabled", "removed"] {
        let token = guarded.user(name, "write:default").await;
        let mut session = Client::with_token(&guarded.node, &token).await;
        assert_eq!(session.ask(put("k", "v")).await, "written");
        let (change, expected) = match name {
            "grant" => (Change::Revoke(role(name, "write:default")), "FORBIDDEN"),
            "role" => (Change::RemoveRole(name.into()), "FORBIDDEN"),
            "token" => (Change::RevokeToken(token), "UNAUTHENTICATED"),
            "disabled" => (Change::AlterUser(UserSettings { disabled: Some(true), ..named(name) }), "UNAUTHENTICATED"),
            _ => (Change::RemoveUser(name.into()), "UNAUTHENTICATED"),
        };
        guarded.change(change).await;
        assert_eq!(session.ask(put("k", "v")).await, expected, "{name}");
    }
}

#[tokio::test]
async fn a_user_learns_nothing_about_other_keyspaces_and_a_batch_is_refused_whole() {
    let guarded = Guarded::start().await;
    let token = guarded.user("ada", "write:default").await;
    let mut session = Client::with_token(&guarded.node, &token).await;
    for other in ["carts", "no-such-keyspace"] {
        let item = |keyspace: &str| BatchItem {
            key: key("k").map(|key| Key { keyspace: keyspace.into(), ..key }),
            ..BatchItem::default()
        };
        let batch = BatchRequest { items: vec![item(""), item(other)], options: None };
        assert_eq!(session.ask(Operation::Batch(batch)).await, "FORBIDDEN");
    }
    assert!(guarded.node.seen().is_empty());
    let mut admin = guarded.node.admin().await;
    let listed = admin.list_keyspaces(with_token(&token, ListKeyspacesRequest {})).await.unwrap().into_inner();
    assert_eq!(listed.keyspaces.len(), 1);
    let status = admin.status(with_token(&token, StatusRequest {})).await.unwrap().into_inner();
    assert!(status.ready && status.store.is_none() && status.warnings.len() == 1, "{status:?}");
}

#[tokio::test]
async fn a_new_password_ends_logins_and_wrong_or_expired_tokens_fail() {
    const BASIC: &str = "Basic YWRhOmZpcnN0Om9uZQ==";
    let guarded = Guarded::start().await;
    let api_token = guarded.user("ada", "write:default").await;
    let password = |password: &str| Change::AlterUser(UserSettings { password: Some(password.into()), ..named("ada") });
    guarded.change(password("first:one")).await;
    let login = LoginRequest { user: "ada".into(), password: "first:one".into() };
    let token = AccessClient::new(guarded.node.channel().await).login(login).await.unwrap().into_inner().token;
    let status = async |authorization: &str| guarded.http(authorization, "PUT", b"v").await;
    assert_eq!([status(BASIC).await, status(&format!("bearer  {token}")).await], [200; 2]);
    guarded.change(password("second one")).await;
    assert_eq!([status(BASIC).await, status(&format!("Bearer {token}")).await], [401; 2]);
    assert_eq!(
        [status(&format!("Bearer {api_token}")).await, status(&format!("Bearer {api_token}x")).await],
        [200, 401]
    );
    guarded.node.log.edit(|state| state.access.tokens.values_mut().for_each(|token| token.expires_ms = 1));
    assert_eq!(status(&format!("Bearer {api_token}")).await, 401);
    let behind = guarded.change_as(&Signer::new(&CLUSTER_KEY.into()).root(1), password("")).await.unwrap_err();
    assert!(behind.message().contains("correct the clocks"), "{behind}");
}

#[tokio::test]
async fn without_enforcement_all_clients_are_served_but_none_can_add_a_user() {
    let guarded = Guarded::start().await;
    let mut session = None;
    for mode in [AccessMode::Off, AccessMode::Trial] {
        guarded.change(Change::Mode(mode.into())).await;
        assert_eq!(guarded.http("Negotiate of-a-proxy", "PUT", b"v").await, 200);
        assert_eq!(reason(&guarded.change_as("", Change::AddUser(named("eve"))).await.unwrap_err()), "UNAUTHENTICATED");
        session = Some(Client::with_token(&guarded.node, "").await);
    }
    let listed = AccessClient::new(guarded.node.channel().await).list(with_token(&root(), ListAccessRequest {})).await;
    let found = listed.unwrap().into_inner().would_refuse;
    let found: Vec<_> = found.iter().map(|one| (&*one.address, &*one.method, &*one.keyspace, one.count)).collect();
    assert_eq!(found, [("127.0.0.1", "put", "default", 1)]);
    guarded.change(Change::Mode(AccessMode::On.into())).await;
    assert_eq!(session.unwrap().ask(get("k")).await, "UNAUTHENTICATED");
}

#[tokio::test]
async fn a_joining_node_serves_no_data_from_an_old_state_of_the_log() {
    let node = FakeNode::start().await;
    node.log.edit(|state| drop(state.members.remove(&NodeId(1))));
    assert_eq!(ask(&node, "GET", "/get?key=k").await.error(), (503, "NOT_ADMITTED".into()));
}

#[tokio::test]
async fn users_wait_until_all_members_are_upgraded() {
    let guarded = Guarded::start().await;
    guarded.node.log.edit(|state| state.level = 0);
    let refused = guarded.change_as(&root(), Change::AddUser(named("ada"))).await.unwrap_err();
    assert!(reason(&refused) == "NOT_UPGRADED" && refused.message().contains("reconnect n3,"), "{refused}");
}

#[tokio::test]
async fn written_bytes_read_bytes_and_batch_items_count_towards_one_users_limit() {
    let (guarded, large) = (Guarded::start().await, vec![b'v'; 100_000]);
    let items = vec![BatchItem { key: key("other"), ..BatchItem::default() }; 500];
    let batch = Operation::Batch(BatchRequest { items, options: None });
    for (name, operations, bytes, costly) in
        [("a", 0, 100, put("k", large)), ("b", 0, 100, get("k")), ("c", 1, 0, batch)]
    {
        let token = guarded.user(name, "read:* write:*").await;
        let (operations_per_second, bytes_per_second) = (Some(operations), Some(bytes));
        guarded
            .change(Change::AlterUser(UserSettings { operations_per_second, bytes_per_second, ..named(name) }))
            .await;
        let mut session = Client::with_token(&guarded.node, &token).await;
        assert_ne!(session.ask(costly).await, "RATE_LIMITED", "{name}");
        assert_eq!(session.ask(get("k")).await, "RATE_LIMITED", "{name}");
        assert_eq!(guarded.http(&format!("Bearer {token}"), "GET", b"").await, 429, "{name}");
    }
}

#[tokio::test]
async fn the_audit_log_has_each_event_once_and_no_key_value_or_secret() {
    let guarded = Guarded::start().await;
    let token = guarded.user("ada", "write:default").await;
    guarded.change(Change::AlterUser(UserSettings { password: Some("secret-password".into()), ..named("ada") })).await;
    assert_eq!(guarded.http(&format!("Bearer {token}"), "PUT", b"secret-value").await, 200);
    assert_eq!(guarded.http(&format!("Bearer {token}"), "GET", b"").await, 403);
    let log = || guarded.audit_log();
    until("the last line is written", || log().ends_with("\"FORBIDDEN\"}\n")).await;
    let log = log();
    assert!(["secret", "argon2", &token[22..]].iter().all(|secret| !log.contains(secret)), "{log}");
    let short = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        let fields = ["event", "user", "operation", "outcome", "detail"].iter().filter_map(|name| line[name].as_str());
        fields.collect::<Vec<_>>().join(" ")
    };
    let lines: Vec<_> = log.lines().map(short).collect();
    let altered = "change root OK user ada was altered; new password";
    let expected = [altered, "login ada OK", "data ada put OK", "login ada OK", "refused ada get FORBIDDEN"];
    assert_eq!(lines[lines.len() - 5..], expected);
}

#[tokio::test]
async fn a_wrong_path_is_not_found_for_a_user_and_asks_others_to_log_in() {
    let guarded = Guarded::start().await;
    let header = format!("authorization: Bearer {}\r\n", guarded.user("reader", "read:default").await);
    for (headers, status) in [(&*header, 404), ("", 401)] {
        assert_eq!(ask_with(&guarded.node, "GET", "/v1/keys", headers, b"").await.status, status);
    }
}
