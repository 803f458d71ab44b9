//! The optional exports of a storage engine that keeps an index of its files in memory.

use super::{Exported, Failure, Home, Range, Running, StorageEngine, end_of};
use crate::bindings::engine_extensions::exports::my_key_store::engine_extensions::{capacity, formats, locator};

pub use capacity::MemoryUse;
pub use locator::Location;

/// A storage engine that knows where each value lies in its files. The node reads the values on its own threads, so no
/// write waits for a read from the disk. Export it with [`export_indexed_engine!`](crate::export_indexed_engine).
///
/// If the node does not find a value with the right checksum at its location, it calls [`StorageEngine::get`]. So the
/// engine may remove or overwrite a file at any time after it has returned a location.
pub trait IndexedEngine: StorageEngine {
    /// Returns the location of the value that [`StorageEngine::get`] would return, or `None` if the key does not exist.
    fn locate(&mut self, view: Option<&Self::View>, table: u8, key: &[u8]) -> Option<Location>;

    /// Adds the keys of `range` to `found` until it is full: in key order, or from the last key down if `is_reverse`.
    ///
    /// # Errors
    /// If the snapshot can no longer be read.
    fn locate_range(
        &mut self,
        view: &Self::View,
        range: Range<'_>,
        is_reverse: bool,
        found: &mut Locations,
    ) -> Result<(), Failure>;

    /// Returns how close the engine is to refusing new keys. The node calls it after each batch, so it should be cheap.
    fn memory(&self) -> MemoryUse;

    /// Tells the engine that no earlier release of the node will open its files, so it may change their format.
    ///
    /// # Errors
    /// If the engine keeps its previous format. [`Failure::Broken`] stops the engine.
    fn upgrade(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}

#[allow(clippy::derivable_impls, reason = "the type is generated")]
impl Default for Location {
    /// The location of a value that is in no file. The node calls [`StorageEngine::get`] for it.
    fn default() -> Self {
        Self { file: String::new(), offset: 0, length: 0, checksum: 0 }
    }
}

/// Collects the keys of a scan and their locations, up to a limit.
#[derive(Debug)]
pub struct Locations {
    found: locator::Locations,
    limit: usize,
}

impl Locations {
    /// Long keys end a page before its limit, so that it takes little of the engine's memory.
    const KEY_BYTES_MAX: usize = 256 << 10;

    /// Adds the next key. Returns false if the result is then full, and the scan must stop.
    #[must_use = "the scan must stop when the result is full"]
    pub fn push(&mut self, key: &[u8], location: Location) -> bool {
        let found = &mut self.found;
        found.keys.extend_from_slice(key);
        found.key_ends.push(end_of(&found.keys));
        found.locations.push(location);
        found.is_last = found.locations.len() < self.limit && found.keys.len() < Self::KEY_BYTES_MAX;
        found.is_last
    }
}

#[allow(missing_docs, clippy::missing_errors_doc, reason = "documented in engine-extensions.wit")]
impl<E: IndexedEngine> Running<E> {
    pub fn locate(&mut self, view: Option<u32>, table: u8, key: &[u8]) -> Option<Location> {
        self.engine.locate(view.map(|view| &self.views[&view]), table, key)
    }

    pub fn locate_range(
        &mut self,
        view: u32,
        range: Range<'_>,
        is_reverse: bool,
        limit: u32,
    ) -> Result<locator::Locations, Failure> {
        let found = locator::Locations { keys: Vec::new(), key_ends: Vec::new(), locations: Vec::new(), is_last: true };
        let mut page = Locations { found, limit: limit as usize };
        self.engine.locate_range(&self.views[&view], range, is_reverse, &mut page).map(|()| page.found)
    }

    pub fn memory(&self) -> MemoryUse {
        self.engine.memory()
    }

    pub fn upgrade(&mut self) -> Result<(), Failure> {
        self.engine.upgrade()
    }
}

impl<H: Home<Engine: IndexedEngine>> locator::Guest for Exported<H> {
    fn locate(view: Option<u32>, table: u8, key: Vec<u8>) -> Option<Location> {
        Self::running(|engine| engine.locate(view, table, &key))
    }

    fn locate_range(
        view: u32,
        table: u8,
        start: Vec<u8>,
        end: Vec<u8>,
        is_reverse: bool,
        limit: u32,
    ) -> Result<locator::Locations, String> {
        let range = Range { table, start: &start, end: Some(&end) };
        Self::running(|engine| engine.locate_range(view, range, is_reverse, limit)).map_err(message)
    }
}

impl<H: Home<Engine: IndexedEngine>> capacity::Guest for Exported<H> {
    fn memory() -> MemoryUse {
        Self::running(|engine| engine.memory())
    }
}

impl<H: Home<Engine: IndexedEngine>> formats::Guest for Exported<H> {
    fn upgrade() -> Result<(), String> {
        Self::running(Running::upgrade).map_err(message)
    }
}

fn message(failure: Failure) -> String {
    match failure {
        Failure::Full(why) | Failure::Damaged(why) | Failure::Refused(why) => why,
        // The trap makes the host stop the engine.
        Failure::Broken(why) => panic!("{why}"),
    }
}

/// Exports a type that implements [`engine::IndexedEngine`](crate::engine::IndexedEngine) as the component's engine.
///
/// Use it once per crate, in place of [`export_storage_engine!`](crate::export_storage_engine). On native targets, it
/// only checks that the type implements the trait.
#[macro_export]
macro_rules! export_indexed_engine {
    ($engine:ty) => {
        const _: () = {
            const fn fits<E: $crate::engine::IndexedEngine>() {}
            fits::<$engine>();
        };
        $crate::__export_engine!($engine, true, storage_engine, engine_extensions);
    };
}
