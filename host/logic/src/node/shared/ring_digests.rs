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

    /// Returns the digest of the previous ring if `epoch` is this node's previous epoch. Otherwise returns the digest
    /// of the current ring.
    pub(crate) fn of(&self, epoch: Epoch) -> RingDigest {
        if epoch == self.before.0 { self.before.1 } else { self.now.1 }
    }

    pub(crate) fn compare(&self, epoch: Epoch, theirs: RingDigest) -> RingMatch {
        let known = [self.now, self.before].iter().any(|(known, _)| *known == epoch);
        match (theirs == self.of(epoch), known) {
            (true, _) => RingMatch::Same,
            (false, true) => RingMatch::Other,
            (false, false) => RingMatch::Unknown,
        }
    }
}
