//! Drives the plugin's background work in short steps, and waits for the disk between them, without the plugin's lock.

use super::plugin::SharedPlugin;
use crate::engine::compaction::Compaction;
use crate::engines::trash::Trash;
use crate::space::SpaceMonitor;
use mks_logic::port::{FreeSpace, MAINTAIN_BYTES, StoreError};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::park_timeout;
use std::time::{Duration, Instant};

/// The pause after a step that left no work.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a step that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The log gets one of this many failures in a row.
const FAILURES_PER_WARNING: u64 = 60;
/// A plugin may ask for a sync in every write. After this many syncs in a row, the next one holds the plugin's lock.
const UNLOCKED_SYNCS_MAX: u32 = 3;
/// The steps that a compaction allows for each file, and once, beyond those that move bytes.
const STEPS_PER_FILE: u64 = 8;
const STEPS_EXTRA: u64 = 64;

pub(super) struct Maintenance {
    plugin: Arc<SharedPlugin>,
    /// Held during a step. So no step overtakes the sync that the step before it has asked for.
    trash: Mutex<Trash>,
    /// True while a compaction makes the steps. The maintenance thread pauses meanwhile.
    is_compacting: AtomicBool,
    is_closing: AtomicBool,
}

impl Maintenance {
    pub(super) fn new(plugin: Arc<SharedPlugin>) -> Self {
        Self {
            plugin,
            trash: Mutex::default(),
            is_compacting: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Makes steps until the store closes or the engine has failed. Unparking the thread ends a pause.
    pub(super) fn run(&self, space: &SpaceMonitor) -> Result<(), StoreError> {
        let mut pause = IDLE_PAUSE;
        let mut failures = 0_u64;
        loop {
            park_timeout(pause);
            if self.is_closing.load(Ordering::Acquire) {
                // A last step without copies lets the plugin record the store's final sync. It may fail.
                drop(self.step(FreeSpace::Exhausted));
                return Ok(());
            }
            if self.is_compacting.load(Ordering::Relaxed) {
                pause = IDLE_PAUSE;
                continue;
            }
            let began = Instant::now();
            let free = space.level();
            let stepped = self.step(free);
            let has_trash = self.free_trash(free);
            failures = if stepped.is_ok() { 0 } else { failures + 1 };
            pause = match stepped {
                Ok(has_work) if has_work || has_trash => self.pause_after(began),
                Ok(_) => IDLE_PAUSE,
                Err(fatal @ StoreError::Fatal(_)) => return Err(fatal),
                Err(e) => {
                    if failures % FAILURES_PER_WARNING == 1 {
                        let engine = self.plugin.name;
                        tracing::warn!(engine, "the storage engine can't free space now, and tries again: {e}");
                    }
                    self.free_trash(FreeSpace::Low);
                    RETRY_PAUSE
                }
            };
        }
    }

    /// Makes [`Self::run`] return after its pause.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Release);
    }

    /// Leaves half of the time to clients, unless they are already throttled because the engine lags behind.
    fn pause_after(&self, began: Instant) -> Duration {
        if self.plugin.stats().pressure > 0.0 { Duration::ZERO } else { began.elapsed().min(IDLE_PAUSE) }
    }

    /// Runs one step of the plugin's background work, and the disk work around it. Returns whether more is left.
    fn step(&self, free: FreeSpace) -> Result<bool, StoreError> {
        let files = &self.plugin.files;
        let mut trash = self.trash.lock();
        let mut run_deferred = || files.run_deferred(&mut trash).map_err(|e| self.plugin.sync_failed(&e));
        let mut syncs = 0;
        loop {
            run_deferred()?;
            syncs += 1;
            let maintained = self.plugin.mutate(|plugin| {
                // A write may have asked for another sync since.
                if files.is_sync_requested() {
                    if syncs < UNLOCKED_SYNCS_MAX {
                        return Ok(None);
                    }
                    run_deferred()?;
                }
                Ok(Some(plugin.maintain(free)? || files.is_sync_requested()))
            });
            if let Some(outcome) = maintained.transpose() {
                // This also finds a failed fsync whose error the plugin has ignored.
                run_deferred()?;
                return outcome;
            }
        }
    }

    /// Frees a piece of the removed files, or all of them if space is scarce. Returns whether more may be left.
    fn free_trash(&self, free: FreeSpace) -> bool {
        let mut trash = self.trash.lock();
        if free != FreeSpace::Enough {
            *trash = Trash::default();
        }
        trash.free_piece()
    }

    /// Makes the plugin compact as if the disk were nearly full, so that it frees all the space it can. It has `files`
    /// files with `bytes` in all.
    pub(super) fn compact(&self, compaction: &Compaction, files: u64, bytes: u64) -> Result<(), StoreError> {
        // Under constant writes, there is always more to compact. So stop after enough steps for two passes.
        let steps = 2 * (bytes / u64::from(MAINTAIN_BYTES) + files * STEPS_PER_FILE + STEPS_EXTRA);
        self.is_compacting.store(true, Ordering::Relaxed);
        let outcome = self.step_urgently(compaction, steps);
        self.is_compacting.store(false, Ordering::Relaxed);
        outcome
    }

    fn step_urgently(&self, compaction: &Compaction, steps: u64) -> Result<(), StoreError> {
        for _ in 0..steps {
            let free = compaction.space.level();
            let is_exhausted = free == FreeSpace::Exhausted;
            let mut began = Instant::now();
            let has_work = self.step(if is_exhausted { FreeSpace::Exhausted } else { FreeSpace::Low })?;
            while self.free_trash(free) {
                compaction.pause(self.pause_after(began))?;
                began = Instant::now();
            }
            if !has_work {
                let full = StoreError::Full("the disk has no space for copies of live data".into());
                return if is_exhausted { Err(full) } else { Ok(()) };
            }
            compaction.advance(MAINTAIN_BYTES.into());
            compaction.pause(self.pause_after(began))?;
            if self.plugin.stats().pressure <= 0.0 {
                compaction.throttle(MAINTAIN_BYTES.into())?;
            }
        }
        Ok(())
    }
}
