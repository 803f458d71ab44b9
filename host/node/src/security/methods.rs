//! What each gRPC method and each HTTP route needs. Where rights are enforced, all others are refused.

use Rule::{Cluster, Keyspace, Login, Public, Unlisted, User};
use mks_logic::cluster::access::Right::{self, Observe, Operate, Plugins, Users};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Every client, also without TLS: probes of load balancers often have none.
    Public,
    /// Every client that the port accepts.
    Login,
    /// Every user.
    User,
    /// A user with a right on the keyspace. The handler checks that, when it has read the name.
    Keyspace,
    /// A user with this right.
    Cluster(Right),
    /// No user.
    Unlisted,
}

/// A gRPC method or an HTTP route.
#[derive(Debug)]
pub struct Method {
    /// The path of the method, or the pattern of the route.
    pub path: &'static str,
    pub(super) rule: Rule,
    /// The audit log has each call.
    pub(super) changes: bool,
}

const fn method(path: &'static str, rule: Rule) -> Method {
    Method { path, rule, changes: false }
}

const fn change(path: &'static str, rule: Rule) -> Method {
    Method { path, rule, changes: true }
}

/// The most frequent ones come first.
pub static METHODS: &[Method] = &[
    method("/mks.v1.Kv/Get", Keyspace),
    method("/mks.v1.Kv/Put", Keyspace),
    method("/mks.v1.Kv/Delete", Keyspace),
    method("/mks.v1.Kv/Batch", Keyspace),
    method("/mks.v1.Kv/Apply", Keyspace),
    method("/mks.v1.Kv/View", Keyspace),
    method("/mks.v1.Kv/Range", Keyspace),
    method("/mks.v1.Kv/Scan", Keyspace),
    method("/mks.v1.Kv/Watch", Keyspace),
    method("/mks.v1.Kv/Session", Keyspace),
    method("/mks.v1.Admin/Status", User),
    method("/mks.v1.Admin/Members", User),
    method("/mks.v1.Admin/Ring", User),
    method("/mks.v1.Admin/ListKeyspaces", User),
    method("/mks.v1.Admin/PlanKeyspace", Keyspace),
    change("/mks.v1.Admin/CreateKeyspace", Keyspace),
    change("/mks.v1.Admin/AlterKeyspace", Keyspace),
    change("/mks.v1.Admin/DropKeyspace", Keyspace),
    method("/mks.v1.Admin/Diagnose", Cluster(Observe)),
    method("/mks.v1.Admin/ListConflicts", Cluster(Observe)),
    method("/mks.v1.Admin/Moves", Cluster(Observe)),
    method("/mks.v1.Admin/Epochs", Cluster(Observe)),
    method("/mks.v1.Admin/ListPlugins", Cluster(Observe)),
    method("/mks.v1.Admin/PlanChange", Cluster(Operate)),
    change("/mks.v1.Admin/ChangeMembers", Cluster(Operate)),
    change("/mks.v1.Admin/Repair", Cluster(Operate)),
    change("/mks.v1.Admin/Scrub", Cluster(Operate)),
    change("/mks.v1.Admin/InstallPlugin", Cluster(Plugins)),
    change("/mks.v1.Admin/RemovePlugin", Cluster(Plugins)),
    change("/mks.v1.Admin/AlterPlugin", Cluster(Plugins)),
    method("/mks.v1.Access/Login", Login),
    method("/mks.v1.Access/Whoami", User),
    method("/mks.v1.Access/List", Cluster(Users)),
    change("/mks.v1.Access/Change", Cluster(Users)),
    method("/grpc.health.v1.Health/Check", Public),
    method("/grpc.health.v1.Health/Watch", Public),
    method("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", User),
    method("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", User),
    method("/v1/keyspaces/{keyspace}/keys/{key}", Keyspace),
    method("/v1/keyspaces/{keyspace}/range/{key}", Keyspace),
    method("/v1/keyspaces/{keyspace}/scan", Keyspace),
    method("/v1/keyspaces/{keyspace}/watch", Keyspace),
    method("/get", Keyspace),
    method("/set", Keyspace),
    method("/openapi.json", User),
    method("/v1/admin/status", User),
    method("/v1/admin/members", User),
    method("/v1/admin/ring", User),
    method("/v1/admin/keyspaces", User),
    method("/v1/admin/diagnosis", Cluster(Observe)),
    method("/v1/admin/moves", Cluster(Observe)),
    method("/v1/admin/epochs", Cluster(Observe)),
    method("/v1/admin/plugins", Cluster(Observe)),
    method("/v1/admin/conflicts", Cluster(Observe)),
    method("/v1/login", Login),
    method("/ui", Login),
    method("/ui/", Login),
    method("/ui/{file}", Login),
    method("/metrics", Cluster(Observe)),
    method("/health", Public),
    method("/ready", Public),
];

/// Stands for each HTTP path without a route. Its handler only says so.
pub(crate) const NO_ROUTE: &str = "";

impl Method {
    pub(super) fn of(path: &str) -> &'static Self {
        static UNLISTED: Method = method("unknown", Unlisted);
        static ABSENT: Method = method("unknown", Keyspace);
        if path == NO_ROUTE {
            return &ABSENT;
        }
        METHODS.iter().find(|method| method.path == path).unwrap_or(&UNLISTED)
    }
}
