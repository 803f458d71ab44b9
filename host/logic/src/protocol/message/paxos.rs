//! The Paxos messages with which the owners of a key in a linearizable keyspace agree on its next version.
//!
//! The ballot of a version is its timestamp. `docs/design/linearizable.md` describes the protocol.

use super::{Refused, Want};
use crate::model::id::Epoch;
use crate::model::time::Hlc;
use crate::model::version::Version;
use alloc::boxed::Box;

/// A coordinator's request to an owner of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PaxosAsk {
    /// Report the stored version or its digest, and promise nothing. This is the fast path of reads.
    Peek(Want),
    /// Promise to accept no ballot below `ballot`, and report the stored version (Paxos phase 1).
    Prepare { ballot: Hlc },
    /// Store the version, unless a higher ballot was promised (Paxos phase 2).
    Accept {
        version: Version,
        /// Also promise this ballot, so that the coordinator's next write can skip phase 1.
        next: Hlc,
        /// Set in an *offer*: only the coordinator has promised the ballot, and the owner must complete phase 1 itself.
        offer: Option<OfferBase>,
    },
}

/// What the coordinator of an offer has found in its own store. An owner that knows more refuses the offer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OfferBase {
    /// The ballot of the version that the offer builds on. Zero if the coordinator has no record.
    pub ballot: Hlc,
    pub purged: Purged,
}

/// An owner's answer to a [`PaxosAsk`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Vote {
    /// The answer to a peek or a prepare.
    Report(Box<Report>),
    /// The owner has the proposed version on disk.
    Accepted {
        /// Whether the owner has also promised the coordinator's next ballot.
        promised_next: bool,
    },
    /// The ballot is too low. The coordinator must retry above `ballot`.
    Outbid {
        ballot: Hlc,
    },
    /// The request is from an older epoch than the owner accepts.
    StaleEpoch {
        current: Epoch,
    },
    Refused(Refused),
}

/// What an owner stores for a key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The stored version. `None` if the key has no record, or if only the digest was requested.
    pub version: Option<Version>,
    /// The digest of the record. Zero if the key has no record.
    pub digest: u64,
    /// The unvoted ballot. A version up to it may have reached the owner by repair, against one of its promises, and
    /// does not count as accepted. Zero: the stored version counts, and so does its absence.
    pub unvoted: Hlc,
    pub purged: Purged,
}

/// How far tombstone GC has purged a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Purged {
    /// Tombstones up to this timestamp may be gone.
    pub written: Hlc,
    /// Values that expired up to this Unix time in milliseconds may be gone.
    pub expired_ms: u64,
}

impl PaxosAsk {
    /// The size of the value in the request.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Accept { version, .. } => version.bytes(),
            Self::Peek(_) | Self::Prepare { .. } => 0,
        }
    }
}

impl Vote {
    /// The size of the value in the answer.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Report(report) => report.version.as_ref().map_or(0, Version::bytes),
            _ => 0,
        }
    }
}
