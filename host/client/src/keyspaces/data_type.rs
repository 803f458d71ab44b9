//! Refuses a keyspace of another built-in data type. Nodes can't: `add 5` is valid for a counter and for a set.

use crate::client::Client;
use crate::error::{Error, refusal};
use mks_proto::v1::KeyspaceDefinition;
use tonic::Code;

/// The operations and questions that a caller is about to use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum DataShape {
    /// Those of `pn-counter` and `g-counter`.
    Counter,
    /// Those of `or-set`.
    Set,
    /// Those of `lww-map`.
    Map,
    /// Those of `json`.
    Document,
    /// Those of `max`.
    Maximum,
    /// Those of `hyperloglog`.
    HyperLogLog,
    /// Those of `stock`, which also serves as a counter.
    Stock,
}

impl DataShape {
    /// `None` for an uploaded type, which may have the operations of any shape.
    fn of(keyspace: &KeyspaceDefinition) -> Option<Self> {
        Some(match keyspace.data_type() {
            "pn-counter" | "g-counter" => Self::Counter,
            "or-set" => Self::Set,
            "lww-map" => Self::Map,
            "json" => Self::Document,
            "max" => Self::Maximum,
            "hyperloglog" => Self::HyperLogLog,
            "stock" => Self::Stock,
            _ => return None,
        })
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
            Self::Document => "document",
            Self::Maximum => "maximum",
            Self::HyperLogLog => "hyperloglog",
            Self::Stock => "stock",
        }
    }

    /// The shape of the keyspace, if it does not serve as this one.
    fn conflict_with(self, keyspace: &KeyspaceDefinition) -> Option<Self> {
        Self::of(keyspace).filter(|own| *own != self && (*own, self) != (Self::Stock, Self::Counter))
    }
}

impl Client {
    /// Checks that a keyspace takes the operations of `shape`, and means the same by them. The client remembers a
    /// fitting type for ten seconds.
    ///
    /// # Errors
    /// `INVALID` when the keyspace has another built-in data type. Also when no node answers.
    pub async fn check_data_type(&self, keyspace: &str, shape: DataShape) -> Result<(), Error> {
        let found = self.definition(keyspace, |definition| shape.conflict_with(definition).is_none()).await?;
        let Some((own, definition)) = found.and_then(|found| Some((shape.conflict_with(&found)?, found))) else {
            return Ok(());
        };
        let message = format!(
            "keyspace {keyspace:?} has the data type {}, which is a {}, and not a {}. Nothing was changed",
            definition.data_type(),
            own.name(),
            shape.name()
        );
        Err(refusal(Code::InvalidArgument, "INVALID", &message).into())
    }
}
