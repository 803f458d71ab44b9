//! Keeps the data types that need an order in linearizable keyspaces: at a creation, a change of version and a restore.

use crate::backup;
use mks_format::fault::Fault;
use mks_logic::cluster::{Copies, Keyspace, State};
use mks_logic::port::{Durability, Role};
use mks_proto::v1::KeyspaceDefinition;
use mks_runtime::service::handle::Handle;
use mks_runtime::service::status::commands_for_order;

/// Makes the definition of a new keyspace linearizable, if its data type needs that.
pub(in crate::service) async fn with_needed_order(
    handle: &Handle,
    state: &State,
    asked: KeyspaceDefinition,
) -> Result<KeyspaceDefinition, Fault> {
    if asked.linearizable() || !needs_order(handle, state, asked.data_type()).await? {
        return Ok(asked);
    }
    let ordered = KeyspaceDefinition { linearizable: Some(true), causal: None, ..asked.clone() };
    let keyspace = super::new_keyspace(handle, ordered.clone())?;
    let contradictions = [
        (asked.linearizable.is_some(), "so `linearizable` can't be false"),
        (asked.causal(), "which can't be causal"),
        (keyspace.copies() != Copies::majority(keyspace.n), "whose r and w are majorities"),
        (keyspace.durability != Durability::Sync, "whose durability is `sync`"),
    ];
    match contradictions.into_iter().find(|(applies, _)| *applies) {
        None => Ok(ordered),
        Some((_, consequence)) => Err(Fault::invalid(format!(
            "the data type {} needs a linearizable keyspace, {consequence}. Nothing was created; leave that setting out",
            asked.data_type()
        ))),
    }
}

/// Refuses a version of a data type that needs an order which the keyspace lacks. A keyspace that already refuses its
/// operations for that reason may change.
pub(in crate::service) async fn check_new_version(
    handle: &Handle,
    state: &State,
    current: &Keyspace,
    changed: &Keyspace,
) -> Result<(), Fault> {
    let is_new_version = current.is_of_same_type(changed) && current.resolver_hash != changed.resolver_hash;
    let serves_without_order = current.kind().joins_states() && !current.lacks_order(handle.plugins.resolvers());
    if !is_new_version || !serves_without_order || !needs_order(handle, state, &changed.resolver).await? {
        return Ok(());
    }
    Err(Fault::invalid(format!(
        "the data type {} needs a linearizable keyspace, and {:?} can't become one. Nothing was changed; copy its \
         values to a new keyspace: `{}`",
        changed.resolver,
        changed.name,
        commands_for_order(state, changed)
    )))
}

/// Refuses a restore that would create a keyspace without the order that its data type needs.
pub(in crate::service) async fn check_restored(
    handle: &Handle,
    state: &State,
    restored: &Keyspace,
) -> Result<(), Fault> {
    let Keyspace { name, resolver, .. } = restored;
    let is_new = state.keyspace(name).is_none();
    if !is_new || !restored.kind().joins_states() || !needs_order(handle, state, resolver).await? {
        return Ok(());
    }
    Err(Fault::invalid(format!(
        "the data type {resolver} needs a linearizable keyspace, but the backup has it in another kind. Keyspace \
         {name:?} was not created; run `mks keyspace create {name} --datatype {resolver}`, and repeat the restore"
    )))
}

/// Whether the data type of this name needs an order. This reads the component, which may not be compiled yet.
async fn needs_order(handle: &Handle, state: &State, data_type: &str) -> Result<bool, Fault> {
    if Keyspace::built_in_needs_order(data_type) {
        return Ok(true);
    }
    let is_built_in = handle.builtin.iter().any(|(name, ..)| name == data_type);
    let uploaded = state.plugin_to_use(data_type).filter(|(_, plugin)| !is_built_in && plugin.role == Role::DataType);
    let Some((hash, plugin)) = uploaded else { return Ok(false) };
    match backup::plugin(handle, hash).await {
        Ok(component) => Ok(mks_sandbox::declares_order(&component)),
        // If the cluster still waits for this node to fetch the plugin, that is the better explanation.
        Err(fault) => Err(state.check_usable(plugin).map_or_else(Fault::from, |()| fault)),
    }
}
