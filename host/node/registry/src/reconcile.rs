//! The background task that keeps this node's plugins in line with the list in the epoch log.
//!
//! - It downloads, checks and compiles listed plugins, and reports them as present.
//! - It deletes unlisted plugins.
//! - It proposes to quarantine plugins that fail too often.
//! - It loads the built-in plugins that keyspaces use, and downloads any version that this binary lacks.
//! - It reports which filters reads use, and moves keyspaces to the corrected built-in types of this release.

mod uses;

use super::fetch::{ComponentSource, fetch, fetch_unsized};
use super::hex;
use super::registry::{LocalStatus, PluginError, Plugins, Progress, built_in, referenced};
use mks_epoch_log::EpochLog;
use mks_logic::cluster::{Entry, Keyspace, MemberState, Plugin, REASON_BYTES_MAX, State};
use mks_logic::model::id::{Epoch, NodeId};
use mks_logic::port::ResolverHash;
use mks_os::clock::wall_ms;
use mks_pacing::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The node checks at least this often whether a plugin must be downloaded, deleted or quarantined.
const PERIOD: Duration = Duration::from_millis(250);
/// The bounds of the exponential backoff after a failed plugin download or Raft proposal.
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The time between two checks that the plugin files still exist.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The most members that one plugin download tries, so that it does not delay other plugins for long.
const SOURCES_MAX: usize = 8;
/// This long after startup, the node deletes the plugin files that the cluster state does not list. The delay lets the
/// node first catch up with the epoch log, which may contain recent plugin uploads.
const ORPHAN_DELAY: Duration = Duration::from_secs(600);

/// Downloads and deletes this node's plugins to match the cluster state. Runs until Raft stops.
///
/// `pause` is the duration of a plugin's first automatic quarantine.
pub async fn reconcile_plugins(
    plugins: Arc<Plugins>,
    me: NodeId,
    log: Arc<dyn EpochLog>,
    source: Arc<dyn ComponentSource>,
    pause: Duration,
) {
    let mut states = log.watch();
    let now = Instant::now();
    let mut reconciler = Reconciler {
        // Plugins loaded at startup must also be deleted when the cluster stops listing them.
        known: plugins.loaded(),
        plugins,
        me,
        log,
        source,
        quarantined: BTreeSet::new(),
        pause,
        paused: BTreeMap::new(),
        retries: BTreeMap::new(),
        loading: JoinSet::new(),
        files_checked: now,
        orphans_at: Some(now + ORPHAN_DELAY),
        current_types: BTreeSet::new(),
        replaced_types: BTreeMap::new(),
    };
    loop {
        let state = states.borrow_and_update().clone();
        reconciler.round(&state).await;
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = reconciler.plugins.wakeup.notified() => {}
            Some(Ok((hash, loaded))) = reconciler.loading.join_next() => reconciler.end_load(hash, loaded).await,
            () = tokio::time::sleep(PERIOD) => {}
        }
    }
}

/// Why this node does not have an uploaded plugin yet.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("it can't be fetched: {0}")]
    Fetch(String),
    #[error(transparent)]
    Refused(#[from] PluginError),
}

struct Reconciler {
    plugins: Arc<Plugins>,
    me: NodeId,
    log: Arc<dyn EpochLog>,
    source: Arc<dyn ComponentSource>,
    /// The plugins that the cluster state listed at the previous check. A plugin that has since left the list is
    /// deleted.
    known: BTreeSet<ResolverHash>,
    /// The plugins that were in quarantine when this task last read the cluster state.
    quarantined: BTreeSet<ResolverHash>,
    /// The duration of a plugin's first automatic quarantine.
    pause: Duration,
    /// For each temporarily quarantined plugin: the epoch in which the quarantine began, and when to propose its end.
    paused: BTreeMap<ResolverHash, (Epoch, Instant)>,
    /// For each plugin whose download or proposal failed: the time of the next retry, and the current backoff.
    retries: BTreeMap<ResolverHash, (Instant, Backoff)>,
    /// The task that fetches and compiles a plugin, if there is one. It can take minutes, and quarantines can't wait.
    loading: JoinSet<(ResolverHash, Result<(), LoadError>)>,
    files_checked: Instant,
    orphans_at: Option<Instant>,
    /// The built-in data types of keyspaces for which this binary has no correction, each with the feature level.
    current_types: BTreeSet<(ResolverHash, u32)>,
    /// The built-in data types that a correction replaces, and until when running requests may need them.
    replaced_types: BTreeMap<ResolverHash, Instant>,
}

impl Reconciler {
    async fn round(&mut self, state: &Arc<State>) {
        let is_pending = |hash: &ResolverHash| {
            !matches!(self.plugins.local(*hash), LocalStatus::Missing(_)) || !self.retries.contains_key(hash)
        };
        self.plugins.sandbox().set_pending(state.plugins.keys().copied().filter(is_pending).collect());
        if !state.members.contains_key(&self.me) {
            return;
        }
        self.remove_unused(state).await;
        self.quarantine(state).await;
        self.end_pauses(state).await;
        if self.files_checked.elapsed() > FILE_CHECK_INTERVAL {
            self.files_checked = Instant::now();
            for hash in self.on_disk(Plugins::without_file).await {
                self.plugins.set_status(hash, LocalStatus::Missing("its file is gone".into()));
            }
        }
        self.begin_load(state);
        for (hash, plugin) in &state.plugins {
            if !self.is_due(*hash) || !self.plugins.is_ready(*hash) {
                continue;
            }
            let holds = Entry::HoldPlugin { plugin: *hash, node: self.me };
            if !plugin.holders.contains(&self.me) && !self.propose(holds).await {
                self.back_off(*hash);
                continue;
            }
            self.retries.remove(hash);
        }
        // Fetch built-in plugins last, because their download may have to wait for unresponsive members.
        self.get_built_in(state).await;
        self.report_filters(state).await;
        self.correct_types(state).await;
    }

    async fn remove_unused(&mut self, state: &Arc<State>) {
        let mut now = referenced(state);
        now.extend(self.types_to_keep(state));
        let mut gone: Vec<ResolverHash> = self.known.difference(&now).copied().collect();
        self.retries.retain(|hash, _| now.contains(hash));
        self.known = now;
        if self.orphans_at.is_some_and(|at| at <= Instant::now()) {
            self.orphans_at = None;
            let state = Arc::clone(state);
            gone.extend(self.on_disk(move |plugins| plugins.orphans(&state)).await);
        }
        if !gone.is_empty() {
            self.on_disk(move |plugins| gone.into_iter().for_each(|hash| plugins.discard(hash))).await;
        }
    }

    /// Runs `work` on a thread that may wait for the disk. This task can share its thread with the event loop.
    async fn on_disk<T: Default + Send + 'static>(&self, work: impl FnOnce(&Plugins) -> T + Send + 'static) -> T {
        let plugins = Arc::clone(&self.plugins);
        tokio::task::spawn_blocking(move || work(&plugins)).await.unwrap_or_default()
    }

    /// Loads or downloads the built-in plugins that keyspaces use. Until a keyspace's resolver is loaded, this node
    /// keeps all conflicting versions.
    async fn get_built_in(&mut self, state: &State) {
        for (hash, keyspace) in built_in(state) {
            if self.plugins.is_ready(hash) || !self.is_due(hash) {
                continue;
            }
            let Err(reason) = self.get_one_built_in(state, hash, keyspace).await else {
                self.plugins.set_status(hash, LocalStatus::Ready);
                self.retries.remove(&hash);
                continue;
            };
            // Log only the first failed download, because downloads are retried indefinitely.
            if !self.retries.contains_key(&hash) {
                let what = if self.plugins.runs(hash) {
                    "the resolver of a keyspace runs, but can't be saved to disk for other members"
                } else {
                    "this node lacks the resolver of a keyspace (it ships with another build of mks). Conflicts are \
                     kept as siblings until another member sends it, or the keyspace is altered to the resolver of \
                     this build"
                };
                tracing::warn!(code = keyspace.resolver, hash = hex(hash), keyspace = keyspace.name, reason, "{what}");
            }
            self.plugins.set_status(hash, LocalStatus::Missing(reason));
            self.back_off(hash);
        }
    }

    async fn get_one_built_in(&self, state: &State, hash: ResolverHash, keyspace: &Keyspace) -> Result<(), String> {
        if self.load_built_in(hash, keyspace, None).await? {
            return Ok(());
        }
        let addresses = addresses(state, self.me, &BTreeSet::new());
        let bytes_max = self.plugins.bytes_max() as u64;
        let fetched = fetch_unsized(&*self.source, &addresses, hash, bytes_max).await;
        let bytes = fetched.inspect_err(|_| {
            self.plugins.fetches_failed.fetch_add(1, Relaxed);
        })?;
        self.plugins.bytes_fetched.fetch_add(bytes.len() as u64, Relaxed);
        self.load_built_in(hash, keyspace, Some(bytes)).await?;
        tracing::info!(
            code = keyspace.resolver,
            hash = hex(hash),
            keyspace = keyspace.name,
            "fetched the resolver of a keyspace, which ships with another build of mks"
        );
        Ok(())
    }

    /// Loads a built-in plugin from this binary, from disk, or from `fetched`. Skips the tests that uploads must pass,
    /// because built-in plugins are tested before release.
    async fn load_built_in(
        &self,
        hash: ResolverHash,
        keyspace: &Keyspace,
        fetched: Option<Vec<u8>>,
    ) -> Result<bool, String> {
        let plugins = Arc::clone(&self.plugins);
        let keyspace = keyspace.clone();
        let load = move || {
            if let Some(bytes) = fetched {
                plugins.components().write_builtin(&bytes)?;
            }
            plugins.load_built_in(hash, &keyspace)
        };
        let loaded = tokio::task::spawn_blocking(load).await;
        loaded.unwrap_or(Err(PluginError::Panicked)).map_err(|error| error.to_string())
    }

    /// Proposes a quarantine for each plugin that failed too often on this node, and resumes plugins whose quarantine
    /// has ended.
    async fn quarantine(&mut self, state: &State) {
        for (hash, reason) in self.plugins.suspended() {
            let Some(plugin) = state.plugins.get(&hash) else { continue };
            if plugin.quarantine.is_some() {
                continue;
            }
            if self.quarantined.remove(&hash) {
                self.plugins.resume(hash);
            } else if self.is_due(hash) && !self.propose_quarantine(hash, plugin, &reason, true).await {
                self.back_off(hash);
            }
        }
        let quarantined = state.plugins.iter().filter(|(_, plugin)| plugin.quarantine.is_some());
        self.quarantined = quarantined.map(|(hash, _)| *hash).collect();
    }

    /// Proposes a Raft entry that quarantines a plugin, which disables it on all nodes. The quarantine is temporary if
    /// `may_end` is true and the plugin was never quarantined before.
    async fn propose_quarantine(&self, plugin: ResolverHash, known: &Plugin, reason: &str, may_end: bool) -> bool {
        tracing::warn!(plugin = known.full_name(), reason, "putting a plugin into quarantine");
        let node = self.me;
        let reason = sanitize(reason);
        self.propose(match may_end {
            true => Entry::PausePlugin { plugin, node, reason },
            false => Entry::QuarantinePlugin { plugin, node, reason },
        })
        .await
    }

    /// Proposes to end the temporary plugin quarantines that have expired. Every node makes this proposal, and the
    /// first proposal to reach the epoch log takes effect.
    async fn end_pauses(&mut self, state: &State) {
        let paused: BTreeMap<ResolverHash, Epoch> = state.paused().collect();
        self.paused.retain(|hash, (since, _)| paused.get(hash) == Some(since));
        for (plugin, since) in paused {
            let (_, ends) = self.paused.entry(plugin).or_insert((since, Instant::now() + self.pause));
            if *ends <= Instant::now() {
                *ends = Instant::now() + RETRY_MAX;
                self.propose(Entry::ResumePlugin { plugin, since }).await;
            }
        }
    }

    /// Starts to load the most urgent plugin that this node lacks, unless another one is being loaded.
    fn begin_load(&mut self, state: &State) {
        if !self.loading.is_empty() {
            return;
        }
        // Don't download a quarantined plugin: it is never called, and it may fail the tests that follow a download.
        let lacking = state.plugins.iter().filter(|(hash, plugin)| {
            plugin.quarantine.is_none() && !self.plugins.is_ready(**hash) && self.is_due(**hash)
        });
        let next = lacking.min_by_key(|(hash, plugin)| {
            let retry_at = self.retries.get(hash).map(|(at, _)| *at);
            (retry_at, state.plugin_keyspaces(**hash).is_empty(), plugin.bytes)
        });
        let Some((&hash, plugin)) = next else { return };
        let load = Load {
            plugins: Arc::clone(&self.plugins),
            source: Arc::clone(&self.source),
            addresses: addresses(state, self.me, &plugin.holders),
            hash,
            plugin: plugin.clone(),
            seed: self.me.0 << 32,
        };
        self.loading.spawn(async move { (hash, Arc::new(load).run().await) });
    }

    async fn end_load(&mut self, hash: ResolverHash, loaded: Result<(), LoadError>) {
        // If the plugin was removed meanwhile, the next round deletes what the task has left.
        self.known.insert(hash);
        let Err(error) = loaded else { return self.plugins.set_status(hash, LocalStatus::Ready) };
        let state = self.log.watch().borrow().clone();
        if let (LoadError::Refused(error), Some(plugin)) = (&error, state.plugins.get(&hash)) {
            tracing::warn!(plugin = plugin.full_name(), %error, "refused a plugin that was fetched");
            if matches!(error, PluginError::Lawless { .. }) && plugin.quarantine.is_none() {
                self.propose_quarantine(hash, plugin, &error.to_string(), false).await;
            }
        }
        self.plugins.set_status(hash, LocalStatus::Missing(error.to_string()));
        self.back_off(hash);
    }

    async fn propose(&self, entry: Entry) -> bool {
        let proposed = self.log.propose(entry.signed(self.me.to_string(), wall_ms())).await;
        proposed.inspect_err(|error| tracing::debug!(%error, "the epoch log refused a plugin report")).is_ok()
    }

    fn is_due(&self, hash: ResolverHash) -> bool {
        self.retries.get(&hash).is_none_or(|(at, _)| *at <= Instant::now())
    }

    fn back_off(&mut self, hash: ResolverHash) {
        let now = Instant::now();
        let (retry_at, backoff) = self.retries.entry(hash).or_insert((now, Backoff::new(RETRY_FIRST, RETRY_MAX)));
        *retry_at = now + backoff.next_pause();
    }
}

/// The loading of one uploaded plugin: from this node's disk, or else from another member.
struct Load {
    plugins: Arc<Plugins>,
    source: Arc<dyn ComponentSource>,
    addresses: Vec<String>,
    hash: ResolverHash,
    plugin: Plugin,
    /// The seed of the law check. Each member has its own, so that the members try different histories.
    seed: u64,
}

impl Load {
    async fn run(self: Arc<Self>) -> Result<(), LoadError> {
        let Self { plugins, source, addresses, hash, plugin, .. } = &*self;
        let load = Arc::clone(&self);
        let from_disk = plugins.compiler.run(move || load.plugins.load_from_disk(load.hash, &load.plugin));
        if matches!(from_disk.await, Some(Ok(true))) {
            return Ok(());
        }
        let progress = |done| plugins.set_status(*hash, LocalStatus::Fetching(Progress { done, total: plugin.bytes }));
        let bytes = fetch(&**source, addresses, *hash, plugin.bytes, progress).await.map_err(|reason| {
            plugins.fetches_failed.fetch_add(1, Relaxed);
            LoadError::Fetch(reason)
        })?;
        plugins.bytes_fetched.fetch_add(plugin.bytes, Relaxed);
        let load = Arc::clone(&self);
        let installed = plugins.compiler.run(move || load.plugins.install_fetched(&load.plugin, &bytes, load.seed));
        installed.await.ok_or(PluginError::Panicked)??;
        tracing::info!(plugin = plugin.full_name(), bytes = plugin.bytes, "fetched, checked and compiled a plugin");
        Ok(())
    }
}

/// The peer addresses to fetch a plugin from: first the members that reported having it, then the others.
fn addresses(state: &State, me: NodeId, holders: &BTreeSet<NodeId>) -> Vec<String> {
    let alive = state.members.iter().filter(|(node, member)| **node != me && member.state != MemberState::Dead);
    let mut members: Vec<_> = alive.collect();
    // Rotate the list of members by a varying offset. A download tries only the first few members, and must not always
    // pick the same unresponsive ones.
    let offset = wall_ms() as usize % members.len().max(1);
    members.rotate_left(offset);
    members.sort_by_key(|(node, _)| !holders.contains(node));
    let addresses = members.into_iter().map(|(_, member)| member.addresses.peer.clone());
    addresses.filter(|address| !address.is_empty()).take(SOURCES_MAX).collect()
}

/// Sanitizes the text that explains why a plugin is quarantined, before the text goes into the epoch log. Replaces
/// control characters other than newlines, and truncates the text to [`REASON_BYTES_MAX`].
fn sanitize(reason: &str) -> String {
    let mut clean: String = reason.chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).collect();
    let end = (0..=REASON_BYTES_MAX.min(clean.len())).rev().find(|at| clean.is_char_boundary(*at));
    clean.truncate(end.unwrap_or(0));
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_truncated_at_a_char_boundary_and_lose_control_characters() {
        assert_eq!(sanitize("it\u{7}trapped\nhere"), "it trapped\nhere");
        let long = sanitize(&"\u{e4}".repeat(REASON_BYTES_MAX));
        assert!(long.len() <= REASON_BYTES_MAX && long.chars().all(|c| c == '\u{e4}'));
    }
}
