//! Decides whether the deletes of a keyspace erase: by its definition, or else by what its resolver declares.

use crate::backup;
use mks::service::handle::Handle;
use mks_format::fault::Fault;
use mks_logic::cluster::{ERASE_LEVEL, Keyspace, State};
use mks_proto::v1::{Deletes, KeyspaceDefinition};

/// Applies the field `deletes` of a definition to `keyspace`. Where deletes always erase, it stores no setting.
pub(super) fn with_deletes(handle: &Handle, keyspace: Keyspace, asked: i32) -> Result<Keyspace, Fault> {
    let always_erases = keyspace.typed() || keyspace.is_last_write_wins();
    let erases = match Deletes::try_from(asked) {
        Ok(Deletes::Unspecified) => keyspace.mode.erases(),
        Ok(Deletes::Erase) => !always_erases,
        Ok(Deletes::Resolve) if always_erases => {
            let problem = "deletes always erase under lww, with a data type, and in a linearizable keyspace";
            return Err(Fault::invalid(format!("{problem}. Nothing was changed; leave `deletes` out")));
        }
        Ok(Deletes::Resolve) => false,
        Err(_) => return Err(Fault::invalid(format!("deletes is {asked}, which this node does not know"))),
    };
    if erases {
        let state = handle.epoch_log.watch().borrow().clone();
        handle.check_level(&state, ERASE_LEVEL, "whose deletes can erase (`--deletes resolve` needs none)")?;
    }
    Ok(Keyspace { mode: keyspace.mode.with_erasing(erases), ..keyspace })
}

/// Fills the field `deletes` of a definition with the default of the resolver that it names.
///
/// That applies to a new keyspace, and to one whose deletes have erased so far. A keyspace whose resolver sees deletes
/// changes only if its operator says so, because that can't be taken back.
pub(in crate::service) async fn with_declared_deletes(
    handle: &Handle,
    state: &State,
    mut definition: KeyspaceDefinition,
) -> Result<KeyspaceDefinition, Fault> {
    let has_chosen = state.keyspace(&definition.name).is_some_and(|(_, known)| known.resolves_deletes());
    let resolver = definition.resolver.as_deref().and_then(|name| state.plugin_to_use(name));
    // The epoch log explains why a plugin that some members lack can't be used.
    let resolver = resolver.filter(|(_, plugin)| state.check_usable(plugin).is_ok());
    if let Some((hash, _)) = resolver.filter(|_| !has_chosen && definition.deletes == 0)
        && mks_sandbox::declares_erasing(&backup::plugin(handle, hash).await?)
    {
        definition.set_deletes(Deletes::Erase);
    }
    Ok(definition)
}
