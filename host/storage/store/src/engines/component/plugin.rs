//! The plugin instance that the writer, the readers and maintenance share.

use super::directory::PluginDirectory;
use mks_logic::port::{EngineStats, PluginEngine, StoreError};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::sync::Arc;

pub(super) struct SharedPlugin {
    pub(super) name: &'static str,
    pub(super) files: Arc<PluginDirectory>,
    pub(super) has_locator: bool,
    plugin: Mutex<Box<dyn PluginEngine>>,
    /// The statistics after the last change. Reading them waits for no call of the plugin.
    stats: Mutex<EngineStats>,
}

impl SharedPlugin {
    pub(super) fn new(
        name: &'static str,
        mut plugin: Box<dyn PluginEngine>,
        files: Arc<PluginDirectory>,
    ) -> Result<Self, StoreError> {
        let stats = Mutex::new(plugin.stats()?);
        Ok(Self { name, files, has_locator: plugin.has_locator(), plugin: Mutex::new(plugin), stats })
    }

    /// Locks the plugin for a call that changes no statistics.
    pub(super) fn lock(&self) -> MutexGuard<'_, Box<dyn PluginEngine>> {
        self.plugin.lock()
    }

    /// Makes a call that changes the plugin's state, and then refreshes the statistics.
    pub(super) fn mutate<T>(
        &self,
        call: impl FnOnce(&mut dyn PluginEngine) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut plugin = self.plugin.lock();
        let answer = call(&mut **plugin);
        if matches!(answer, Err(StoreError::Fatal(_))) {
            return answer;
        }
        // Refresh the statistics after an error too, because a failed call may have reduced the write backlog.
        let stats = plugin.stats()?;
        *self.stats.lock() = stats;
        // A waiting thread goes next, even if this one calls again at once.
        MutexGuard::unlock_fair(plugin);
        answer
    }

    pub(super) fn stats(&self) -> EngineStats {
        *self.stats.lock()
    }

    /// The error that stops the store after a failed sync.
    pub(super) fn sync_failed(&self, error: &io::Error) -> StoreError {
        StoreError::Fatal(format!("the files of {}: {error}", self.name))
    }
}
