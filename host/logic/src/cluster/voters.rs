//! Which members vote in the epoch log: a pure function of the state and of who answers, so that every leader strives
//! for the same voters.

use super::{Member, Standing, State};
use crate::model::id::NodeId;
use alloc::collections::{BTreeMap, BTreeSet};

/// Most voters of the epoch log. Five outlive two lost ones; more would only make each entry slower.
pub const VOTERS_MAX: usize = 5;

impl State {
    /// The next voters, if they differ from the present ones and can be confirmed.
    ///
    /// A change counts once a majority of the present voters and a majority of the next ones have it. Until then, the
    /// log takes no other change, so a leader begins one only while both majorities answer.
    ///
    /// `follows` says whether a member has nearly the whole log, and `answers` whether the leader has heard from it
    /// lately.
    #[must_use]
    pub fn next_voters(
        &self,
        voting: &BTreeSet<NodeId>,
        follows: impl Fn(NodeId) -> bool,
        answers: impl Fn(NodeId) -> bool,
    ) -> Option<BTreeSet<NodeId>> {
        let majority = |of: &BTreeSet<NodeId>| 2 * of.iter().filter(|node| answers(**node)).count() > of.len();
        let voters = self.voters(voting, |node| follows(node) && answers(node), &answers);
        (voters != *voting && majority(voting) && majority(&voters)).then_some(voters)
    }

    /// The voters as they should be, given the present ones and the members that are ready to become one.
    ///
    /// - Two members vote both: the log is then on two disks. From three on the number is odd, because a fourth voter
    ///   does not let the log survive another lost node.
    /// - **Silence costs no vote.** A voter stays one until it leaves, is replaced or is declared dead: after a restart
    ///   of all nodes, a leader with fewer voters could lose the log with its own disk. Only if the number of voters
    ///   has to fall, because other members left, silent ones lose their vote first.
    /// - Voters are spread over zones. Where that is equal, present voters are preferred.
    /// - Members that should leave lose their vote.
    /// - While the cluster forms, the founder votes alone until all expected members have joined.
    #[must_use]
    pub fn voters(
        &self,
        voting: &BTreeSet<NodeId>,
        ready: impl Fn(NodeId) -> bool,
        answers: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        if self.forming().is_some_and(|(joined, expected)| joined < expected) {
            return voting.clone();
        }
        let may = |member: &Member| match member.standing {
            Standing::Up => true,
            Standing::Joining => self.ring.is_none(),
            Standing::Leaving | Standing::Dead => false,
        };
        let fit = |(node, member): &(&NodeId, &Member)| may(member) && (voting.contains(node) || ready(**node));
        let mut left: BTreeMap<NodeId, &str> =
            self.members.iter().filter(fit).map(|(n, m)| (*n, &m.zone[..])).collect();
        let wanted = match left.len().min(VOTERS_MAX) {
            few @ 0..=2 => few,
            odd if odd % 2 == 1 => odd,
            even => even - 1,
        };
        let stay: BTreeSet<NodeId> = left.keys().copied().filter(|node| voting.contains(node)).collect();
        let shrinks = stay.len() > wanted;
        let mut silent: BTreeSet<NodeId> = stay.iter().copied().filter(|node| !shrinks && !answers(*node)).collect();
        let mut voters = BTreeSet::new();
        let mut crowd: BTreeMap<&str, usize> = BTreeMap::new();
        while voters.len() < wanted {
            let key = |(node, zone): &(&NodeId, &&str)| {
                let crowd = if zone.is_empty() { 0 } else { crowd.get(**zone).copied().unwrap_or(0) };
                (shrinks && !answers(**node), crowd, !voting.contains(node), **node)
            };
            let next = silent.pop_first().or_else(|| left.iter().min_by_key(key).map(|(node, _)| *node));
            let Some((node, zone)) = next.and_then(|node| left.remove_entry(&node)) else { break };
            *crowd.entry(zone).or_default() += 1;
            voters.insert(node);
        }
        // Without any member that may vote the log would be lost: then the present voters go on.
        if voters.is_empty() { voting.clone() } else { voters }
    }
}
