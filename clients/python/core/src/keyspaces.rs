//! The settings of a keyspace as a `dict`.

use crate::arguments::durability;
use bytes::Bytes;
use mks_client::v1::{Deletes, Durability, KeyspaceDefinition};
use mks_client::{Client, Error};
use pyo3::prelude::*;

/// A setting that is missing or `None` has its default, or stays as it is.
#[derive(Debug, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Definition {
    name: String,
    #[pyo3(default)]
    data_type: Option<String>,
    #[pyo3(default)]
    resolver: Option<String>,
    #[pyo3(default)]
    deletes: Option<String>,
    #[pyo3(default)]
    linearizable: Option<bool>,
    #[pyo3(default)]
    causal: Option<bool>,
    #[pyo3(default)]
    regions: Option<u32>,
    validator: Option<String>,
    ttl_ms: Option<u64>,
    n: Option<u32>,
    r: Option<u32>,
    w: Option<u32>,
    durability: Option<String>,
}

impl Definition {
    /// Installs the `schema`, if there is one, as the validator.
    pub(crate) async fn prepare(self, client: &Client, schema: Option<Bytes>) -> Result<KeyspaceDefinition, Error> {
        let Self { name, data_type, resolver, linearizable, causal, regions, mut validator, ttl_ms, n, r, w, .. } =
            self;
        if let Some(schema) = schema {
            validator = Some(client.install_schema(&name, schema).await?);
        }
        let deletes = match self.deletes.as_deref() {
            None => Deletes::Unspecified,
            Some("erase") => Deletes::Erase,
            Some(_) => Deletes::Resolve,
        };
        let (deletes, durability) = (deletes.into(), durability(self.durability.as_deref()).into());
        Ok(KeyspaceDefinition {
            name,
            n,
            r,
            w,
            durability,
            ttl_ms,
            resolver,
            causal,
            data_type,
            linearizable,
            validator,
            regions,
            deletes,
        })
    }
}

impl From<KeyspaceDefinition> for Definition {
    fn from(keyspace: KeyspaceDefinition) -> Self {
        let deletes = match keyspace.deletes() {
            Deletes::Unspecified => None,
            Deletes::Erase => Some("erase".to_owned()),
            Deletes::Resolve => Some("resolve".to_owned()),
        };
        let durability = Some(if keyspace.durability() == Durability::Os { "os" } else { "sync" }.to_owned());
        let KeyspaceDefinition { name, data_type, resolver, linearizable, causal, regions, validator, .. } = keyspace;
        let KeyspaceDefinition { ttl_ms, n, r, w, .. } = keyspace;
        Self {
            name,
            data_type,
            resolver,
            deletes,
            linearizable,
            causal,
            regions,
            validator,
            ttl_ms,
            n,
            r,
            w,
            durability,
        }
    }
}
