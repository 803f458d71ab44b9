//! Opens a store: creates it, recovers it, or migrates it from another engine. Every step is crash-safe.

use crate::chain::{Adapted, Chain};
use crate::directory::{Home, Marker, reserve};
use crate::engine::Engine as Native;
use crate::error::{OpenError, lacking};
use crate::files;
use crate::floor::Floor;
use crate::guard::{Disk, Guard};
use crate::memory::Memory;
use crate::options::{Engine, Options};
use crate::room::Room;
use crate::shadow;
use crate::stack::{Adapters, Asked, Stack};
use crate::swap::{self, Migrated, Swapping};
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
    open_watched(options, &Adapters::default(), &mut |_| true)
}

/// Opens a store like [`open`](open()), with `adapters` in front of its engine.
///
/// If the engine or the adapters have changed, the store is migrated first. `on_progress` is called regularly during
/// the migration, and cancels it by returning false.
///
/// # Errors
/// If the directory is locked, corrupt or unreadable, an engine or adapter is not available, or the migration fails.
pub fn open_watched(
    options: &Options,
    adapters: &Adapters,
    watch: &mut dyn FnMut(Swapping) -> bool,
) -> Result<Arc<dyn Store>, OpenError> {
    check(options)?;
    if let Some(shadow) = &options.shadow {
        check(&Options { directory: options.directory.clone(), ..shadow.engine.clone() })?;
    }
    let asked = Asked { options, adapters };
    if options.engine == Engine::Memory {
        return Ok(adapted(Guard::new(Arc::new(Memory::default()), None, None), asked.chain()));
    }
    let home = Home { directory: &options.directory };
    files::make_directories(home.directory).map_err(|e| home.io(&e))?;
    let lock = home.lock()?;
    let Ready { engine, floor, reserve, .. } = ready(&home, asked, watch)?;
    let second = shadow::prepare(&home, asked, &floor, reserve)?;
    let room = Room::new(home.live(), reserve);
    Ok(adapted(Guard::new(engine.into(), Some(Disk { floor, room, _lock: lock }), second), asked.chain()))
}

/// Migrates the store to the configured engine and adapters, and closes it. Returns `None` if no migration is needed.
///
/// # Errors
/// If the directory is locked, corrupt or unreadable, an engine or adapter is not available, or the migration fails.
pub fn migrate(
    options: &Options,
    adapters: &Adapters,
    watch: &mut dyn FnMut(Swapping) -> bool,
) -> Result<Option<Migrated>, OpenError> {
    check(options)?;
    let home = Home { directory: &options.directory };
    let _lock = home.lock()?;
    ready(&home, Asked { options, adapters }, watch).map(|ready| ready.migrated)
}

/// Fails if the configured engine is not available.
fn check(options: &Options) -> Result<(), OpenError> {
    if options.has(options.engine) { Ok(()) } else { Err(lacking(&options.directory, options.engine)) }
}

/// An opened engine that is not wrapped in a guard yet.
struct Ready {
    engine: Box<dyn Native>,
    floor: Floor,
    /// Free space that the store must leave on the disk, bytes.
    reserve: u64,
    migrated: Option<Migrated>,
}

/// Recovers from an interrupted migration, creates or migrates the store if necessary, and opens its engine.
fn ready(home: &Home<'_>, asked: Asked<'_>, watch: &mut dyn FnMut(Swapping) -> bool) -> Result<Ready, OpenError> {
    swap::resume(home, &asked.stack())?;
    let live = home.live();
    if !home.has(&live)? {
        home.build(asked, |_| Ok(()))?;
        home.rename(&home.building(), &live)?;
    }
    let mut made = Marker::read(home, &live)?;
    let mut migrated = None;
    if made.stack != asked.stack() {
        shadow::take_mark(home)?;
        migrated = Some(swap::swap(home, &made, asked, watch)?);
        made = Marker::read(home, &live)?;
    }
    let (engine, floor) = home.start(&live, &made, asked.options).inspect_err(|_| swap::tell_of_old(home))?;
    swap::clear(home)?;
    Ok(Ready { engine, floor, reserve: reserve(&made.tune(asked.options)), migrated })
}

fn adapted(store: Guard, chain: Chain) -> Arc<dyn Store> {
    if chain.is_empty() { Arc::new(store) } else { Arc::new(Adapted::new(store, chain)) }
}

/// Returns the engine and adapters that wrote the store in `directory`, or `None` if there is no store yet.
///
/// # Errors
/// If the directory can't be read, or its marker file is invalid.
pub fn stack_of(directory: &Path) -> Result<Option<Stack>, OpenError> {
    let home = Home { directory };
    // A crash during a migration may leave no `live/`. Then only `replaced/` is certain to be complete.
    for store in [home.live(), home.replaced()] {
        if home.has(&store)? {
            return Marker::read(&home, &store).map(|marker| Some(marker.stack));
        }
    }
    Ok(None)
}
