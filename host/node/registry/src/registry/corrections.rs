//! Finds the keyspaces whose build of a built-in data type has a fault that this binary's build corrects.

use super::{Plugins, built_in};
use mks_logic::cluster::{Keyspace, LEVEL, REMOVALS_LEVEL, State};
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::{DataTypes, ResolverHash, TypeError};

/// From this feature level on, all `json` keyspaces take only objects as patches.
const OBJECT_PATCHES_LEVEL: u32 = 9;

impl Plugins {
    /// This binary's build of a keyspace's data type, if the keyspace's build has a fault that `level` corrects.
    pub(crate) fn correction(&self, keyspace: &Keyspace, level: u32) -> Option<ResolverHash> {
        let (name, used) = (&keyspace.resolver, keyspace.resolver_hash);
        let (_, own, _) = self.builtins().plugins().into_iter().find(|(built_in, ..)| built_in == name)?;
        let types = self.data_types();
        let lacks_trimming = || !types.trims(used) && types.trims(own);
        let misreads_patches = || level >= OBJECT_PATCHES_LEVEL && name == "json" && takes_arrays(types, used);
        let lacks_removals = || level >= REMOVALS_LEVEL && !types.keeps_removals(used) && types.keeps_removals(own);
        (own != used && (lacks_trimming() || lacks_removals() || misreads_patches())).then_some(own)
    }

    /// Compiles the corrections that an upgrade will bring. Any member may switch a keyspace at any moment, and its
    /// requests would then wait for the compiler.
    pub(super) fn load_corrections(&self, state: &State) {
        let loaded = built_in(state).into_iter().filter(|(hash, keyspace)| keyspace.typed() && self.is_ready(*hash));
        for (_, keyspace) in loaded {
            if let Some(bytes) = self.correction(keyspace, LEVEL).and_then(|own| self.builtins().component(own)) {
                // The reconciliation task tries again after the switch, and logs a failure.
                drop(self.sandbox.install_builtin(&keyspace.resolver, keyspace.role, bytes));
            }
        }
    }
}

/// Whether a build of `json` fails to refuse an array as a patch.
fn takes_arrays(types: &dyn DataTypes, json: ResolverHash) -> bool {
    let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter: 1 };
    !matches!(types.apply(json, (dot, Hlc(1)), &[], &"[]".into()), Err(TypeError::Refused(_)))
}
