//! Takes the plugins that clients upload, and keeps them until the epoch log lists them.

use super::{LocalStatus, PluginError, PluginInfo, Plugins, hash_of};
use crate::laws::Arrival;
use bytes::Bytes;
use mks_logic::cluster::{Plugin as Announced, State};
use mks_logic::port::ResolverHash;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// The most uploads that a node holds in memory.
const UPLOADS_MAX: usize = 4;

/// The uploads in progress.
pub(super) struct Uploads {
    permits: Arc<Semaphore>,
    /// New plugins take turns, so that a failed upload deletes nothing that another upload of the plugin needs.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// One entry for each [`Upload`]. These plugins must not be deleted, even if the epoch log does not list them.
    pub(super) pinned: Mutex<Vec<ResolverHash>>,
}

impl Uploads {
    pub(super) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(UPLOADS_MAX)), turn: Arc::default(), pinned: Mutex::default() }
    }
}

impl Plugins {
    /// Waits until the limit on concurrent plugin uploads allows one more upload.
    pub async fn upload_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.uploads.permits).acquire_owned().await.ok()
    }

    /// Checks, loads and stores a plugin that a client has uploaded. An installed plugin waits for no other one.
    ///
    /// # Errors
    /// [`PluginError`]. Nothing of the plugin is kept.
    pub async fn receive(
        self: &Arc<Self>,
        _permit: OwnedSemaphorePermit,
        state: Arc<State>,
        bytes: Vec<u8>,
        arrival: Arrival,
        seed: u64,
    ) -> Result<Upload, PluginError> {
        let bytes = Bytes::from(bytes);
        let plugins = Arc::clone(self);
        let component = bytes.clone();
        let installed = tokio::task::spawn_blocking(move || plugins.find_installed(&state, hash_of(&component)));
        if let Some(upload) = installed.await.map_err(|_| PluginError::Panicked)? {
            return Ok(upload);
        }
        let turn = Arc::clone(&self.uploads.turn).lock_owned().await;
        let plugins = Arc::clone(self);
        let checked = self.compiler.run(move || plugins.check_and_store(turn, &bytes, arrival, seed));
        checked.await.ok_or(PluginError::Panicked)?
    }

    /// Returns the upload of a plugin that the cluster lists, if this node has checked, stored and loaded it.
    fn find_installed(self: &Arc<Self>, state: &State, hash: ResolverHash) -> Option<Upload> {
        let Announced { name, version, bytes, role, .. } = state.plugins.get(&hash)?.clone();
        let laws = self.law_report(hash)?;
        // The cluster has the plugin already, so its declarations need no check of the level.
        let info = PluginInfo { hash, name, version, bytes, role, needs_order: false, laws };
        let upload = Upload::pin(self, info, None);
        (self.is_ready(hash) && matches!(self.components.read(hash), Ok(Some(_)))).then_some(upload)
    }

    fn check_and_store(
        self: &Arc<Self>,
        turn: OwnedMutexGuard<()>,
        bytes: &[u8],
        arrival: Arrival,
        seed: u64,
    ) -> Result<Upload, PluginError> {
        let hash = hash_of(bytes);
        if self.components.is_builtin(hash) {
            return Err(PluginError::BuiltinElsewhere);
        }
        let arrival = if self.knows(hash) { Arrival::Restored } else { arrival };
        let examined = self.examine("the upload", bytes, arrival, seed);
        if examined.is_err() && !self.knows(hash) {
            self.sandbox.evict(hash);
        }
        let mut upload = Upload::pin(self, examined?, Some(turn));
        upload.keeps = self.knows(hash);
        self.law_reports.insert(hash, upload.info.laws.clone());
        self.components.write(bytes)?;
        self.install(&upload.info.name, upload.info.role, bytes)?;
        self.set_status(hash, LocalStatus::Ready);
        Ok(upload)
    }

    /// Whether this node has loaded the plugin, or has tried to load it.
    fn knows(&self, hash: ResolverHash) -> bool {
        self.local.lock().contains_key(&hash)
    }
}

/// An uploaded plugin that passed its checks, but may not be in the epoch log yet. Dropping this guard deletes a new
/// plugin, unless [`Self::keep`] was called. That waits for the disk, so async code calls [`Self::end`].
#[expect(missing_debug_implementations, reason = "the sandbox has none")]
pub struct Upload {
    plugins: Arc<Plugins>,
    pub info: PluginInfo,
    keeps: bool,
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Upload {
    fn pin(plugins: &Arc<Plugins>, info: PluginInfo, turn: Option<OwnedMutexGuard<()>>) -> Self {
        plugins.uploads.pinned.lock().push(info.hash);
        Self { plugins: Arc::clone(plugins), info, keeps: true, _turn: turn }
    }

    /// Stops this guard from deleting the uploaded plugin on drop. Call this if the epoch log lists the plugin, or may
    /// still come to list it.
    pub fn keep(&mut self) {
        self.keeps = true;
    }

    /// Drops this guard on a thread that may wait for the disk.
    pub async fn end(self) {
        drop(tokio::task::spawn_blocking(move || drop(self)).await);
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let mut pinned = self.plugins.uploads.pinned.lock();
        if let Some(own) = pinned.iter().position(|hash| *hash == self.info.hash) {
            pinned.swap_remove(own);
        }
        drop(pinned);
        if !self.keeps {
            self.plugins.discard(self.info.hash);
        }
        self.plugins.wakeup.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::laws::LawReport;
    use mks_logic::port::Role;
    use mks_sandbox::{Builtins, Sandbox, SandboxOptions};
    use std::time::Duration;

    #[tokio::test]
    async fn an_installed_plugin_waits_for_no_other_upload_and_stays_until_its_last_upload_ends() {
        let home = tempfile::tempdir().unwrap();
        let options = SandboxOptions { directory: home.path().into(), ..Default::default() };
        let sandbox = Sandbox::new(Builtins::default(), options).unwrap();
        let plugins = Arc::new(Plugins::open(home.path(), sandbox).unwrap());
        let hash = plugins.components.write(b"code").unwrap();
        plugins.law_reports.insert(hash, LawReport::default());
        plugins.set_status(hash, LocalStatus::Ready);
        let plugin = Announced {
            name: "words".into(),
            version: "1".into(),
            bytes: 4,
            role: Role::DataType,
            holders: [].into(),
            armed: None,
            quarantine: None,
        };
        let mut state = State::default();
        state.plugins.insert(hash, plugin);

        let _other_upload = (plugins.upload_permit().await, plugins.uploads.turn.lock().await);
        let upload = async || {
            let permit = plugins.upload_permit().await.unwrap();
            plugins.receive(permit, Arc::new(state.clone()), b"code".into(), Arrival::New, 0).await.unwrap()
        };
        let uploads = tokio::time::timeout(Duration::from_secs(60), async { [upload().await, upload().await] }).await;
        let stays = uploads.expect("they need no turn").map(|upload| {
            drop(upload);
            plugins.discard(hash);
            plugins.is_ready(hash)
        });
        assert_eq!(stays, [true, false]);
    }
}
