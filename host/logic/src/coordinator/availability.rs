//! Whether requests get their quorums while some members are down. Plans and warnings count with the [`Tally`] of the
//! requests, so that they can't promise more.

use super::put::ReplicaSet;
use super::quorum::{Spread, Tally};
use crate::cluster::State;
use crate::model::id::{KeyspaceId, NodeId, PartitionId, RegionId};
use alloc::collections::{BTreeMap, BTreeSet};

/// The requests of one region, and the members that they reach.
#[derive(Clone, Copy, Debug)]
pub struct Availability<'a> {
    pub home: RegionId,
    pub reached: &'a BTreeSet<NodeId>,
}

impl Availability<'_> {
    /// Whether a partition can be read and written with the quorums of its keyspace.
    #[must_use]
    pub fn serves(&self, state: &State, (keyspace, partition): (KeyspaceId, PartitionId)) -> bool {
        let counts = |owner: &NodeId| self.reached.contains(owner) && state.is_complete(*owner, partition);
        let has_quorum = |owners: &[NodeId], tally: Tally| {
            let answering = owners.iter().zip(0..).filter(|(owner, _)| counts(owner));
            tally.suffices(answering.fold(0, |set, (_, at)| set | 1 << at), &Spread::default())
        };
        let owners = state.owners_in(partition, keyspace, self.home);
        let writers = ReplicaSet::of(owners, None);
        has_quorum(&writers.owners, writers.tally())
            && has_quorum(owners.read, Tally::new(owners.read.len(), owners.read_quorum(None)))
    }

    /// The keyspaces that can't be read or written somewhere, each with those partitions.
    #[must_use]
    pub fn outages(&self, state: &State) -> BTreeMap<KeyspaceId, BTreeSet<PartitionId>> {
        let mut alike = BTreeMap::new();
        let mut outages = BTreeMap::new();
        for (&id, keyspace) in &state.keyspaces {
            let failing = || state.partitions().filter(|partition| !self.serves(state, (id, *partition))).collect();
            let partitions: &mut BTreeSet<_> =
                alike.entry((state.copies(id), keyspace.is_linearizable())).or_insert_with(failing);
            if !partitions.is_empty() {
                outages.insert(id, partitions.clone());
            }
        }
        outages
    }

    /// The number of partitions of each keyspace that serve `before` a request, but not in all stages of the changes
    /// that are due `after` it. Slow for large clusters.
    #[must_use]
    pub fn new_outages(&self, before: &State, after: &State) -> BTreeMap<KeyspaceId, usize> {
        let mut added: BTreeMap<KeyspaceId, BTreeSet<PartitionId>> = BTreeMap::new();
        for (id, partitions) in after.stages().iter().flat_map(|stage| self.outages(stage)) {
            let serving = partitions.into_iter().filter(|partition| self.serves(before, (id, *partition)));
            added.entry(id).or_default().extend(serving);
        }
        added.into_iter().map(|(id, partitions)| (id, partitions.len())).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Entry, Keyspace, LEVEL, RebuildChange, RebuildScope};
    use crate::testing::{LWW, formed};

    fn altered(state: &State, (n, r, w): (u8, u8, u8)) -> State {
        let mut state = state.clone();
        let keyspace = Keyspace { n, r, w, ..state.keyspaces[&LWW].clone() };
        state.apply(&Entry::AlterKeyspace { keyspace }).unwrap();
        state
    }

    fn without_n3<T>(ask: impl FnOnce(Availability<'_>) -> T) -> T {
        ask(Availability { home: RegionId::NONE, reached: &[NodeId(1), NodeId(2)].into() })
    }

    #[test]
    fn a_change_that_needs_a_member_that_is_down_is_foreseen() {
        let before = formed(3, (3, 2, 2));
        let of_n3 = |n| before.partitions().filter(|one| before.owners(*one, n).contains(&NodeId(3))).count();
        for (copies, stopped) in [((2, 2, 2), Some(of_n3(2))), ((3, 2, 3), Some(of_n3(3))), ((3, 1, 2), None)] {
            let mut after = altered(&before, copies);
            let foreseen = without_n3(|requests| requests.new_outages(&before, &after));
            assert_eq!(foreseen.get(&LWW).copied(), stopped, "{copies:?}");
            if let Some(begin) = after.due() {
                after.apply(&begin).unwrap();
            }
            assert_eq!(without_n3(|requests| requests.outages(&after)).get(&LWW).map(BTreeSet::len), stopped);
        }
    }

    #[test]
    fn an_owner_in_doubt_does_not_count() {
        let mut state = State { level: LEVEL, ..formed(3, (3, 2, 2)) };
        let scope = RebuildScope::Partitions([PartitionId(1)].into());
        let boot_id = state.members[&NodeId(2)].boot_id;
        state
            .apply(&Entry::Rebuild { change: RebuildChange::Begin { node: NodeId(2), boot_id, scope, at_ms: 1 } })
            .unwrap();
        assert_eq!(without_n3(|requests| requests.outages(&state))[&LWW], [PartitionId(1)].into());
    }
}
