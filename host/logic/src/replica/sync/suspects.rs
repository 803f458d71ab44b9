//! Tells the buckets that differ from those in which writes are only in flight.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The buckets whose digests have differed in each round of a session, with this node's and the peer's digest of each
/// round.
///
/// A bucket is cleared once the peer has shown a digest that this node has had in any round. Both owners then have all
/// that either had when the session began, which is what a session promises.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Suspects(Option<BTreeMap<u16, Vec<(u64, u64)>>>);

impl Suspects {
    /// Adds a round. Returns whether any suspect is left.
    pub(super) fn narrow(&mut self, mine: &[u128], theirs: &[u64]) -> bool {
        let round = |bucket: u16| (mine[usize::from(bucket)] as u64, theirs[usize::from(bucket)]);
        let differs = |bucket: &u16| round(*bucket).0 != round(*bucket).1;
        let first = || (0..mine.len() as u16).filter(differs).map(|bucket| (bucket, Vec::new())).collect();
        let suspects = self.0.get_or_insert_with(first);
        suspects.retain(|bucket, rounds| {
            rounds.push(round(*bucket));
            rounds.iter().all(|(mine, _)| rounds.iter().all(|(_, theirs)| mine != theirs))
        });
        !suspects.is_empty()
    }

    /// Returns each suspect with the digests of the last round, and forgets all.
    pub(super) fn take(&mut self) -> impl Iterator<Item = (u16, (u64, u64))> + use<> {
        self.0.take().into_iter().flatten().filter_map(|(bucket, mut rounds)| Some((bucket, rounds.pop()?)))
    }
}
