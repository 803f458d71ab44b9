//! Storage engines, which store each table of a node as an ordered map in a directory of files.
//!
//! ```
//! use mks_guest_sdk::adapter::OptionDoc;
//! use mks_guest_sdk::engine::{Batch, Change, Failure, Figures, Files, Opening, Page, Range, StorageEngine};
//! use mks_guest_sdk::testing::{Disk, Opened};
//! use std::{collections::BTreeMap, rc::Rc};
//!
//! /// Keeps everything in memory, and an unused file.
//! struct Forgetful(Rc<BTreeMap<(u8, Vec<u8>), Vec<u8>>>);
//!
//! impl StorageEngine for Forgetful {
//!     const NAME: &'static str = "forgetful";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!     const OPTIONS: &'static [OptionDoc] = &[];
//!     type View = Rc<BTreeMap<(u8, Vec<u8>), Vec<u8>>>;
//!
//!     fn open(opening: Opening) -> Result<Self, Failure> {
//!         if opening.is_new {
//!             opening.files.create("unused")?;
//!         }
//!         Ok(Self(Rc::default()))
//!     }
//!
//!     fn write(&mut self, batch: &Batch) -> Result<(), Failure> {
//!         let map = Rc::make_mut(&mut self.0);
//!         for change in batch.iter() {
//!             match change {
//!                 Change::Put { table, key, value } => drop(map.insert((table, key.to_vec()), value.to_vec())),
//!                 Change::Delete { table, key } => drop(map.remove(&(table, key.to_vec()))),
//!                 Change::DeleteRange { table, start, end } => {
//!                     map.retain(|(of, key), _| *of != table || &key[..] < start || &key[..] >= end);
//!                 }
//!             }
//!         }
//!         Ok(())
//!     }
//!
//!     fn view(&mut self) -> Self::View {
//!         Rc::clone(&self.0)
//!     }
//!
//!     fn get(&mut self, view: Option<&Self::View>, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
//!         Ok(view.unwrap_or(&self.0).get(&(table, key.to_vec())).cloned())
//!     }
//!
//!     fn scan(&mut self, view: &Self::View, range: Range<'_>, page: &mut Page) -> Result<(), Failure> {
//!         let inside = view.range((range.table, range.start.to_vec())..).take_while(|((_, key), _)| range.holds(key));
//!         for ((table, key), value) in inside {
//!             if *table != range.table || !page.push(key, value) {
//!                 break;
//!             }
//!         }
//!         Ok(())
//!     }
//!
//!     fn figures(&self) -> Figures {
//!         Figures { entries: vec![self.0.len() as u64], pressure: 0.0 }
//!     }
//! }
//!
//! mks_guest_sdk::export_storage_engine!(Forgetful);
//!
//! let mut engine = Opened::<Forgetful>::open(&Disk::default(), &[])?;
//! engine.write(&[Change::Put { table: 0, key: b"key", value: b"value" }])?;
//! assert_eq!(engine.get(None, 0, b"key")?, Some(b"value".to_vec()));
//! # Ok::<(), Failure>(())
//! ```
//!
//! [`assert_engine`](crate::testing::assert_engine) checks an engine natively on generated histories that include
//! crashes. The example above would fail that check, because it persists nothing.

mod directory;
mod indexed;

use crate::adapter::{Config, OptionDoc, Refusal, check_names};
use crate::bindings::storage_engine::exports::my_key_store::storage_engine::engine as wit;
use crate::bindings::storage_engine::my_key_store::common::types::Info;
use crate::bindings::storage_engine::my_key_store::storage_engine::files;
use crate::value_adapter::refusal_message;
use core::fmt;
use core::marker::PhantomData;
use directory::HostFiles;
use std::collections::BTreeMap;
use std::rc::Rc;

pub use directory::Files;
pub use files::Error as FileError;
pub use indexed::{IndexedEngine, Location, Locations, MemoryUse};
pub use wit::{Failure, Figures};

/// Bytes that each entry counts towards the size limit of a scan result, in addition to its key and value. Without this
/// charge, a result could hold an unlimited number of empty entries.
const ENTRY_BYTES: usize = 16;

/// If an empty file with this name is among the files at [`StorageEngine::open`], the store is damaged, and the node
/// wants to copy what is left of it. The engine should skip what it can't read, and change no file. It may then return
/// earlier values and deleted ones, and it gets no writes. An engine may also ignore this file.
pub const DAMAGED_FILE: &str = "mks-damaged";

/// The arguments of [`StorageEngine::open`].
pub struct Opening {
    /// The storage options that the operator has set. Also contains the memory limit of this plugin instance
    /// ([`Config::memory_budget`]).
    pub config: Config,
    /// The number of tables. Tables are numbered from 0.
    pub tables: u8,
    /// True if the engine must create a new store. If false, the store's files must exist, and an empty directory means
    /// that they were lost.
    pub is_new: bool,
    /// The engine's private directory.
    pub files: Rc<dyn Files>,
}

impl fmt::Debug for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opening").field("config", &self.config).field("is_new", &self.is_new).finish_non_exhaustive()
    }
}

/// One put or delete in a write [`Batch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Change<'a> {
    /// Sets a key to a value.
    Put { table: u8, key: &'a [u8], value: &'a [u8] },
    /// Deletes a key, if it exists.
    Delete { table: u8, key: &'a [u8] },
    /// Deletes every key in `start..end`.
    DeleteRange { table: u8, start: &'a [u8], end: &'a [u8] },
}

/// A list of puts and deletes that an engine must apply atomically and in order.
#[derive(Debug)]
pub struct Batch(pub(crate) wit::Batch);

impl Batch {
    /// Iterates over the changes in order.
    pub fn iter(&self) -> impl Iterator<Item = Change<'_>> {
        let wit::Batch { kinds, tables, keys, key_ends, values, ends } = &self.0;
        let rows = rows(keys, key_ends).zip(rows(values, ends));
        kinds.iter().zip(tables).zip(rows).map(|((kind, table), (key, value))| match kind {
            wit::Kind::Put => Change::Put { table: *table, key, value },
            wit::Kind::Delete => Change::Delete { table: *table, key },
            wit::Kind::DeleteRange => Change::DeleteRange { table: *table, start: key, end: value },
        })
    }
}

#[cfg(not(target_arch = "wasm32"))]
impl<'a> FromIterator<Change<'a>> for Batch {
    fn from_iter<I: IntoIterator<Item = Change<'a>>>(changes: I) -> Self {
        let (kinds, tables, keys, values) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut batch = wit::Batch { kinds, tables, keys, key_ends: Vec::new(), values, ends: Vec::new() };
        for change in changes {
            let (kind, table, key, value) = match change {
                Change::Put { table, key, value } => (wit::Kind::Put, table, key, value),
                Change::Delete { table, key } => (wit::Kind::Delete, table, key, &[][..]),
                Change::DeleteRange { table, start, end } => (wit::Kind::DeleteRange, table, start, end),
            };
            batch.kinds.push(kind);
            batch.tables.push(table);
            batch.keys.extend_from_slice(key);
            batch.key_ends.push(end_of(&batch.keys));
            batch.values.extend_from_slice(value);
            batch.ends.push(end_of(&batch.values));
        }
        Self(batch)
    }
}

/// Splits `column`, a concatenation of byte strings, at the end offsets in `ends`.
pub(crate) fn rows<'a>(column: &'a [u8], ends: &'a [u32]) -> impl Iterator<Item = &'a [u8]> {
    let mut start = 0;
    ends.iter().map(move |end| {
        let row = &column[start..*end as usize];
        start = *end as usize;
        row
    })
}

/// Returns the length of a buffer as a `u32` offset. It always fits, because a plugin's memory is below 4 GiB.
fn end_of(column: &[u8]) -> u32 {
    u32::try_from(column.len()).unwrap_or(u32::MAX)
}

/// A range of keys in one table.
#[derive(Clone, Copy, Debug)]
pub struct Range<'a> {
    /// The index, counted from 0, of the storage engine's table that contains this key range.
    pub table: u8,
    /// The inclusive lower bound.
    pub start: &'a [u8],
    /// The exclusive upper bound, or `None` for the end of the table.
    pub end: Option<&'a [u8]>,
}

impl Range<'_> {
    /// Returns true if `key` is within the bounds of the range.
    #[must_use]
    pub fn holds(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.is_none_or(|end| key < end)
    }
}

/// Collects the entries of a scan, up to a size limit.
#[derive(Debug)]
pub struct Page {
    found: wit::Page,
    bytes: usize,
    bytes_max: usize,
}

impl Page {
    fn new(bytes_max: u32) -> Self {
        let (keys, key_ends, values, ends) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let found = wit::Page { keys, key_ends, values, ends, is_last: true };
        Self { found, bytes: 0, bytes_max: bytes_max as usize }
    }

    /// Adds the next entry to the scan result. Returns false if the result is then full, and the scan must stop.
    #[must_use = "the scan must stop when the page is full"]
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.found.keys.extend_from_slice(key);
        self.found.key_ends.push(end_of(&self.found.keys));
        self.found.values.extend_from_slice(value);
        self.found.ends.push(end_of(&self.found.values));
        self.bytes += key.len() + value.len() + ENTRY_BYTES;
        self.found.is_last = self.bytes < self.bytes_max;
        self.found.is_last
    }
}

/// A storage engine plugin. One instance serves one store, and the host makes one call at a time.
pub trait StorageEngine: Sized + 'static {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`. Engines with the same name open each other's files.
    /// Choose a new name if you change the file format incompatibly.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;
    /// All options that the engine accepts. The SDK rejects any other option before it calls [`Self::open`].
    const OPTIONS: &'static [OptionDoc];
    /// A snapshot of all tables.
    type View;

    /// Opens the store from its files, or creates the files of a new store.
    ///
    /// # Errors
    /// If the store cannot be opened. The existing data must remain unchanged.
    fn open(opening: Opening) -> Result<Self, Failure>;

    /// Applies a batch atomically, even if the process or the machine crashes during the call. The whole batch must be
    /// in the files when this function returns. The node syncs the files.
    ///
    /// # Errors
    /// If the batch cannot be written. The store must then be unchanged, unless the error is [`Failure::Broken`].
    fn write(&mut self, batch: &Batch) -> Result<(), Failure>;

    /// Takes a snapshot (view) of all tables, which later writes must not affect. The SDK drops the snapshot when the
    /// node closes it.
    fn view(&mut self) -> Self::View;

    /// Returns the value of a key in the snapshot `view`, or the current value if `view` is `None`.
    ///
    /// # Errors
    /// If the value cannot be read from disk.
    fn get(&mut self, view: Option<&Self::View>, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure>;

    /// Adds the entries of `range` to the result `page` in key order, until `page` is full.
    ///
    /// # Errors
    /// If an entry cannot be read from disk.
    fn scan(&mut self, view: &Self::View, range: Range<'_>, page: &mut Page) -> Result<(), Failure>;

    /// Returns the engine's statistics. This function should be cheap, because the node calls it after each write
    /// batch.
    fn figures(&self) -> Figures;

    /// Runs one step of background work, such as compaction. Returns true if more work remains.
    ///
    /// The step should move about `bytes` bytes. If `bytes` is 0, the disk has no space for copies. The engine may then
    /// only reclaim space that needs no copying.
    ///
    /// `is_urgent` means that the disk is nearly full and the node rejects client writes. The engine should then
    /// reclaim space at any cost.
    ///
    /// # Errors
    /// If the step fails. The node retries later.
    fn maintain(&mut self, _bytes: u32, _is_urgent: bool) -> Result<bool, Failure> {
        Ok(false)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal_message(refusal))
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        match error {
            FileError::NotFound => Self::Damaged("a file is missing, or ends too early".into()),
            FileError::Exists => Self::Damaged("a file is there that should not be".into()),
            FileError::Full => Self::Full("no file can grow".into()),
            FileError::Failed => Self::Refused("the disk failed; the node's log says how".into()),
        }
    }
}

/// An open engine and its open snapshots. The methods mirror the `engine` interface in `storage-engine.wit`.
#[doc(hidden)]
pub struct Running<E: StorageEngine> {
    engine: E,
    views: BTreeMap<u32, E::View>,
    next_view: u32,
}

impl<E: StorageEngine> fmt::Debug for Running<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(E::NAME).field("views", &self.views.len()).finish_non_exhaustive()
    }
}

#[allow(missing_docs, clippy::missing_errors_doc, reason = "documented in storage-engine.wit")]
impl<E: StorageEngine> Running<E> {
    pub fn open(config: wit::Config, files: Rc<dyn Files>) -> Result<Self, Failure> {
        let wit::Config { options, memory_bytes, tables, is_new } = config;
        check_names(&options, E::OPTIONS)?;
        let engine = E::open(Opening { config: Config::new(options, memory_bytes), tables, is_new, files })?;
        Ok(Self { engine, views: BTreeMap::new(), next_view: 0 })
    }

    pub fn write(&mut self, batch: wit::Batch) -> Result<(), Failure> {
        self.engine.write(&Batch(batch))
    }

    pub fn get(&mut self, view: Option<u32>, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.engine.get(view.map(|view| &self.views[&view]), table, key)
    }

    pub fn scan(&mut self, view: u32, range: Range<'_>, bytes: u32) -> Result<wit::Page, Failure> {
        let mut page = Page::new(bytes);
        self.engine.scan(&self.views[&view], range, &mut page).map(|()| page.found)
    }

    pub fn open_view(&mut self) -> u32 {
        while self.views.contains_key(&self.next_view) {
            self.next_view = self.next_view.wrapping_add(1);
        }
        self.views.insert(self.next_view, self.engine.view());
        self.next_view
    }

    pub fn close_view(&mut self, view: u32) {
        self.views.remove(&view);
    }

    pub fn figures(&self) -> Figures {
        self.engine.figures()
    }

    pub fn maintain(&mut self, bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        self.engine.maintain(bytes, is_urgent)
    }
}

/// Gives access to the component's single engine. `export_storage_engine!` implements it with a thread-local variable.
#[doc(hidden)]
pub trait Home {
    type Engine: StorageEngine;
    /// Whether the component has the interfaces of `engine-extensions.wit`.
    const IS_EXTENDED: bool = false;

    /// Calls the closure `work` with the plugin's storage engine. The closure gets `None` if the host has not opened
    /// the engine yet.
    fn with<T>(work: impl FnOnce(&mut Option<Running<Self::Engine>>) -> T) -> T;
}

/// Connects a [`StorageEngine`] to the component's exports, through the `Guest` trait that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<H>(PhantomData<H>);

impl<H: Home> Exported<H> {
    fn running<T>(work: impl FnOnce(&mut Running<H::Engine>) -> T) -> T {
        H::with(|running| work(running.as_mut().expect("the host calls `open` first")))
    }
}

impl<H: Home> wit::Guest for Exported<H> {
    fn describe() -> wit::Description {
        let doc = |doc: &OptionDoc| wit::OptionDoc { name: doc.name.into(), help: doc.help.into() };
        wit::Description {
            info: Info { name: H::Engine::NAME.into(), version: H::Engine::VERSION.into() },
            options: H::Engine::OPTIONS.iter().map(doc).collect(),
        }
    }

    fn open(config: wit::Config) -> Result<(), Failure> {
        let files: Rc<dyn Files> =
            if H::IS_EXTENDED { Rc::new(HostFiles::<true>) } else { Rc::new(HostFiles::<false>) };
        let opened = Running::open(config, files)?;
        H::with(|running| *running = Some(opened));
        Ok(())
    }

    fn write(batch: wit::Batch) -> Result<(), Failure> {
        Self::running(|engine| engine.write(batch))
    }

    fn get(view: Option<u32>, table: u8, key: Vec<u8>) -> Result<Option<Vec<u8>>, Failure> {
        Self::running(|engine| engine.get(view, table, &key))
    }

    fn scan(view: u32, table: u8, start: Vec<u8>, end: Option<Vec<u8>>, bytes: u32) -> Result<wit::Page, Failure> {
        let range = Range { table, start: &start, end: end.as_deref() };
        Self::running(|engine| engine.scan(view, range, bytes))
    }

    fn open_view() -> u32 {
        Self::running(Running::open_view)
    }

    fn close_view(view: u32) {
        Self::running(|engine| engine.close_view(view));
    }

    fn stats() -> Figures {
        Self::running(|engine| engine.figures())
    }

    fn maintain(bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        Self::running(|engine| engine.maintain(bytes, is_urgent))
    }
}

/// Exports a type that implements [`engine::StorageEngine`](crate::engine::StorageEngine) as the component's engine.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_storage_engine {
    ($engine:ty) => {
        const _: () = {
            const fn fits<E: $crate::engine::StorageEngine>() {}
            fits::<$engine>();
        };
        $crate::__export_engine!($engine, false, storage_engine);
    };
}

/// Exports an engine with the given modules of bindings.
#[doc(hidden)]
#[macro_export]
macro_rules! __export_engine {
    ($engine:ty, $is_extended:literal, $($bindings:ident),+) => {
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            use $crate::engine::Running;
            type Place = ::std::cell::RefCell<Option<Running<$engine>>>;
            ::std::thread_local! {
                static RUNNING: Place = const { Place::new(None) };
            }
            struct Home;
            impl $crate::engine::Home for Home {
                type Engine = $engine;
                const IS_EXTENDED: bool = $is_extended;
                fn with<T>(work: impl FnOnce(&mut Option<Running<$engine>>) -> T) -> T {
                    RUNNING.with_borrow_mut(work)
                }
            }
            type Exported = $crate::engine::Exported<Home>;
            $($crate::bindings::$bindings::export!(Exported with_types_in $crate::bindings::$bindings);)+
        }
    };
}
