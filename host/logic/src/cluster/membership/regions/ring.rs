//! The ring of a cluster with regions. Each row has K places of the first region, then K of the second, and so on.

use crate::cluster::ring::{Candidate, Ring, RingError};
use crate::cluster::{Refusal, State};
use crate::model::id::{NodeId, RegionId};
use alloc::string::ToString;
use alloc::vec::Vec;

impl State {
    /// The members of a region that should own data.
    pub(in crate::cluster) fn candidates_in(&self, region: RegionId) -> Vec<Candidate<'_>> {
        self.candidates().into_iter().filter(|candidate| self.regions.of(candidate.node) == region).collect()
    }

    /// The region that leaves, if a keyspace still has owners there.
    pub(in crate::cluster) fn needed_leaving_region(&self) -> Option<RegionId> {
        let leaving = self.regions.leaving()?;
        (self.widest() > self.regions.width()).then_some(leaving.id)
    }

    /// Solves the places of each region on their own. A region that leaves keeps the places that it has in `base`, as
    /// its members may be dead. So does one that a recovery has left with fewer than K members.
    pub(in crate::cluster) fn solve_by_region(&self, base: &Ring) -> Result<Ring, RingError> {
        let mut parts = Vec::new();
        for region in self.regions.list.iter().filter(|region| region.keeps_data()) {
            let candidates = self.candidates_in(region.id);
            let has_places = base.iter().flat_map(|(_, row)| row).any(|node| self.regions.of(*node) == region.id);
            let previous = has_places.then(|| self.places_of(region.id, base));
            let (bits, copies) = (self.partition_bits, self.regions.copies);
            parts.push(match previous {
                Some(previous) if candidates.len() < copies.into() => previous,
                _ => Ring::solve_near(bits, copies, &candidates, previous.as_ref(), self.all_leftovers())?,
            });
        }
        parts.extend(self.needed_leaving_region().map(|region| self.places_of(region, base)));
        Ok(Ring::side_by_side(&parts))
    }

    /// Verifies a ring that another node has computed from `base`. It must have the width of the next ring.
    pub(in crate::cluster) fn verify_by_region(&self, base: &Ring, ring: &Ring) -> Result<(), Refusal> {
        let mut parts = Vec::new();
        for region in self.regions.list.iter().filter(|region| region.keeps_data()) {
            let (part, candidates) = (self.places_of(region.id, ring), self.candidates_in(region.id));
            if candidates.len() < self.regions.copies.into() {
                parts.push(self.places_of(region.id, base));
                continue;
            }
            let verified = part.verify(self.partition_bits, &candidates);
            verified.map_err(|error| Refusal::Invalid(error.to_string()))?;
            parts.push(part);
        }
        parts.extend(self.needed_leaving_region().map(|region| self.places_of(region, base)));
        if *ring != Ring::side_by_side(&parts) {
            return Err(Refusal::Invalid(
                "the ring does not list the owners of each partition in the order of the regions".into(),
            ));
        }
        Ok(())
    }

    /// The first K owners of each partition that are in `region`. Other owners fill up a row that has fewer.
    fn places_of(&self, region: RegionId, ring: &Ring) -> Ring {
        ring.narrowed(self.regions.copies, |node| self.regions.of(node) == region)
    }

    /// Whether each K places of `ring` are in one region. That fails for a ring from before the first region.
    pub(in crate::cluster) fn is_by_region(&self, ring: &Ring) -> bool {
        let copies = usize::from(self.regions.copies);
        let region = |place: usize, row: &[NodeId]| self.regions.of(row[place]);
        let is_in_order = |row: &[NodeId], place: usize| {
            let first = place - place % copies;
            let is_new = (0..first).step_by(copies).all(|earlier| region(earlier, row) != region(place, row));
            is_new && region(place, row) == region(first, row)
        };
        ring.iter().all(|(_, row)| (0..row.len()).all(|place| is_in_order(row, place)))
    }
}
