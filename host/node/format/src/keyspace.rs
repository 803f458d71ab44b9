//! Converts the definition of a keyspace to its gRPC message.

use mks_logic::cluster::Keyspace;
use mks_logic::model::kind::KeyspaceKind;
use mks_logic::port::Durability;
use mks_proto::v1::{self, Deletes, KeyspaceDefinition};

/// Returns a message that sets every setting, so that no default applies.
#[must_use]
pub fn definition_message(keyspace: &Keyspace, validator: Option<String>) -> KeyspaceDefinition {
    let durability = match keyspace.durability {
        Durability::Os => v1::Durability::Os,
        Durability::Sync => v1::Durability::Sync,
    };
    let deletes = match keyspace.kind() {
        _ if keyspace.resolves_deletes() => Deletes::Resolve,
        KeyspaceKind::ErasingResolver | KeyspaceKind::MergeAtRead => Deletes::Erase,
        // A client may send this message back with another resolver. That must not make its deletes erase for good.
        _ => Deletes::Unspecified,
    };
    KeyspaceDefinition {
        name: keyspace.name.clone(),
        n: Some(keyspace.n.into()),
        r: Some(keyspace.r.into()),
        w: Some(keyspace.w.into()),
        durability: durability.into(),
        ttl_ms: Some(keyspace.ttl_ms),
        resolver: (!keyspace.typed()).then(|| keyspace.resolver.clone()),
        causal: Some(keyspace.is_causal()),
        data_type: keyspace.typed().then(|| keyspace.resolver.clone()),
        linearizable: Some(keyspace.is_linearizable()),
        validator,
        regions: None,
        deletes: deletes.into(),
    }
}
