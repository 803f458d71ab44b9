//! Migrates a store to another engine or value encoding (such as encryption): copies all tables, verifies the copy, and
//! swaps the directories.
//!
//! All tables are copied, because other replicas can't restore everything. The node's identity, its Raft votes and its
//! hints exist only in this store.
//!
//! After a crash, the old and the new store can be in the directories `live`, `building` and `replaced`. The next start
//! handles each case as follows:
//!
//! ```text
//! live = old                       copy again, if the configuration still asks for a migration
//! live = old, building = new       delete the copy, which may be incomplete; copy again if still configured
//! replaced = old, building = new   both are complete: the new one becomes `live` if it is configured, else the old one
//! replaced = old, live = new       both have the same data: the old one becomes `live` again if it is configured
//! live = new, building = old       delete the old store, since the new store has opened successfully
//! live = new                       nothing to do: the migration is complete
//! ```

use crate::adapters::chain::AdapterChain;
use crate::adapters::stack::{OpenRequest, Stack};
use crate::directory::{StoreDirectory, reserve};
use crate::engine::beacons::Beacons;
use crate::engine::{Engine as Native, KEYS_END, wait_for_capacity};
use crate::error::{OpenError, missing_engine};
use crate::files;
use crate::marker::StoreMarker;
use crate::options::Engine;
use crate::space::{SpaceClass, SpaceMonitor};
use bytes::Bytes;
use mks_logic::port::{Batch, Change, Read, StoreError, Table, Visit};
use std::fs;
use std::ops::ControlFlow;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes that a migration copies in one batch. Progress is reported after each batch.
const BATCH_BYTES: usize = 1 << 20;

/// Progress of a migration to another engine or adapter chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwapProgress {
    pub from: Stack,
    pub to: Stack,
    /// The phase of the migration: false while it copies data to the new store, true while it verifies the copy.
    pub checking: bool,
    /// Number of entries that the migration has copied so far, or verified if it is in its verification phase.
    pub entries: u64,
    /// The number of records to migrate, as estimated by the source engine.
    pub records_estimate: u64,
}

/// The result of a completed and verified migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migrated {
    pub from: Stack,
    pub to: Stack,
    /// The entry count and digest of each copied table.
    pub tables: Vec<TableDigest>,
    /// Size of the old store on disk.
    pub bytes_before: u64,
    /// Size of the new store on disk.
    pub bytes_after: u64,
}

/// The entry count and hash of one logical table of the store, such as records or hints. The hash covers decoded
/// values, so compression and encryption do not affect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableDigest {
    pub table: Table,
    /// Number of keys in the table, including the internal key that the store writes to detect lost writes.
    pub entries: u64,
    /// A hash over all keys and values, in key order.
    pub digest: u64,
}

/// Recovers from a crash while a migration was swapping the old and new stores.
///
/// Activates the store that matches the configuration (`asked`). If neither does, activates the one that
/// [`crate::stack_of`] reports, because the caller has loaded the plugins that read it.
pub(crate) fn resume(home: &StoreDirectory<'_>, asked: &Stack) -> Result<(), OpenError> {
    let replaced = home.replaced();
    if !home.exists(&replaced)? {
        return Ok(());
    }
    let is_reverted = home.marker(&replaced)?.stack == *asked;
    let has_live = home.exists(&home.live())?;
    if is_reverted && has_live {
        // Undo the migration: move the new store to the scratch directory, to be deleted later. That directory holds
        // neither store, so it is safe to clear first.
        remove_building(home)?;
        home.rename(&home.live(), &home.building())?;
    }
    let is_copy_configured = || home.marker(&home.building()).is_ok_and(|copy| copy.stack == *asked);
    match (is_reverted, has_live) {
        (false, true) => Ok(()),
        (false, false) if is_copy_configured() => home.rename(&home.building(), &home.live()),
        _ => home.rename(&replaced, &home.live()),
    }
}

/// Logs that the store from before a migration still exists. Called when the migrated store fails to open.
pub(crate) fn log_replaced_store(home: &StoreDirectory<'_>) {
    if let Ok(StoreMarker { stack, .. }) = home.marker(&home.replaced()) {
        tracing::error!("the previous store, of {stack}, is still complete; set storage.adapter back to use it");
    }
}

/// Deletes what a migration left in `building/` and `replaced/`. Call this only after the current store has opened.
pub(crate) fn remove_old_stores(home: &StoreDirectory<'_>) -> Result<(), OpenError> {
    remove_building(home)?;
    if home.exists(&home.replaced())? {
        // Crash recovery may restore `replaced/`, so it must never be half deleted. Rename it to the scratch directory
        // first, and delete it there.
        home.rename(&home.replaced(), &home.building())?;
        remove_building(home)?;
    }
    Ok(())
}

pub(crate) fn remove_building(home: &StoreDirectory<'_>) -> Result<(), OpenError> {
    let building = home.building();
    if !home.exists(&building)? {
        return Ok(());
    }
    fs::remove_dir_all(&building).and_then(|()| files::sync_directory(home.directory)).map_err(|e| {
        let why = format!("the unused copy {} can't be removed: {e}", building.display());
        OpenError::Io { directory: home.directory.to_owned(), why }
    })
}

/// Copies the live store to the requested engine and adapters, and makes the copy the live store. The old store remains
/// in `replaced` until [`remove_old_stores`].
pub(crate) fn migrate(
    home: &StoreDirectory<'_>,
    marker: &StoreMarker,
    asked: OpenRequest<'_>,
    on_progress: &mut dyn FnMut(SwapProgress) -> bool,
) -> Result<Migrated, OpenError> {
    let found = marker.stack.clone();
    let to = asked.stack();
    let options = asked.options;
    let chain = chain_of(home, &found, asked)?;
    // Delete the copy of the store that an earlier migration attempt may have left, to free its space.
    remove_building(home)?;
    let (engine, _) = home.start(&home.live(), marker, options).inspect_err(|_| log_replaced_store(home))?;
    // The current store has opened, so the leftovers of an earlier migration can go. This migration needs their
    // directories.
    remove_old_stores(home)?;
    let needed = engine.disk_bytes();
    let reserve = reserve(options);
    let space = SpaceMonitor::new(home.directory.to_owned(), reserve);
    let free = space.free().map_err(|e| home.store_error(e))?;
    if free < needed.saturating_add(reserve) {
        let directory = home.directory.to_owned();
        return Err(OpenError::NoSpaceToSwap { directory, found: found.into(), asked: to, needed, reserve, free });
    }
    tracing::info!(from = %found, %to, bytes = needed, "copying the store to another engine");
    let records_estimate = engine.records_estimate();
    let progress = SwapProgress { from: found.clone(), to: to.clone(), checking: false, entries: 0, records_estimate };
    let old = MigrationSide { engine: &*engine, chain };
    let built =
        build_copy(home, &old, asked, &space, &mut ProgressReporter { progress, on_progress }).inspect_err(|_| {
            if let Err(error) = remove_building(home) {
                tracing::warn!(%error, "the incomplete copy can't be removed; the next start tries again");
            }
        });
    let (tables, bytes_after) = built?;
    drop(engine);
    home.rename(&home.live(), &home.replaced())?;
    home.rename(&home.building(), &home.live())?;
    tracing::info!(from = %found, %to, "the store was copied, and the copy is in use");
    Ok(Migrated { from: found, to, tables, bytes_before: needed, bytes_after })
}

/// Selects the adapters that can decode the existing store, from the configured and the previous adapters. Fails if one
/// of them or the store's engine is not available.
pub(crate) fn chain_of(
    home: &StoreDirectory<'_>,
    found: &Stack,
    asked: OpenRequest<'_>,
) -> Result<AdapterChain, OpenError> {
    if !asked.options.has(found.engine) {
        return Err(match found.engine {
            Engine::Component(_) => missing_engine(home.directory, found.engine),
            _ => OpenError::WrongEngine {
                directory: home.directory.to_owned(),
                found: found.clone(),
                asked: asked.stack(),
            },
        });
    }
    let known = || asked.adapters.chain.iter().chain(&asked.adapters.earlier);
    let reader = |form: &String| {
        known().find(|adapter| adapter.form() == form).cloned().ok_or_else(|| OpenError::NoReader {
            directory: home.directory.to_owned(),
            found: found.clone().into(),
            asked: asked.stack(),
            form: form.clone(),
        })
    };
    found.forms.iter().map(reader).collect::<Result<_, _>>().map(AdapterChain::new)
}

/// The source or target of a migration: a storage engine, and the plugins that encode its values (such as encryption).
struct MigrationSide<'a> {
    engine: &'a dyn Native,
    chain: AdapterChain,
}

impl Read for MigrationSide<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.chain.get(self.engine, table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.chain.scan(self.engine, table, start, end, visit)
    }
}

/// Copies `old` to `building`, reopens and verifies the copy, and syncs its files. Returns the digests of its tables
/// and its size on disk in bytes.
fn build_copy(
    home: &StoreDirectory<'_>,
    old: &MigrationSide<'_>,
    asked: OpenRequest<'_>,
    space: &SpaceMonitor,
    reporter: &mut ProgressReporter<'_>,
) -> Result<(Vec<TableDigest>, u64), OpenError> {
    let copied = home.build(asked, |engine| {
        let new = MigrationSide { engine: &*engine, chain: asked.chain() };
        copy(home, old, &new, space, reporter)
    })?;
    let building = home.building();
    fs::copy(home.live().join(Beacons::FILE), building.join(Beacons::FILE)).map_err(|e| home.io(&e))?;
    let (new, _) = home.start(&building, &home.marker(&building)?, asked.options)?;
    verify_copy(home, &MigrationSide { engine: &*new, chain: asked.chain() }, &copied, reporter)?;
    let bytes = new.disk_bytes();
    drop(new);
    files::sync_tree(&building).map_err(|e| home.io(&e))?;
    Ok((copied, bytes))
}

/// Reports the progress of a migration to the caller's callback.
struct ProgressReporter<'a> {
    progress: SwapProgress,
    on_progress: &'a mut dyn FnMut(SwapProgress) -> bool,
}

impl ProgressReporter<'_> {
    /// Adds `entries` to the progress and reports it. Fails if the callback cancels the migration.
    fn report(&mut self, home: &StoreDirectory<'_>, entries: usize) -> Result<(), OpenError> {
        self.progress.entries += entries as u64;
        if (self.on_progress)(self.progress.clone()) {
            return Ok(());
        }
        let SwapProgress { from: found, to: asked, .. } = self.progress.clone();
        Err(OpenError::SwapStopped { directory: home.directory.to_owned(), found, asked })
    }
}

impl TableDigest {
    fn of(table: Table) -> Self {
        Self { table, entries: 0, digest: 0 }
    }

    fn add(&mut self, batch: &[(Bytes, Bytes)]) {
        for (key, value) in batch {
            self.entries += 1;
            self.digest = xxh3_64_with_seed(value, xxh3_64_with_seed(key, self.digest));
        }
    }
}

/// Copies all tables from `old` to `new`, and returns their digests.
fn copy(
    home: &StoreDirectory<'_>,
    old: &MigrationSide<'_>,
    new: &MigrationSide<'_>,
    space: &SpaceMonitor,
    reporter: &mut ProgressReporter<'_>,
) -> Result<Vec<TableDigest>, OpenError> {
    let mut digests = Vec::new();
    for table in Table::ALL {
        let mut digest = TableDigest::of(table);
        in_batches(home, old, table, |batch, bytes| {
            digest.add(&batch);
            let entries = batch.len();
            let put = |(key, value)| Change::Put { table, key, value };
            let batch = batch.into_iter().map(put).collect();
            space.admit(bytes, SpaceClass::Data).and_then(|()| write(new, batch)).map_err(|e| home.store_error(e))?;
            reporter.report(home, entries)
        })?;
        digests.push(digest);
    }
    new.engine.sync().map_err(|e| home.store_error(e))?;
    Ok(digests)
}

/// Reads the migrated store back, and checks that each table has the hash that was computed during the copy (`copied`).
/// Every byte must match, because the old store is deleted afterwards.
fn verify_copy(
    home: &StoreDirectory<'_>,
    new: &MigrationSide<'_>,
    copied: &[TableDigest],
    reporter: &mut ProgressReporter<'_>,
) -> Result<(), OpenError> {
    reporter.progress.checking = true;
    reporter.progress.entries = 0;
    for copied in copied {
        let mut found = TableDigest::of(copied.table);
        in_batches(home, new, copied.table, |batch, _| {
            found.add(&batch);
            reporter.report(home, batch.len())
        })?;
        if found != *copied {
            let name = copied.table.name();
            let put = copied.entries;
            let got = found.entries;
            let why = format!("the copy of table {name} differs: {put} entries were written, and {got} read back");
            return Err(OpenError::Io { directory: home.directory.to_owned(), why });
        }
    }
    Ok(())
}

/// Reads all entries of `table`, including the store's own bookkeeping keys. Calls `take` with each batch of entries
/// and the batch's size in bytes.
fn in_batches(
    home: &StoreDirectory<'_>,
    from: &dyn Read,
    table: Table,
    mut take: impl FnMut(Vec<(Bytes, Bytes)>, u64) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut failed = None;
    from.scan(table, &[], None, &mut |key, value| {
        batch.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        bytes += key.len() + value.len();
        if bytes < BATCH_BYTES {
            return ControlFlow::Continue(());
        }
        match take(std::mem::take(&mut batch), std::mem::take(&mut bytes) as u64) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        }
    })
    .map_err(|e| home.store_error(e))?;
    if let Some(error) = failed {
        return Err(error);
    }
    if let Some(beacon) = from.get(table, KEYS_END).map_err(|e| home.store_error(e))? {
        batch.push((Bytes::from_static(KEYS_END), beacon));
    }
    if batch.is_empty() { Ok(()) } else { take(batch, bytes as u64) }
}

fn write(new: &MigrationSide<'_>, batch: Batch) -> Result<(), StoreError> {
    wait_for_capacity(new.engine)?;
    new.engine.write(new.chain.pack(batch)?)
}
