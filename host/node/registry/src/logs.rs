//! The prints and failures of uploaded plugins on this node, and the keyspaces whose values they may contain.

use mks_logic::cluster::State;
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::port::ResolverHash;
use mks_os::clock::wall_ms;
use mks_proto::v1::{PluginLogLine, PluginLogReport};
use mks_sandbox::{LogLine, PluginLog, Sandbox};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most names of keyspaces that are kept for one plugin. Further ones count as [`ALL_KEYSPACES`].
const NAMES_MAX: usize = 1_024;
/// The pattern of a right on all keyspaces.
const ALL_KEYSPACES: &str = "*";
/// For this long after a drop, calls of the dropped keyspace may still wait or run.
const LATE_CALLS_MS: u64 = 120_000;

/// The keyspaces whose values one plugin may have seen.
#[derive(Debug, Default)]
struct Sources {
    /// The names include those of dropped keyspaces, because a call may still print after the drop.
    names: BTreeSet<String>,
    existing: BTreeSet<KeyspaceId>,
    /// Lines before this Unix time may be about a dropped keyspace, whose name now gives rights to others.
    late_until_ms: u64,
}

impl Sources {
    fn add(&mut self, id: KeyspaceId, name: &str) {
        if self.existing.insert(id) && !self.names.contains(name) {
            self.names.insert(if self.names.len() < NAMES_MAX { name } else { ALL_KEYSPACES }.to_owned());
        }
    }

    /// The keyspaces that a reader of `lines` must be allowed to read.
    fn of_lines(&self, lines: &[LogLine]) -> Vec<String> {
        let has_late_line = lines.iter().any(|line| line.at_us / 1_000 < self.late_until_ms);
        self.names.iter().cloned().chain(has_late_line.then(|| ALL_KEYSPACES.to_owned())).collect()
    }
}

/// Reads the logs of plugins. A line does not say which keyspace it is about, so a log names all that are possible.
#[derive(Debug)]
pub struct Logs {
    sandbox: Arc<Sandbox>,
    sources: Mutex<BTreeMap<ResolverHash, Sources>>,
    names: Mutex<BTreeMap<KeyspaceId, String>>,
}

impl Logs {
    pub(super) fn new(sandbox: Arc<Sandbox>) -> Self {
        Self { sandbox, sources: Mutex::default(), names: Mutex::default() }
    }

    /// Records which keyspaces use which plugins, also as shadows. Call this before any request sees `state`.
    pub fn update(&self, state: &State) {
        *self.names.lock() = state.keyspaces.iter().map(|(id, keyspace)| (*id, keyspace.name.clone())).collect();
        for (id, keyspace) in &state.keyspaces {
            let plugins = [&keyspace.resolver_hash].into_iter().chain(state.shadows.get(id));
            let plugins = plugins.chain(state.validators.get(id));
            for plugin in plugins.filter(|plugin| state.plugins.contains_key(plugin)) {
                self.add_source(*plugin, *id, &keyspace.name);
            }
        }
        self.sources.lock().retain(|plugin, sources| {
            // Rights follow names. Users of a new keyspace must not see the values of a dropped one with its name.
            if sources.existing.extract_if(.., |id| !state.keyspaces.contains_key(id)).count() > 0 {
                self.sandbox.clear_log(*plugin);
                sources.late_until_ms = wall_ms() + LATE_CALLS_MS;
            }
            state.plugins.contains_key(plugin) || self.sandbox.log(*plugin).is_some()
        });
    }

    /// Records that `plugin` is about to see values of a keyspace.
    pub fn add_source(&self, plugin: ResolverHash, keyspace: KeyspaceId, name: &str) {
        self.sources.lock().entry(plugin).or_default().add(keyspace, name);
    }

    /// Records that `plugin` is about to filter values of a keyspace. Any reader may name it, so no definition tells.
    pub fn add_filtered(&self, plugin: ResolverHash, keyspace: KeyspaceId) {
        self.add_source(plugin, keyspace, self.names.lock().get(&keyspace).map_or(ALL_KEYSPACES, String::as_str));
    }

    /// The log of a plugin on this node, whose id is `node`. It is empty if the plugin is not loaded.
    #[must_use]
    pub fn report(&self, NodeId(node): NodeId, plugin: ResolverHash) -> PluginLogReport {
        // Under this lock, no line can come from a keyspace that the report does not name.
        let sources = self.sources.lock();
        let PluginLog { lines, dropped } = self.sandbox.log(plugin).unwrap_or_default();
        let keyspaces = sources.get(&plugin).map(|sources| sources.of_lines(&lines)).unwrap_or_default();
        drop(sources);
        let line = |LogLine { at_us, is_failure, text }| PluginLogLine { node, at_us, failure: is_failure, text };
        PluginLogReport { node, lines: lines.into_iter().map(line).collect(), dropped, keyspaces }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_from_shortly_after_a_drop_needs_the_right_on_all_keyspaces() {
        let mut sources = Sources { late_until_ms: 5, ..Sources::default() };
        sources.add(KeyspaceId(1), "notes");
        let line = |at_us| LogLine { at_us, is_failure: false, text: String::new() };
        assert_eq!(sources.of_lines(&[line(4_999), line(5_000)]), ["notes", ALL_KEYSPACES]);
        assert_eq!(sources.of_lines(&[line(5_000)]), ["notes"]);
    }

    #[test]
    fn too_many_keyspaces_count_as_all_keyspaces() {
        let mut sources = Sources::default();
        (0..2_000).for_each(|id| sources.add(KeyspaceId(id), &format!("tenant-{id}")));
        assert_eq!(sources.names.len(), NAMES_MAX + 1);
        assert!(sources.names.contains(ALL_KEYSPACES));
    }
}
