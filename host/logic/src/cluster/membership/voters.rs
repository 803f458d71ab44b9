//! Selects the members that vote in the cluster's Raft group.
//!
//! The selection is a pure function of the state and of which members respond, so every leader aims for the same
//! voters.

use crate::cluster::{Member, MemberState, State};
use crate::model::id::{NodeId, RegionId};
use alloc::collections::{BTreeMap, BTreeSet};

/// Maximum number of voters. Five tolerate two failures; more would only slow down each entry.
pub const VOTERS_MAX: usize = 5;

impl State {
    /// Returns the next set of Raft voters, if the voters should change and the change can be committed.
    ///
    /// A voter change (joint consensus) needs a majority of both the present and the next voters. An unfinished change
    /// blocks all other voter changes. So the leader begins a change only while both majorities respond.
    ///
    /// The callback `follows` returns whether a member has replicated nearly the whole epoch log. The callback
    /// `answers` returns whether a member has responded to the leader recently.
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

    /// Chooses the desired Raft voters among the present voters and the members that are `ready` to vote.
    ///
    /// - With two members, both vote, so that the log is on two disks. With more, the number of voters is odd: four
    ///   voters tolerate no more failures than three.
    /// - **An unresponsive voter keeps its vote** until it leaves, is replaced or is declared dead. Otherwise, the
    ///   first leader after a full outage could remove the voters that are still down, and be left with the only copy
    ///   of the log.
    /// - If other members left and fewer voters are needed, unresponsive voters are removed first.
    /// - Voters are spread over regions, and then over zones. On a tie, present voters are preferred.
    /// - Leaving members lose their vote.
    /// - While the cluster forms, the bootstrap node is the only voter until all expected members have joined.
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
        let may = |member: &Member| match member.state {
            MemberState::Up => true,
            MemberState::Joining => self.ring.is_none(),
            MemberState::Leaving | MemberState::Dead => false,
        };
        let fit = |(node, member): &(&NodeId, &Member)| may(member) && (voting.contains(node) || ready(**node));
        let mut left: BTreeMap<NodeId, &str> =
            self.members.iter().filter(fit).map(|(n, m)| (*n, &m.zone[..])).collect();
        let wanted = match left.len().min(self.voters_max(left.keys().copied())) {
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
                let region = self.regions.of(**node);
                let neighbors = voters.iter().filter(|voter| self.regions.of(**voter) == region).count();
                (shrinks && !answers(**node), neighbors, crowd, !voting.contains(node), **node)
            };
            let next = silent.pop_first().or_else(|| left.iter().min_by_key(key).map(|(node, _)| *node));
            let Some((node, zone)) = next.and_then(|node| left.remove_entry(&node)) else { break };
            *crowd.entry(zone).or_default() += 1;
            voters.insert(node);
        }
        // If no member is eligible, keep the present voters. A Raft group without voters would lose its log.
        if voters.is_empty() { voting.clone() } else { voters }
    }

    /// Three voters in three regions are better than five of which one region has three.
    fn voters_max(&self, eligible: impl Iterator<Item = NodeId>) -> usize {
        let counts = self.count_by_region(eligible);
        let spread: usize = counts.values().map(|count| (*count).min(VOTERS_MAX / 2)).sum();
        if counts.len() >= 3 && spread < VOTERS_MAX { 3 } else { VOTERS_MAX }
    }

    /// The region without which `voters` have no majority, if the cluster has several regions.
    #[must_use]
    pub fn region_with_majority(&self, voters: &BTreeSet<NodeId>) -> Option<RegionId> {
        if self.regions.list.len() <= 1 {
            return None;
        }
        let counts = self.count_by_region(voters.iter().copied()).into_iter();
        let mut needed = counts.filter(|(region, count)| *region != RegionId::NONE && 2 * count >= voters.len());
        needed.next().map(|(region, _)| region)
    }

    fn count_by_region(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<RegionId, usize> {
        let mut counts = BTreeMap::new();
        nodes.for_each(|node| *counts.entry(self.regions.of(node)).or_default() += 1);
        counts
    }
}
