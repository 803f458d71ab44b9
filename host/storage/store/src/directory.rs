//! The layout of a store's directory, and the steps that create and start the store in it.
//!
//! ```text
//! directory/
//! ├── lock        locked while the store is open; contains the process id
//! ├── building/   a store that is being created or deleted; removed at the next start
//! ├── replaced/   the previous store after a migration, until the new store has opened: see `swap`
//! ├── salvaged/   a complete copy of what a damaged store still had, until it becomes `live`: see `rebuild`
//! ├── damaged-N/  a store that a rebuild has set aside at the Unix time N
//! ├── live/       the current store; renamed from `building` after all its files are synced
//! │   ├── marker      format, engine and adapters (plugins that encode values); `marker.copy` repeats it
//! │   ├── floor       how far the store was synced, to detect lost writes: see `beacons`
//! │   ├── kept/       the engine's files from before a start that has failed: see `recovery`
//! │   ├── cut         the bytes that a start has last removed from the end of fjall's journal
//! │   ├── rebuild     the order to rebuild this store at the next start, and its reason
//! │   └── engine/     the engine's own files
//! └── shadow/     a copy of the store on a second engine, with the same layout: see `shadow`
//! ```

pub(crate) mod recovery;

use crate::adapters::stack::OpenRequest;
use crate::engine::beacons::Beacons;
use crate::engine::{Engine as Native, OpenMode};
use crate::engines::component::Component;
use crate::engines::fjall::{self, Fjall};
use crate::engines::memory::Memory;
#[cfg(feature = "rocksdb")]
use crate::engines::rocks::Rocks;
use crate::error::OpenError;
use crate::files::{self, DirectoryLock, LockOutcome};
use crate::marker::StoreMarker;
use crate::options::{Engine, Options};
use mks_logic::port::StoreError;
use recovery::KeptFiles;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Returns the bytes that a store must leave free on disk: `reserve_bytes`, or more if fjall's compactions need more.
pub(crate) fn reserve(options: &Options) -> u64 {
    match options.engine {
        Engine::Fjall if options.reserve_bytes > 0 => options.reserve_bytes.max(fjall::compaction_bytes(options)),
        _ => options.reserve_bytes,
    }
}

pub(crate) fn start_engine(options: &Options, directory: &Path, mode: OpenMode) -> Result<Box<dyn Native>, StoreError> {
    match options.engine {
        Engine::Fjall => Ok(Box::new(Fjall::open(options, directory, mode)?)),
        #[cfg(feature = "rocksdb")]
        Engine::RocksDb if mode == OpenMode::Damaged => Ok(Box::new(Rocks::open_damaged(options, directory)?)),
        #[cfg(feature = "rocksdb")]
        Engine::RocksDb => Ok(Box::new(Rocks::open(options, directory, mode)?)),
        Engine::Component(name) => {
            let plugin = options.components.get(name);
            let plugin =
                plugin.ok_or_else(|| StoreError::Io(format!("no component was given for the engine {name}")))?;
            Ok(Box::new(Component::open(name, plugin, directory, mode, options.reserve_bytes)?))
        }
        _ => Ok(Box::new(Memory::default())),
    }
}

/// The root directory of a store, with helpers that turn I/O errors into [`OpenError`]s.
pub(crate) struct StoreDirectory<'a> {
    pub(crate) directory: &'a Path,
}

impl StoreDirectory<'_> {
    pub(crate) fn live(&self) -> PathBuf {
        self.directory.join("live")
    }

    pub(crate) fn building(&self) -> PathBuf {
        self.directory.join("building")
    }

    pub(crate) fn shadow(&self) -> PathBuf {
        self.directory.join("shadow")
    }

    pub(crate) fn replaced(&self) -> PathBuf {
        self.directory.join("replaced")
    }

    pub(crate) fn salvaged(&self) -> PathBuf {
        self.directory.join("salvaged")
    }

    pub(crate) fn lock(&self) -> Result<DirectoryLock, OpenError> {
        match DirectoryLock::take(&self.directory.join("lock")).map_err(|e| self.io(&e))? {
            LockOutcome::Acquired(lock) => Ok(lock),
            LockOutcome::Busy(process) => Err(OpenError::Locked { directory: self.directory.to_owned(), process }),
        }
    }

    pub(crate) fn exists(&self, path: &Path) -> Result<bool, OpenError> {
        path.try_exists().map_err(|e| self.io(&e))
    }

    /// Renames a subdirectory and syncs the root directory.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> Result<(), OpenError> {
        fs::rename(from, to).and_then(|()| files::sync_directory(self.directory)).map_err(|e| self.io(&e))
    }

    pub(crate) fn io(&self, e: &io::Error) -> OpenError {
        OpenError::Io { directory: self.directory.to_owned(), why: e.to_string() }
    }

    /// Reads the marker of the store in `store_path`.
    pub(crate) fn marker(&self, store_path: &Path) -> Result<StoreMarker, OpenError> {
        StoreMarker::read(self.directory, store_path)
    }

    pub(crate) fn store_error(&self, e: StoreError) -> OpenError {
        let directory = self.directory.to_owned();
        match e {
            StoreError::Corrupt(why) => OpenError::Corrupt { directory, why },
            StoreError::Full(why) => OpenError::Io { directory, why: format!("the disk is full: {why}") },
            StoreError::MemoryFull(why) => OpenError::NoMemory { directory, why },
            StoreError::Fatal(why) | StoreError::Io(why) => OpenError::Io { directory, why },
        }
    }

    /// Opens the storage engine in `store_path`. Fails if the disk has lost synced writes.
    pub(crate) fn start(
        &self,
        store_path: &Path,
        marker: &StoreMarker,
        options: &Options,
    ) -> Result<(Box<dyn Native>, Beacons), OpenError> {
        // A start reads and writes, and engines don't tell which of the two has failed. Reading the files tells.
        self.start_and_check(store_path, marker, options).map_err(|error| {
            let may_be_damage = matches!(error, OpenError::Io { .. });
            let damage = may_be_damage.then(|| files::unreadable_sector(store_path, &|| true)).flatten();
            damage.map_or(error, |why| self.store_error(StoreError::Corrupt(why)))
        })
    }

    fn start_and_check(
        &self,
        store_path: &Path,
        marker: &StoreMarker,
        options: &Options,
    ) -> Result<(Box<dyn Native>, Beacons), OpenError> {
        let engine_path = store_path.join("engine");
        let beacons = Beacons::open(&store_path.join(Beacons::FILE)).map_err(|e| self.io(&e))?;
        if let Some(synced_at) = beacons.synced_before_crash() {
            recovery::write_cached_pages(&engine_path, synced_at).map_err(|e| self.io(&e))?;
        }
        let kept = KeptFiles::link(&engine_path, &store_path.join("kept"));
        let engine = start_engine(&marker.override_options(options), &engine_path, OpenMode::Existing)
            .map_err(|e| self.store_error(e))?;
        beacons.check(&*engine).map_err(|e| self.store_error(e))?;
        kept.release();
        marker.repair(store_path);
        Ok((engine, beacons))
    }

    /// Creates a store in `building/`, lets `fill` write to its engine and close it, and syncs all its files.
    ///
    /// An engine that is killed while it creates its files may be unable to open them. Leftovers in `building/` are
    /// simply deleted, so that case never affects `live/`.
    pub(crate) fn build<T>(
        &self,
        asked: OpenRequest<'_>,
        fill: impl FnOnce(Arc<dyn Native>) -> Result<T, OpenError>,
    ) -> Result<T, OpenError> {
        let building = self.building();
        let create_empty = || -> io::Result<()> {
            if building.try_exists()? {
                fs::remove_dir_all(&building)?;
            }
            fs::create_dir(&building)
        };
        create_empty().map_err(|e| self.io(&e))?;
        StoreMarker::new(asked.stack(), asked.options.memtable()).write(&building).map_err(|e| self.io(&e))?;
        let engine =
            start_engine(asked.options, &building.join("engine"), OpenMode::Create).map_err(|e| self.store_error(e))?;
        let filled = fill(engine.into())?;
        files::sync_tree(&building).map_err(|e| self.io(&e))?;
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_reserve_equals_what_compactions_need_by_default() {
        let tiny_reserve = Options { reserve_bytes: 1, ..Options::default() };
        assert_eq!(reserve(&tiny_reserve), Options::default().reserve_bytes);
    }
}
