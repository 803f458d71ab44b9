//! A log-structured storage engine modelled on Bitcask. Batches are appended to a log, and an in-memory index maps each
//! key to the place of its value. A write costs one file write and a read one file read, at any size of the store.
//!
//! See Sheehy and Smith, "Bitcask: A Log-Structured Hash Table for Fast Key/Value Data", 2010. Unlike in the paper, the
//! index is sorted, to support scans. `docs/design/bitcask.md` explains the design.

mod entry;
mod index;
mod log;
mod memory;
mod views;
mod store;
mod checkpoint;
mod cleaner;
mod maintenance;
mod open;

use checkpoint::Checkpoints;
use entry::Pointer;
use index::{Index, PREFETCH_KEYS};
use log::{Log, SEGMENT_BYTES_MAX};
use maintenance::Maintenance;
use memory::Limits;
use mks_guest_sdk::adapter::OptionDoc;
use mks_guest_sdk::engine::{Batch, DAMAGED_FILE, Failure, Figures, Opening, Page, Range, StorageEngine};
use mks_guest_sdk::engine::{IndexedEngine, Location, Locations, MemoryUse};
use store::Store;
use views::Views;

pub use views::View;

/// The default of the option `segment`.
const SEGMENT_BYTES: u64 = 64 << 20;

/// The `bitcask` storage engine: an append-only log with an in-memory index.
pub struct Bitcask {
    store: Store,
    maintenance: Maintenance,
}

impl std::fmt::Debug for Bitcask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bitcask").field("keys", &self.store.index.keys()).finish_non_exhaustive()
    }
}

impl Bitcask {
    fn pointer(&self, view: Option<&View>, table: u8, key: &[u8]) -> Result<Option<Pointer>, Failure> {
        Ok(match view {
            Some(view) => view.index()?.get(table, key),
            None => self.store.index.get(table, key),
        })
    }

    fn read(&mut self, pointer: Pointer) -> Result<Vec<u8>, Failure> {
        // Damage seldom ends with one value, and a replay needs the headers beside it.
        self.store.log.read(pointer).inspect_err(|_| self.maintenance.checkpoints.note_damage(pointer.position))
    }

    fn location(&self, Pointer { position, length, checksum }: Pointer) -> Location {
        let file = self.store.log.segments.get(position.segment).file.clone();
        Location { file, offset: position.at.into(), length, checksum }
    }
}

impl StorageEngine for Bitcask {
    const NAME: &'static str = "bitcask";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const OPTIONS: &'static [OptionDoc] = &[
        OptionDoc {
            name: "segment",
            help: "a file of the log gets no further batch at this size, 1 KiB to 1 GiB; 64 MiB by default. Two of \
                   them have to fit into storage.reserve_bytes, or a full disk may stay full",
        },
        OptionDoc {
            name: "index",
            help: "the memory of the keys from which new records are refused, 64 KiB to 4 GiB. It can only lower the \
                   limit that follows from the node's memory",
        },
    ];
    type View = View;

    fn open(Opening { config, tables, is_new, files }: Opening) -> Result<Self, Failure> {
        let segment_option = config.size("segment", 1 << 10..=SEGMENT_BYTES_MAX)?.unwrap_or(SEGMENT_BYTES);
        let limits = Limits::new(config.memory_budget(), config.size("index", 64 << 10..=4 << 30)?);
        let (log, index, checkpoint) = if is_new {
            (Log::create(files, segment_option)?, Index::new(tables), None)
        } else if files.length(DAMAGED_FILE).is_ok() {
            let (log, index) = open::remains(&files, tables, &limits)?;
            (log, index, None)
        } else {
            open::open(&files, tables, &limits, segment_option)?
        };
        let store = Store { log, index, views: Views::default(), limits };
        Ok(Self { store, maintenance: Maintenance::new(Checkpoints::new(checkpoint)) })
    }

    fn write(&mut self, batch: &Batch) -> Result<(), Failure> {
        if batch.iter().next().is_none() {
            return Ok(());
        }
        self.store.limits.admit(&self.store.index, batch)?;
        let before = self.store.log.segments.bytes();
        let pointers = self.store.log.append_batch(batch)?;
        let (mut ahead, mut changes) = (batch.iter().map(entry::target), batch.iter());
        for group in pointers.chunks(PREFETCH_KEYS) {
            self.store.index.prefetch(&mut ahead);
            group.iter().zip(&mut changes).for_each(|(pointer, change)| self.store.apply(change, *pointer));
        }
        self.maintenance.cleaner.note_written(&self.store, self.store.log.segments.bytes() - before);
        Ok(())
    }

    fn view(&mut self) -> View {
        self.store.views.open(&self.store.index, self.store.log.segments.end())
    }

    fn get(&mut self, view: Option<&View>, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.pointer(view, table, key)?.map(|pointer| self.read(pointer)).transpose()
    }

    fn scan(&mut self, view: &View, range: Range<'_>, page: &mut Page) -> Result<(), Failure> {
        let mut goes_on = Ok(true);
        view.index()?.visit(range.table, range.start, |key, pointer| {
            goes_on = if range.holds(key) { self.read(pointer).map(|value| page.push(key, &value)) } else { Ok(false) };
            goes_on == Ok(true)
        });
        goes_on.map(drop)
    }

    fn figures(&self) -> Figures {
        Figures { entries: self.store.index.counts().collect(), pressure: self.maintenance.pressure(&self.store) }
    }

    fn maintain(&mut self, bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        self.maintenance.step(&mut self.store, bytes, is_urgent)
    }
}

impl IndexedEngine for Bitcask {
    fn locate(&mut self, view: Option<&View>, table: u8, key: &[u8]) -> Option<Location> {
        match self.pointer(view, table, key) {
            Ok(pointer) => pointer.map(|pointer| self.location(pointer)),
            // The node then calls `get`, which reports the failure.
            Err(_) => Some(Location::default()),
        }
    }

    fn locate_range(
        &mut self,
        view: &View,
        range: Range<'_>,
        is_reverse: bool,
        found: &mut Locations,
    ) -> Result<(), Failure> {
        let visit = |key: &[u8], pointer| range.holds(key) && found.push(key, self.location(pointer));
        if is_reverse {
            view.index()?.visit_back(range.table, range.end, visit);
        } else {
            view.index()?.visit(range.table, range.start, visit);
        }
        Ok(())
    }

    fn memory(&self) -> MemoryUse {
        MemoryUse { used_bytes: self.store.index.bytes(), limit_bytes: self.store.limits.records }
    }

    fn upgrade(&mut self) -> Result<(), Failure> {
        self.store.log.upgrade()
    }
}

mks_guest_sdk::export_indexed_engine!(Bitcask);
