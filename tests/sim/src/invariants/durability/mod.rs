//! What the disks must hold: acknowledged writes survive faults, moves and restores, and deleted data goes away.

pub(super) mod acks;
pub(super) mod chosen;
pub(super) mod dots;
pub(super) mod convergence;
pub(super) mod handover;
pub(super) mod losses;
pub(super) mod moves;
pub(super) mod offers;
pub(super) mod rebuilds;
pub(super) mod recovery;
pub(crate) mod regions;
pub(super) mod scrub;
pub(super) mod tombstone_gc;
pub(crate) mod backups;
