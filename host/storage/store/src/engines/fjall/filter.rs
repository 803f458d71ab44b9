//! The compaction filter. It is the only code of ours that runs inside a merge of fjall.
//!
//! It slows every merge to the speed of the disk ([`super::write_back`]). In the merges of [`super::rewrite`], it also
//! applies the rate limit, reports progress, and moves values out of blob files.

use super::blobs::Relocation;
use super::catch_corruption;
use super::levels::overdue_runs;
use super::race::CompactionRace;
use super::write_back::{PIECE_BYTES, WriteBack};
use crate::engine::compaction::Compaction;
use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use fjall::{Keyspace, Slice};
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// The approximate size of a pointer to a value in a blob file.
const POINTER_BYTES: usize = 12;
/// With this many overdue runs in level 0, a compaction ignores its rate limit, because writers would soon stall.
const RUNS_HURRY: usize = 4;
/// A merge that moves values looks for its new blob files after this many pieces.
const PIECES_PER_LISTING: u64 = 8;

/// A merge that frees space.
pub(super) struct RunningMerge {
    pub(super) compaction: Arc<Compaction>,
    pub(super) keyspace: Keyspace,
    pub(super) race: Arc<CompactionRace>,
    pub(super) relocation: Option<Relocation>,
}

thread_local! {
    /// fjall creates the filter on the thread that merges, and passes it nothing of ours.
    static RUNNING: RefCell<Option<RunningMerge>> = const { RefCell::new(None) };
    /// Whether fjall has begun a merge on this thread. Set when fjall creates the merge's compaction filter.
    static HAS_MERGED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `merge` on behalf of `running`. It fails when the store closes. Returns whether fjall has merged any files.
pub(super) fn run(running: RunningMerge, merge: impl FnOnce() -> lsm_tree::Result<()>) -> lsm_tree::Result<bool> {
    RUNNING.set(Some(running));
    let merged = merge();
    RUNNING.set(None);
    let has_merged = HAS_MERGED.take();
    merged.map(|()| has_merged)
}

impl RunningMerge {
    /// Records `bytes` of progress, and applies the rate limit.
    fn throttle(&self, bytes: u64) -> std::io::Result<()> {
        self.compaction.advance(bytes);
        self.compaction.space.use_set_aside(bytes);
        let is_urgent = self.race.compacted(bytes) || overdue_runs(&self.keyspace) >= Some(RUNS_HURRY);
        self.compaction.throttle(if is_urgent { 0 } else { bytes }).map_err(std::io::Error::other)
    }
}

/// Returns the separated value of `item`, if the merge on this thread must move it.
fn moved_value(item: &ItemAccessor<'_>) -> lsm_tree::Result<Option<Slice>> {
    RUNNING.with_borrow_mut(|running| {
        let Some(RunningMerge { relocation: Some(relocation), keyspace, .. }) = running else { return Ok(None) };
        // A damaged blob keeps its file until scrub or a client has replaced the record.
        let pointer = relocation.moves(item.key())?.filter(|pointer| pointer.has_intact_length(keyspace));
        let Some(pointer) = pointer else { return Ok(None) };
        // Let fjall read the value. If another merge has just changed the input, `pointer` is that of an older value.
        let value = catch_corruption(|| Ok(item.value().ok())).ok().flatten();
        Ok(value.filter(|value| value.len() as u64 == pointer.length))
    })
}

/// Keeps every entry.
#[derive(Clone)]
pub(super) struct PacingFilter {
    files: Arc<WriteBack>,
    /// The output since the last piece.
    bytes: u64,
    pieces: u64,
}

impl PacingFilter {
    pub(super) const fn new(files: Arc<WriteBack>) -> Self {
        Self { files, bytes: 0, pieces: 0 }
    }

    /// Waits until the disk has the output so far, and for the rate limit.
    fn end_piece(&mut self) -> std::io::Result<()> {
        self.files.catch_up();
        self.pieces += 1;
        let bytes = std::mem::take(&mut self.bytes);
        RUNNING.with_borrow(|running| {
            let Some(running) = running else { return Ok(()) };
            if running.relocation.is_some() && self.pieces % PIECES_PER_LISTING == 1 {
                self.files.follow_blob_files(&running.keyspace);
            }
            running.throttle(bytes)
        })
    }
}

impl Factory for PacingFilter {
    fn name(&self) -> &'static str {
        "pace"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        HAS_MERGED.set(true);
        Box::new(self.clone())
    }
}

impl CompactionFilter for PacingFilter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, context: &Context) -> CompactionFilterResult {
        let moved = if item.is_indirection() && context.is_last_level { moved_value(&item)? } else { None };
        let value_bytes = match &moved {
            Some(value) => value.len(),
            // A merge copies only the pointer of a separated value, and `value` would read the value itself.
            None if item.is_indirection() => POINTER_BYTES,
            None => item.value()?.len(),
        };
        self.bytes += (item.key().len() + value_bytes) as u64;
        if self.bytes >= PIECE_BYTES {
            self.end_piece()?;
        }
        Ok(moved.map_or(Verdict::Keep, Verdict::ReplaceValue))
    }
}
