//! Decides when the index is written to a checkpoint, so that a start replays only the end of the log.
//!
//! The checkpoint is fuzzy: each slice shows the index at another moment. Changes are absolute, so a replay from the
//! moment of the first slice gives the exact index.

mod file;

use crate::entry::Position;
use crate::log::ENTRY_WORK;
use crate::store::Store;
use file::Writer;
use mks_guest_sdk::engine::Failure;

pub(crate) use file::{Checkpoint, FILE, NEW_FILE, load};

/// A checkpoint is due when a replay costs as much as reading this many segments: a million entries by default.
const SEGMENTS_BETWEEN: u64 = 16;
/// A large index waits for one entry per this many keys. So the cost of checkpoints for each write has a limit.
const KEYS_PER_ENTRY: u64 = 8;

#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    current: Option<Checkpoint>,
    writer: Option<Writer>,
    /// The work of the active segment when the writer began.
    covered_work: u64,
    /// The last place in the log that is known to be damaged. A start should not have to replay it.
    damage: Option<Position>,
    /// True from the moment that the disk was full, until it has enough space.
    lacks_space: bool,
}

fn work_max(store: &Store) -> u64 {
    (SEGMENTS_BETWEEN * store.log.segment_option).max(store.index.keys() / KEYS_PER_ENTRY * ENTRY_WORK)
}

impl Checkpoints {
    pub(crate) fn new(current: Option<Checkpoint>) -> Self {
        Self { current, ..Self::default() }
    }

    pub(crate) fn note_damage(&mut self, position: Position) {
        self.damage = self.damage.max(Some(position));
    }

    /// Returns the backpressure. It rises from 0 to 1 while the replay grows from two to three times its usual limit.
    pub(crate) fn pressure(&self, store: &Store) -> f32 {
        if store.log.is_format_1() || self.lacks_space {
            return 0.0;
        }
        (store.log.segments.work() as f32 / work_max(store) as f32 - 2.0).max(0.0)
    }

    /// Removes a checkpoint that the log has left behind, and an incomplete one if the disk is full.
    pub(crate) fn tidy(&mut self, store: &Store, is_disk_full: bool, is_urgent: bool) {
        let is_behind = |position: Position| position.segment < store.log.segments.first();
        if self.current.take_if(|current| is_behind(current.start)).is_some() {
            store.log.remove(FILE);
        }
        self.damage.take_if(|damage| is_behind(*damage));
        self.lacks_space = is_disk_full || (self.lacks_space && is_urgent);
        if is_disk_full && self.writer.take().is_some() {
            store.log.remove(NEW_FILE);
        }
    }

    pub(crate) fn is_due(&self, store: &Store, is_urgent: bool) -> bool {
        let keys = store.index.keys();
        // The node's own keys come and go all the time.
        let deleted_max = if is_urgent { keys / 16 } else { keys } + store.log.segment_option / (16 << 10);
        let is_wanted = self.writer.is_some()
            || store.log.segments.work() >= work_max(store)
            || self.current.is_some_and(|current| current.keys > keys + deleted_max)
            || self.damage > self.current.map(|current| current.start);
        is_wanted && !store.log.is_format_1() && !self.lacks_space
    }

    /// Writes about `bytes` bytes of a checkpoint. After an error, the next step begins a new one.
    pub(crate) fn step(&mut self, store: &mut Store, bytes: u32) -> Result<(), Failure> {
        self.try_step(store, bytes).inspect_err(|failure| {
            self.lacks_space = matches!(failure, Failure::Full(_));
            store.log.remove(NEW_FILE);
        })
    }

    fn try_step(&mut self, Store { log, index, .. }: &mut Store, bytes: u32) -> Result<(), Failure> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                self.covered_work = log.segments.active().work;
                Writer::create(&*log.files, log.segments.end(), log.segments.active().salt)?
            }
        };
        if writer.is_complete {
            log.record_synced(writer.written.end)?;
            log.files.rename(NEW_FILE, FILE)?;
            log.segments.forget_work(writer.written.start.segment, self.covered_work);
            self.current = Some(writer.written);
            return Ok(());
        }
        writer.write(&*log.files, index, log.segments.end(), bytes)?;
        if writer.is_complete {
            log.files.sync_later();
        }
        self.writer = Some(writer);
        Ok(())
    }
}
