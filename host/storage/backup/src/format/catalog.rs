//! What a cluster tells a backup about itself.
//!
//! Manifests store [`Definition`] and [`PluginInfo`] in postcard, so their fields must not change, and new variants
//! come last.

use super::layout::is_name;
use crate::error::{Error, ErrorKind, Result, shown};
use mks_logic::cluster::{KEYSPACES_MAX, Keyspace, KeyspaceMode, PLUGINS_MAX, State};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{Durability, ResolverHash, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Defines the stored form of an enum of the logic, and the conversions between both.
macro_rules! stored_enum {
    ($(#[$doc:meta])* $stored:ident, $logic:ident: $($variant:ident),+) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum $stored { $($variant),+ }

        impl From<$logic> for $stored {
            fn from(value: $logic) -> Self {
                match value { $($logic::$variant => Self::$variant),+ }
            }
        }

        impl From<$stored> for $logic {
            fn from(value: $stored) -> Self {
                match value { $($stored::$variant => Self::$variant),+ }
            }
        }
    };
}

stored_enum!(
    /// The stored form of [`KeyspaceMode`].
    StoredKind, KeyspaceMode: Plain, Causal, Linearizable, PlainErasing, CausalErasing
);
stored_enum!(
    /// The stored form of [`Role`]. A backup has only the roles of plugins, which earlier releases can read.
    StoredRole, Role: Resolver, DataType, ReadMerger, WriteMerger, Inspector, DocumentType
);
stored_enum!(
    /// The stored form of [`Durability`].
    StoredDurability, Durability: Os, Sync
);

/// The stored form of a [`Keyspace`], with its id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Definition {
    /// The id in the cluster that was backed up. The keys of the stored records contain it.
    pub id: u32,
    pub name: String,
    pub n: u8,
    pub r: u8,
    pub w: u8,
    pub durability: StoredDurability,
    pub ttl_ms: u64,
    /// The name of a built-in plugin, or `name@version` of an uploaded one.
    pub resolver: String,
    /// The hash of the plugin. That of a built-in plugin differs between releases.
    pub resolver_hash: [u8; 32],
    pub kind: StoredKind,
    pub role: StoredRole,
}

impl Definition {
    #[must_use]
    pub fn of(id: KeyspaceId, keyspace: &Keyspace) -> Self {
        let Keyspace { name, n, r, w, durability, ttl_ms, resolver, resolver_hash, mode, quarantined: _, role } =
            keyspace.clone();
        let durability = durability.into();
        let kind = mode.into();
        let role = role.of_plugin().into();
        Self { id: id.0, name, n, r, w, durability, ttl_ms, resolver, resolver_hash: resolver_hash.0, kind, role }
    }

    /// The keyspace as the logic defines it, without a quarantine.
    #[must_use]
    pub fn keyspace(&self) -> Keyspace {
        let Self { id: _, name, n, r, w, durability, ttl_ms, resolver, resolver_hash, kind, role } = self.clone();
        let durability = durability.into();
        let mode = kind.into();
        let role = role.into();
        let resolver_hash = ResolverHash(resolver_hash);
        Keyspace { name, n, r, w, durability, ttl_ms, resolver, resolver_hash, mode, quarantined: false, role }
    }

    /// Whether every node has the plugin of this keyspace, so that a backup holds only its name.
    #[must_use]
    pub fn has_built_in_plugin(&self) -> bool {
        !self.resolver.contains('@')
    }
}

/// An uploaded plugin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PluginInfo {
    /// The BLAKE3 hash of the component.
    pub hash: [u8; 32],
    pub name: String,
    pub version: String,
    pub role: StoredRole,
}

impl PluginInfo {
    /// `name@version`, by which keyspaces refer to the plugin.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    pub(crate) fn is_valid(&self) -> bool {
        is_name(&self.name) && is_label(&self.version)
    }
}

/// Whether `text` could be the version or the full name of a plugin. Such a text is safe for a terminal.
fn is_label(text: &str) -> bool {
    (1..=128).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-+@".contains(&b))
}

/// Whether the definitions have valid names, and no name or id twice.
pub(crate) fn are_valid<'a>(definitions: impl IntoIterator<Item = &'a Definition>) -> bool {
    let mut ids = BTreeSet::new();
    let mut names = BTreeSet::new();
    definitions.into_iter().all(|definition| {
        let is_new = ids.insert(definition.id) && names.insert(&definition.name);
        is_new && ids.len() <= KEYSPACES_MAX && is_name(&definition.name) && is_label(&definition.resolver)
    })
}

/// The hashes of the validators, by the ids of their keyspaces.
pub type Validators = BTreeMap<u32, [u8; 32]>;

/// The configuration of a cluster, as far as a backup needs it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Catalog {
    pub cluster: u128,
    pub partition_bits: u8,
    pub keyspaces: Vec<Definition>,
    /// The ids of the keyspaces that are being restored. A backup leaves them out.
    pub restoring: BTreeSet<u32>,
    pub plugins: Vec<PluginInfo>,
    /// The number of pending hints. A backup may lack the sloppy writes among them.
    pub hints: u64,
    /// The users, in a form that only the cluster reads. Only an encrypted backup stores them.
    pub users: Option<Vec<u8>>,
    /// The cluster's feature level, from which the `mks` of 0.4.0 learns which formats it may write.
    #[serde(default)]
    pub level: u32,
    #[serde(default)]
    pub validators: Validators,
    /// For each region, the ids of the keyspaces that have copies there.
    #[serde(default)]
    pub regions: BTreeMap<String, BTreeSet<u32>>,
}

impl Catalog {
    #[must_use]
    pub fn of(state: &State, hints: u64, users: Option<Vec<u8>>) -> Self {
        let plugins = state.plugins.iter().map(|(hash, plugin)| PluginInfo {
            hash: hash.0,
            name: plugin.name.clone(),
            version: plugin.version.clone(),
            role: plugin.role.into(),
        });
        Self {
            cluster: state.cluster,
            partition_bits: state.partition_bits,
            keyspaces: state.keyspaces.iter().map(|(id, keyspace)| Definition::of(*id, keyspace)).collect(),
            restoring: state.backups.restores.keys().map(|id| id.0).collect(),
            plugins: plugins.collect(),
            hints,
            users,
            level: state.level,
            validators: state.validators.iter().map(|(id, validator)| (id.0, validator.0)).collect(),
            regions: BTreeMap::new(),
        }
    }

    /// Encodes the catalog as JSON.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON can hold all fields of a catalog")
    }

    /// Decodes the JSON of [`Self::to_bytes`].
    ///
    /// # Errors
    /// If the bytes are no valid catalog of a formed cluster.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let catalog: Self = serde_json::from_slice(bytes).map_err(|error| unusable(&shown(error)))?;
        catalog.check().map(|()| catalog)
    }

    pub(crate) fn check(&self) -> Result<()> {
        let has_valid_plugins = self.plugins.len() <= PLUGINS_MAX && self.plugins.iter().all(PluginInfo::is_valid);
        if self.cluster == 0 {
            Err(Error::new(ErrorKind::Source, "the cluster is not formed yet", "Wait until `mks status` shows a ring"))
        } else if (1..=16).contains(&self.partition_bits) && are_valid(&self.keyspaces) && has_valid_plugins {
            Ok(())
        } else {
            Err(unusable("a name or a number is invalid"))
        }
    }
}

fn unusable(why: &str) -> Error {
    let problem = format!("the cluster's list of keyspaces can't be used: {why}");
    Error::new(ErrorKind::Source, problem, "Use the same release of mks as the cluster")
}
