//! Shadow resolvers, which test a plugin on a keyspace's real conflicts. The shadow's results are never applied.
//! [`crate::replica::shadow`] runs the shadow.
//!
//! A shadow stops when it becomes the keyspace's resolver, when the keyspace gets an incompatible resolver, or when its
//! plugin is removed.

use crate::cluster::{Applied, Keyspace, Refusal, State};
use crate::model::id::KeyspaceId;
use crate::port::{ResolverHash, Role};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// A shadow resolver: a plugin that runs on a keyspace's conflicts, but decides nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shadow {
    /// The resolver that decides the keyspace's conflicts.
    pub active: ResolverHash,
    /// The plugin that is being tested as a resolver. Its results are not applied.
    pub plugin: ResolverHash,
    /// Whether the shadow resolver is being tested now. The test pauses while the shadow or the active resolver is
    /// quarantined.
    pub runs: bool,
}

impl Shadow {
    /// Whether `self` and `other` test the same shadow plugin against the same active conflict resolver.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        (self.active, self.plugin) == (other.active, other.plugin)
    }
}

/// For each keyspace, the plugin that is being tested as a shadow resolver.
pub type Shadows = BTreeMap<KeyspaceId, Shadow>;

impl State {
    /// Lists the plugins that are being tested as shadow resolvers, by keyspace.
    #[must_use]
    pub fn shadowed(&self) -> Shadows {
        let free = |hash: &ResolverHash| self.plugins.get(hash).is_none_or(|plugin| plugin.quarantine.is_none());
        let of = |(id, plugin): (&KeyspaceId, &ResolverHash)| {
            let active = self.keyspaces.get(id)?.resolver_hash;
            let runs = free(&active) && free(plugin);
            Some((*id, Shadow { active, plugin: *plugin, runs }))
        };
        self.shadows.iter().filter_map(of).collect()
    }

    /// The names of the keyspaces that are testing `plugin` as a shadow resolver.
    #[must_use]
    pub fn plugin_shadows(&self, plugin: ResolverHash) -> Vec<String> {
        let shadows = self.shadows.iter().filter(|(_, shadow)| **shadow == plugin);
        shadows.filter_map(|(id, _)| self.keyspaces.get(id)).map(|keyspace| keyspace.name.clone()).collect()
    }

    pub(in crate::cluster) fn shadow_plugin(
        &mut self,
        hash: ResolverHash,
        name: &str,
        on: bool,
    ) -> Result<Applied, Refusal> {
        let plugin = self.plugins.get(&hash).ok_or_else(|| Refusal::PluginUnknown(format!("{hash:?}")))?;
        let full_name = plugin.full_name();
        let unknown = || Refusal::KeyspaceUnknown(name.into());
        let (id, keyspace) = self.keyspace(name).ok_or_else(unknown)?;
        let shadows = self.shadows.get(&id) == Some(&hash);
        if !on {
            if !shadows {
                return Err(Refusal::Invalid(format!("{full_name} does not shadow keyspace {name:?}")));
            }
            self.shadows.remove(&id);
            self.advance_epoch();
            return Ok(Applied::Done);
        }
        self.check_usable(plugin)?;
        check_shadow(hash, &full_name, plugin.role, keyspace).map_err(Refusal::Invalid)?;
        if !shadows {
            self.shadows.insert(id, hash);
            self.advance_epoch();
        }
        Ok(Applied::Done)
    }

    /// Stops testing a keyspace's shadow resolver if the shadow is incompatible with the keyspace's new resolver.
    pub(in crate::cluster) fn fit_shadow(&mut self, id: KeyspaceId) {
        let (Some(hash), Some(keyspace)) = (self.shadows.get(&id), self.keyspaces.get(&id)) else { return };
        let fits = self.plugins.get(hash).is_some_and(|p| check_shadow(*hash, "", p.role, keyspace).is_ok());
        if !fits {
            self.shadows.remove(&id);
        }
    }
}

/// Checks that a plugin may run as a shadow on the keyspace's write conflicts, beside the keyspace's real conflict
/// resolver. The error explains why it may not.
fn check_shadow(hash: ResolverHash, plugin: &str, role: Role, keyspace: &Keyspace) -> Result<(), String> {
    let Keyspace { name, resolver, .. } = keyspace;
    if keyspace.resolver_hash == hash {
        return Err(format!("{plugin} is already the resolver of keyspace {name:?}"));
    }
    if keyspace.is_linearizable() {
        return Err(format!("keyspace {name:?} is linearizable, and such keyspaces run no shadow plugins"));
    }
    match (role, keyspace.policy().role) {
        (Role::Inspector, _) => {
            Err(format!("{plugin} is an inspector, and only resolvers and data types can be shadows"))
        }
        (Role::DataType | Role::DocumentType, Role::DataType) => Ok(()),
        (Role::DataType | Role::DocumentType, _) => Err(format!(
            "{plugin} is a data type, and keyspace {name:?} has the resolver {resolver}; it can shadow a data type only"
        )),
        (_, Role::DataType) => Err(format!(
            "keyspace {name:?} has the data type {resolver}, which merges versions itself; a resolver can't shadow it"
        )),
        (Role::Resolver, Role::Resolver) if !keyspace.is_causal() => Ok(()),
        (Role::ReadMerger, Role::ReadMerger) | (Role::WriteMerger, Role::WriteMerger) => Ok(()),
        (Role::Resolver | Role::WriteMerger, other) if other.resolves_on_write() && !keyspace.is_causal() => {
            Err(format!("{plugin} can't shadow {resolver}: one resolves by metadata, the other by value"))
        }
        (Role::Resolver | Role::WriteMerger, _) => Err(format!(
            "{plugin} can't shadow {resolver}: it resolves conflicts when they are written, and owners of keyspace \
             {name:?} keep all siblings"
        )),
        (Role::ReadMerger, _) => Err(format!(
            "{plugin} can't shadow {resolver}: it merges siblings when they are read, and keyspace {name:?} does not"
        )),
    }
}
