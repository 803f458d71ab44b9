//! Opens a store: creates it, recovers it, or migrates it from another engine. Every step is crash-safe.

use crate::adapters::chain::{AdaptedStore, AdapterChain};
use crate::adapters::stack::{Adapters, OpenRequest, Stack};
use crate::directory::{StoreDirectory, reserve};
use crate::engine::Engine as Native;
use crate::engine::beacons::Beacons;
use crate::engines::memory::Memory;
use crate::error::{OpenError, missing_engine};
use crate::files::{self, DirectorySize};
use crate::guard::{DiskState, GuardedStore};
use crate::migration::{self, Migrated, SwapProgress};
use crate::options::{Engine, Options};
use crate::rebuild;
use crate::shadow;
use crate::space::SpaceMonitor;
use mks_logic::port::Store;
use std::path::Path;
use std::sync::Arc;

/// Opens the store in `options.directory`, and creates it if there is none. A store of another engine is first migrated
/// to `options.engine`.
///
/// The directory can be opened again after a crash at any moment, also during creation or migration. Dropping the last
/// handle closes the store and unlocks the directory.
///
/// # Errors
/// If the directory is locked, corrupt or unreadable, an engine is not available, or the migration fails.
pub fn open(options: &Options) -> Result<Arc<dyn Store>, OpenError> {
    open_with_progress(options, &Adapters::default(), &mut |_| true)
}

/// Opens a store like [`open`](open()), with `adapters` in front of its engine.
///
/// If the engine or the adapters have changed, the store is migrated first. `on_progress` is called regularly during
/// the migration, and cancels it by returning false.
///
/// # Errors
/// If the directory is locked, corrupt or unreadable, an engine or adapter is not available, or the migration fails.
pub fn open_with_progress(
    options: &Options,
    adapters: &Adapters,
    on_progress: &mut dyn FnMut(SwapProgress) -> bool,
) -> Result<Arc<dyn Store>, OpenError> {
    check_engine_available(options)?;
    if let Some(shadow) = &options.shadow {
        check_engine_available(&Options { directory: options.directory.clone(), ..shadow.engine.clone() })?;
    }
    let asked = OpenRequest { options, adapters };
    let home = StoreDirectory { directory: &options.directory };
    if options.engine == Engine::Memory {
        let store = GuardedStore::new(Arc::new(Memory::default()), None, None).map_err(|e| home.io(&e))?;
        return Ok(with_adapters(store, asked.chain()));
    }
    files::make_directories(home.directory).map_err(|e| home.io(&e))?;
    let lock = home.lock()?;
    let OpenedEngine { engine, beacons, reserve, .. } =
        open_engine(&home, asked, on_progress).or_else(|error| match &error {
            // Only the place of the values would change, so the node can serve as it is.
            OpenError::NoSpaceToSwap { found, asked: wanted, .. } if found.reads_like(wanted) => {
                tracing::warn!("separate_values_from has no effect until a start with more disk space: {error}");
                let options = Options { value_separation_bytes: found.value_separation_bytes, ..options.clone() };
                open_engine(&home, OpenRequest { options: &options, adapters }, on_progress)
            }
            _ => Err(error),
        })?;
    let shadow_setup = shadow::prepare(&home, asked, &beacons, reserve)?;
    let disk = DiskState {
        beacons,
        space: Arc::new(SpaceMonitor::new(home.live(), reserve)),
        size: DirectorySize::new(home.directory),
        reclaim_bytes_per_second: options.reclaim_bytes_per_second,
        _lock: lock,
    };
    let store = GuardedStore::new(engine.into(), Some(disk), shadow_setup).map_err(|e| home.io(&e))?;
    Ok(with_adapters(store, asked.chain()))
}

/// Migrates the store to the configured engine and value encodings (such as compression), and closes it. Returns a
/// summary of the migration, or `None` if no migration is needed.
///
/// # Errors
/// If the directory is locked, corrupt or unreadable, an engine or plugin is not available, or the migration fails.
pub fn migrate(
    options: &Options,
    adapters: &Adapters,
    on_progress: &mut dyn FnMut(SwapProgress) -> bool,
) -> Result<Option<Migrated>, OpenError> {
    check_engine_available(options)?;
    let home = StoreDirectory { directory: &options.directory };
    let _lock = home.lock()?;
    open_engine(&home, OpenRequest { options, adapters }, on_progress).map(|ready| ready.migrated)
}

/// Fails if the configured engine is not available.
fn check_engine_available(options: &Options) -> Result<(), OpenError> {
    if options.has(options.engine) { Ok(()) } else { Err(missing_engine(&options.directory, options.engine)) }
}

/// An opened storage engine, before it is wrapped with group commit, throttling and error handling.
struct OpenedEngine {
    engine: Box<dyn Native>,
    beacons: Beacons,
    /// Free space that the store must leave on the disk, bytes.
    reserve: u64,
    migrated: Option<Migrated>,
}

/// Recovers from an interrupted migration, creates or migrates the store if necessary, and opens its engine.
fn open_engine(
    home: &StoreDirectory<'_>,
    asked: OpenRequest<'_>,
    on_progress: &mut dyn FnMut(SwapProgress) -> bool,
) -> Result<OpenedEngine, OpenError> {
    rebuild::resume(home)?;
    migration::resume(home, &asked.stack())?;
    let live = home.live();
    if !home.exists(&live)? {
        home.build(asked, |_| Ok(()))?;
        home.rename(&home.building(), &live)?;
    }
    let mut marker = home.marker(&live)?;
    let mut migrated = None;
    if marker.stack != asked.stack() {
        shadow::take_in_sync_mark(home)?;
        migrated = Some(migration::migrate(home, &marker, asked, on_progress)?);
        marker = home.marker(&live)?;
    }
    let (engine, beacons) =
        home.start(&live, &marker, asked.options).inspect_err(|_| migration::log_replaced_store(home))?;
    migration::remove_old_stores(home)?;
    Ok(OpenedEngine { engine, beacons, reserve: reserve(&marker.override_options(asked.options)), migrated })
}

fn with_adapters(store: GuardedStore, chain: AdapterChain) -> Arc<dyn Store> {
    if chain.is_empty() { Arc::new(store) } else { Arc::new(AdaptedStore::new(store, chain)) }
}

/// Returns the engine and adapters that wrote the store in `directory`, or `None` if there is no store yet.
///
/// # Errors
/// If the directory can't be read, or its marker file is invalid.
pub fn stack_of(directory: &Path) -> Result<Option<Stack>, OpenError> {
    let home = StoreDirectory { directory };
    // A crash during a migration can leave no `live/`. Then read the old store in `replaced/`, which is certain to be
    // complete.
    for store in [home.salvaged(), home.live(), home.replaced()] {
        if home.exists(&store)? {
            return home.marker(&store).map(|marker| Some(marker.stack));
        }
    }
    Ok(None)
}
