//! Counts the owners' answers to one Paxos request: a peek, a prepare or an accept.
//!
//! Each needs a majority of the key's owners. While the partition moves, it needs a majority of the old owners and a
//! majority of the new ones.

use crate::coordinator::put::ReplicaSet;
use crate::coordinator::quorum::{Spread, Tally, Verdict};
use crate::model::id::NodeId;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::protocol::error::OpError;
use crate::protocol::message::{Purged, Refused, Report, Vote};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The answers that the owners of a key have given to one Paxos request.
#[derive(Clone, Debug)]
pub struct Votes {
    replicas: ReplicaSet,
    tally: Tally,
    /// What each owner reported, with the owner's index in `replicas`.
    reports: Vec<(usize, Report)>,
    /// The owners that have promised the coordinator's next ballot, as a bit set.
    promised_next: u32,
    /// The owners that have refused for a reason that a prompt retry can't cure, as a bit set.
    failing: u32,
    refusals: BTreeSet<Refused>,
}

impl Votes {
    #[must_use]
    pub fn new(replicas: ReplicaSet) -> Self {
        let tally = replicas.tally();
        Self { replicas, tally, reports: Vec::new(), promised_next: 0, failing: 0, refusals: BTreeSet::new() }
    }

    #[must_use]
    pub const fn replicas(&self) -> &ReplicaSet {
        &self.replicas
    }

    /// Counts an owner's answer. Returns false if the node is no owner, or has answered before.
    pub fn count(&mut self, node: NodeId, vote: Vote) -> bool {
        let owner = self.replicas.owners.iter().position(|owner| *owner == node);
        let Some(owner) = owner.filter(|owner| !self.tally.answered(*owner)) else { return false };
        match vote {
            Vote::Report(report) => {
                self.tally.ack(owner);
                self.reports.push((owner, *report));
            }
            Vote::Accepted { promised_next } => {
                self.tally.ack(owner);
                self.promised_next |= u32::from(promised_next) << owner;
            }
            Vote::Outbid { .. } | Vote::StaleEpoch { .. } => self.tally.refuse(owner),
            Vote::Refused(refused) => {
                self.tally.refuse(owner);
                self.refusals.insert(refused);
                let passes = matches!(
                    refused,
                    Refused::Busy | Refused::Rebuilding | Refused::UnknownKeyspace | Refused::NotOwner
                );
                self.failing |= u32::from(!passes) << owner;
            }
        }
        true
    }

    /// Whether a majority has answered without a refusal, or still can.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.tally.verdict()
    }

    /// The number of owners that have answered without a refusal.
    #[must_use]
    pub fn acks(&self) -> u8 {
        self.tally.acks()
    }

    pub fn unanswered(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.owners().filter_map(|(i, owner)| (!self.tally.answered(i)).then_some(owner))
    }

    /// The owners that have refused.
    pub fn refusers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.owners().filter_map(|(i, owner)| (self.tally.answered(i) && !self.tally.acked(i)).then_some(owner))
    }

    fn owners(&self) -> impl Iterator<Item = (usize, NodeId)> + '_ {
        self.replicas.owners.iter().copied().enumerate()
    }

    /// The reported version with the highest ballot.
    #[must_use]
    pub fn latest(&self) -> Option<&Version> {
        self.latest_report().and_then(|report| report.version.as_ref())
    }

    fn latest_report(&self) -> Option<&Report> {
        let with_version = self.reports.iter().map(|(_, report)| report).filter(|report| report.version.is_some());
        with_version.max_by_key(|report| report.version.as_ref().map(|version| version.written))
    }

    /// Whether a majority has accepted [`Self::latest`], so that Paxos has chosen it. If no version was reported,
    /// whether a majority has no record. A read can then answer without writing.
    #[must_use]
    pub fn is_chosen(&self) -> bool {
        let digest = self.latest_report().map_or(0, |report| report.digest);
        let ballot = self.latest().map_or(Hlc::ZERO, |version| version.written);
        let accepts =
            |report: &Report| report.digest == digest && (report.unvoted == Hlc::ZERO || report.unvoted < ballot);
        let voters = self.reports.iter().fold(0, |bits, (owner, report)| bits | u32::from(accepts(report)) << owner);
        self.tally.suffices(voters, &Spread::default())
    }

    /// How far the most advanced of the reporting owners has purged the key's partition.
    #[must_use]
    pub fn purged(&self) -> Purged {
        self.reports.iter().fold(Purged::default(), |most, (_, Report { purged, .. })| Purged {
            written: most.written.max(purged.written),
            expired_ms: most.expired_ms.max(purged.expired_ms),
        })
    }

    /// Whether a majority has promised the coordinator's next ballot.
    #[must_use]
    pub fn has_promised_next(&self) -> bool {
        self.tally.suffices(self.promised_next, &Spread::default())
    }

    /// Whether a majority is out of reach for a reason that a prompt retry can't cure, such as full disks.
    #[must_use]
    pub fn is_hopeless(&self) -> bool {
        let others = self.owners().fold(0, |bits, (owner, _)| bits | 1 << owner) & !self.failing;
        !self.tally.suffices(others, &Spread::default())
    }

    /// The error for a request that reaches its deadline without a majority.
    #[must_use]
    pub fn timed_out(&self, write: bool) -> OpError {
        self.tally.timed_out(write)
    }

    /// The error for a request that too many owners have refused.
    #[must_use]
    pub fn lost(&self, write: bool) -> OpError {
        self.tally.lost(write, &self.refusals)
    }
}
