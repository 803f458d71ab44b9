//! The thread that runs the shadow engine. It copies the primary's existing data (backfill), applies queued write
//! batches, and compares the two engines.
//!
//! The backfill reads live data, because a snapshot would keep old versions on disk for hours. So it may copy writes
//! that are still queued. Applying those again is harmless, because writes are idempotent.
//!
//! The shadow may lag behind. So a comparison takes a snapshot of the primary, and then advances the shadow to exactly
//! that point.

use super::compare::{self, ComparedStore, ScanCursor, page};
use super::{ShadowSetup, ShadowShared, ShadowStep, write_in_sync_mark};
use crate::adapters::stack::OpenRequest;
use crate::directory::StoreDirectory;
use crate::engine::beacons::Beacons;
use crate::engine::reclaim::Reclaimer;
use crate::engine::writer_state::WriterState;
use crate::engine::{Engine, KEYS_END, wait_for_capacity};
use crate::error::OpenError;
use crate::files;
use crate::space::{SpaceClass, SpaceMonitor};
use bytes::Bytes;
use mks_logic::port::{Batch, Change, ShadowState, StoreError};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::VecDeque;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Bytes that one step copies to the shadow engine, or compares with the primary.
const PAGE_BYTES: u64 = 1 << 20;

/// Copies the writes of `store` to the shadow engine, until `store` is closed or the shadow fails.
pub(super) fn run(setup: &ShadowSetup, store: &dyn Engine, write_lock: &Mutex<WriterState>, shared: &ShadowShared) {
    let space = Arc::new(SpaceMonitor::new(setup.directory.clone(), setup.reserve_bytes));
    let follow = || ShadowWorker::open(setup, store, write_lock, shared, &space)?.follow();
    // The shadow engine may panic, which must not affect the primary store.
    let followed = catch_unwind(AssertUnwindSafe(follow)).unwrap_or_else(|panic| Err(panicked(&*panic)));
    if let Err(reason) = followed {
        shared.stop(ShadowState::Failed, &reason);
    }
    let mut queue = shared.queue.lock();
    queue.bytes = 0;
    queue.batches = VecDeque::new();
    drop(queue);
    let has_ended = shared.stats.lock().state.has_ended();
    // Keep the files of a failed shadow engine for debugging, unless the primary needs the disk space.
    if has_ended && space.was_below_reserve() {
        let live = StoreDirectory { directory: &setup.directory }.live();
        drop(
            fs::remove_dir_all(live)
                .inspect_err(|e| tracing::error!("the files of the shadow engine can't be removed: {e}")),
        );
    }
}

fn panicked(panic: &(dyn Any + Send)) -> String {
    let why = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    format!("it panicked: {}", why.unwrap_or("no reason given"))
}

/// Formats an error of the shadow engine, without the advice that applies only to the primary store.
fn describe(e: StoreError) -> String {
    match e {
        StoreError::Full(why) => format!("the disk is full: {why}"),
        StoreError::MemoryFull(why) => format!("it has too little memory: {why}"),
        StoreError::Corrupt(why) => format!("it is damaged: {why}"),
        StoreError::Fatal(why) | StoreError::Io(why) => why,
    }
}

fn describe_open(e: OpenError) -> String {
    match e {
        OpenError::Corrupt { why, .. } => format!("it is damaged: {why}"),
        OpenError::Io { why, .. } => why,
        other => other.to_string(),
    }
}

fn describe_primary(e: &StoreError) -> String {
    format!("the store itself could not be read: {e}")
}

struct ShadowWorker<'a> {
    setup: &'a ShadowSetup,
    store: &'a dyn Engine,
    write_lock: &'a Mutex<WriterState>,
    shared: &'a ShadowShared,
    space: &'a SpaceMonitor,
    reclaimer: Reclaimer,
    engine: Arc<dyn Engine>,
    beacons: Beacons,
    /// Where the copy of existing data to the shadow engine continues, or `None` if the copy is complete.
    filling: Option<ScanCursor>,
    /// The table and key at which the next comparison of the store with its copy starts.
    cursor: ScanCursor,
    /// The time at which the next key range of the store is backfilled into its copy, or compared with that copy.
    due: Instant,
    applied: u64,
}

impl<'a> ShadowWorker<'a> {
    fn open(
        setup: &'a ShadowSetup,
        store: &'a dyn Engine,
        write_lock: &'a Mutex<WriterState>,
        shared: &'a ShadowShared,
        space: &'a Arc<SpaceMonitor>,
    ) -> Result<Self, String> {
        let home = StoreDirectory { directory: &setup.directory };
        let asked = OpenRequest { options: &setup.options.engine, adapters: &setup.adapters };
        if !setup.in_sync {
            recreate(&home, asked, store, space, setup.reserve_bytes)?;
        }
        let marker = home.marker(&home.live()).map_err(describe_open)?;
        let (engine, beacons) = home.start(&home.live(), &marker, asked.options).map_err(describe_open)?;
        let (filling, state) = match setup.in_sync {
            true => (None, ShadowState::Following),
            false => (Some(ScanCursor::default()), ShadowState::Filling),
        };
        shared.set_state(state);
        let cursor = ScanCursor::default();
        let due = Instant::now();
        let engine = Arc::<dyn Engine>::from(engine);
        let reclaimer = Reclaimer::start(Arc::clone(&engine), Some(Arc::clone(space)), setup.reclaim_bytes_per_second);
        Ok(Self {
            setup,
            store,
            write_lock,
            shared,
            space,
            reclaimer,
            engine,
            beacons,
            filling,
            cursor,
            due,
            applied: 0,
        })
    }

    fn follow(mut self) -> Result<(), String> {
        loop {
            match self.shared.next(self.due) {
                ShadowStep::Apply(batch, bytes) => self.apply(batch, bytes)?,
                ShadowStep::Due => {}
                ShadowStep::Close(beacon) => return self.close(beacon),
                ShadowStep::Ended => return Ok(()),
            }
            if self.filling.is_some() && self.shared.is_closing() {
                return Ok(());
            }
            if Instant::now() < self.due || self.shared.is_backlogged() {
                continue;
            }
            let pause = match self.filling.take() {
                Some(cursor) => self.backfill_page(cursor)?,
                None => self.compare()?,
            };
            self.reclaimer.note_garbage(self.shared.garbage_bytes.swap(0, Ordering::Relaxed));
            if self.shared.is_compaction_requested.swap(false, Ordering::Relaxed) {
                self.reclaimer.request();
            }
            if self.shared.is_upgrade_due.swap(false, Ordering::Relaxed) {
                self.engine.upgrade_format().map_err(describe)?;
            }
            let disk_bytes = self.engine.disk_bytes();
            self.shared.update_stats(|stats| stats.disk_bytes = disk_bytes);
            self.due = Instant::now() + pause;
        }
    }

    fn apply(&mut self, batch: Batch, bytes: u64) -> Result<(), String> {
        let took = self.write(batch, bytes)?;
        self.applied += 1;
        self.shared.update_stats(|stats| {
            stats.batches = self.applied;
            stats.write_ns += took.as_nanos() as u64;
        });
        Ok(())
    }

    fn write(&self, batch: Batch, bytes: u64) -> Result<Duration, String> {
        self.space.admit(bytes, SpaceClass::Data).map_err(describe)?;
        wait_for_capacity(&*self.engine).map_err(describe)?;
        let began = Instant::now();
        self.engine.write(batch).map_err(describe)?;
        Ok(began.elapsed())
    }

    /// Copies the next key range from the primary store to the shadow engine. Returns the pause before the next step.
    fn backfill_page(&mut self, mut cursor: ScanCursor) -> Result<Duration, String> {
        let Some(table) = cursor.table() else {
            self.shared.set_state(ShadowState::Following);
            tracing::info!("the shadow engine {} has all data of the store, and follows it", self.engine.name());
            return Ok(Duration::ZERO);
        };
        let copied = page(self.store, table, cursor.start(), PAGE_BYTES).map_err(|e| describe_primary(&e))?;
        let bytes = copied.bytes;
        let entries = copied.entries.len() as u64;
        let mut batch: Batch =
            copied.entries.into_iter().map(|(key, value)| Change::Put { table, key, value }).collect();
        if copied.last.is_none()
            && let Some(value) = self.store.get(table, KEYS_END).map_err(|e| describe_primary(&e))?
        {
            batch.push(Change::Put { table, key: Bytes::from_static(KEYS_END), value });
        }
        self.write(batch, bytes)?;
        self.shared.update_stats(|stats| stats.filled += entries);
        cursor.advance(copied.last.as_deref());
        self.filling = Some(cursor);
        // The pause covers the whole page, so a `TokenBucket` would have no balance to keep.
        Ok(Duration::from_secs_f64(bytes as f64 / self.setup.options.fill_bytes_per_second.max(1) as f64))
    }

    /// Compares the next key range of the primary and shadow engines. Returns the pause before the next step.
    fn compare(&mut self) -> Result<Duration, String> {
        let (view, offered) = {
            let _writer = self.write_lock.lock();
            (self.store.view(), self.shared.queue.lock().offered)
        };
        while self.applied < offered {
            let ShadowStep::Apply(batch, bytes) = self.shared.next(Instant::now()) else { return Ok(Duration::ZERO) };
            self.apply(batch, bytes)?;
        }
        if self.cursor.table().is_none() {
            self.cursor = ScanCursor::default();
        }
        let compared = compare::compare(&*view, &*self.engine.view(), &mut self.cursor, PAGE_BYTES);
        self.shared.compared(compared.map_err(|(side, e)| match side {
            ComparedStore::Store => describe_primary(&e),
            ComparedStore::Shadow => describe(e),
        })?);
        Ok(self.setup.options.compare_every)
    }

    /// Syncs the store's copy to disk, and records that the next start can reuse it. Does nothing unless the store
    /// closed cleanly and all of its existing data has been copied.
    fn close(self, beacon: Option<u64>) -> Result<(), String> {
        let Some(beacon) = beacon else { return Ok(()) };
        if self.filling.is_some() {
            return Ok(());
        }
        self.engine.sync().map_err(describe)?;
        self.beacons.mark_synced(beacon);
        drop(self.reclaimer);
        drop(self.engine);
        // All files of the shadow engine must be durable before it is recorded as in sync.
        let live = StoreDirectory { directory: &self.setup.directory }.live();
        files::sync_tree(&live)
            .and_then(|()| write_in_sync_mark(&self.setup.directory, beacon))
            .map_err(|e| e.to_string())
    }
}

/// Replaces any existing shadow store with an empty one. Fails if the disk has no space for a copy of the primary
/// store.
fn recreate(
    home: &StoreDirectory<'_>,
    asked: OpenRequest<'_>,
    store: &dyn Engine,
    space: &SpaceMonitor,
    reserve: u64,
) -> Result<(), String> {
    let live = home.live();
    files::make_directories(home.directory).map_err(|e| e.to_string())?;
    if home.exists(&live).map_err(describe_open)? {
        fs::remove_dir_all(&live).map_err(|e| e.to_string())?;
    }
    let needed = store.disk_bytes();
    let free = space.free().map_err(describe)?;
    if free < needed.saturating_add(reserve) {
        return Err(format!(
            "the disk has no space for it: a copy of the store needs {needed} bytes and a reserve of {reserve} bytes, \
             and {free} bytes are free"
        ));
    }
    home.build(asked, |_| Ok(())).and_then(|()| home.rename(&home.building(), &live)).map_err(describe_open)
}
