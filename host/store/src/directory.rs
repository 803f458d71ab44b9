//! The layout of a store's directory, and the marker file that names the engine and adapters which wrote it.
//!
//! ```text
//! directory/
//! ├── lock        locked while the store is open; contains the process id
//! ├── building/   a store that is being created or deleted; removed at the next start
//! ├── replaced/   the previous store after a migration, until the new store has opened: see `swap`
//! ├── live/       the current store; renamed from `building` after all its files are synced
//! │   ├── marker      format, engine and adapters (plugins that encode values)
//! │   ├── floor       how far the store was synced, to detect lost writes: see `beacons`
//! │   └── engine/     the engine's own files
//! └── shadow/     a copy of the store on a second engine, with the same layout: see `shadow`
//! ```

use crate::adapters::stack::{FORMAT, FORMAT_ADAPTED, FORMAT_COMPONENT, FORMAT_SEPARATED, OpenRequest, Stack};
use crate::engine::beacons::Beacons;
use crate::engine::{Engine as Native, OpenMode};
use crate::engines::component::Component;
use crate::engines::fjall::{self, Fjall};
use crate::engines::memory::Memory;
#[cfg(feature = "rocksdb")]
use crate::engines::rocks::Rocks;
use crate::error::OpenError;
use crate::files::{self, DirectoryLock, LockOutcome};
use crate::options::{Engine, Options};
use mks_logic::port::StoreError;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Prefix of a plugin engine's name in the file that records which engine wrote a store.
const COMPONENT: &str = "component ";

/// Returns the bytes that a store must leave free on disk: `reserve_bytes`, or more if fjall's compactions need more.
pub(crate) fn reserve(options: &Options) -> u64 {
    match options.engine {
        Engine::Fjall if options.reserve_bytes > 0 => options.reserve_bytes.max(fjall::compaction_bytes(options)),
        _ => options.reserve_bytes,
    }
}

fn start(options: &Options, directory: &Path, mode: OpenMode) -> Result<Box<dyn Native>, StoreError> {
    match options.engine {
        Engine::Fjall => Ok(Box::new(Fjall::open(options, directory, mode)?)),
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

    fn corrupt(&self, why: impl Into<String>) -> OpenError {
        OpenError::Corrupt { directory: self.directory.to_owned(), why: why.into() }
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
        let engine = start(&marker.override_options(options), &store_path.join("engine"), OpenMode::Existing)
            .map_err(|e| self.store_error(e))?;
        let beacons = Beacons::open(&store_path.join(Beacons::FILE)).map_err(|e| self.io(&e))?;
        beacons.check(&*engine).map_err(|e| self.store_error(e))?;
        Ok((engine, beacons))
    }

    /// Creates a store in `building/`, lets `fill` write to it, and syncs all its files.
    ///
    /// An engine that is killed while it creates its files may be unable to open them. Leftovers in `building/` are
    /// simply deleted, so that case never affects `live/`.
    pub(crate) fn build<T>(
        &self,
        asked: OpenRequest<'_>,
        fill: impl FnOnce(&dyn Native) -> Result<T, OpenError>,
    ) -> Result<T, OpenError> {
        let building = self.building();
        let fresh = || -> io::Result<()> {
            if building.try_exists()? {
                fs::remove_dir_all(&building)?;
            }
            fs::create_dir(&building)
        };
        fresh().map_err(|e| self.io(&e))?;
        let marker = StoreMarker { stack: asked.stack(), memtable_bytes: asked.options.memtable() };
        marker.write(&building).map_err(|e| self.io(&e))?;
        let engine =
            start(asked.options, &building.join("engine"), OpenMode::Create).map_err(|e| self.store_error(e))?;
        let filled = fill(&*engine)?;
        drop(engine);
        files::sync_tree(&building).map_err(|e| self.io(&e))?;
        Ok(filled)
    }
}

/// The file of `name = value` lines that records the format, engine, adapters and memtable size of a store.
#[derive(Debug)]
pub(crate) struct StoreMarker {
    pub(crate) stack: Stack,
    memtable_bytes: u64,
}

impl StoreMarker {
    const FILE: &str = "marker";

    /// Returns `options` with the engine, the memtable size and the value separation that the store was created with.
    pub(crate) fn override_options(&self, options: &Options) -> Options {
        let Stack { engine, value_separation_bytes: fixed, .. } = self.stack;
        let value_separation_bytes = if engine == Engine::Fjall { fixed } else { options.value_separation_bytes };
        Options { engine, memtable_bytes: self.memtable_bytes, value_separation_bytes, ..options.clone() }
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        let mut file = File::create_new(directory.join(Self::FILE))?;
        let Self { stack: Stack { engine, value_separation_bytes, forms }, memtable_bytes } = self;
        let (format, kind) = match engine {
            Engine::Component(_) => (FORMAT_COMPONENT, COMPONENT),
            _ if *value_separation_bytes > 0 => (FORMAT_SEPARATED, ""),
            _ if forms.is_empty() => (FORMAT, ""),
            _ => (FORMAT_ADAPTED, ""),
        };
        let mut text = format!("format = {format}\nengine = {kind}{engine}\nmemtable_bytes = {memtable_bytes}\n");
        if format == FORMAT_SEPARATED {
            text += &format!("value_separation_bytes = {value_separation_bytes}\n");
        }
        for (i, form) in forms.iter().enumerate() {
            text += &format!("adapter_{} = {form}\n", i + 1);
        }
        file.write_all(text.as_bytes())
    }

    pub(crate) fn read(home: &StoreDirectory<'_>, store: &Path) -> Result<Self, OpenError> {
        let text = match fs::read(store.join(Self::FILE)) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(home.corrupt("its marker file is missing")),
            Err(e) => return Err(home.io(&e)),
        };
        let text = String::from_utf8_lossy(&text);
        let lines: BTreeMap<_, _> = text.lines().filter_map(|line| line.split_once(" = ")).collect();
        let number = |name| lines.get(name).and_then(|value| value.parse::<u64>().ok());
        let unreadable = || home.corrupt(format!("its marker file can't be read: {text:?}"));
        let found = number("format").and_then(|format| u32::try_from(format).ok()).ok_or_else(unreadable)?;
        if found > FORMAT_SEPARATED {
            return Err(OpenError::FutureFormat { directory: home.directory.to_owned(), found });
        }
        let form = |i| lines.get(format!("adapter_{i}").as_str()).map(|form| (*form).to_owned());
        let forms: Box<[String]> = (1..).map_while(form).collect();
        let value_separation_bytes = number("value_separation_bytes").and_then(|bytes| u32::try_from(bytes).ok());
        let is_consistent = match found {
            FORMAT => forms.is_empty(),
            FORMAT_ADAPTED => !forms.is_empty(),
            FORMAT_COMPONENT => true,
            _ => found == FORMAT_SEPARATED && value_separation_bytes.is_some(),
        };
        match (lines.get("engine"), number("memtable_bytes")) {
            (Some(engine), Some(memtable_bytes)) if is_consistent => {
                // Reject a marker file that names the in-memory engine, because that engine never writes files.
                let known = match engine.strip_prefix(COMPONENT).filter(|_| found == FORMAT_COMPONENT) {
                    Some(name) => Engine::component(name).ok(),
                    None => engine.parse::<Engine>().ok().filter(|engine| *engine != Engine::Memory),
                };
                let strange = || home.corrupt(format!("its marker file names an unknown engine, {engine:?}"));
                let engine = known.ok_or_else(strange)?;
                let value_separation_bytes = value_separation_bytes.unwrap_or(0);
                Ok(Self { stack: Stack { engine, value_separation_bytes, forms }, memtable_bytes })
            }
            _ => Err(unreadable()),
        }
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
