//! Opens a damaged store for reading: in the ordinary way if it passes its checks, and else as far as its engine can.

use crate::adapters::chain::AdaptedStore;
use crate::adapters::stack::OpenRequest;
use crate::directory::recovery::link_missing;
use crate::directory::{StoreDirectory, start_engine};
use crate::engine::{Engine as Native, OpenMode};
use crate::engines::fjall::Remains;
use crate::engines::memory::Memory;
use crate::error::OpenError;
use crate::files;
use crate::marker::StoreMarker;
use crate::migration::chain_of;
use crate::options::{Engine, Options};
use bytes::Bytes;
use mks_logic::port::{Read, StoreError, Table, Visit};
use mks_logic::salvage::Condition;
use mks_logic::salvage::order::Order;
use std::fs;
use std::io;

/// The engine of a damaged store.
pub(super) struct Source(Box<dyn Read>);

/// Opens the live store. It is `Exact` only if it passes its checks, and is not known to be outdated.
pub(super) fn open(
    home: &StoreDirectory<'_>,
    asked: OpenRequest<'_>,
    order: &Order,
) -> Result<(AdaptedStore<Source>, Condition), OpenError> {
    let marker = unless_damaged(home.marker(&home.live()), order)?;
    // The configuration is the best guess for a lost marker. If it is wrong, no record passes its checksum.
    let guessed = StoreMarker::new(asked.stack(), asked.options.memtable());
    let used = marker.as_ref().unwrap_or(&guessed);
    let chain = chain_of(home, &used.stack, asked)?;
    let start = |marker| unless_damaged(home.start(&home.live(), marker, asked.options), order);
    let (engine, condition): (Box<dyn Read>, _) = match marker.as_ref().map(start).transpose()?.flatten() {
        Some((engine, _)) => (engine, if order.is_outdated { Condition::Outdated } else { Condition::Exact }),
        None => (remains(home, &used.override_options(asked.options))?, Condition::Outdated),
    };
    Ok((AdaptedStore::new(Source(engine), chain), condition))
}

/// An operator's request lets any failure of the files count as damage. A lack of rights still ends [`remains`].
fn unless_damaged<T>(outcome: Result<T, OpenError>, order: &Order) -> Result<Option<T>, OpenError> {
    match outcome {
        Err(OpenError::Corrupt { .. }) => Ok(None),
        Err(OpenError::Io { why, .. }) if order.is_requested => {
            tracing::warn!("the store does not open, so its files are read directly: {why}");
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Lets the engine read links to its files, among them those that a failed start has deleted. Engines skip wrong bytes,
/// but stop at a failed read. So they get zeros for each unreadable sector.
fn remains(home: &StoreDirectory<'_>, options: &Options) -> Result<Box<dyn Read>, OpenError> {
    let live = home.live();
    let links = live.join("links");
    let link = || -> io::Result<()> {
        if links.try_exists()? {
            fs::remove_dir_all(&links)?;
        }
        fs::create_dir(&links)?;
        let sources = ["kept", "engine"].map(|name| live.join(name));
        sources.iter().filter(|source| source.is_dir()).try_for_each(|source| link_missing(source, &links))?;
        let mut paths = Vec::from_iter(Some(live.join("cut")));
        files::walk(&links, &mut |entry| {
            paths.push(entry.path());
            Ok(())
        })?;
        paths.iter().filter(|path| path.is_file()).try_for_each(|path| mks_sectors::zero_unreadable(path))
    };
    link().map_err(|e| home.io(&e))?;
    if options.engine == Engine::Fjall {
        return Ok(Box::new(Remains::open(&links, &live.join("cut"))));
    }
    let engine: Box<dyn Native> = match start_engine(options, &links, OpenMode::Damaged) {
        Err(StoreError::Corrupt(why) | StoreError::Fatal(why)) => {
            tracing::warn!("the engine can't read any part of the damaged store: {why}");
            Box::new(Memory::default())
        }
        started => started.map_err(|e| home.store_error(e))?,
    };
    Ok(engine)
}

impl Read for Source {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.0.scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.0.scan_back(table, start, end, visit)
    }
}
