//! Offline operations on a store and its shadow (a copy on a second engine): a full comparison, and the promotion of
//! the shadow to the primary store.

use super::compare::{ComparedStore, Difference, ScanCursor, compare};
use super::{read_in_sync_mark, take_in_sync_mark};
use crate::adapters::stack::Stack;
use crate::directory::StoreDirectory;
use crate::engine::Engine as Native;
use crate::error::{OpenError, missing_engine};
use crate::files;
use crate::migration;
use crate::options::Options;
use mks_logic::port::Table;
use std::fs;

/// Bytes that are read at a time from the primary store and from its shadow. Progress is reported after each page.
const PAGE_BYTES: u64 = 1 << 20;

/// Maximum number of differing keys that a comparison lists. Further differences are only counted.
const SAMPLES_MAX: usize = 20;

/// The result of comparing a store with its shadow. Progress callbacks get the partial result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The engine and adapters of the primary store.
    pub store: Stack,
    /// The engine and adapters of the shadow store.
    pub shadow: Stack,
    /// The numbers of compared and of differing keys, for each table.
    pub tables: Vec<TableCompared>,
    /// The first few entries that differ between the primary and shadow stores.
    pub samples: Vec<Difference>,
    /// The primary engine's estimate of its number of records.
    pub records_estimate: u64,
    /// Disk usage of the store that serves reads, without its copy on the second engine.
    pub store_bytes: u64,
    /// Size of the shadow store on disk.
    pub shadow_bytes: u64,
}

/// The result of comparing one table of a store with its shadow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableCompared {
    pub table: Table,
    /// Number of distinct keys compared, including those that only one store has.
    pub entries: u64,
    /// Number of keys that are missing in one store or have different values.
    pub differing: u64,
}

impl Verified {
    /// Number of compared keys in all tables.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.tables.iter().map(|table| table.entries).sum()
    }

    /// Returns the total number of keys that differ between the store and its copy on the second engine.
    #[must_use]
    pub fn differing(&self) -> u64 {
        self.tables.iter().map(|table| table.differing).sum()
    }
}

/// Compares all data of the closed store in `options.directory` with its shadow, and changes nothing.
///
/// `on_progress` is called after each page. Each store is opened with the engine that its directory records, not the
/// one in `options`.
///
/// # Errors
/// [`OpenError::NoShadow`] or [`OpenError::ShadowNotInSync`] if there is no shadow to compare with. Other errors if a
/// store can't be opened or read. Differences are not an error.
pub fn verify(options: &Options, on_progress: &mut dyn FnMut(&Verified)) -> Result<Verified, OpenError> {
    let home = StoreDirectory { directory: &options.directory };
    let _lock = home.lock()?;
    compare_all(&home, options, on_progress)
}

/// Runs [`verify`] to compare the primary store with its shadow. If they are equal, the shadow becomes the primary
/// store, and has no shadow of its own.
///
/// The old primary stays in the directory `replaced`. At the next start, the node keeps the store whose engine is
/// configured, and deletes the other store.
///
/// # Errors
/// The errors of [`verify`], or a failed rename. After a crash, one of the two stores is still complete and can be
/// opened.
pub fn promote(options: &Options, on_progress: &mut dyn FnMut(&Verified)) -> Result<Verified, OpenError> {
    let home = StoreDirectory { directory: &options.directory };
    let _lock = home.lock()?;
    let verified = compare_all(&home, options, on_progress)?;
    if verified.differing() > 0 {
        return Ok(verified);
    }
    let directory = home.shadow();
    let shadow_home = StoreDirectory { directory: &directory };
    take_in_sync_mark(&home)?;
    // Replace the store with its verified copy. Use the same directory renames as an engine migration, so that the
    // crash recovery for migrations covers this case too.
    migration::remove_old_stores(&home)?;
    home.rename(&shadow_home.live(), &home.building())?;
    files::sync_directory(&directory).map_err(|e| home.io(&e))?;
    home.rename(&home.live(), &home.replaced())?;
    home.rename(&home.building(), &home.live())?;
    fs::remove_dir_all(&directory).map_err(|e| home.io(&e))?;
    Ok(verified)
}

/// Opens the current store in `home`. Returns its engine, its recorded configuration, and a sequence number that tells
/// how far it was synced.
fn open_live_store(home: &StoreDirectory<'_>, options: &Options) -> Result<(Box<dyn Native>, Stack, u64), OpenError> {
    let marker = home.marker(&home.live())?;
    if !options.has(marker.stack.engine) {
        return Err(missing_engine(home.directory, marker.stack.engine));
    }
    let (engine, beacons) = home.start(&home.live(), &marker, options)?;
    Ok((engine, marker.stack, beacons.covered_by_sync()))
}

fn compare_all(
    home: &StoreDirectory<'_>,
    options: &Options,
    on_progress: &mut dyn FnMut(&Verified),
) -> Result<Verified, OpenError> {
    let directory = home.shadow();
    let shadow_home = StoreDirectory { directory: &directory };
    if !home.exists(&shadow_home.live())? {
        return Err(OpenError::NoShadow { directory: home.directory.to_owned() });
    }
    // Look at the mark first. An interrupted migration has removed it, and may have left no live store.
    let Some(mark) = read_in_sync_mark(home)? else { return Err(OpenError::ShadowNotInSync { directory }) };
    let (store, store_stack, beacon) = open_live_store(home, options)?;
    if mark != beacon {
        return Err(OpenError::ShadowNotInSync { directory });
    }
    let (shadow, shadow_stack, _) = open_live_store(&shadow_home, options)?;
    let mut verified = Verified {
        store: store_stack,
        shadow: shadow_stack,
        tables: Vec::new(),
        samples: Vec::new(),
        records_estimate: store.records_estimate(),
        store_bytes: store.disk_bytes(),
        shadow_bytes: shadow.disk_bytes(),
    };
    let mut cursor = ScanCursor::default();
    while let Some(table) = cursor.table() {
        let compared = compare(&*store, &*shadow, &mut cursor, PAGE_BYTES).map_err(|(side, e)| match side {
            ComparedStore::Store => home.store_error(e),
            ComparedStore::Shadow => shadow_home.store_error(e),
        })?;
        if verified.tables.last().is_none_or(|last| last.table != table) {
            verified.tables.push(TableCompared { table, entries: 0, differing: 0 });
        }
        if let Some(last) = verified.tables.last_mut() {
            last.entries += compared.entries;
            last.differing += compared.differing.len() as u64;
        }
        let capacity = SAMPLES_MAX.saturating_sub(verified.samples.len());
        verified.samples.extend(compared.differing.into_iter().take(capacity));
        on_progress(&verified);
    }
    Ok(verified)
}
