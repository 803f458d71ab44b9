//! Follows the node's syncs, so that the log can record how far it is durable.

use crate::entry::Position;
use mks_guest_sdk::engine::Files;
use std::collections::VecDeque;

/// Further unsynced batches share the last ticket, which only delays their mark.
const UNSYNCED_MAX: usize = 64;

/// The batches that no sync mark covers yet: the sync ticket and the end of each.
#[derive(Debug, Default)]
pub(super) struct Marks(VecDeque<(u64, Position)>);

impl Marks {
    /// Notes a batch that was just written.
    pub(super) fn wrote(&mut self, files: &dyn Files, end: Position) {
        self.0.truncate(UNSYNCED_MAX - 1);
        self.0.push_back((files.sync_ticket(), end));
    }

    /// Returns the position for a new sync mark, if batches have become durable since the last call.
    pub(super) fn take_due(&mut self, files: &dyn Files) -> Option<Position> {
        let synced = files.synced();
        let durable = self.0.partition_point(|(ticket, _)| *ticket <= synced);
        self.0.drain(..durable).next_back().map(|(_, end)| end)
    }
}
