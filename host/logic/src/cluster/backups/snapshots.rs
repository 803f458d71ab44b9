//! The snapshots that running backups read. A transaction belongs to a snapshot if it has locked all its keys before
//! that began. The keys of later transactions save their values for as long as it is open.

use crate::cluster::State;
use crate::model::holds::OpenSnapshots;
use crate::model::id::Epoch;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// A further snapshot closes the one that was renewed longest ago.
const SNAPSHOTS_MAX: usize = 16;
/// A snapshot closes when its backup has not renewed it for this many milliseconds.
pub const SNAPSHOT_LEASE_MS: u64 = 3_600_000;

/// The snapshot of one backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The id of the backup.
    pub backup: u128,
    /// The first epoch whose transactions the snapshot leaves out.
    pub epoch: Epoch,
    /// In Unix milliseconds.
    pub renewed_ms: u64,
}

impl State {
    /// The epoch of the open snapshot of a backup.
    #[must_use]
    pub fn snapshot_of(&self, backup: u128) -> Option<Epoch> {
        self.snapshots.iter().find(|snapshot| snapshot.backup == backup).map(|snapshot| snapshot.epoch)
    }

    #[must_use]
    pub fn open_snapshots(&self) -> OpenSnapshots {
        let open = self.snapshots.iter().map(|snapshot| snapshot.epoch).collect::<Vec<_>>();
        OpenSnapshots { open, known_until: self.epoch }
    }

    /// Opens a snapshot for a backup, or renews the one that it has.
    pub(super) fn open_snapshot(&mut self, backup: u128, renewed_ms: u64) {
        if let Some(open) = self.snapshots.iter_mut().find(|snapshot| snapshot.backup == backup) {
            open.renewed_ms = renewed_ms;
            return;
        }
        let stalest = self.snapshots.iter().min_by_key(|snapshot| snapshot.renewed_ms);
        if let Some(stalest) = stalest.filter(|_| self.snapshots.len() >= SNAPSHOTS_MAX) {
            self.close_snapshot(stalest.backup);
        }
        // An owner that knows of the snapshot then accepts no intent from a proposer that does not.
        self.fence_epoch();
        self.snapshots.push(Snapshot { backup, epoch: self.epoch, renewed_ms });
    }

    pub(super) fn close_snapshot(&mut self, backup: u128) {
        self.snapshots.retain(|snapshot| snapshot.backup != backup);
    }

    /// Closes the snapshots of backups that have died. All members' clocks have passed `wall_ms`.
    pub(in crate::cluster) fn expire_snapshots(&mut self, wall_ms: u64) {
        self.snapshots.retain(|snapshot| wall_ms.saturating_sub(snapshot.renewed_ms) < SNAPSHOT_LEASE_MS);
    }
}
