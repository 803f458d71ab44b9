//! The resource `MyKeyStore`. Its schema, with a description of each field, is in the chart: `templates/crd.yaml`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time};
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The number of a node. It belongs to one volume, and is never used again.
pub type Number = u64;

/// A cluster of nodes.
#[derive(Clone, Debug, Deserialize)]
pub struct MyKeyStore {
    pub metadata: ObjectMeta,
    /// The desired state.
    pub spec: Spec,
    /// The state that the operator reported last.
    #[serde(default)]
    pub status: Status,
}

impl Resource for MyKeyStore {
    const API_VERSION: &'static str = "cache.andrewdelph.com/v1alpha1";
    const GROUP: &'static str = "cache.andrewdelph.com";
    const KIND: &'static str = "MyKeyStore";
    const VERSION: &'static str = "v1alpha1";
    const URL_PATH_SEGMENT: &'static str = "mykeystores";
    type Scope = NamespaceResourceScope;
}

impl Metadata for MyKeyStore {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The desired state of a store. The API server fills in the defaults of the schema.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    /// The number of nodes.
    pub size: usize,
    /// The image of the nodes. With `None`, the image in the status applies, or else the operator's default.
    pub image: Option<String>,
    /// The volume of each node.
    pub storage: Storage,
    /// Whether the store uses TLS, and whether the operator or the user provides the certificates.
    pub security: Security,
    /// Settings of the nodes, by section and name.
    pub config: BTreeMap<String, BTreeMap<String, Value>>,
    /// Requests and limits of the container.
    pub resources: Option<Value>,
    /// An overlay that is merged into the template of each pod.
    pub pod_template: Option<Value>,
    /// Any change of this text restarts the nodes.
    pub restarted_at: Option<String>,
    /// Nodes that the operator replaces once they are down.
    pub lost: BTreeSet<Number>,
    /// While true, the operator changes nothing.
    pub paused: bool,
    /// While true, all pods are stopped. The volumes stay.
    pub suspended: bool,
    /// The schedule of backups.
    pub backup: Option<Backup>,
    /// The backup that a new store begins with.
    pub restore_from: Option<RestoreFrom>,
}

/// `spec.backup`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Backup {
    pub target: Target,
    /// The period, such as `6h`.
    pub every: String,
    /// A time of day in UTC at which a backup is due, such as `03:30`.
    pub at: Option<String>,
    /// The number of newest backups to keep. Zero: all, unless `keep_by_age` has a rule.
    pub keep: u32,
    #[serde(rename = "keepByAge")]
    pub keep_by_age: KeptPeriods,
}

/// For how many hours, days, weeks and months the last backup stays.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct KeptPeriods {
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// When the cluster takes backups, and which it keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    pub every_ms: u64,
    /// A backup is due this long after each multiple of `every_ms`, in Unix time.
    pub offset_ms: u64,
    pub keep: u32,
    pub keep_by_age: KeptPeriods,
}

impl Backup {
    /// Returns `None` if `every` or `at` is invalid. The schema rejects such values.
    #[must_use]
    pub fn timing(&self) -> Option<Timing> {
        let units = [('s', 1_000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000)];
        let number = |text: &str| text.parse::<u16>().ok().map(u64::from);
        let every_ms = units.into_iter().find_map(|(unit, ms)| Some(number(self.every.strip_suffix(unit)?)? * ms))?;
        let (hours, minutes) = self.at.as_deref().unwrap_or("00:00").split_once(':')?;
        let offset_ms = ((number(hours)? * 60 + number(minutes)?) * 60_000).checked_rem(every_ms)?;
        Some(Timing { every_ms, offset_ms, keep: self.keep, keep_by_age: self.keep_by_age })
    }
}

/// `spec.restoreFrom`
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RestoreFrom {
    pub target: Target,
    /// The name of the backup. `None` selects the latest one.
    pub backup: Option<String>,
    /// Whether the users, roles and API tokens of the backup are added.
    pub users: bool,
}

/// Where a repository is, and how to get access to it. The schema requires either `s3` or `volume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Target {
    pub s3: Option<S3>,
    pub volume: Option<SharedVolume>,
    /// The user's Secret with the key that encrypts the repository.
    pub key_secret: Option<String>,
    /// Turns encryption off.
    pub plain: bool,
}

/// A prefix in an S3 bucket.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct S3 {
    /// `s3://bucket/prefix`
    pub url: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The user's Secret with the access key and the secret key.
    pub credentials_secret: Option<String>,
    /// Whether `credentials_secret` has a session token too.
    pub session_token: bool,
    /// Whether the credential is the cloud role of the pod.
    pub instance_role: bool,
    /// The user's Secret with the CA of the server.
    pub ca_secret: Option<String>,
    pub allow_http: bool,
    /// Whether the bucket is part of the host name. Left out if false, so that earlier specs keep their hash.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub virtual_hosted: bool,
}

/// A folder on a volume that all pods can mount at the same time.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SharedVolume {
    pub claim_name: String,
    pub folder: String,
}

/// `spec.storage`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Storage {
    /// A quantity, such as `10Gi`.
    pub size: String,
    /// The storage class of new volumes. `None` selects the default class.
    pub class_name: Option<String>,
}

/// `spec.security`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Security {
    /// No TLS and no users.
    None,
    /// TLS and users. The operator issues and renews the certificates.
    #[default]
    Managed,
    /// TLS and users. The user provides the Secrets with certificates.
    External,
}

/// The status of a store. `None` is serialized as null, so that a merge patch removes the field.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The generation of the resource that this status describes.
    pub observed_generation: Option<i64>,
    /// The name of a [`crate::decide::Phase`].
    pub phase: String,
    /// What the operator does or waits for, or what the user must do.
    pub message: String,
    /// The id of the cluster, once it has formed.
    pub cluster: Option<String>,
    /// The image that the nodes run, or are being updated to.
    pub image: Option<String>,
    /// The numbers of the nodes that have a pod.
    pub nodes: Vec<Number>,
    /// The number of nodes that have a pod, for the scale subresource.
    pub size: usize,
    /// The number of pods that are ready.
    pub ready: usize,
    /// The label selector of the pods.
    pub selector: String,
    /// `Ready`, `Available`, `Rollout` and `Degraded`.
    pub conditions: Vec<Condition>,
    /// The results of the schedule in `spec.backup`.
    pub backup: Option<BackupStatus>,
    /// The name of a [`crate::seen::Restore`], if the store was created with `restoreFrom`.
    pub restore: Option<String>,
}

/// `status.backup`
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupStatus {
    /// The name of the latest complete backup.
    pub last: Option<String>,
    /// The latest complete backup has all writes that were acknowledged before this time.
    pub last_time: Option<Time>,
    /// Why the latest attempt failed. `None` if it succeeded.
    pub failure: Option<String>,
}
