//! Builds the Kubernetes manifests of a store from its spec. Nothing here calls the API server.

pub(crate) mod target;
pub(crate) mod settings;
pub(crate) mod overlay;
pub(crate) mod pod;
pub(crate) mod job;
pub(crate) mod objects;
