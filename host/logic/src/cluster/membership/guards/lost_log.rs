//! Decides how a member returns that has lost its epoch log (`docs/design/rebuilds.md`).
//!
//! It may have acknowledged entries that it no longer has, and must not help to elect a leader that lacks them. So it
//! needs a bound on those entries: from another member, or else from its own file with the vote.

use crate::cluster::{Refusal, State};
use crate::model::id::NodeId;
use alloc::collections::BTreeSet;
use alloc::format;

/// How many entries a member without a leader assumes to be lost, if its file with the vote is lost too.
const LOST_ENTRIES_MAX: u64 = 1_000;

/// What the file with the vote says about the entries that a member has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnBound {
    /// The file is lost or damaged.
    Unknown,
    /// The files beside the store have all of them.
    Reached,
    /// They go up to this index, and the files lack some.
    Beyond(u64),
}

/// How a member goes on if no leader answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WithoutLeader {
    /// It has no bound, and waits for one.
    Wait,
    /// It starts from its files. Until its log has reached the bound, it votes only for candidates whose logs have.
    Resume,
    /// No other member needs to have its entries, so it gives up this many.
    Skip(u64),
}

impl OwnBound {
    /// A term and an index above all that a member can have acknowledged, for a survivor whose bound is unknown. It
    /// then elects no leader of the old log, and can take part in a recovery. Terms rise far more slowly than `now_ms`.
    #[must_use]
    pub fn assumed(term: u64, applied: u64, now_ms: u64) -> (u64, u64) {
        (now_ms.max(term + LOST_ENTRIES_MAX), applied + LOST_ENTRIES_MAX)
    }

    /// `applied` is the index of the state that the member has beside its store.
    #[must_use]
    pub const fn without_leader(self, applied: u64, is_only_voter: bool) -> WithoutLeader {
        match (self, is_only_voter) {
            (Self::Reached, _) | (Self::Beyond(_), false) => WithoutLeader::Resume,
            (Self::Unknown, false) => WithoutLeader::Wait,
            (Self::Unknown, true) => WithoutLeader::Skip(LOST_ENTRIES_MAX),
            (Self::Beyond(last), true) => WithoutLeader::Skip(last.saturating_sub(applied)),
        }
    }
}

/// A member that is asked for the bound of another one.
#[derive(Clone, Copy, Debug)]
pub struct Guarantor<'a> {
    pub me: NodeId,
    /// The sets of voters, of which there are two while they change.
    pub voters: &'a [BTreeSet<NodeId>],
    pub is_leader: bool,
    /// Whether its own log has all that it has acknowledged.
    pub has_whole_log: bool,
}

/// How a guarantor learns that its log is a bound for another member. Each way begins with a wait of one election
/// timeout, so that each vote of the old process has had its effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BoundProof {
    /// Of two voters, neither has decided anything without the other.
    OtherOfTwo,
    /// It must commit an entry without that member.
    Commit,
}

impl Guarantor<'_> {
    /// Returns `None` if `node` must ask another member.
    ///
    /// # Errors
    /// If `node` can't return.
    pub fn proof_for(&self, state: &State, node: NodeId) -> Result<Option<BoundProof>, Refusal> {
        let proof = match self.voters {
            _ if node == self.me => return Ok(None),
            [voters] if self.has_whole_log && *voters == BTreeSet::from([self.me, node]) => BoundProof::OtherOfTwo,
            _ if self.is_leader => BoundProof::Commit,
            _ => return Ok(None),
        };
        if state.members.contains_key(&node) {
            state.check_can_rebuild().map(|()| Some(proof))
        } else if state.removed.contains_key(&node) {
            Err(Refusal::Removed { node })
        } else {
            Err(Refusal::Invalid(format!(
                "{node} is not a member of this cluster, so it can't be rebuilt. Empty its data directory"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::LEVEL;
    use crate::testing::formed;

    #[test]
    fn only_the_only_voter_gives_up_entries() {
        let bounds = [OwnBound::Unknown, OwnBound::Reached, OwnBound::Beyond(14)];
        let [among_others, alone] = [false, true].map(|is_only| bounds.map(|bound| bound.without_leader(10, is_only)));
        assert_eq!(among_others, [WithoutLeader::Wait, WithoutLeader::Resume, WithoutLeader::Resume]);
        assert_eq!(alone, [WithoutLeader::Skip(LOST_ENTRIES_MAX), WithoutLeader::Resume, WithoutLeader::Skip(4)]);
    }

    fn proof(voters: &[u64], is_leader: bool, has_whole_log: bool, node: u64) -> Result<Option<BoundProof>, Refusal> {
        let voters = &[voters.iter().copied().map(NodeId).collect()];
        let state = State { level: LEVEL, ..formed(3, (3, 2, 2)) };
        Guarantor { me: NodeId(1), voters, is_leader, has_whole_log }.proof_for(&state, NodeId(node))
    }

    #[test]
    fn a_bound_comes_from_the_leader_or_from_the_intact_one_of_two_voters() {
        assert_eq!(proof(&[1, 2, 3], true, true, 2), Ok(Some(BoundProof::Commit)));
        assert_eq!(proof(&[1, 2, 3], false, true, 2), Ok(None));
        assert_eq!(proof(&[1, 2], false, true, 2), Ok(Some(BoundProof::OtherOfTwo)));
        assert_eq!(proof(&[1, 2], false, false, 2), Ok(None));
        assert_eq!(proof(&[1, 2], false, true, 3), Ok(None));
    }

    #[test]
    fn no_member_gives_a_bound_to_itself_or_to_a_stranger() {
        assert_eq!(proof(&[1, 2, 3], true, true, 1), Ok(None));
        assert!(matches!(proof(&[1, 2, 3], true, true, 9), Err(Refusal::Invalid(why)) if why.contains("not a member")));
    }
}
