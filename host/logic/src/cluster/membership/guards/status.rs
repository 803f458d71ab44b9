//! Whether a process may count: one status for all guards of a disk, and a table of what each status may do.

use crate::cluster::Rebuilds;
use crate::model::id::{Incarnation, NodeId, PartitionId};

/// How far the cluster trusts the store of a process, in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeStatus {
    /// The process has not asked its peers about its disk yet, or it has lost its epoch log and is catching up.
    Unchecked,
    /// The store has passed its own checks, and no peer that answered has seen later writes of it.
    Checked,
    /// No leader has admitted the checked process for a while, and a neighbor in its region has accepted its disk.
    CutOff,
    /// The epoch log has admitted the process, but its store may have forgotten writes or promises of the partition.
    InDoubt,
    /// The epoch log has admitted the process, and has given it an incarnation.
    Admitted,
}

/// Something that a process may do only with enough trust.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Duty {
    /// Stand in elections of the epoch log, and judge other candidates by its own entries.
    Elect,
    /// Count in the quorum of a read, a write or a Paxos round.
    Count,
    /// Give dots and timestamps to the writes of clients.
    Coordinate,
    /// Store hints and late copies of writes, which must not precede what tombstone GC has purged.
    TakeRepairs,
    /// Report the progress of moves and of tombstone GC.
    Report,
    /// Speak for a partition alone, to a watch or to a backup.
    Represent,
}

impl NodeStatus {
    /// The status of a checked process. Its `incarnation` is zero until it is admitted.
    #[must_use]
    pub const fn of(incarnation: Incarnation) -> Self {
        if incarnation.0 == 0 { Self::Checked } else { Self::Admitted }
    }

    /// The status of the process of `node` in one partition.
    #[must_use]
    pub fn within(self, rebuilds: &Rebuilds, node: NodeId, partition: PartitionId) -> Self {
        match (self, rebuilds.doubts(node, partition)) {
            (Self::Admitted, true) => Self::InDoubt,
            (Self::Checked | Self::CutOff, true) => Self::Unchecked,
            (status, _) => status,
        }
    }

    #[must_use]
    pub const fn may(self, duty: Duty) -> bool {
        match duty {
            Duty::Elect => !matches!(self, Self::Unchecked),
            Duty::Count => matches!(self, Self::Checked | Self::CutOff | Self::Admitted),
            Duty::Coordinate => matches!(self, Self::CutOff | Self::InDoubt | Self::Admitted),
            Duty::TakeRepairs | Duty::Report => matches!(self, Self::InDoubt | Self::Admitted),
            Duty::Represent => matches!(self, Self::Admitted),
        }
    }
}
