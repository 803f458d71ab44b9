//! Replaces a damaged store by a copy of what is readable, with any engine, and keeps the damaged one aside.
//!
//! An [`Order`] lies in the store that it is for, and leaves with it. The copy is made in `building/`, and is complete
//! once it is named `salvaged/`. A start after a crash goes on from there, or begins again.

pub mod order;
mod source;

use crate::adapters::chain::AdaptedStore;
use crate::adapters::stack::{Adapters, OpenRequest};
use crate::directory::{StoreDirectory, reserve};
use crate::error::OpenError;
use crate::guard::GuardedStore;
use crate::options::Options;
use crate::space::{SpaceClass, SpaceMonitor};
use crate::{files, migration, shadow};
use mks_logic::port::{Read, StoreError};
use mks_logic::salvage::Salvage;
use mks_logic::salvage::order::Order;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The beginning of the name of a store that was set aside.
const DAMAGED: &str = "damaged-";

/// What a rebuild has copied.
#[derive(Debug)]
pub struct Copied {
    pub order: Order,
    /// What the new store lacks.
    pub salvage: Salvage,
    pub entries: u64,
}

/// Checks that the disk has space for a copy of the store.
///
/// # Errors
/// [`OpenError::NoSpaceToRebuild`], or an error if the free space can't be read.
pub fn check_space(options: &Options) -> Result<(), OpenError> {
    let home = StoreDirectory { directory: &options.directory };
    // The files in `kept/` are links to those in `engine/`, unless a failed start has deleted these.
    let stored = ["engine", "kept"].map(|name| files::allocated_bytes(&home.live().join(name)));
    let needed = stored[0].max(stored[1]).saturating_add(reserve(options));
    let free = SpaceMonitor::new(home.directory.to_owned(), 0).free().map_err(|e| home.store_error(e))?;
    if free < needed {
        return Err(OpenError::NoSpaceToRebuild { directory: home.directory.to_owned(), needed, free });
    }
    Ok(())
}

/// Carries out the order of the store, if it has one. The new store has the engine and the adapters that are asked for.
///
/// `goes_on` gets the number of entries so far, and ends the copy by returning false.
///
/// # Errors
/// If the directory is locked, the disk is too full or fails, or nothing decodes the stored values. The store and its
/// order then stay.
pub fn copy(
    options: &Options,
    adapters: &Adapters,
    goes_on: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<Copied>, OpenError> {
    let home = StoreDirectory { directory: &options.directory };
    let Some(order) = order::read(home.directory) else { return Ok(None) };
    let _lock = home.lock()?;
    if home.exists(&home.salvaged())? {
        return Ok(None);
    }
    let asked = OpenRequest { options, adapters };
    migration::remove_building(&home)?;
    check_space(options)?;
    let (old, condition) = source::open(&home, asked, &order)?;
    let space = SpaceMonitor::new(home.directory.to_owned(), reserve(options) / 2);
    let mut entries = 0;
    let mut progress = |copied| {
        entries = copied;
        space.admit(0, SpaceClass::Data)?;
        if goes_on(copied) { Ok(()) } else { Err(StoreError::Io("the copy was interrupted".into())) }
    };
    let built = home.build(asked, |engine| {
        let new = AdaptedStore::new(GuardedStore::new(engine, None, None).map_err(|e| home.io(&e))?, asked.chain());
        let copied = Salvage::copy(&old, condition, &new, &mut progress).map_err(|e| home.store_error(e))?;
        let salvage = Salvage { is_requested: order.is_requested, ..copied };
        salvage.write(&new).map(|()| salvage).map_err(|e| home.store_error(e))
    });
    drop(old);
    let salvage = built.inspect_err(|_| drop(migration::remove_building(&home)))?;
    shadow::take_in_sync_mark(&home)?;
    home.rename(&home.building(), &home.salvaged())?;
    resume(&home)?;
    Ok(Some(Copied { order, salvage, entries }))
}

/// Lets `read` look at what a rebuild by `order` would copy from.
///
/// # Errors
/// If the directory is locked, or nothing decodes the stored values.
pub fn read_damaged<T>(
    options: &Options,
    adapters: &Adapters,
    order: &Order,
    read: impl FnOnce(&dyn Read) -> T,
) -> Result<T, OpenError> {
    let home = StoreDirectory { directory: &options.directory };
    let _lock = home.lock()?;
    Ok(read(&source::open(&home, OpenRequest { options, adapters }, order)?.0))
}

/// Puts a complete copy into use, and sets the stores before it aside.
pub(crate) fn resume(home: &StoreDirectory<'_>) -> Result<(), OpenError> {
    if !home.exists(&home.salvaged())? {
        return Ok(());
    }
    let mut seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    for old in [home.replaced(), home.live()] {
        while home.exists(&old)? {
            let aside = home.directory.join(format!("{DAMAGED}{seconds}"));
            if !home.exists(&aside)? {
                home.rename(&old, &aside)?;
            }
            seconds += 1;
        }
    }
    home.rename(&home.salvaged(), &home.live())
}

/// The stores that rebuilds have set aside in `directory`.
#[must_use]
pub fn damaged_stores(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED)).map(|entry| entry.path()).collect()
}

/// Deletes the stores that rebuilds have set aside in `directory`.
///
/// # Errors
/// If a file can't be deleted.
pub fn remove_damaged_stores(directory: &Path) -> io::Result<()> {
    damaged_stores(directory).iter().try_for_each(fs::remove_dir_all)
}
