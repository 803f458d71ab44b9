//! The names, labels and annotations of a store's objects. Users' scripts and earlier operators rely on them.

use crate::resource::Number;
use crate::seen::{Restore, Secret, Stage};
use serde_json::{Value, json};

/// The label with the name of the store.
pub(crate) const STORE: &str = "cache.andrewdelph.com/store";
/// The label with the number of the node.
pub(crate) const NODE: &str = "cache.andrewdelph.com/node";
/// The label of a volume with its [`Stage`].
pub(crate) const STAGE: &str = "cache.andrewdelph.com/stage";
/// The annotation of a `StatefulSet` and of its pod with their revision.
pub(crate) const REVISION: &str = "cache.andrewdelph.com/revision";
/// The annotation of a `StatefulSet` with the version of the operator that has written it.
pub(crate) const OPERATOR: &str = "cache.andrewdelph.com/operator";
pub(crate) const OPERATOR_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The annotation that stores [`crate::seen::Seen::highest`] on the Secret of the cluster key.
pub(crate) const HIGHEST: &str = "cache.andrewdelph.com/highest-node";
/// The annotation of a volume with the state of the [`Restore`].
pub(crate) const RESTORE: &str = "cache.andrewdelph.com/restore";
/// The label of the restore Job's pod, with the name of the store.
pub(crate) const RESTORES: &str = "cache.andrewdelph.com/restores";
/// The annotation of the restore Job with the id of its cluster.
pub(crate) const CLUSTER: &str = "cache.andrewdelph.com/cluster";
/// The name of the backup target in the configuration of `mks`, and so of its schedule.
pub(crate) const TARGET: &str = "kubernetes";
/// The user, and the role, for Prometheus.
pub(crate) const MONITOR: &str = "monitor";
/// The entries of a Secret with a certificate.
pub(crate) const TLS_FILES: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

pub(crate) const CLIENT_PORT: u16 = 7400;
pub(crate) const PEER_PORT: u16 = 7401;
pub(crate) const HTTP_PORT: u16 = 7402;

pub(crate) const STAGES: [(Stage, &str); 4] =
    [(Stage::Prepared, "prepared"), (Stage::New, "new"), (Stage::Member, "member"), (Stage::Retired, "retired")];

pub(crate) fn stage_label(stage: Stage) -> &'static str {
    STAGES[stage as usize].1
}

pub(crate) const RESTORE_STATES: [(Restore, &str); 3] =
    [(Restore::Pending, "pending"), (Restore::Cancelled, "cancelled"), (Restore::Done, "done")];

/// Builds the object names and labels of one store. A node number of `None` means the store as a whole.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    pub(crate) namespace: String,
    pub(crate) store: String,
}

impl Names {
    /// The name that a node's Service, volume and `StatefulSet` share.
    pub(crate) fn object(&self, number: Option<Number>) -> String {
        number.map_or_else(|| self.store.clone(), |number| format!("{}-{number}", self.store))
    }

    /// The DNS name of the Service. The search path of each pod adds the domain of the Kubernetes cluster.
    pub(crate) fn host(&self, number: Option<Number>) -> String {
        format!("{}.{}.svc", self.object(number), self.namespace)
    }

    pub(crate) fn secret(&self, secret: Secret) -> String {
        let suffix = match secret {
            Secret::Key => "key".to_owned(),
            Secret::Ca => "ca".to_owned(),
            Secret::Admin => "admin".to_owned(),
            Secret::Monitor => MONITOR.to_owned(),
            Secret::Node(number) => format!("node-{number}"),
        };
        format!("{}-{suffix}", self.store)
    }

    /// The name of the Job that restores a backup.
    pub(crate) fn job(&self) -> String {
        format!("{}-restore", self.store)
    }

    /// The label selector for all objects of the store.
    pub(crate) fn query(&self) -> String {
        format!("{STORE}={}", self.store)
    }

    pub(crate) fn selector(&self, number: Option<Number>) -> Value {
        let mut labels = json!({ STORE: self.store });
        if let Some(number) = number {
            labels[NODE] = number.to_string().into();
        }
        labels
    }

    pub(crate) fn labels(&self, number: Option<Number>) -> Value {
        let mut labels = self.selector(number);
        labels["app.kubernetes.io/name"] = "mks".into();
        labels["app.kubernetes.io/instance"] = self.store.as_str().into();
        labels["app.kubernetes.io/managed-by"] = "mks-operator".into();
        labels
    }
}
