//! Reads the keys of a backup as a scan of the cluster would have returned them, for `mks export --from`.

use crate::plugin;
use crate::ui::failure::Failure;
use crate::ui::terminal::excerpt;
use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use mks_backup::{Manifest, Piece, Repository, StoredKeyspace};
use mks_builtin::BUILTINS;
use mks_logic::model::id::Key;
use mks_logic::model::lineage;
use mks_logic::model::record::Record;
use mks_logic::model::version::Version;
use mks_logic::port::{DataTypes as _, Policy, ResolverHash, Role, States};
use mks_logic::replica::Reading;
use mks_os::clock::wall_ms;
use mks_proto::v1::{self, GetResponse, Item};
use mks_sandbox::Sandbox;
use std::collections::BTreeSet;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::sync::OnceCell;

/// A value with its expiry time in Unix milliseconds (zero: never).
type ExpiringValue = (Bytes, u64);

/// Finds a keyspace in a backup. The error lists the keyspaces that the backup has.
pub(super) fn keyspace_in<'a>(manifest: &'a Manifest, name: &str) -> Result<&'a StoredKeyspace, Failure> {
    manifest.keyspace(name).ok_or_else(|| {
        if let Some(lacking) = manifest.lacking.iter().find(|lacking| lacking.keyspace == name) {
            return anyhow!("backup {} lacks {lacking}. Use another backup", manifest.name).into();
        }
        let names: Vec<&str> = manifest.keyspaces.iter().map(|keyspace| keyspace.definition.name.as_str()).collect();
        Failure::Usage(format!("backup {} has no keyspace {name:?}; it has {}", manifest.name, names.join(", ")))
    })
}

/// The plugin of a keyspace, in a sandbox on this machine.
struct LocalPlugin {
    sandbox: Arc<Sandbox>,
    hash: ResolverHash,
    _home: TempDir,
}

/// The plugin of a keyspace, which is loaded when it is first needed. Clones share it.
#[derive(Clone, Default)]
pub(super) struct PluginCache(Arc<OnceCell<LocalPlugin>>);

/// The pieces of a keyspace that can hold the partition keys `keys`, or all if there are none.
pub(super) fn pieces_of(manifest: &Manifest, stored: &StoredKeyspace, keys: &BTreeSet<Bytes>) -> Vec<Piece> {
    if keys.is_empty() {
        return stored.pieces().collect();
    }
    let mut seen = BTreeSet::new();
    let pieces = keys.iter().flat_map(|key| manifest.pieces_of_key(stored, key));
    pieces.filter(|piece| seen.insert(piece.object.id)).collect()
}

/// One keyspace of a backup.
pub(crate) struct BackupItems<'a> {
    repository: &'a Repository,
    manifest: &'a Manifest,
    stored: &'a StoredKeyspace,
    policy: Policy,
    /// The partition keys to read. Empty: all.
    keys: BTreeSet<Bytes>,
    /// Whether the items of a data type have their states, instead of their readable values.
    shows_states: bool,
    /// Values that have expired by this Unix time in milliseconds are left out.
    now_ms: u64,
    /// Compiling a plugin takes time, and most keyspaces never need theirs.
    plugin: PluginCache,
}

impl<'a> BackupItems<'a> {
    pub(crate) fn new(
        repository: &'a Repository,
        manifest: &'a Manifest,
        keyspace: &str,
        keys: BTreeSet<Bytes>,
        shows_states: bool,
    ) -> Result<Self, Failure> {
        let stored = keyspace_in(manifest, keyspace)?;
        let policy = stored.definition.keyspace().policy();
        Ok(Self {
            repository,
            manifest,
            stored,
            policy,
            keys,
            shows_states,
            now_ms: wall_ms(),
            plugin: PluginCache::default(),
        })
    }

    /// Shares the plugin with other backups in which the keyspace has the same one.
    pub(super) fn with_plugin(self, plugin: PluginCache) -> Self {
        Self { plugin, ..self }
    }

    /// Includes the values that have expired since the backup began.
    pub(super) fn with_expired(self) -> Self {
        Self { now_ms: self.manifest.began_ms, ..self }
    }

    /// The data type of the keyspace, as `NAME` or `NAME@VERSION`.
    pub(crate) fn data_type(&self) -> Option<String> {
        self.policy.kind.has_data_type().then(|| self.stored.definition.resolver.clone())
    }

    /// The objects that can hold the wanted keys.
    pub(crate) fn pieces(&self) -> Vec<Piece> {
        pieces_of(self.manifest, self.stored, &self.keys)
    }

    /// Reads the wanted keys of one object. Leaves out deleted keys and expired values.
    pub(crate) async fn read(&self, piece: &Piece) -> Result<Vec<Item>, Failure> {
        let mut items = Vec::new();
        let now_ms = self.now_ms;
        for (storage_key, encoded) in self.repository.records(piece).await? {
            let key = Key::from_engine_key(&storage_key).context("the backup has a malformed key")?;
            if !self.keys.is_empty() && !self.keys.contains(&key.partition_key) {
                continue;
            }
            let record = Record::decode(&encoded).map_err(|_| anyhow!("the backup has a malformed record"))?;
            let values = match self.policy.role {
                _ if record.is_absent(now_ms) => continue,
                Role::DataType | Role::DocumentType => {
                    self.typed_value(&key, &record, now_ms).await?.into_iter().collect()
                }
                _ => self.resolved_values(&key, record, now_ms).await?,
            };
            let version = |(value, expires_ms)| v1::Version { value, expires_ms, ..v1::Version::default() };
            let mut versions = values.into_iter().map(version);
            if let Some(first) = versions.next() {
                let record =
                    GetResponse { version: Some(first), siblings: versions.collect(), ..GetResponse::default() };
                let Key { partition_key, sort_key, .. } = key;
                items.push(Item { partition_key, sort_key, record: Some(record), value_bytes: 0 });
            }
        }
        Ok(items)
    }

    /// Joins the states of a data type.
    async fn typed_value(&self, key: &Key, record: &Record, now_ms: u64) -> Result<Option<ExpiringValue>, Failure> {
        let living = lineage::living_states(record.versions(), now_ms);
        let states = States::of(&living);
        let value = match states.single() {
            _ if states.is_empty() => return Ok(None),
            Some(state) if self.shows_states => Ok(state.clone()),
            _ => {
                let LocalPlugin { sandbox, hash, .. } = self.plugin().await?;
                states.trimmed(&**sandbox, *hash).and_then(|states| match self.shows_states {
                    true => sandbox.join(*hash, &states),
                    false => sandbox.view(*hash, &states, &Bytes::new()),
                })
            }
        };
        let value = value.map_err(|error| anyhow!("can't read the key {}: {error}", excerpt(&key.partition_key)))?;
        Ok(Some((value, lineage::expires_ms(living.iter()))))
    }

    /// Lets the resolver decide between the versions of a record, as a get would.
    async fn resolved_values(&self, key: &Key, record: Record, now_ms: u64) -> Result<Vec<ExpiringValue>, Failure> {
        let writes = record.versions().iter().filter(|version| !Version::is_marker(version.dot)).count();
        let versions = if writes > 1 && (self.policy.role.sees_values() || !self.policy.kind.is_causal()) {
            let LocalPlugin { sandbox, hash, .. } = self.plugin().await?;
            let policy = Policy { resolver: *hash, ..self.policy };
            let values = Reading::of(&**sandbox, policy, [record]).into_merged_values(&**sandbox, key, now_ms);
            values.map_err(anyhow::Error::from)?
        } else {
            record.into_versions().into_iter().filter(|version| !version.is_absent(now_ms)).collect()
        };
        Ok(versions.into_iter().filter_map(|Version { value, expires_ms, .. }| Some((value?, expires_ms))).collect())
    }

    async fn plugin(&self) -> Result<&LocalPlugin, Failure> {
        self.plugin.0.get_or_try_init(|| self.load_plugin()).await
    }

    async fn load_plugin(&self) -> Result<LocalPlugin, Failure> {
        let definition = &self.stored.definition;
        let (home, sandbox) = plugin::sandbox()?;
        let name = &definition.resolver;
        let Some(stored) = self.manifest.plugin_of(definition) else {
            // The hash of a built-in plugin differs between releases.
            let builtin = BUILTINS.plugins().into_iter().find(|(known, ..)| known == name);
            let missing = || format!("neither the backup nor this release has the plugin {name}. Use a later release");
            return Ok(LocalPlugin { sandbox, hash: builtin.with_context(missing)?.1, _home: home });
        };
        let component = self.repository.plugin(stored).await;
        // The export goes on after a damaged object with records, but it can't without the plugin.
        let component = component.map_err(anyhow::Error::from)?;
        let installed = match self.policy.role {
            Role::DataType | Role::DocumentType => sandbox.install_data_type(name, &component).map(drop),
            _ => sandbox.install_resolver(name, &component).map(drop),
        };
        installed.map_err(anyhow::Error::from)?;
        Ok(LocalPlugin { sandbox, hash: ResolverHash(stored.info.hash), _home: home })
    }
}
