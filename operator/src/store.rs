//! One store during a reconcile pass, with its client for the API server.

use crate::manifests::pod::Template;
use crate::names::Names;
use crate::resource::MyKeyStore;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request};
use k8s_openapi::NamespaceResourceScope;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;

/// Defaults from the operator's command line.
#[derive(Clone, Debug)]
pub struct Defaults {
    /// The image of a new store that names none.
    pub image: String,
    /// The group that owns volumes and Secrets. `None`: the platform chooses one.
    pub fs_group: Option<i64>,
}

/// A kind of object in a namespace.
pub(crate) trait Object:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned
{
}

impl<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned> Object for K {}

pub(crate) struct Store {
    pub(crate) resource: MyKeyStore,
    pub(crate) names: Names,
    pub(crate) image: String,
    pub(crate) client: Client,
    fs_group: Option<i64>,
}

impl Store {
    pub(crate) fn new(resource: MyKeyStore, client: Client, defaults: &Defaults) -> Self {
        let names = Names { namespace: resource.namespace().unwrap_or_default(), store: resource.name_any() };
        // The status keeps the image of a store that names none, so a new operator does not change it.
        let image = resource.spec.image.as_ref().or(resource.status.image.as_ref()).unwrap_or(&defaults.image).clone();
        Self { resource, names, image, client, fs_group: defaults.fs_group }
    }

    pub(crate) fn template(&self) -> Template<'_> {
        Template { names: &self.names, spec: &self.resource.spec, image: &self.image, fs_group: self.fs_group }
    }

    pub(crate) fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.names.namespace)
    }

    /// Adds an owner reference to `object`, so that Kubernetes deletes the object with the resource.
    pub(crate) fn owned(&self, mut object: Value) -> Value {
        object["metadata"]["ownerReferences"] = json!([self.resource.controller_owner_ref(&())]);
        object
    }

    /// Creates an object. Fails if the name is taken, so the operator never takes over an object of the user.
    pub(crate) async fn create<K: Object>(&self, object: Value) -> anyhow::Result<()> {
        self.send::<K>(Method::POST, self.api::<K>().resource_url(), object).await
    }

    pub(crate) async fn replace<K: Object>(&self, name: &str, object: Value) -> anyhow::Result<()> {
        let path = format!("{}/{name}", self.api::<K>().resource_url());
        self.send::<K>(Method::PUT, &path, object).await
    }

    /// Sends `object` as it is, and lets the API server refuse unknown fields. The type `K` would silently drop a typo
    /// in `podTemplate`, and each field of a later Kubernetes.
    async fn send<K: Object>(&self, method: Method, path: &str, mut object: Value) -> anyhow::Result<()> {
        object["apiVersion"] = K::api_version(&()).into();
        object["kind"] = K::kind(&()).into();
        let request = Request::builder()
            .method(method)
            .uri(format!("{path}?fieldValidation=Strict"))
            .header(CONTENT_TYPE, "application/json")
            .body(serde_json::to_vec(&object)?)?;
        self.client.request_text(request).await?;
        Ok(())
    }

    pub(crate) async fn patch<K: Object>(&self, name: &str, fields: Value) -> anyhow::Result<()> {
        self.api::<K>().patch(name, &PatchParams::default(), &Patch::Merge(fields)).await?;
        Ok(())
    }
}
