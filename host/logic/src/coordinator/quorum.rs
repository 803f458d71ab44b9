//! Quorum counting. This is the only code that compares acknowledgements with R or W, and their zones with the required
//! number.

use crate::cluster::REGIONS_MAX;
use crate::protocol::error::{MissedQuorum, OpError};
use crate::protocol::message::Refused;
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;

/// Maximum number of owners of a key. Two rings never assign more.
pub const OWNERS_MAX: usize = 32;

/// Maximum number of fallback nodes of a write.
pub const FALLBACKS_MAX: usize = 16;

/// What a request demands of its quorum.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumOptions {
    /// How many owners must answer. `None`: the keyspace's R or W.
    pub quorum: Option<u8>,
    /// How many zones those owners must span, if that matters.
    pub zones_min: Option<u8>,
    pub reach: Reach,
}

impl QuorumOptions {
    #[must_use]
    pub const fn of(request: &Request) -> Self {
        Self { quorum: request.quorum, zones_min: request.node_confirms, reach: request.reach }
    }
}

/// The state of a quorum, given the answers so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The quorum is not reached yet, but the missing answers may still complete it.
    Pending,
    /// Enough distinct nodes have acknowledged.
    Won,
    /// Too many nodes have refused for the quorum to be reached.
    Lost,
}

/// The zones and regions that a quorum must span. Zones are numbered, and nodes in the same zone have the same number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Spread {
    /// The number of distinct zones that the acknowledgements must come from. Zero and one mean no requirement.
    pub zones_min: u8,
    /// The zone number of each owner, less than [`Self::ZONES_MAX`].
    pub zones: [u8; OWNERS_MAX],
    /// If each region needs its own quorum: the owners of each, as bit sets. Unused entries are zero, and come last.
    pub regions: [u32; REGIONS_MAX],
}

impl Spread {
    /// Maximum number of distinct zones.
    pub const ZONES_MAX: u8 = 32;

    /// The number of distinct zones of the given owners.
    #[must_use]
    pub fn zones_of(&self, owners: impl Iterator<Item = usize>) -> u8 {
        owners.fold(0u32, |seen, owner| seen | 1 << self.zones[owner]).count_ones() as u8
    }
}

/// Counts which owners of a key have acknowledged a request and which have refused. An owner is identified by its index
/// in the owner list.
///
/// In a sloppy quorum, an owner and its fallback node share one *slot*, and count as one acknowledgement. The fallback
/// node deletes its hint after delivering it to the owner, so only one of their two copies lasts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tally {
    owners: u8,
    /// The quorum sizes for the old owners and for the new owners. The second applies only while the partition moves.
    needed: [u8; 2],
    acked: u32,
    refused: u32,
    /// Bit set of the owners for which a fallback node has stored a hint.
    hinted: u32,
    /// The number of fallback nodes that may still store a hint.
    spare: u8,
    spread: Spread,
    /// The old and the new owners of a moving partition, as bit sets. Both are zero if the partition does not move.
    owner_sets: [u32; 2],
}

impl Tally {
    /// Creates a tally for `owners` owners, of which `needed` must acknowledge.
    #[must_use]
    pub fn new(owners: usize, needed: u8) -> Self {
        assert!(owners <= OWNERS_MAX, "a key has at most {OWNERS_MAX} owners");
        let spread = Spread::default();
        Self {
            owners: owners as u8,
            needed: [needed; 2],
            acked: 0,
            refused: 0,
            hinted: 0,
            spare: 0,
            spread,
            owner_sets: [0; 2],
        }
    }

    /// Requires a separate quorum in each of two owner sets, given as bit sets (a joint quorum). A single quorum over
    /// their union could fall entirely in one set, and reads from the other set would miss the write.
    #[must_use]
    pub fn joint(self, joint: [u32; 2], needed: [u8; 2]) -> Self {
        Self { owner_sets: joint, needed, ..self }
    }

    /// Requires the acknowledgements to come from the zones and regions that `spread` specifies.
    #[must_use]
    pub fn spread(self, spread: Spread) -> Self {
        Self { spread, ..self }
    }

    /// Sets the number of fallback nodes that may still store a hint.
    pub fn set_spare(&mut self, nodes: usize) {
        self.spare = nodes.min(FALLBACKS_MAX) as u8;
    }

    /// Records an owner's acknowledgement. A duplicate counts once, and an acknowledgement overrides an earlier
    /// refusal.
    pub fn ack(&mut self, owner: usize) {
        debug_assert!(owner < usize::from(self.owners));
        self.acked |= 1 << owner;
        self.refused &= !(1 << owner);
    }

    /// This tally, with the acknowledgements of the owners in a bit set.
    #[must_use]
    pub const fn with_acks(self, owners: u32) -> Self {
        Self { acked: self.acked | owners, ..self }
    }

    /// Takes all acknowledgements of owners back, and returns them as a bit set.
    pub fn take_acks(&mut self) -> u32 {
        core::mem::take(&mut self.acked)
    }

    /// Records that a fallback node in `zone` has stored a hint for `owner`.
    pub fn ack_hint(&mut self, owner: usize, zone: u8) {
        debug_assert!(owner < usize::from(self.owners) && zone < Spread::ZONES_MAX);
        self.hinted |= 1 << owner;
        if !self.acked(owner) {
            self.spread.zones[owner] = zone;
        }
    }

    /// Records an owner's refusal, unless that owner has already acknowledged.
    pub fn refuse(&mut self, owner: usize) {
        debug_assert!(owner < usize::from(self.owners));
        self.refused |= (1 << owner) & !self.acked;
    }

    /// Whether the owner has answered the request at all, with either an acknowledgement or a refusal.
    #[must_use]
    pub fn answered(&self, owner: usize) -> bool {
        (self.acked | self.refused) & (1 << owner) != 0
    }

    #[must_use]
    pub fn acked(&self, owner: usize) -> bool {
        self.acked & (1 << owner) != 0
    }

    /// Whether a fallback node has stored a hint for the owner.
    #[must_use]
    pub fn hinted(&self, owner: usize) -> bool {
        self.hinted & (1 << owner) != 0
    }

    /// The number of owners that have acknowledged. If each region needs a quorum, a region counts for one at most.
    #[must_use]
    pub fn acks(&self) -> u8 {
        let most = if self.spread.regions[0] == 0 { u8::MAX } else { self.needed[0].max(self.needed[1]) };
        self.regions().map(|region| ((self.acked & region & self.counted()).count_ones() as u8).min(most)).sum()
    }

    /// Whether the owner belongs to a quorum. Owners in other regions get a write, although they belong to none.
    #[must_use]
    pub fn counts(&self, owner: usize) -> bool {
        self.counted() & 1 << owner != 0
    }

    fn counted(&self) -> u32 {
        match self.owner_sets {
            [0, 0] => u32::MAX.checked_shr(u32::BITS - u32::from(self.owners)).unwrap_or(0),
            [old, next] => old | next,
        }
    }

    /// Whether at least `needed[0]` owners have acknowledged. While the partition moves, `needed[0]` applies to its old
    /// owners and `needed[1]` to its new owners. Fallback nodes and zones are ignored.
    #[must_use]
    pub fn acked_by(&self, needed: [u8; 2]) -> bool {
        Self { needed, ..*self }.suffices(self.acked, &Spread::default())
    }

    /// The number of owners that have not acknowledged, but for which a fallback node has stored a hint.
    #[must_use]
    pub fn hints(&self) -> u8 {
        (self.hinted & !self.acked).count_ones() as u8
    }

    /// The number of acknowledgements that the quorum needs. A moving partition has one quorum of old owners and one of
    /// new owners, and the larger number is returned.
    #[must_use]
    pub fn needed(&self) -> u8 {
        self.tables().map(|table| self.needed_in(table)).max().unwrap_or(0)
    }

    /// The number of acknowledgements that one of [`Self::tables`] needs in all its regions.
    fn needed_in(&self, (set, needed): (u32, u8)) -> u8 {
        needed * self.regions().filter(|region| region & set != 0).count() as u8
    }

    /// The number of owners that belong to a quorum.
    #[must_use]
    pub fn owners(&self) -> u8 {
        self.counted().count_ones() as u8
    }

    /// Picks the next owner to query from `candidates`, after those in the bit set `asked`. Prefers a region that lacks
    /// its quorum. If the quorum must span zones, prefers a zone that no asked owner is in.
    #[must_use]
    pub fn next_to_ask(&self, asked: u32, candidates: impl Iterator<Item = usize>) -> Option<usize> {
        let spread @ Spread { zones_min, zones, .. } = &self.spread;
        let is_asked = |zone: u8| (0..OWNERS_MAX).any(|owner| asked & 1 << owner != 0 && zones[owner] == zone);
        candidates.min_by_key(|owner| {
            (self.unmet_quorums(*owner, asked, spread) == 0, *zones_min > 1 && is_asked(zones[*owner]))
        })
    }

    /// Whether acknowledgements from the owners in the bit set `slots` would satisfy the quorum and the zone
    /// requirement.
    #[must_use]
    pub fn suffices(&self, slots: u32, spread: &Spread) -> bool {
        self.quorums().all(|(set, needed)| self.suffices_in(set, needed, slots, spread))
    }

    /// The owner sets that each need a quorum, as bit sets with their quorum sizes: one for each table and region.
    fn quorums(&self) -> impl Iterator<Item = (u32, u8)> {
        let all = self.tables().flat_map(|(set, needed)| self.regions().map(move |region| (set & region, needed)));
        all.filter(|(set, _)| *set != 0)
    }

    /// The old owners with their quorum size, and the new ones while the partition moves.
    fn tables(&self) -> impl Iterator<Item = (u32, u8)> + use<> {
        let all = if self.owner_sets == [0; 2] { [u32::MAX, 0] } else { self.owner_sets };
        all.into_iter().zip(self.needed).filter(|(set, _)| *set != 0)
    }

    /// The owners of each region that needs a quorum, or else all owners as one set.
    fn regions(&self) -> impl Iterator<Item = u32> {
        let regions = &self.spread.regions;
        let all = if regions[0] == 0 { &[u32::MAX] } else { &regions[..] };
        all.iter().copied().take_while(|region| *region != 0)
    }

    fn suffices_in(&self, set: u32, needed: u8, slots: u32, spread: &Spread) -> bool {
        let slots = slots & set;
        let positions = (0..usize::from(self.owners)).filter(|i| slots & 1 << i != 0);
        let zones = if spread.zones_min > 1 { spread.zones_of(positions) } else { spread.zones_min };
        slots.count_ones() as u8 >= needed && zones >= spread.zones_min
    }

    /// Counts the unmet quorums that `owner` belongs to, given the acknowledgements in the bit set `slots`. A moving
    /// partition has two quorums: one of its old owners and one of its new owners.
    #[must_use]
    pub fn unmet_quorums(&self, owner: usize, slots: u32, spread: &Spread) -> usize {
        let lacks = |&(set, needed): &(u32, u8)| set & 1 << owner != 0 && !self.suffices_in(set, needed, slots, spread);
        self.quorums().filter(lacks).count()
    }

    /// Whether the quorum is reached, can still be reached, or has failed.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let taken = self.acked | self.hinted;
        let hopeless = self.refused & !taken;
        let open = self.counted() & !hopeless;
        // Do not fail the quorum for too few zones while an unused fallback node is left. That node might be in a zone
        // that the quorum still lacks.
        let spread = if self.spare > 0 { Spread::default() } else { self.spread };
        let reachable = |(set, needed): (u32, u8)| {
            let spare = ((hopeless & set).count_ones() as u8).min(self.spare);
            self.suffices_in(set, needed.saturating_sub(spare), open, &spread)
        };
        if self.suffices(taken, &self.spread) {
            Verdict::Won
        } else if self.quorums().all(reachable) {
            Verdict::Pending
        } else {
            Verdict::Lost
        }
    }

    /// The error for a request that ends before enough owners have answered.
    #[must_use]
    pub fn timed_out(&self, write: bool) -> OpError {
        let (missed, needed) = self.missed_by(self.acked | self.hinted);
        OpError::Timeout { write, acks: self.acks(), needed, owners: self.owners(), hints: self.hints(), missed }
    }

    /// The error for a request that too many owners have refused.
    #[must_use]
    pub fn lost(&self, write: bool, refusals: &BTreeSet<Refused>) -> OpError {
        let refused = refusals.iter().map(Refused::to_string).collect::<Vec<_>>().join(", ");
        let (missed, needed) = self.missed_by(self.counted() & (!self.refused | self.hinted));
        let (acks, owners, hints) = (self.acks(), self.owners(), self.hints());
        OpError::QuorumLost { write, acks, needed, owners, hints, missed, refused }
    }

    /// The first quorum that the owners in the bit set `slots` do not reach, and its size.
    fn missed_by(&self, slots: u32) -> (MissedQuorum, u8) {
        let is_short = |(set, needed): &(u32, u8)| {
            let mut sets = self.regions().map(|region| region & set).filter(|set| *set != 0);
            sets.any(|set| (slots & set).count_ones() < u32::from(*needed))
        };
        let is_moving = self.owner_sets[1] != 0;
        let mut tables = self.tables().zip([MissedQuorum::OldOwners, MissedQuorum::NewOwners]);
        match tables.find(|(table, _)| is_short(table)) {
            Some((table, missed)) if is_moving => (missed, self.needed_in(table)),
            None if !self.suffices(slots, &self.spread) => (MissedQuorum::Zones, self.needed()),
            _ => (MissedQuorum::Owners, self.needed()),
        }
    }
}

#[cfg(test)]
mod tests;
