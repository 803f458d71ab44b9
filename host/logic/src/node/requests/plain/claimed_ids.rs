//! The owner's part of a claim: grants each request id to one attempt, and remembers that in memory.

use crate::cluster::State;
use crate::coordinator::fence::PROMPT_MS;
use crate::coordinator::retry::{RequestId, made_ms};
use crate::model::id::{Incarnation, KeyspaceId, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::model::trail::CLIENT_CLOCK_ERROR_MS;
use crate::node::{Node, Step};
use crate::protocol::message::{ClaimAnswer, Tag};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;

/// No attempt can claim an id for longer than this: the client's clock may be wrong in both directions.
const CLAIMABLE_US: MonoUs = 3 * CLIENT_CLOCK_ERROR_MS * 1_000;

/// An attempt: its coordinator, and its tag there.
type Claimant = (NodeId, Tag);
type Place = (KeyspaceId, PartitionId);

/// Whether an attempt is the first to claim its id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Claim {
    First,
    /// Another attempt has claimed the id at this time.
    Taken(MonoUs),
    /// Another attempt may have claimed the id up to this time, and the table has forgotten it.
    Unknown(MonoUs),
}

/// The request ids that this owner has granted. A full table forgets the oldest.
#[derive(Debug)]
pub(crate) struct ClaimedIds {
    max: usize,
    /// The first claimant of each id, and when it has asked.
    first: BTreeMap<RequestId, (Claimant, MonoUs)>,
    /// Each id with its time, or zero if it has none.
    order: VecDeque<(RequestId, u64)>,
    /// The latest time of a forgotten id, and the latest time at which such an id was granted.
    forgotten: (u64, MonoUs),
    /// The cluster states whose ring has changed recently, each with the time of that change.
    former: VecDeque<(Arc<State>, MonoUs)>,
}

impl ClaimedIds {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, first: BTreeMap::new(), order: VecDeque::new(), forgotten: (0, 0), former: VecDeque::new() }
    }

    /// Records that the ring of `state` has just ended.
    pub(crate) fn note_former_ring(&mut self, state: &Arc<State>, now: MonoUs) {
        self.former.retain(|(_, ended)| ended + CLAIMABLE_US > now);
        self.former.push_back((Arc::clone(state), now));
    }

    /// Records a claim.
    fn claim(&mut self, claimant: Claimant, id: RequestId, made_ms: u64, now: MonoUs) -> Claim {
        let (forgotten_ms, forgotten_at) = self.forgotten;
        let unrivaled = if (1..=forgotten_ms).contains(&made_ms) { Claim::Unknown(forgotten_at) } else { Claim::First };
        if let Some((first, at)) = self.first.get(&id) {
            return if *first == claimant { unrivaled } else { Claim::Taken(*at) };
        }
        self.first.insert(id, (claimant, now));
        self.order.push_back((id, made_ms));
        if self.order.len() > self.max
            && let Some((oldest, oldest_ms)) = self.order.pop_front()
            && let Some((_, at)) = self.first.remove(&oldest)
        {
            self.forgotten = (forgotten_ms.max(oldest_ms), at);
        }
        unrivaled
    }
}

impl Node {
    /// Serves the claim of a request id.
    pub(crate) fn answer_claim(
        &mut self,
        step: &Step<'_>,
        claimant: Claimant,
        id: RequestId,
        is_timed: bool,
        place: Place,
    ) -> ClaimAnswer {
        let now = step.now.mono_us;
        let made_ms = if is_timed { made_ms(id) } else { None };
        let (taken_at, has_rival) = match self.claimed_ids.claim(claimant, id, made_ms.unwrap_or(0), now) {
            Claim::First => (None, false),
            Claim::Taken(at) => (Some(at), true),
            Claim::Unknown(at) => (Some(at), false),
        };
        // No coordinator claims an id long before its time.
        let early_ms = PROMPT_MS + self.view.limits.clock_offset_max_ms;
        let now_ms = self.view.cluster_time(step.now).unix_ms();
        let may_precede = |since: &MonoUs| {
            made_ms.is_some_and(|made_ms| now_ms.saturating_sub((now - since) / 1_000) + early_ms >= made_ms)
        };
        let taken_at = taken_at.max(self.has_granted_since(place, now).filter(may_precede));
        ClaimAnswer { taken_ms: taken_at.map(|at| (now - at) / 1_000), has_rival }
    }

    /// Since when this process gets the claims for a partition. `None` if no other one has got them recently.
    fn has_granted_since(&self, (keyspace, partition): Place, now: MonoUs) -> Option<MonoUs> {
        let is_other_owner = |state: &State| {
            state.ring.is_some()
                && state.keyspaces.contains_key(&keyspace)
                && partition.0 >> state.partition_bits == 0
                && !state.owners_of(partition, keyspace).read.contains(&self.view.me)
        };
        if is_other_owner(&self.view.state) {
            return Some(now);
        }
        let gained = self.claimed_ids.former.iter().filter(|(state, _)| is_other_owner(state)).map(|(_, ended)| *ended);
        let restarted = (self.view.incarnation != Incarnation(1)).then(|| self.view.started_us.unwrap_or(now));
        gained.max().max(restarted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Claimant = (NodeId(1), Tag(1));
    const SECOND: Claimant = (NodeId(2), Tag(1));

    #[test]
    fn an_id_is_granted_to_its_first_claimant_only() {
        let mut ids = ClaimedIds::new(8);
        let answers = [(FIRST, 10), (SECOND, 20), (FIRST, 30)].map(|(by, now)| ids.claim(by, 7, 500, now));
        assert_eq!(answers, [Claim::First, Claim::Taken(10), Claim::First]);
    }

    #[test]
    fn a_full_table_grants_only_ids_that_are_younger_than_those_it_has_forgotten() {
        let mut ids = ClaimedIds::new(1);
        assert_eq!([ids.claim(FIRST, 1, 500, 10), ids.claim(FIRST, 2, 600, 20)], [Claim::First; 2]);
        assert_eq!(ids.claim(SECOND, 1, 500, 30), Claim::Unknown(10));
        assert_eq!(ids.claim(SECOND, 3, 700, 40), Claim::First);
    }
}
