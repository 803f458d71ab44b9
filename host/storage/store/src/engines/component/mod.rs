//! Runs a WebAssembly plugin as the storage engine. The host provides the plugin's files and serializes all calls to
//! it.
//!
//! Three tasks are too slow or too critical to leave to the plugin, so the host controls them:
//! - *Durability.* The plugin writes each batch to its files, and the host runs the fsync. Other calls to the plugin
//!   continue meanwhile, so reads never wait for an fsync.
//! - *Maintenance.* A host thread calls the plugin to do a small amount of background work at a time.
//! - *Reads from the disk,* if the plugin says where its values lie.
//!
//! If the plugin traps or times out, the store stops, as it does after a failed fsync. The host does not start a new
//! plugin instance, although that instance could safely open the files. The outcome of the last batch would be unknown,
//! open snapshots would be lost, and the fault would probably recur. Instead, a restart of the node runs the normal,
//! tested crash recovery. Other replicas serve requests meanwhile.

mod directory;
mod plugin;
mod reads;
mod maintenance;
#[cfg(test)]
mod tests;

use super::failure::BackgroundFailure;
use crate::engine::compaction::{Compaction, TableUsage};
use crate::engine::{Engine, OpenMode};
use crate::files;
use crate::space::SpaceMonitor;
use bytes::Bytes;
use directory::PluginDirectory;
use maintenance::Maintenance;
use mks_logic::port::{Batch, EngineMemory, Read, StartEngine, StoreError, Table, Visit};
use plugin::SharedPlugin;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

/// An empty file with this name tells a plugin to skip the damage in its other files.
const DAMAGED_FILE: &str = "mks-damaged";

/// A storage engine that runs as a plugin in the sandbox.
pub(crate) struct Component {
    directory: PathBuf,
    plugin: Arc<SharedPlugin>,
    maintenance: Arc<Maintenance>,
    thread: Option<JoinHandle<()>>,
    failure: BackgroundFailure,
}

impl Component {
    /// Starts a plugin instance on `directory`. With [`OpenMode::Create`], the directory is created first.
    pub(crate) fn open(
        name: &'static str,
        factory: &dyn StartEngine,
        directory: &Path,
        mode: OpenMode,
        reserve_bytes: u64,
    ) -> Result<Self, StoreError> {
        let unusable = |e: std::io::Error| StoreError::Io(format!("{}: {e}", directory.display()));
        if mode == OpenMode::Create {
            fs::create_dir(directory).map_err(unusable)?;
        } else if !directory.is_dir() {
            return Err(StoreError::Corrupt("the engine's directory is missing".into()));
        }
        if mode == OpenMode::Damaged {
            fs::write(directory.join(DAMAGED_FILE), []).map_err(unusable)?;
        }
        let files = Arc::new(PluginDirectory::open(directory).map_err(unusable)?);
        let plugin = factory.start(Arc::clone(&files) as _, mode == OpenMode::Create)?;
        let plugin = Arc::new(SharedPlugin::new(name, plugin, files)?);
        let maintenance = Arc::new(Maintenance::new(Arc::clone(&plugin)));
        let failure = BackgroundFailure::default();
        let thread = failure.spawn("maintain", {
            let maintenance = Arc::clone(&maintenance);
            let space = SpaceMonitor::new(directory.to_owned(), reserve_bytes);
            move || if mode == OpenMode::Damaged { Ok(()) } else { maintenance.run(&space) }
        });
        let thread = thread.map_err(|e| StoreError::Io(format!("its maintenance thread can't be started: {e}")))?;
        Ok(Self { directory: directory.to_owned(), plugin, maintenance, thread: Some(thread), failure })
    }

    fn wake_maintenance(&self) {
        if let Some(running) = &self.thread {
            running.thread().unpark();
        }
    }

    fn stop_if_fatal(&self, error: &StoreError) {
        if let StoreError::Fatal(why) = error {
            self.failure.set(why.clone());
        }
    }
}

impl Drop for Component {
    fn drop(&mut self) {
        self.maintenance.close();
        self.wake_maintenance();
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Read for Component {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.plugin.get(None, table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.view().scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.view().scan_back(table, start, end, visit)
    }
}

impl Engine for Component {
    fn name(&self) -> &'static str {
        self.plugin.name
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.failure.check()?;
        let written = self.plugin.mutate(|plugin| plugin.write(&batch));
        if self.plugin.files.is_sync_requested() {
            self.wake_maintenance();
        }
        written
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.plugin.files.sync_all().map_err(|e| self.plugin.sync_failed(&e))
    }

    fn check(&self) -> Result<(), StoreError> {
        self.failure.check()
    }

    fn damage(&self) -> Option<String> {
        self.plugin.files.damage()
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }

    fn view(&self) -> Box<dyn Read + Send + '_> {
        self.plugin.view()
    }

    fn pressure(&self) -> f64 {
        self.plugin.stats().pressure
    }

    fn records_estimate(&self) -> u64 {
        self.plugin.stats().records
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.plugin.stats().memory
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.plugin.mutate(|plugin| plugin.upgrade_format()).inspect_err(|e| self.stop_if_fatal(e))
    }

    fn disk_bytes(&self) -> u64 {
        files::bytes_of(&self.directory, None)
    }

    fn usage(&self, table: Table) -> TableUsage {
        // A plugin engine reports no sizes per table and no tombstone counts. So attribute all its disk usage to the
        // table of user records.
        TableUsage { bytes: if table == Table::Records { self.disk_bytes() } else { 0 }, ..TableUsage::default() }
    }

    fn compact(&self, compaction: &Arc<Compaction>) -> Result<(), StoreError> {
        if compaction.plan.tables.is_empty() {
            return Ok(());
        }
        let files = fs::read_dir(&self.directory).map_or(0, Iterator::count) as u64;
        self.maintenance.compact(compaction, files, self.disk_bytes()).inspect_err(|e| self.stop_if_fatal(e))
    }
}
