//! Faults of regions: cuts between them, the loss of one, and operators who add and remove them.

use crate::mocks::log::{KEYSPACE, NEIGHBOUR, add_to_region, region_name};
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::world::World;
use mks_logic::cluster::{Copies, Entry, MemberState, RegionChange, State};
use mks_logic::index::digest::{Age, Range};
use mks_logic::model::id::{Epoch, NodeId, RegionId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::exchange::{SyncAnswer, SyncAsk};
use mks_logic::protocol::message::Message;
use mks_logic::protocol::reach::Reach;
use std::sync::Arc;

/// What else happens while a region is cut off.
#[derive(Clone, Copy, Default)]
pub(crate) struct RegionCut {
    /// The streams hold their frames instead of breaking.
    pub(crate) keeps_streams: bool,
    pub(crate) lacks_leader: bool,
    pub(crate) restarts_node: bool,
    pub(crate) restarts_all: bool,
}

impl RegionCut {
    pub(super) const fn drawn(number: u64) -> Self {
        Self {
            keeps_streams: number & 1 == 1,
            lacks_leader: number >> 8 & 3 != 0,
            restarts_node: number >> 10 & 3 == 0,
            restarts_all: number >> 10 & 7 == 1,
        }
    }
}

impl World {
    /// Cuts the region of `node` off from all others.
    pub(crate) fn cut_region(&mut self, node: NodeId, lasts: u64, cut: RegionCut) {
        let inside: Vec<NodeId> = self.sim.plan.machines_in(self.sim.plan.region_of(node)).collect();
        for (from, to) in self.net.pairs() {
            if inside.contains(&from) != inside.contains(&to) {
                self.cut(from, to, lasts, cut.keeps_streams.into());
            }
        }
        if cut.lacks_leader {
            // Members without a leader catch up with each other.
            let upto = inside.iter().map(|id| self.sim.machine(*id).applied).max().unwrap_or(0);
            let until = self.sim.now_us + lasts;
            for id in inside.iter().copied() {
                if self.machine(id).log_lag_until <= self.sim.now_us {
                    self.deliver(id, upto);
                }
                self.machine(id).log_lag_until = until.max(self.machine(id).log_lag_until);
            }
        }
        for id in inside.into_iter().filter(|id| cut.restarts_all || cut.restarts_node && *id == node) {
            self.crash(id, false, 50 * MS);
        }
    }

    /// Takes the next step to add the late region. Once that exists, widens the keyspace or removes a region.
    pub(super) fn change_regions(&mut self, number: u64) {
        let state = Arc::clone(&self.sim.log.state);
        let late = self.sim.plan.regions.as_ref().and_then(|regions| regions.late);
        let machines: Vec<NodeId> = late.iter().flat_map(|late| self.sim.plan.machines_in(*late)).collect();
        let is_joining = |node: &NodeId| state.members.get(node).is_some_and(|one| one.state == MemberState::Joining);
        let is_off = |node: &NodeId| self.sim.is_unused(*node);
        if let Some(late) = late
            && machines.iter().all(is_joining)
        {
            self.propose(add_to_region(late, machines, false, None));
        } else if machines.iter().any(is_off) {
            for node in Vec::from_iter(machines.into_iter().filter(is_off)) {
                self.machine(node).gone = false;
                self.start(node);
            }
        } else if state.copies_wanted(KEYSPACE).is_some_and(|wanted| wanted.n < state.regions.width()) {
            self.set_regions_of_keyspaces(state.regions.width());
        } else if number >> 8 & 3 == 0 {
            let name = state.regions.list[(number >> 16) as usize % state.regions.list.len()].name.clone();
            self.propose(Entry::Region { change: RegionChange::Remove { name, dead: false }, seen: None });
        }
    }

    fn set_regions_of_keyspaces(&mut self, n: u8) {
        let state = Arc::clone(&self.sim.log.state);
        for mut keyspace in [KEYSPACE, NEIGHBOUR].iter().filter_map(|id| state.keyspaces.get(id)).cloned() {
            let keeps_quorums = keyspace.n >= state.regions.copies && !keyspace.is_linearizable();
            let majority = state.majority(n, keyspace.is_linearizable());
            Copies { n: keyspace.n, r: keyspace.r, w: keyspace.w } =
                if keeps_quorums { Copies { n, ..keyspace.copies() } } else { majority };
            self.propose(Entry::AlterKeyspace { keyspace });
        }
    }

    /// Destroys all machines of a region, if the keyspaces are in others too. An operator then declares it dead.
    pub(super) fn lose_region(&mut self, node: NodeId) {
        let state = Arc::clone(&self.sim.log.state);
        let region = self.sim.plan.region_of(node);
        let change = RegionChange::Remove { name: region_name(region), dead: true };
        let entry = Entry::Region { change, seen: None };
        let is_everywhere = |id| state.keyspaces.get(id).is_none_or(|one| one.n == state.regions.width());
        let is_at_rest = state.change.is_none() && !state.has_due() && state.wanted.is_empty();
        let is_spare = is_at_rest && [KEYSPACE, NEIGHBOUR].iter().all(is_everywhere);
        let has_leader = self.sim.log.stalled_until <= self.sim.now_us;
        if self.sim.node_lost || !is_spare || !has_leader || State::clone(&state).apply(&entry).is_err() {
            return;
        }
        let survivors = state.regions.list.iter().filter(|one| one.keeps_data() && one.id != region);
        self.sim.survivors = Some(survivors.map(|one| one.id).collect());
        self.sim.node_lost = true;
        for id in Vec::from_iter(state.regions.members_of(region)) {
            self.retire(id);
        }
        self.append(entry);
    }

    /// The entry that accepts a joining member into the region in which it stands.
    pub(super) fn accept_into_region(&self, node: NodeId) -> Option<Entry> {
        let region = self.sim.log.state.regions.get(self.sim.plan.region_of(node))?;
        Some(add_to_region(region.id, [node], false, None))
    }

    /// Injects the bugs of regions into a message. Returns the answer that replaces its handling, if any.
    pub(crate) fn mutate_across_regions(&self, from: NodeId, to: NodeId, message: &mut Message) -> Option<Message> {
        let (source, target) = (self.sim.plan.region_of(from), self.sim.plan.region_of(to));
        if let (Some(Mutation::WriteWaitsForRegions), Message::Forward { request, .. }) =
            (self.sim.plan.mutation, &mut *message)
        {
            request.reach = if request.operation.reads() { request.reach } else { Reach::All };
        }
        if source == target {
            return None;
        }
        let mutation = self.sim.plan.mutation?;
        let is_full = |range: &Range| range.age == Age::Any && range.closed == Epoch(0);
        let is_skipped = |range: &Range| match mutation {
            Mutation::RegionGainsUnfetched => is_full(range) && source > target,
            Mutation::RegionLeavesUnfetched => is_full(range) && source < target,
            Mutation::PackOneRegion => is_full(range),
            Mutation::FarHintDropped => range.age != Age::Any,
            _ => false,
        };
        match message {
            Message::Forward { request, .. } if mutation == Mutation::HomeNotForwarded => {
                request.reach = Reach::Named(target);
                None
            }
            Message::Sync { tag, ask: SyncAsk::Root { range, .. }, .. } if is_skipped(range) => {
                Some(Message::Synced { tag: *tag, answer: SyncAnswer::Same, promised: Hlc::ZERO })
            }
            _ => None,
        }
    }

    /// Injects the bug [`Mutation::RegionUnawaited`]: with a node of the first region, all others confirm a cutover.
    pub(crate) fn forge_confirmations(&mut self, entry: &Entry) {
        let (Entry::Seen { change, node }, Some(Mutation::RegionUnawaited)) = (entry, self.sim.plan.mutation) else {
            return;
        };
        if self.sim.plan.region_of(*node) == RegionId(1) {
            for node in Vec::from_iter(self.sim.plan.machines_in(RegionId(2))) {
                self.append(Entry::Seen { change: *change, node });
            }
        }
    }

    /// The reach that a node gives a request, with the bugs of regions.
    pub(crate) fn mutated_reach(&self, node: NodeId, reach: Reach, is_read: bool) -> Reach {
        let own = self.sim.plan.region_of(node);
        match (self.sim.plan.mutation, reach) {
            (Some(Mutation::WriteToOneRegion), Reach::All) if !is_read => Reach::Own,
            (Some(Mutation::ReadOfOneRegion), Reach::All) if is_read => Reach::Own,
            (Some(Mutation::ReadFallsBack), _) if is_read && reach != Reach::All => Reach::Named(RegionId(1)),
            (Some(Mutation::RetryAsksOneRegion), Reach::Own) => Reach::Named(own),
            _ => reach,
        }
    }
}
