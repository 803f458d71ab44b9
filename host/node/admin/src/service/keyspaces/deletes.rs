//! Decides whether the deletes of a keyspace erase. They do, unless its definition leaves them to the resolver.

use mks_format::fault::Fault;
use mks_logic::cluster::Keyspace;
use mks_proto::v1::Deletes;

/// Applies the field `deletes` of a definition to `keyspace`, which is new or was `present` so far. Where deletes
/// always erase, it stores no setting.
///
/// A keyspace whose resolver sees deletes stays so with another version of that resolver.
pub(super) fn with_deletes(keyspace: Keyspace, present: Option<&Keyspace>, asked: i32) -> Result<Keyspace, Fault> {
    let always_erases = keyspace.typed() || keyspace.is_last_write_wins();
    let is_new_resolver = present.is_none_or(|present| present.plugin_name() != keyspace.plugin_name());
    let erases = match Deletes::try_from(asked) {
        Ok(Deletes::Unspecified) => keyspace.mode.erases() || is_new_resolver && keyspace.resolves_deletes(),
        Ok(Deletes::Erase) => !always_erases,
        Ok(Deletes::Resolve) if always_erases => {
            let problem = "deletes always erase under lww, with a data type, and in a linearizable keyspace";
            return Err(Fault::invalid(format!("{problem}. Nothing was changed; leave `deletes` out")));
        }
        Ok(Deletes::Resolve) => false,
        Err(_) => return Err(Fault::invalid(format!("deletes is {asked}, which this node does not know"))),
    };
    Ok(Keyspace { mode: keyspace.mode.with_erasing(erases), ..keyspace })
}
