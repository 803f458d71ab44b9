//! The resource `MyKeyStore`. Its schema, with a description of each field, is in the chart: `templates/crd.yaml`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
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
    #[default]
    None,
    /// TLS and users. The operator issues and renews the certificates.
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
}
