//! Remembers digests of this node's rings, to detect a peer whose ring differs in the same epoch.

use crate::cluster::{RingDigest, State};
use crate::model::id::Epoch;

/// The ring digests of this node's current epoch and of its previous one.
#[derive(Debug, Default)]
pub(crate) struct RingDigests {
    now: (Epoch, RingDigest),
    before: (Epoch, RingDigest),
}

/// The result of comparing a coordinator's ring digest with this node's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RingMatch {
    /// The result when the coordinator and this node use the same ring.
    Same,
    /// The rings differ, but that may be normal: the coordinator's ring is from an epoch that this process never saw.
    Unknown,
    /// Two nodes have different rings in the same epoch, so one node's cluster state is wrong.
    Other,
}

impl RingDigests {
    pub(crate) fn update(&mut self, state: &State) {
        if state.epoch != self.now.0 {
            self.before = self.now;
            self.now = (state.epoch, state.ring_digest());
        }
    }

    /// Whether `epoch` is the current or the previous epoch of this process. A process that has just started, or has
    /// skipped epochs, does not know the one before the current one.
    pub(crate) fn knows(&self, epoch: Epoch) -> bool {
        epoch == self.now.0 || epoch == self.before.0
    }

    /// The digest of the ring of an epoch that this process [knows](Self::knows).
    pub(crate) fn of(&self, epoch: Epoch) -> RingDigest {
        debug_assert!(self.knows(epoch), "peers would take the digest of another epoch for a fork");
        if epoch == self.before.0 { self.before.1 } else { self.now.1 }
    }

    pub(crate) fn compare(&self, epoch: Epoch, theirs: RingDigest) -> RingMatch {
        let known = self.knows(epoch);
        let ours = if known { self.of(epoch) } else { self.now.1 };
        match (theirs == ours, known) {
            (true, _) => RingMatch::Same,
            (false, true) => RingMatch::Other,
            (false, false) => RingMatch::Unknown,
        }
    }
}
