//! The plugin registry: which plugins are installed, which members have them, and whether keyspaces may use them.
//!
//! A plugin is identified by its content hash; its name is only for display and lookup. It goes through these stages:
//!
//! - *Installed* by the node that received the upload.
//! - *Held* by each member that has fetched, validated and compiled it.
//! - *Armed* (usable by keyspaces) once all living members hold it.
//! - *Quarantined* if it fails too often. All nodes then keep all versions in its keyspaces, until the quarantine ends
//!   or the keyspaces get another resolver.

mod order;
mod pauses;
pub(super) mod shadows;
pub(super) mod uses;
mod validators;

use super::names::{AT, bound_version, check_name, check_version, full_name};
use super::{Applied, Entry, Keyspace, MemberState, PARAMETERS_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use crate::model::kind::KeyspaceKind;
use crate::port::{ResolverHash, Role};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of installed plugins. Every member stores each of them. Each set of parameters counts as a plugin.
pub const PLUGINS_MAX: usize = 320;
/// The maximum number of installed plugins below [`PARAMETERS_LEVEL`].
const EARLIER_PLUGINS_MAX: usize = 64;
/// Maximum size of all installed plugins together. It needs no level: all plugins of older releases fit.
const ALL_BYTES_MAX: u64 = 256 << 20;
/// Maximum length of the reason for a quarantine, in bytes.
pub const REASON_BYTES_MAX: usize = 1_024;
/// An installed plugin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Plugin {
    /// The name that the plugin declares.
    pub name: String,
    /// The version that the plugin declares. Two installed plugins can't have both the same name and the same version.
    pub version: String,
    /// Size of the plugin's WebAssembly component, in bytes.
    pub bytes: u64,
    pub role: Role,
    /// The members that have fetched, validated and compiled the plugin.
    pub holders: BTreeSet<NodeId>,
    /// The epoch from which keyspaces may use the plugin. `None` until all living members have fetched the plugin.
    pub armed: Option<Epoch>,
    /// Set while the plugin is in quarantine: it has failed, and no node runs it.
    pub quarantine: Option<Quarantine>,
}

/// Why a plugin must not run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quarantine {
    /// The member that reported the plugin's failure.
    pub node: NodeId,
    /// Description of the plugin's failure.
    pub reason: String,
    /// The epoch in which the quarantine began.
    pub since: Epoch,
}

impl Plugin {
    /// `name@version`, by which keyspaces refer to the plugin.
    #[must_use]
    pub fn full_name(&self) -> String {
        full_name(&self.name, &self.version)
    }

    /// The version that the plugin's code declares, if the plugin with this `hash` has parameters.
    #[must_use]
    pub fn unbound_version(&self, hash: ResolverHash) -> Option<&str> {
        self.version.strip_suffix(&bound_version("", hash))
    }
}

impl State {
    /// Finds a plugin by `name@version`, or by its name alone if only one version is installed. Plugins with
    /// parameters count only if all of that name have some.
    #[must_use]
    pub fn plugin(&self, name: &str) -> Option<(ResolverHash, &Plugin)> {
        let fits = |plugin: &Plugin| plugin.name == name || plugin.full_name() == name;
        let named = || self.plugins.iter().filter(|(_, plugin)| fits(plugin));
        let is_plain = |(hash, plugin): &(&ResolverHash, &Plugin)| plugin.unbound_version(**hash).is_none();
        let has_plain = named().any(|one| is_plain(&one));
        let mut all = named().filter(|one| is_plain(one) == has_plain);
        let first = all.next()?;
        all.next().is_none().then_some((*first.0, first.1))
    }

    /// Like [`Self::plugin`], but a plugin with parameters needs its full name. A bare name would silently take the
    /// parameters that someone has chosen for another keyspace.
    #[must_use]
    pub fn plugin_to_use(&self, name: &str) -> Option<(ResolverHash, &Plugin)> {
        self.plugin(name).filter(|(hash, plugin)| plugin.name != name || plugin.unbound_version(*hash).is_none())
    }

    /// Finds the inspector that a read names as its filter. A bare name means the version that was armed first, so that
    /// the installation of another one changes nothing for readers.
    #[must_use]
    pub fn filter(&self, name: &str) -> Option<(ResolverHash, &Plugin)> {
        let fits = |(hash, plugin): &(&ResolverHash, &Plugin)| {
            let is_named =
                plugin.full_name() == name || plugin.name == name && plugin.unbound_version(**hash).is_none();
            is_named && plugin.role == Role::Inspector
        };
        let first = self.plugins.iter().filter(fits).min_by_key(|(_, plugin)| plugin.armed.unwrap_or(Epoch(u64::MAX)));
        first.map(|(hash, plugin)| (*hash, plugin))
    }

    /// The living members that do not have the plugin yet. Includes members that joined after the plugin became usable.
    #[must_use]
    pub fn plugin_waits(&self, plugin: &Plugin) -> Vec<NodeId> {
        let members = self.members.iter().filter(|(_, member)| member.state != MemberState::Dead);
        members.map(|(node, _)| *node).filter(|node| !plugin.holders.contains(node)).collect()
    }

    /// Names of the keyspaces that use a plugin as their resolver, data type or validator.
    #[must_use]
    pub fn plugin_keyspaces(&self, plugin: ResolverHash) -> Vec<String> {
        let users = self
            .keyspaces
            .iter()
            .filter(|(id, keyspace)| keyspace.resolver_hash == plugin || self.validators.get(id) == Some(&plugin));
        users.map(|(_, keyspace)| keyspace.name.clone()).collect()
    }

    /// Checks that the cluster can take one more plugin, which has `bytes` bytes.
    ///
    /// # Errors
    /// If the plugins would be too many, or too large together.
    pub fn check_space_for_plugin(&self, bytes: u64) -> Result<(), Refusal> {
        let used = self.plugins.values().map(|plugin| plugin.bytes).fold(0, u64::saturating_add);
        let plugins_max = if self.level < PARAMETERS_LEVEL { EARLIER_PLUGINS_MAX } else { PLUGINS_MAX };
        let problem = if self.plugins.len() >= plugins_max {
            format!("the cluster has {plugins_max} plugins, which is the limit")
        } else if used.saturating_add(bytes) > ALL_BYTES_MAX {
            let max = ALL_BYTES_MAX >> 20;
            format!("this plugin has {bytes} bytes and the installed ones {used}, but all together may have {max} MiB")
        } else {
            return Ok(());
        };
        Err(Refusal::Invalid(format!("{problem}. Remove one that no keyspace uses: `mks plugin remove`")))
    }

    pub(super) fn install_plugin(
        &mut self,
        hash: ResolverHash,
        node: NodeId,
        name: &str,
        version: &str,
        bytes: u64,
        role: Role,
    ) -> Result<Applied, Refusal> {
        self.require_formed()?;
        check_name("plugin", name)?;
        check_version(version)?;
        if !self.members.contains_key(&node) {
            return Err(Refusal::NodeUnknown { node });
        }
        if hash == ResolverHash::NONE || bytes == 0 {
            return Err(Refusal::Invalid("the plugin is empty".to_string()));
        }
        let builtin = |keyspace: &&Keyspace| keyspace.resolver_hash == hash && !keyspace.resolver.contains(AT);
        if let Some(keyspace) = self.keyspaces.values().find(builtin) {
            return Err(Refusal::Invalid(format!(
                "this plugin is already built into every node, as {:?}",
                keyspace.resolver
            )));
        }
        if let Some(known) = self.plugins.get_mut(&hash) {
            if (&known.name[..], &known.version[..], known.bytes, known.role) != (name, version, bytes, role) {
                let known = known.full_name();
                let given = full_name(name, version);
                return Err(Refusal::Invalid(format!("the plugin {hash:?} calls itself {known}, not {given}")));
            }
            known.holders.insert(node);
            self.plugin_uses.renew(hash);
            return Ok(Applied::Done);
        }
        if let Some((other, known)) = self.plugins.iter().find(|(_, p)| p.name == name && p.version == version) {
            return Err(Refusal::PluginExists { plugin: known.full_name(), hash: *other });
        }
        self.check_space_for_plugin(bytes)?;
        let plugin = Plugin {
            name: name.to_string(),
            version: version.to_string(),
            bytes,
            role,
            holders: BTreeSet::from([node]),
            armed: None,
            quarantine: None,
        };
        self.plugins.insert(hash, plugin);
        self.advance_epoch();
        Ok(Applied::Done)
    }

    pub(super) fn hold_plugin(&mut self, hash: ResolverHash, node: NodeId) -> Result<Applied, Refusal> {
        if !self.members.contains_key(&node) {
            return Err(Refusal::NodeUnknown { node });
        }
        self.known_plugin(hash)?.holders.insert(node);
        Ok(Applied::Done)
    }

    pub(super) fn remove_plugin(&mut self, hash: ResolverHash) -> Result<Applied, Refusal> {
        let plugin = self.known_plugin(hash)?.full_name();
        let keyspaces = self.plugin_keyspaces(hash);
        if !keyspaces.is_empty() {
            return Err(Refusal::PluginUsed { plugin, keyspaces });
        }
        self.forget_plugin(hash);
        self.advance_epoch();
        Ok(Applied::Done)
    }

    fn forget_plugin(&mut self, hash: ResolverHash) {
        self.plugins.remove(&hash);
        self.pauses.remove(&hash);
        self.shadows.retain(|_, shadow| *shadow != hash);
        self.plugin_uses.forget(hash);
    }

    pub(super) fn quarantine_plugin(
        &mut self,
        hash: ResolverHash,
        node: NodeId,
        reason: &str,
    ) -> Result<Applied, Refusal> {
        if reason.len() > REASON_BYTES_MAX || reason.chars().any(|c| c.is_control() && c != '\n') {
            return Err(Refusal::Invalid(format!(
                "the reason of a quarantine can have up to {REASON_BYTES_MAX} bytes, and no control characters"
            )));
        }
        if !self.members.contains_key(&node) {
            return Err(Refusal::NodeUnknown { node });
        }
        let since = Epoch(self.epoch.0 + 1);
        let plugin = self.known_plugin(hash)?;
        // Keep the first report of a plugin's failure. Later reports from other members describe the same fault.
        if plugin.quarantine.is_none() {
            plugin.quarantine = Some(Quarantine { node, reason: reason.to_string(), since });
            self.set_enabled(hash, false);
            self.advance_epoch();
        }
        Ok(Applied::Done)
    }

    pub(super) fn unquarantine(&mut self, hash: ResolverHash) -> Result<Applied, Refusal> {
        if self.known_plugin(hash)?.quarantine.take().is_some() {
            self.set_enabled(hash, true);
            self.advance_epoch();
        }
        Ok(Applied::Done)
    }

    /// Sets or clears the `quarantined` flag of all keyspaces that use a plugin.
    fn set_enabled(&mut self, hash: ResolverHash, enabled: bool) {
        let mut merged_again = Vec::new();
        for (id, keyspace) in self.keyspaces.iter_mut().filter(|(_, keyspace)| keyspace.resolver_hash == hash) {
            keyspace.quarantined = !enabled;
            merged_again.extend((enabled && keyspace.kind() == KeyspaceKind::MergeAtRead).then_some(*id));
        }
        // Their watchers have got siblings meanwhile, and no write replaces those.
        merged_again.into_iter().for_each(|id| self.reset_watchers(id));
    }

    fn known_plugin(&mut self, hash: ResolverHash) -> Result<&mut Plugin, Refusal> {
        self.plugins.get_mut(&hash).ok_or_else(|| Refusal::PluginUnknown(format!("{hash:?}")))
    }

    /// Checks that a keyspace may use the resolver that it names. `current` is the resolver that the keyspace has now.
    pub(super) fn check_resolver(&self, keyspace: &Keyspace, current: Option<ResolverHash>) -> Result<(), Refusal> {
        let name = &keyspace.resolver;
        let hash = keyspace.resolver_hash;
        if keyspace.role == Role::Inspector {
            return Err(Refusal::Invalid(format!("{name} is an inspector, so it can't be a resolver")));
        }
        let Some(plugin) = self.plugins.get(&hash) else {
            // No installed plugin has the hash of the keyspace's conflict resolver. That is valid only for a built-in
            // resolver, whose name has no `@version`.
            return if name.contains(AT) { Err(Refusal::PluginUnknown(name.clone())) } else { Ok(()) };
        };
        let full_name = plugin.full_name();
        if *name != full_name {
            return Err(Refusal::Invalid(format!("the plugin {hash:?} is {full_name}, not {name:?}")));
        }
        if keyspace.role.of_plugin() != plugin.role {
            return Err(Refusal::Invalid(format!(
                "{full_name} is a {}, and keyspace {:?} needs a {}",
                plugin.role.name(),
                keyspace.name,
                keyspace.role.name()
            )));
        }
        if keyspace.is_causal() && plugin.role.resolves_on_write() {
            return Err(Refusal::Invalid(format!(
                "{full_name} discards concurrent versions, so keyspace {:?}, which is causal, can't use it: two owners \
                 could discard different ones and lose both",
                keyspace.name
            )));
        }
        if current == Some(hash) { Ok(()) } else { self.check_usable(plugin) }
    }

    /// Checks that all members have had the plugin, and that it is not in quarantine.
    ///
    /// # Errors
    /// [`Refusal::PluginQuarantined`] or [`Refusal::PluginNotArmed`].
    pub fn check_usable(&self, plugin: &Plugin) -> Result<(), Refusal> {
        if let Some(Quarantine { reason, .. }) = &plugin.quarantine {
            return Err(Refusal::PluginQuarantined { plugin: plugin.full_name(), reason: reason.clone() });
        }
        if plugin.armed.is_none() {
            return Err(Refusal::PluginNotArmed { plugin: plugin.full_name(), waits: self.plugin_waits(plugin) });
        }
        Ok(())
    }

    /// Returns a copy of a keyspace definition with an up-to-date `quarantined` flag. The flag is true if the
    /// keyspace's plugin is in quarantine.
    pub(super) fn with_quarantine_flag(&self, keyspace: &Keyspace) -> Keyspace {
        let plugin = self.plugins.get(&keyspace.resolver_hash);
        Keyspace { quarantined: plugin.is_some_and(|plugin| plugin.quarantine.is_some()), ..keyspace.clone() }
    }

    /// Marks each plugin that all living members have fetched as usable by keyspaces. Returns the names of the newly
    /// usable plugins.
    ///
    /// This can happen without a new fetch, when the only member that lacked the plugin leaves the cluster.
    pub(super) fn arm_plugins(&mut self) -> Vec<String> {
        let gone = |plugin: &Plugin| plugin.holders.iter().any(|node| !self.members.contains_key(node));
        if self.plugins.values().any(gone) {
            let members = &self.members;
            self.plugins.values_mut().for_each(|plugin| plugin.holders.retain(|node| members.contains_key(node)));
        }
        let ready = |plugin: &Plugin| {
            plugin.armed.is_none() && plugin.quarantine.is_none() && self.plugin_waits(plugin).is_empty()
        };
        let ready: Vec<ResolverHash> = self.plugins.iter().filter(|(_, p)| ready(p)).map(|(hash, _)| *hash).collect();
        if ready.is_empty() {
            return Vec::new();
        }
        self.advance_epoch();
        let mut names = Vec::new();
        for hash in ready {
            if let Some(plugin) = self.plugins.get_mut(&hash) {
                plugin.armed = Some(self.epoch);
                names.push(plugin.full_name());
            }
        }
        names
    }

    /// Describes an epoch log entry that concerns a plugin, for the output of `mks epoch`. Returns `None` for other
    /// entries. Call this before the entry is applied.
    pub(super) fn plugin_history_text(&self, entry: &Entry) -> Option<String> {
        let named = |hash: &ResolverHash| self.plugins.get(hash).map(Plugin::full_name);
        Some(match entry {
            Entry::InstallPlugin { node, name, version, .. } => {
                format!("plugin {} was installed through {node}", full_name(name, version))
            }
            Entry::RemovePlugin { plugin } => format!("plugin {} was removed", named(plugin)?),
            Entry::QuarantinePlugin { plugin, node, reason } | Entry::PausePlugin { plugin, node, reason } => {
                format!("plugin {} was quarantined by {node}: {reason}", named(plugin)?)
            }
            Entry::Advance => {
                let unused: Vec<String> = self.plugins_due_for_removal().iter().filter_map(named).collect();
                (!unused.is_empty()).then(|| format!("unused plugins were removed: {}", unused.join(", ")))?
            }
            Entry::ReleasePlugin { plugin } => format!("plugin {} was released", named(plugin)?),
            Entry::ResumePlugin { plugin, .. } => {
                format!("plugin {} runs again: its quarantine has expired", named(plugin)?)
            }
            Entry::ShadowPlugin { plugin, keyspace, on } => {
                let shadows = if *on { "shadows" } else { "no longer shadows" };
                format!("plugin {} {shadows} keyspace {keyspace:?}", named(plugin)?)
            }
            Entry::CreateValidated { keyspace, validator }
            | Entry::CreateWithRule { keyspace, validator: Some(validator), .. }
            | Entry::AlterWithRule { keyspace, validator: Some(validator), .. }
            | Entry::AlterValidated { keyspace, validator: Some(validator), .. } => {
                format!("keyspace {:?} has the validator {}", keyspace.name, named(validator)?)
            }
            Entry::AlterValidated { keyspace, validator: None, .. } => {
                format!("keyspace {:?} has no validator", keyspace.name)
            }
            _ => return None,
        })
    }
}
