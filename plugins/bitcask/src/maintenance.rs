//! Shares the calls of `maintain` among the kinds of background work, and reports how far they lag.

use crate::checkpoint::Checkpoints;
use crate::cleaner::Cleaner;
use crate::entry::Position;
use crate::store::Store;
use mks_guest_sdk::engine::Failure;

/// A store is idle if its log has grown by less than `IDLE_BYTES` during this many calls without work. A plugin has no
/// clock, but the node makes ten such calls a second.
const IDLE_CALLS: u32 = 300;
const IDLE_BYTES: u32 = 1 << 20;

#[derive(Default)]
pub(crate) struct Maintenance {
    pub(crate) checkpoints: Checkpoints,
    pub(crate) cleaner: Cleaner,
    /// Whether the last step was a checkpoint's.
    wrote_checkpoint: bool,
    /// True if the last step failed or had no disk space. Waiting would not help writers then.
    is_stuck: bool,
    idle_since: Position,
    idle_calls: u32,
}

impl Maintenance {
    pub(crate) fn new(checkpoints: Checkpoints) -> Self {
        Self { checkpoints, ..Self::default() }
    }

    pub(crate) fn pressure(&self, store: &Store) -> f32 {
        if self.is_stuck {
            return 0.0;
        }
        self.cleaner.pressure(store).max(self.checkpoints.pressure(store))
    }

    /// Runs one step. Returns true if more work may remain.
    pub(crate) fn step(&mut self, store: &mut Store, bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        self.is_stuck = true;
        let has_freed = self.free(store, is_urgent)?;
        self.checkpoints.tidy(store, bytes == 0, is_urgent);
        if bytes == 0 {
            // The node makes such a call when it closes the store, too.
            return store.log.mark_synced().map(|()| has_freed);
        }
        let must_clean = self.cleaner.is_due(store, is_urgent);
        self.wrote_checkpoint = self.checkpoints.is_due(store, is_urgent) && !(must_clean && self.wrote_checkpoint);
        if self.wrote_checkpoint {
            self.checkpoints.step(store, bytes)?;
        } else if must_clean {
            self.cleaner.step(store, &mut self.checkpoints, bytes, is_urgent)?;
        } else {
            self.idle_calls = self.idle_calls.saturating_add(1);
            store.log.mark_synced()?;
        }
        self.is_stuck = false;
        Ok(has_freed || must_clean || self.wrote_checkpoint)
    }

    /// Frees the space that needs no copies. Returns true if more may follow.
    fn free(&mut self, store: &mut Store, is_urgent: bool) -> Result<bool, Failure> {
        let end = store.log.segments.end();
        if end.segment != self.idle_since.segment || end.at - self.idle_since.at >= IDLE_BYTES {
            self.idle_since = end;
            self.idle_calls = 0;
        }
        let has_released = store.log.release(|segment| store.views.read(segment))?;
        let is_trimming = (is_urgent || self.idle_calls >= IDLE_CALLS) && store.log.trim()?;
        Ok(self.cleaner.free_dead(store)? || has_released || is_trimming)
    }
}
