//! Decides from the answers of the members whether a recovery may begin, and from whose log.

use super::Recovery;
use crate::cluster::{Entry, RECOVERY_LEVEL, State};
use crate::model::id::NodeId;
use crate::model::time::Hlc;
use alloc::collections::{BTreeMap, BTreeSet};

/// What a member has answered. `P` is a position in the epoch log.
#[derive(Clone, Copy, Debug)]
pub struct Survivor<P> {
    /// The last entry that it has, committed or not.
    pub last: P,
    pub hears_leader: bool,
    pub level: u32,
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
    /// The survivor with the longest log, if that goes beyond `known`. Its last entries may be committed.
    #[must_use]
    pub fn ahead_of(&self, known: P) -> Option<NodeId> {
        let ahead = self.0.iter().filter(|(_, one)| one.last > known && one.level >= RECOVERY_LEVEL);
        ahead.max_by_key(|(_, one)| one.last).map(|(node, _)| *node)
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

    /// The entry that begins the new `log` after `state`. `None` if the old log can still commit: that needs a majority
    /// of each set of `voters`, of which there are two while they change.
    ///
    /// # Errors
    /// If a survivor could not follow the new log, or might still follow the old one.
    pub fn recovery(
        &self,
        state: &State,
        voters: &[BTreeSet<NodeId>],
        log: u128,
        clock: Hlc,
    ) -> Result<Option<Entry>, Obstacle> {
        let answers = |voter: &&NodeId| self.0.contains_key(voter);
        if voters.iter().all(|voters| 2 * voters.iter().filter(answers).count() > voters.len()) {
            return Ok(None);
        }
        if let Some((node, _)) = self.0.iter().find(|(_, one)| one.level < RECOVERY_LEVEL) {
            return Err(Obstacle::OldRelease(*node));
        }
        if let Some((node, _)) = self.0.iter().find(|(_, one)| one.hears_leader) {
            return Err(Obstacle::HearsLeader(*node));
        }
        Ok(Some(Entry::Recover { recovery: Recovery { log, survivors: self.living(state).collect(), clock } }))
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
        let survivor = |&(node, last)| (NodeId(node), Survivor { last, hears_leader: false, level: LEVEL });
        Survivors(logs.iter().map(survivor).collect())
    }

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn recovery(survivors: &Survivors<u64>, voters: &[BTreeSet<NodeId>]) -> Result<Option<Entry>, Obstacle> {
        survivors.recovery(&formed(5, (3, 2, 2)), voters, 9, Hlc(7))
    }

    #[test]
    fn a_recovery_begins_only_if_some_set_of_voters_lacks_its_majority() {
        let two = survivors(&[(1, 5), (2, 5)]);
        let entry = Entry::Recover { recovery: Recovery { log: 9, survivors: ids(&[1, 2]), clock: Hlc(7) } };
        assert_eq!(recovery(&two, &[ids(&[1, 2, 3])]), Ok(None));
        assert_eq!(recovery(&two, &[ids(&[1, 2, 3, 4])]), Ok(Some(entry.clone())));
        assert_eq!(recovery(&two, &[ids(&[1, 2, 3]), ids(&[1, 4, 5])]), Ok(Some(entry)));
    }

    #[test]
    fn no_recovery_begins_beside_a_leader_or_an_old_release() {
        let voters = [ids(&[1, 2, 3, 4, 5])];
        let mut two = survivors(&[(1, 5), (2, 5)]);
        two.0.insert(NodeId(2), Survivor { last: 5, hears_leader: true, level: LEVEL });
        assert_eq!(recovery(&two, &voters), Err(Obstacle::HearsLeader(NodeId(2))));
        two.0.insert(NodeId(2), Survivor { last: 5, hears_leader: false, level: RECOVERY_LEVEL - 1 });
        assert_eq!(recovery(&two, &voters), Err(Obstacle::OldRelease(NodeId(2))));
    }

    #[test]
    fn the_longest_log_is_the_base() {
        let three = survivors(&[(1, 5), (2, 8), (3, 6)]);
        assert_eq!([5, 8].map(|known| three.ahead_of(known)), [Some(NodeId(2)), None]);
    }

    #[test]
    fn a_dead_member_that_answers_is_no_survivor() {
        let (mut state, two) = (formed(4, (3, 2, 2)), survivors(&[(1, 5), (2, 5)]));
        state.members.get_mut(&NodeId(1)).unwrap().state = MemberState::Dead;
        assert_eq!((two.first(&state), two.silent(&state)), (Some(NodeId(2)), ids(&[3, 4])));
    }
}
