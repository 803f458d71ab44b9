//! Tests access control on every gRPC method and HTTP route, for five kinds of clients. The methods and routes are
//! taken from the protobuf descriptors and the HTTP router. So a new method fails the test until `TABLE` lists who may
//! call it.

use super::access::{Guarded, reason, with_token};
use super::fake::{FakeNode, key};
use mks_proto::v1::transact_item::Action;
use mks_proto::v1::{
    BatchIfItem, BatchIfRequest, BatchItem, BatchRequest, DeleteIfRequest, DeleteRequest, GetRequest, TransactItem,
    TransactRequest,
};
use mks_runtime::security::{METHODS, Method, ROUTES};
use prost::Message;
use prost_types::FileDescriptorSet;
use std::collections::BTreeSet;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

/// Which clients may call which methods. `SRWOA` stands for stranger (no credentials), reader, writer, operator and
/// admin. For example, `-R--A` allows only the reader and the admin.
const TABLE: &[(&str, &str)] = &[
    ("SRWOA", "Health/Check, Health/Watch, Access/Login, GET /health, GET /ready"),
    ("-RWOA", "Kv/Session, Access/Whoami, ServerReflection/ServerReflectionInfo, GET /openapi.json"),
    ("-RWOA", "Admin/Status, Admin/Members, Admin/Ring, Admin/ListKeyspaces, Admin/Usage, GET /v1/admin/usage"),
    ("-R--A", "Kv/Get, Kv/View, Kv/Range, Kv/Scan, Kv/Watch"),
    ("-R--A", "GET /get, GET /keys/k, GET /range/k, GET /scan, GET /watch, GET /v1/admin/keys, GET /v1/admin/versions"),
    ("-R--A", "Kv/GetMany, POST /get-many, GET /view/k"),
    ("--W-A", "POST /batch, POST /apply/k, PUT /state/k, POST /touch/k"),
    ("-RWOA", "Access/Account, Access/ChangePassword, Access/CreateToken, Access/RevokeToken, GET /v1/account"),
    ("-RWOA", "Access/Logout, POST /v1/logout"),
    ("-RWOA", "POST /v1/account/password, POST /v1/account/tokens, DELETE /v1/account/tokens/1"),
    ("--W-A", "Kv/Put, Kv/Delete, Kv/Batch, Kv/Apply, Kv/PutState, Kv/PutStateIfAbsent"),
    ("--W-A", "Kv/PutIf, Kv/DeleteIf, Kv/BatchIf, Kv/ApplyIf, Kv/Touch, Kv/PutKeepingTtl, Kv/ApplyKeepingTtl"),
    // The rights depend on the items. The call has a put, and the HTTP request has none.
    ("--W-A", "Kv/Transact"),
    ("-RWOA", "POST /v1/transaction"),
    ("--W-A", "GET /set, POST /set, PUT /keys/k, PATCH /keys/k, DELETE /keys/k"),
    ("---OA", "Admin/Moves, Admin/Epochs, Admin/ListPlugins, GET /metrics"),
    ("SRWOA", "POST /v1/login, GET /ui, GET /ui/, GET /ui/main.js"),
    ("-RWOA", "GET /v1/admin/status, GET /v1/admin/members, GET /v1/admin/ring, GET /v1/admin/keyspaces"),
    ("---OA", "Admin/Diagnose, GET /v1/admin/diagnosis"),
    ("---OA", "Admin/History, GET /v1/admin/history"),
    ("-RWOA", "Admin/Traffic, GET /v1/admin/traffic, Admin/Identity, GET /v1/admin/identity"),
    ("---OA", "Admin/ListConflicts, GET /v1/admin/conflicts, Admin/PluginLogs"),
    ("---OA", "GET /v1/admin/moves, GET /v1/admin/epochs, GET /v1/admin/plugins"),
    ("---OA", "Admin/ListRegions, Admin/PlanRegion, Admin/ChangeRegion, GET /v1/regions"),
    ("---OA", "Admin/PlanChange, Admin/ChangeMembers, Admin/Repair, Admin/Scrub, Admin/Compact, Admin/RebuildNode"),
    ("---OA", "Admin/Recover, Admin/NewIdentity"),
    ("----A", "Admin/CreateKeyspace, Admin/AlterKeyspace, Admin/PlanKeyspace, Admin/DropKeyspace"),
    ("----A", "Admin/InstallPlugin, Admin/RemovePlugin, Admin/AlterPlugin"),
    ("----A", "Access/Change, Access/List, Kv/DeleteRange, Kv/ApplyAndView, DELETE /range/k"),
    ("---OA", "Backup/Schedule"),
    ("----A", "Backup/Describe, Backup/ReadPlugin, Backup/Pack, Backup/Report"),
    ("----A", "Backup/BeginRestore, Backup/Load, Backup/EndRestore, Backup/RestoreUsers"),
    ("----A", "Backup/RestoreKeys, Backup/Capacity, Backup/Snapshot"),
    ("----A", "PUT /v1/admin/keyspaces/default, DELETE /v1/admin/keyspaces/default"),
    ("-----", "Kv/Unlisted, Peer/Control"),
];

fn expected(name: &str) -> Option<&'static str> {
    TABLE.iter().find(|(_, names)| names.split(", ").any(|listed| listed == name)).map(|(served, _)| *served)
}

fn grpc_paths() -> Vec<String> {
    let sets = [
        mks_proto::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut paths = Vec::new();
    for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).unwrap().file) {
        for service in &file.service {
            paths.extend(service.method.iter().map(|m| format!("/{}.{}/{}", file.package(), service.name(), m.name())));
        }
    }
    paths
}

async fn call<M: Message + 'static>(node: &FakeNode, token: &str, path: &str, message: M) -> Option<tonic::Status> {
    let mut grpc = Grpc::new(node.channel().await);
    grpc.ready().await.unwrap();
    grpc.server_streaming(with_token(token, message), path.parse().unwrap(), ProstCodec::<M, ()>::default()).await.err()
}

/// Whether the call gets past access control. It may still fail for another reason.
async fn serves_grpc(node: &FakeNode, token: &str, path: &str) -> bool {
    let status = match path.strip_prefix("/mks.v1.Kv/") {
        None | Some("Scan" | "Session") => call(node, token, path, ()).await,
        Some("Batch") => {
            let items = vec![BatchItem { key: key("k"), ..BatchItem::default() }];
            call(node, token, path, BatchRequest { items, options: None }).await
        }
        Some("BatchIf") => {
            let item = Some(BatchItem { key: key("k"), ..BatchItem::default() });
            let items = vec![BatchIfItem { item, condition: None }];
            call(node, token, path, BatchIfRequest { items, options: None }).await
        }
        Some("Transact") => {
            let items =
                vec![TransactItem { key: key("k"), action: Some(Action::Put("v".into())), ..Default::default() }];
            call(node, token, path, TransactRequest { items, options: None }).await
        }
        // A `DeleteIfRequest` with only a key is valid for each method whose field 1 is a write.
        Some("PutIf" | "DeleteIf" | "PutKeepingTtl" | "ApplyAndView" | "ApplyIf" | "ApplyKeepingTtl") => {
            let delete = Some(DeleteRequest { key: key("k"), options: None });
            call(node, token, path, DeleteIfRequest { delete, condition: None }).await
        }
        // A `GetRequest` works for all remaining `Kv` methods, because their requests also have the key in protobuf
        // field 1.
        Some(_) => call(node, token, path, GetRequest { key: key("k"), options: None }).await,
    };
    let Some(status) = status.filter(|status| !status.message().contains("wrong user name")) else { return true };
    if path.ends_with("/Unlisted") && reason(&status) == "FORBIDDEN" {
        // Clients of 0.4.0 recognize an unknown call by this text.
        assert!(status.message().starts_with("permission denied: this node does not know the method"), "{status}");
        assert_eq!(mks_proto::detail_of(&status).unwrap().cause(), mks_proto::v1::ErrorCause::UnknownCall);
    }
    assert_ne!(reason(&status), if token.is_empty() { "FORBIDDEN" } else { "UNAUTHENTICATED" }, "{path}");
    !matches!(&*reason(&status), "FORBIDDEN" | "UNAUTHENTICATED")
}

/// Sends an HTTP request and reads only the status code, because the response body of a watch never ends.
async fn http_status(node: &FakeNode, token: &str, verb: &str, path: &str) -> u16 {
    let query = match path {
        "/get" => "?key=k",
        "/set" => "?key=k&value=v",
        _ => "",
    };
    let header = if token.is_empty() { String::new() } else { format!("authorization: Bearer {token}\r\n") };
    let (mut stream, mut line) = (TcpStream::connect(node.http).await.unwrap(), [0; "HTTP/1.1 200".len()]);
    let request = format!("{verb} {path}{query} HTTP/1.1\r\nhost: n\r\nuser-agent: curl/8.14.1\r\n{header}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_exact(&mut line).await.unwrap();
    std::str::from_utf8(&line[9..]).unwrap().parse().unwrap()
}

async fn row(tokens: &[String; 5], serves: impl AsyncFn(&str) -> bool) -> String {
    let mut row = String::new();
    for (letter, token) in "SRWOA".chars().zip(tokens) {
        row.push(if serves(token).await { letter } else { '-' });
    }
    row
}

#[tokio::test]
async fn each_method_and_route_serves_exactly_the_clients_of_its_row() {
    let guarded = Guarded::start().await;
    let tokens = [
        String::new(),
        guarded.user("reader", "read:default").await,
        guarded.user("writer", "write:def*").await,
        guarded.user("operator", "operate").await,
        guarded.user("admin", "").await,
    ];
    // Calls that change the caller's own account then end before they check a password, which could forbid them too.
    guarded.node.log.edit(|state| state.level = mks_logic::cluster::SERVING_LEVEL - 1);
    let (node, methods, routes) = (&guarded.node, grpc_paths(), mks_http::routes());
    let routes = routes.iter().map(|(route, _)| *route);
    let methods = methods.iter().map(String::as_str);
    let paths = |table: &[Method]| table.iter().map(|method| method.path).collect::<BTreeSet<_>>();
    assert_eq!(paths(METHODS), methods.clone().collect());
    assert_eq!(paths(ROUTES), routes.clone().collect());
    for path in methods.chain(["/mks.v1.Kv/Unlisted", "/mks.v1.Peer/Control"]) {
        let served = row(&tokens, async |token| serves_grpc(node, token, path).await).await;
        assert_eq!(Some(&*served), expected(path.rsplit('.').next().unwrap()), "{path}");
    }
    for route in routes.chain(["/unlisted"]) {
        let path = super::openapi::example(route);
        for verb in ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH"] {
            let short = path.replace("default/get", "default/get-many").replace("/v1/keyspaces/default", "");
            let like_get = verb == "HEAD" && route != "/set";
            let name = format!("{} {short}", if like_get { "GET" } else { verb });
            let serves = async |token: &str| ![401, 403, 405].contains(&http_status(node, token, verb, &path).await);
            // Every authenticated user gets 404 for a path that does not exist.
            let others = if route == "/unlisted" { "-RWOA" } else { "-----" };
            assert_eq!(row(&tokens, serves).await, expected(&name).unwrap_or(others), "{verb} {path}");
        }
    }
}
