//! The access rule of each gRPC method and HTTP route. If rights are enforced, a call that is not listed here is
//! rejected.

use Rule::{Cluster, Keyspace, Login, Public, Unlisted, User};
use mks_logic::cluster::access::Right::{self, Backup, Observe, Operate, Plugins, Users};

/// Which callers may use a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Any client may call the method, even without TLS, because health probes of load balancers often lack TLS.
    Public,
    /// Any client that meets the port's TLS requirement may call the method, without a credential.
    Login,
    /// Any authenticated user may call the method.
    User,
    /// The caller needs a permission on the keyspace that the request names. The method's handler checks this after it
    /// has parsed the request.
    Keyspace,
    /// The caller needs the given cluster-wide right.
    Cluster(Right),
    /// The method has no access rule, so every call to the method is rejected while access control is enforced.
    Unlisted,
}

impl Rule {
    /// Compares two access rules at compile time, where `==` is not available.
    const fn equals(self, other: Self) -> bool {
        match (self, other) {
            (Cluster(left), Cluster(right)) => left as u8 == right as u8,
            (Public, Public) | (Login, Login) | (User, User) | (Keyspace, Keyspace) | (Unlisted, Unlisted) => true,
            _ => false,
        }
    }
}

/// A gRPC method or an HTTP route.
#[derive(Debug)]
pub struct Method {
    /// The path of a gRPC method, or the URL pattern of an HTTP route.
    pub path: &'static str,
    pub(super) rule: Rule,
    /// Whether the method changes the cluster. The audit log records every such call.
    pub(super) changes: bool,
}

const fn method(path: &'static str, rule: Rule) -> Method {
    Method { path, rule, changes: false }
}

const fn change(path: &'static str, rule: Rule) -> Method {
    Method { path, rule, changes: true }
}

/// Defines an HTTP route with the same access rule as its equivalent gRPC methods, listed in `grpc_paths`. The build
/// fails if the listed methods differ in their rules.
const fn route(path: &'static str, grpc_paths: &[&str]) -> Method {
    let Method { rule, changes, .. } = *grpc_method(grpc_paths[0]);
    let mut index = 1;
    while index < grpc_paths.len() {
        let other = grpc_method(grpc_paths[index]);
        assert!(other.rule.equals(rule) && other.changes == changes, "the methods of one route need equal rules");
        index += 1;
    }
    Method { path, rule, changes }
}

/// Looks up a gRPC method and its access rule at compile time. The build fails if [`METHODS`] does not list `path`.
const fn grpc_method(path: &str) -> &'static Method {
    let mut index = 0;
    // A `const fn` can't use `==` on strings, but it can use `eq_ignore_ascii_case`.
    while !METHODS[index].path.eq_ignore_ascii_case(path) {
        index += 1;
        assert!(index < METHODS.len(), "a gRPC method has no access rule; add it to METHODS");
    }
    &METHODS[index]
}

/// All gRPC methods, the most frequent first.
pub static METHODS: &[Method] = &[
    method("/mks.v1.Kv/Get", Keyspace),
    method("/mks.v1.Kv/Put", Keyspace),
    method("/mks.v1.Kv/Delete", Keyspace),
    method("/mks.v1.Kv/Batch", Keyspace),
    method("/mks.v1.Kv/GetMany", Keyspace),
    method("/mks.v1.Kv/PutIf", Keyspace),
    method("/mks.v1.Kv/DeleteIf", Keyspace),
    method("/mks.v1.Kv/BatchIf", Keyspace),
    method("/mks.v1.Kv/Transact", Keyspace),
    method("/mks.v1.Kv/Touch", Keyspace),
    method("/mks.v1.Kv/PutKeepingTtl", Keyspace),
    method("/mks.v1.Kv/Apply", Keyspace),
    method("/mks.v1.Kv/ApplyAndView", Keyspace),
    method("/mks.v1.Kv/ApplyIf", Keyspace),
    method("/mks.v1.Kv/ApplyKeepingTtl", Keyspace),
    method("/mks.v1.Kv/View", Keyspace),
    method("/mks.v1.Kv/PutState", Keyspace),
    method("/mks.v1.Kv/PutStateIfAbsent", Keyspace),
    method("/mks.v1.Kv/Range", Keyspace),
    method("/mks.v1.Kv/DeleteRange", Keyspace),
    method("/mks.v1.Kv/Scan", Keyspace),
    method("/mks.v1.Kv/Watch", Keyspace),
    method("/mks.v1.Kv/Session", Keyspace),
    method("/mks.v1.Admin/Status", User),
    method("/mks.v1.Admin/Members", User),
    method("/mks.v1.Admin/Ring", User),
    method("/mks.v1.Admin/ListKeyspaces", User),
    method("/mks.v1.Admin/Usage", User),
    method("/mks.v1.Admin/Traffic", User),
    method("/mks.v1.Admin/Identity", User),
    method("/mks.v1.Admin/PlanKeyspace", Keyspace),
    change("/mks.v1.Admin/CreateKeyspace", Keyspace),
    change("/mks.v1.Admin/AlterKeyspace", Keyspace),
    change("/mks.v1.Admin/DropKeyspace", Keyspace),
    method("/mks.v1.Admin/Diagnose", Cluster(Observe)),
    method("/mks.v1.Admin/History", Cluster(Observe)),
    method("/mks.v1.Admin/ListConflicts", Cluster(Observe)),
    method("/mks.v1.Admin/Moves", Cluster(Observe)),
    method("/mks.v1.Admin/Epochs", Cluster(Observe)),
    method("/mks.v1.Admin/ListPlugins", Cluster(Observe)),
    method("/mks.v1.Admin/PluginLogs", Cluster(Observe)),
    method("/mks.v1.Admin/PlanChange", Cluster(Operate)),
    change("/mks.v1.Admin/ChangeMembers", Cluster(Operate)),
    change("/mks.v1.Admin/RebuildNode", Cluster(Operate)),
    change("/mks.v1.Admin/Recover", Cluster(Operate)),
    change("/mks.v1.Admin/NewIdentity", Cluster(Operate)),
    method("/mks.v1.Admin/ListRegions", Cluster(Observe)),
    method("/mks.v1.Admin/PlanRegion", Cluster(Operate)),
    change("/mks.v1.Admin/ChangeRegion", Cluster(Operate)),
    change("/mks.v1.Admin/Repair", Cluster(Operate)),
    change("/mks.v1.Admin/Scrub", Cluster(Operate)),
    change("/mks.v1.Admin/Compact", Cluster(Operate)),
    change("/mks.v1.Admin/InstallPlugin", Cluster(Plugins)),
    change("/mks.v1.Admin/RemovePlugin", Cluster(Plugins)),
    change("/mks.v1.Admin/AlterPlugin", Cluster(Plugins)),
    method("/mks.v1.Access/Login", Login),
    change("/mks.v1.Access/Logout", User),
    method("/mks.v1.Access/Whoami", User),
    method("/mks.v1.Access/Account", User),
    change("/mks.v1.Access/ChangePassword", User),
    change("/mks.v1.Access/CreateToken", User),
    change("/mks.v1.Access/RevokeToken", User),
    method("/mks.v1.Access/List", Cluster(Users)),
    change("/mks.v1.Access/Change", Cluster(Users)),
    method("/mks.v1.Backup/Snapshot", Cluster(Backup)),
    method("/mks.v1.Backup/Pack", Cluster(Backup)),
    method("/mks.v1.Backup/Load", Keyspace),
    // This call changes nothing, but each backup begins with it. So the audit log shows who has taken backups.
    change("/mks.v1.Backup/Describe", Cluster(Backup)),
    method("/mks.v1.Backup/ReadPlugin", Cluster(Backup)),
    change("/mks.v1.Backup/Report", Cluster(Backup)),
    change("/mks.v1.Backup/Schedule", Cluster(Operate)),
    change("/mks.v1.Backup/BeginRestore", Keyspace),
    change("/mks.v1.Backup/RestoreKeys", Keyspace),
    method("/mks.v1.Backup/Capacity", Keyspace),
    change("/mks.v1.Backup/EndRestore", Keyspace),
    change("/mks.v1.Backup/RestoreUsers", Cluster(Users)),
    method("/grpc.health.v1.Health/Check", Public),
    method("/grpc.health.v1.Health/Watch", Public),
    method("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", User),
    method("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", User),
];

// The build fails if a `.proto` file has a gRPC method without an access rule.
const _: () = {
    let mut index = 0;
    while index < mks_proto::METHOD_PATHS.len() {
        grpc_method(mks_proto::METHOD_PATHS[index]);
        index += 1;
    }
};

/// All HTTP routes. A route takes its access rule from the equivalent gRPC methods, if there are any.
pub static ROUTES: &[Method] = &[
    route(
        "/v1/keyspaces/{keyspace}/keys/{key}",
        &["/mks.v1.Kv/Get", "/mks.v1.Kv/Put", "/mks.v1.Kv/Apply", "/mks.v1.Kv/Delete"],
    ),
    route("/v1/keyspaces/{keyspace}/range/{key}", &["/mks.v1.Kv/Range", "/mks.v1.Kv/DeleteRange"]),
    route("/v1/keyspaces/{keyspace}/scan", &["/mks.v1.Kv/Scan"]),
    route("/v1/keyspaces/{keyspace}/watch", &["/mks.v1.Kv/Watch"]),
    route("/v1/keyspaces/{keyspace}/get", &["/mks.v1.Kv/GetMany"]),
    route("/v1/keyspaces/{keyspace}/batch", &["/mks.v1.Kv/Batch", "/mks.v1.Kv/BatchIf"]),
    route("/v1/transaction", &["/mks.v1.Kv/Transact"]),
    route(
        "/v1/keyspaces/{keyspace}/apply/{key}",
        &["/mks.v1.Kv/Apply", "/mks.v1.Kv/ApplyAndView", "/mks.v1.Kv/ApplyIf", "/mks.v1.Kv/ApplyKeepingTtl"],
    ),
    route("/v1/keyspaces/{keyspace}/view/{key}", &["/mks.v1.Kv/View"]),
    route("/v1/keyspaces/{keyspace}/state/{key}", &["/mks.v1.Kv/PutState"]),
    route("/v1/keyspaces/{keyspace}/touch/{key}", &["/mks.v1.Kv/Touch"]),
    route("/get", &["/mks.v1.Kv/Get"]),
    route("/set", &["/mks.v1.Kv/Put"]),
    route("/openapi.json", &["/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"]),
    route("/v1/admin/status", &["/mks.v1.Admin/Status"]),
    route("/v1/admin/members", &["/mks.v1.Admin/Members"]),
    route("/v1/admin/ring", &["/mks.v1.Admin/Ring"]),
    route("/v1/admin/keyspaces", &["/mks.v1.Admin/ListKeyspaces"]),
    route("/v1/admin/keyspaces/{keyspace}", &["/mks.v1.Admin/CreateKeyspace", "/mks.v1.Admin/DropKeyspace"]),
    route("/v1/admin/usage", &["/mks.v1.Admin/Usage"]),
    route("/v1/admin/diagnosis", &["/mks.v1.Admin/Diagnose"]),
    route("/v1/admin/history", &["/mks.v1.Admin/History"]),
    route("/v1/admin/traffic", &["/mks.v1.Admin/Traffic"]),
    route("/v1/admin/identity", &["/mks.v1.Admin/Identity"]),
    route("/v1/regions", &["/mks.v1.Admin/ListRegions"]),
    route("/v1/admin/moves", &["/mks.v1.Admin/Moves"]),
    route("/v1/admin/epochs", &["/mks.v1.Admin/Epochs"]),
    route("/v1/admin/plugins", &["/mks.v1.Admin/ListPlugins"]),
    route("/v1/admin/conflicts", &["/mks.v1.Admin/ListConflicts"]),
    route("/v1/admin/keys", &["/mks.v1.Kv/Scan"]),
    route("/v1/admin/versions", &["/mks.v1.Kv/Range"]),
    route("/v1/login", &["/mks.v1.Access/Login"]),
    route("/v1/logout", &["/mks.v1.Access/Logout"]),
    route("/v1/account", &["/mks.v1.Access/Account"]),
    route("/v1/account/password", &["/mks.v1.Access/ChangePassword"]),
    route("/v1/account/tokens", &["/mks.v1.Access/CreateToken"]),
    route("/v1/account/tokens/{id}", &["/mks.v1.Access/RevokeToken"]),
    route("/health", &["/grpc.health.v1.Health/Check"]),
    route("/ready", &["/grpc.health.v1.Health/Check"]),
    method("/metrics", Cluster(Observe)),
    method("/ui", Login),
    method("/ui/", Login),
    method("/ui/{file}", Login),
];

/// The route name for every unknown HTTP path. Its handler only returns "not found".
pub const NO_ROUTE: &str = "";

impl Method {
    pub(super) fn of(path: &str) -> &'static Self {
        static UNLISTED: Method = method("unknown", Unlisted);
        static ABSENT: Method = method("unknown", Keyspace);
        if path == NO_ROUTE {
            return &ABSENT;
        }
        METHODS.iter().chain(ROUTES).find(|method| method.path == path).unwrap_or(&UNLISTED)
    }
}
