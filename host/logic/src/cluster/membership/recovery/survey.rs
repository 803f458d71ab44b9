//! Decides from the answers of the members whether a recovery may begin, and from whose log.

use super::Recovery;
use crate::cluster::{Entry, RECOVERY_LEVEL, RebuildScope, State};
use crate::model::id::NodeId;
use crate::model::time::Hlc;
use alloc::collections::{BTreeMap, BTreeSet};

/// What a member has answered. `P` is a position in the epoch log.
#[derive(Clone, Debug)]
pub struct Survivor<P> {
    /// The last entry that it has, committed or not, or that it has lost. It votes for no shorter log.
    pub last: P,
    pub hears_leader: bool,
    pub level: u32,
    /// What its new store lacks, if no log has recorded its rebuild yet.
    pub lacks: Option<RebuildScope>,
}

/// Why no recovery may begin, although no majority of the voters has answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("{0} runs a release without recovery")]
    OldRelease(NodeId),
    #[error("{0} is still in contact with a leader of the epoch log")]
    HearsLeader(NodeId),
}

/// The members that have answered, among them the one that asks.
#[derive(Clone, Debug)]
pub struct Survivors<P>(pub BTreeMap<NodeId, Survivor<P>>);

impl<P: Copy + Ord> Survivors<P> {
    /// Whose log to read next: the longest one that is not `read` and goes beyond `known`. Its last entries may be
    /// committed.
    #[must_use]
    pub fn ahead_of(&self, known: P, read: &BTreeSet<NodeId>) -> Option<NodeId> {
        let ahead = self.0.iter().filter(|(_, one)| one.last > known && one.level >= RECOVERY_LEVEL);
        ahead.filter(|(node, _)| !read.contains(node)).max_by_key(|(_, one)| one.last).map(|(node, _)| *node)
    }

    /// The living members that a recovery gives up.
    #[must_use]
    pub fn silent(&self, state: &State) -> BTreeSet<NodeId> {
        state.members.keys().copied().filter(|node| state.has_living(*node) && !self.0.contains_key(node)).collect()
    }

    /// The survivor that stores the new log first. It accepts only one, so two operators begin one log.
    #[must_use]
    pub fn first(&self, state: &State) -> Option<NodeId> {
        self.living(state).next()
    }

    /// Whether the old log can no longer commit. That needs a majority of each set of `voters`, of which there are two
    /// while they change. A voter counts only if it would elect the `longest` log of any survivor.
    ///
    /// # Errors
    /// If so, but a survivor could not follow a new log, or might still follow the old one.
    pub fn need_recovery(&self, voters: &[BTreeSet<NodeId>], longest: P) -> Result<bool, Obstacle> {
        let elects = |voter: &&NodeId| self.0.get(voter).is_some_and(|one| one.last <= longest);
        if voters.iter().all(|voters| 2 * voters.iter().filter(elects).count() > voters.len()) {
            return Ok(false);
        }
        if let Some((node, _)) = self.0.iter().find(|(_, one)| one.level < RECOVERY_LEVEL) {
            return Err(Obstacle::OldRelease(*node));
        }
        self.0.iter().find(|(_, one)| one.hears_leader).map_or(Ok(true), |(node, _)| Err(Obstacle::HearsLeader(*node)))
    }

    /// The entry that begins the new `log`, and the state to apply it to: `latest` with the rebuilds that it lacks.
    #[must_use]
    pub fn recovery(&self, latest: &State, log: u128, clock: Hlc) -> (State, Entry) {
        let (mut state, survivors) = (latest.clone(), BTreeSet::from_iter(self.living(latest)));
        for (node, scope) in survivors.iter().filter_map(|node| Some((*node, self.0[node].lacks.as_ref()?))) {
            state.put_in_doubt(node, log, scope, clock.ms());
        }
        (state, Entry::Recover { recovery: Recovery { log, survivors, clock } })
    }

    fn living(&self, state: &State) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied().filter(|node| state.has_living(*node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{LEVEL, MemberState};
    use crate::testing::formed;

    /// The members with these ids, each with the length of its log.
    fn survivors(logs: &[(u64, u64)]) -> Survivors<u64> {
        let survivor =
            |&(node, last)| (NodeId(node), Survivor { last, hears_leader: false, level: LEVEL, lacks: None });
        Survivors(logs.iter().map(survivor).collect())
    }

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_recovery_is_needed_only_if_some_set_of_voters_lacks_its_majority() {
        let two = survivors(&[(1, 5), (2, 4)]);
        assert_eq!(two.need_recovery(&[ids(&[1, 2, 3])], 5), Ok(false));
        assert_eq!(two.need_recovery(&[ids(&[1, 2, 3, 4])], 5), Ok(true));
        assert_eq!(two.need_recovery(&[ids(&[1, 2, 3]), ids(&[1, 4, 5])], 5), Ok(true));
    }

    #[test]
    fn a_voter_that_has_lost_an_entry_which_no_survivor_has_makes_no_majority() {
        assert_eq!(survivors(&[(1, 5), (2, 6)]).need_recovery(&[ids(&[1, 2, 3])], 5), Ok(true));
    }

    #[test]
    fn no_recovery_begins_beside_a_leader_or_an_old_release() {
        let voters = [ids(&[1, 2, 3, 4, 5])];
        let mut two = survivors(&[(1, 5), (2, 5)]);
        two.0.get_mut(&NodeId(2)).unwrap().hears_leader = true;
        assert_eq!(two.need_recovery(&voters, 5), Err(Obstacle::HearsLeader(NodeId(2))));
        two.0.get_mut(&NodeId(2)).unwrap().level = RECOVERY_LEVEL - 1;
        assert_eq!(two.need_recovery(&voters, 5), Err(Obstacle::OldRelease(NodeId(2))));
    }

    #[test]
    fn the_longest_log_is_read_first_and_only_once() {
        let three = survivors(&[(1, 5), (2, 8), (3, 6)]);
        assert_eq!([5, 8].map(|known| three.ahead_of(known, &ids(&[]))), [Some(NodeId(2)), None]);
        assert_eq!(three.ahead_of(5, &ids(&[2])), Some(NodeId(3)));
    }

    #[test]
    fn a_recovery_from_a_rebuilt_store_alone_has_a_loss() {
        let has_loss = [None, Some(RebuildScope::Everything)].map(|lacks| {
            let mut one = survivors(&[(1, 5)]);
            one.0.get_mut(&NodeId(1)).unwrap().lacks = lacks;
            let (mut state, entry) = one.recovery(&State { level: LEVEL, ..formed(3, (3, 2, 2)) }, 9, Hlc(7));
            state.apply(&entry).unwrap();
            !state.losses.open.is_empty()
        });
        assert_eq!(has_loss, [false, true]);
    }

    #[test]
    fn a_dead_member_that_answers_is_no_survivor() {
        let (mut state, two) = (formed(4, (3, 2, 2)), survivors(&[(1, 5), (2, 5)]));
        state.members.get_mut(&NodeId(1)).unwrap().state = MemberState::Dead;
        assert_eq!((two.first(&state), two.silent(&state)), (Some(NodeId(2)), ids(&[3, 4])));
    }
}
