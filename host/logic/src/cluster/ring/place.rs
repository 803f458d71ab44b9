//! Chooses the owners of each partition: greedily from scratch, or by rebalancing a previous ring.

use super::share::{Layout, ZoneLimits, scatter, urgency};
use super::{Ring, order};
use crate::model::id::{NodeId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// Marks a position in a partition's owner list (a slot) that has no owner yet.
pub(super) const OPEN: u32 = u32::MAX;

/// Maximum number of times that one rebalancing checks whether a node can take a partition. This keeps rebalancing to a
/// few seconds. At the limit, the ring is computed from scratch instead, which is valid but moves more data.
const PATH_CHECKS_MAX: u64 = 400_000_000;

/// The former owners of each partition that may still have its data.
type FormerOwners = BTreeMap<PartitionId, BTreeSet<NodeId>>;

/// Returns the owners of all partitions, as `partitions * width` node indices.
pub(super) fn place(layout: &Layout, previous: Option<&Ring>, leftovers: &FormerOwners) -> Vec<u32> {
    previous.and_then(|previous| rebalance(layout, previous, leftovers)).unwrap_or_else(|| assign_from_scratch(layout))
}

/// Assigns all partitions from scratch, greedily and one partition at a time.
///
/// A zone or node is chosen first if it needs every remaining partition to reach its quota. So every quota is met at
/// the end, without backtracking.
fn assign_from_scratch(layout: &Layout) -> Vec<u32> {
    let spread = layout.spread(layout.width);
    let quotas = layout.quotas(layout.width, &vec![0; layout.nodes.len()], None);
    let mut left = quotas.clone();
    let mut extras: Vec<u64> = layout
        .zones
        .iter()
        .zip(&spread.low)
        .map(|(zone, &low)| {
            let total: u64 = zone.iter().map(|&node| quotas[node as usize]).sum();
            total.saturating_sub(u64::from(low) * layout.partitions as u64)
        })
        .collect();
    let extras_at_first = extras.clone();
    let mut table = Vec::with_capacity(layout.partitions * layout.width);
    let mut zones: Vec<(Reverse<u64>, usize)> = Vec::new();
    let mut nodes: Vec<(Reverse<u64>, u32)> = Vec::new();
    for p in 0..layout.partitions {
        let rest = (layout.partitions - p) as u64;
        zones.clear();
        zones.extend(extras.iter().enumerate().filter(|&(_, &extra)| extra > 0).map(|(zone, &extra)| {
            let noise = scatter(p, !(zone as u64));
            let key = if extra >= rest { u64::MAX } else { urgency(extra, extras_at_first[zone], noise) };
            (Reverse(key), zone)
        }));
        sort_smallest(&mut zones, spread.extra);
        let chosen = &zones[..spread.extra.min(zones.len())];
        for (zone, members) in layout.zones.iter().enumerate() {
            let extra = chosen.iter().any(|&(_, chosen)| chosen == zone);
            let count = usize::from(spread.low[zone]) + usize::from(extra);
            if count == 0 {
                continue;
            }
            let visits = if spread.low[zone] > 0 { rest } else { extras[zone] };
            nodes.clear();
            nodes.extend(members.iter().filter(|&&node| left[node as usize] > 0).map(|&node| {
                let have = left[node as usize];
                let noise = scatter(p, u64::from(node));
                let key = if have >= visits { u64::MAX } else { urgency(have, quotas[node as usize], noise) };
                (Reverse(key), node)
            }));
            sort_smallest(&mut nodes, count);
            for &(_, node) in nodes.iter().take(count) {
                left[node as usize] -= 1;
                table.push(node);
            }
        }
        for &(_, zone) in chosen {
            extras[zone] -= 1;
        }
        let row = p * layout.width;
        table.resize(row + layout.width, OPEN);
        order::by_rank(layout, &mut table[row..], |node| scatter(p, u64::from(node) | 1 << 40));
    }
    table
}

/// Moves the `count` smallest items to the front, in ascending order.
fn sort_smallest<T: Ord>(items: &mut [T], count: usize) {
    if count > 0 && count < items.len() {
        items.select_nth_unstable(count - 1);
    }
    let count = count.min(items.len());
    items[..count].sort_unstable();
}

/// Rebalances the previous ring with as few moves as possible. Returns `None` if no fair assignment was found.
fn rebalance(layout: &Layout, previous: &Ring, leftovers: &FormerOwners) -> Option<Vec<u32>> {
    let mut state = Rebalance::new(layout, previous, leftovers);
    state.fill_open();
    for by_column in [true, false] {
        state.move_surplus(by_column);
    }
    state.augment_all().then(|| {
        for row in state.table.chunks_mut(layout.width) {
            let spread = layout.is_spread(row, &state.spread);
            if !spread {
                let before: Vec<u32> = row.to_vec();
                let at = |node| before.iter().position(|&n| n == node).unwrap_or(0) as u64;
                order::by_rank(layout, row, at);
            }
        }
        state.table
    })
}

/// The working state while a ring is rebalanced. Partitions may still lack owners, and nodes may own more or fewer
/// partitions than their quota.
struct Rebalance<'a> {
    layout: &'a Layout,
    spread: ZoneLimits,
    /// The owner lists of all partitions, concatenated. Each element is a node index, or [`OPEN`] if unassigned.
    table: Vec<u32>,
    /// The owner lists of the previous ring. These owners have the data now.
    before: Vec<u32>,
    /// Former owners that may still have a partition's data, as (partition, node).
    leftovers: BTreeSet<(usize, u32)>,
    /// The partition copies that each node owns. A copy is an index into `table`, which concatenates the owner lists of
    /// all partitions.
    held: Vec<Vec<u32>>,
    /// The number of partitions that each node should own.
    quotas: Vec<u64>,
    /// Counts in how many partitions each node is the first owner, the second owner, and so on. Indexed by `node *
    /// width + position`.
    column: Vec<u64>,
    column_quotas: Vec<u64>,
    /// Nodes that own fewer partitions than they should.
    under: Vec<u32>,
    checks: u64,
}

impl<'a> Rebalance<'a> {
    fn new(layout: &'a Layout, previous: &Ring, leftovers: &FormerOwners) -> Self {
        let width = layout.width;
        let index: BTreeMap<NodeId, u32> = layout.nodes.iter().zip(0..).map(|(&node, i)| (node, i)).collect();
        let mut table = vec![OPEN; layout.partitions * width];
        for (p, row) in table.chunks_mut(width).enumerate() {
            let owners = previous.owners(PartitionId(p as u16), u8::MAX);
            for (slot, owner) in row.iter_mut().zip(owners) {
                *slot = index.get(owner).copied().unwrap_or(OPEN);
            }
        }
        let before = table.clone();
        let left = leftovers.iter().flat_map(|(partition, nodes)| nodes.iter().map(|node| (partition.0.into(), node)));
        let left = left.filter_map(|(partition, node)| Some((partition, *index.get(node)?)));
        let is_owner = |(partition, node): &(usize, u32)| before[partition * width..][..width].contains(node);
        let leftovers = left.filter(|one| !is_owner(one)).collect();
        let spread = layout.spread(width);
        open_crowded_slots(layout, &spread, &mut table);
        let mut held = vec![Vec::new(); layout.nodes.len()];
        let mut column = vec![0; layout.nodes.len() * width];
        for (slot, &node) in table.iter().enumerate().filter(|&(_, &node)| node != OPEN) {
            held[node as usize].push(slot as u32);
            column[node as usize * width + slot % width] += 1;
        }
        let kept: Vec<u64> = held.iter().map(|slots| slots.len() as u64).collect();
        let quotas = layout.quotas(width, &kept, None);
        let column_quotas = order::column_quotas(layout, &quotas, &column);
        let under = (0u32..).zip(&kept).filter(|&(n, &kept)| kept < quotas[n as usize]).map(|(n, _)| n).collect();
        Self { layout, spread, table, before, leftovers, held, quotas, column, column_quotas, under, checks: 0 }
    }

    fn load(&self, node: u32) -> u64 {
        self.held[node as usize].len() as u64
    }

    fn quota(&self, node: u32) -> u64 {
        self.quotas[node as usize]
    }

    /// Moves the partition copy `slot` from its current owner to `node`.
    fn reassign(&mut self, slot: u32, node: u32) {
        let position = slot as usize % self.layout.width;
        let from = core::mem::replace(&mut self.table[slot as usize], node);
        if from != OPEN {
            self.held[from as usize].retain(|&held| held != slot);
            self.column[from as usize * self.layout.width + position] -= 1;
            if self.load(from) < self.quota(from) && !self.under.contains(&from) {
                self.under.push(from);
            }
        }
        self.held[node as usize].push(slot);
        self.column[node as usize * self.layout.width + position] += 1;
        if self.load(node) >= self.quota(node) {
            self.under.retain(|&under| under != node);
        }
    }

    /// Whether `node` may become the owner of the partition copy `slot`. The node must not own another copy of that
    /// partition, and the partition's owners must stay spread over zones.
    fn may_take(&self, slot: u32, node: u32) -> bool {
        let start = slot as usize / self.layout.width * self.layout.width;
        let row = &self.table[start..start + self.layout.width];
        let others = || row.iter().zip(start as u32..).filter(|&(_, at)| at != slot).map(|(&other, _)| other);
        if others().any(|other| other == node) {
            return false;
        }
        let count = |zone: usize| others().filter(|&other| other != OPEN && self.layout.zone(other) == zone).count();
        let zone = self.layout.zone(node);
        let mine = count(zone);
        if mine < usize::from(self.spread.low[zone]) {
            return true;
        }
        if mine >= usize::from(self.spread.high[zone]) {
            return false;
        }
        if self.layout.zones.len() >= self.layout.width {
            return true;
        }
        let open = 1 + others().filter(|&other| other == OPEN).count();
        let needed: usize =
            self.spread.low.iter().enumerate().map(|(zone, &low)| usize::from(low).saturating_sub(count(zone))).sum();
        open > needed
    }

    /// Whether a partition's owner list still alternates between zones after setting `table[slot]` to `node`. A
    /// keyspace uses only the first N owners, so every prefix must be spread over zones.
    fn is_in_order(&self, slot: u32, node: u32) -> bool {
        let start = slot as usize / self.layout.width * self.layout.width;
        let mut row = self.table[start..start + self.layout.width].to_vec();
        row[slot as usize - start] = node;
        row.retain(|&node| node != OPEN);
        (0..row.len()).is_sorted_by_key(|i| self.layout.rank(&row, i))
    }

    /// Picks a node to fill the entry `slot` of a partition's owner list. Only nodes below their quota qualify. A node
    /// that already has the data is preferred. Otherwise the node that is furthest below its quota, in percent, wins.
    fn pick_new_owner(&mut self, slot: u32, by_column: bool) -> Option<u32> {
        let width = self.layout.width;
        let p = slot as usize / width;
        let position = slot as usize % width;
        self.checks += self.under.len() as u64;
        let wants = |node: &u32| {
            let i = *node as usize * width + position;
            !by_column || (self.column[i] < self.column_quotas[i] && self.is_in_order(slot, *node))
        };
        let key = |node: &u32| {
            let missing = self.quota(*node) - self.load(*node);
            let urgency = urgency(missing, self.quota(*node), scatter(p, u64::from(*node)));
            (self.has_data(slot, *node), urgency, Reverse(*node))
        };
        self.under.iter().copied().filter(wants).filter(|&node| self.may_take(slot, node)).max_by_key(key)
    }

    /// Assigns an underloaded node to each vacancy in the owner lists. It first tries to balance positions too: a
    /// vacancy for a second owner goes to a node that is too rarely second.
    fn fill_open(&mut self) {
        let mut open: Vec<u32> = (0u32..).zip(&self.table).filter(|&(_, &n)| n == OPEN).map(|(slot, _)| slot).collect();
        open.sort_by_key(|&slot| scatter(slot as usize, 0));
        for by_column in [true, false] {
            open.retain(|&slot| match self.pick_new_owner(slot, by_column) {
                Some(node) => {
                    self.reassign(slot, node);
                    false
                }
                None => true,
            });
        }
    }

    /// Moves partition copies from nodes that own too many to nodes that own too few.
    fn move_surplus(&mut self, by_column: bool) {
        let width = self.layout.width;
        for node in 0..self.layout.nodes.len() as u32 {
            if self.load(node) <= self.quota(node) || self.under.is_empty() {
                continue;
            }
            let mut slots = self.held[node as usize].clone();
            // An underloaded node may still store data of partitions that it once owned. Move those partitions first,
            // because returning them to that node may need no data transfer.
            let is_new = |slot: u32| {
                let partition = slot as usize / width;
                !self.under.iter().any(|&under| self.leftovers.contains(&(partition, under)))
            };
            slots.sort_by_cached_key(|&slot| (is_new(slot), scatter(slot as usize, u64::from(node))));
            for slot in slots {
                if self.load(node) <= self.quota(node) {
                    break;
                }
                let i = node as usize * width + slot as usize % width;
                if by_column && self.column[i] <= self.column_quotas[i] {
                    continue;
                }
                if let Some(taker) = self.pick_new_owner(slot, by_column) {
                    self.reassign(slot, taker);
                }
            }
        }
    }

    /// Completes the rebalancing with chains of partition moves (augmenting paths). Returns true on success: each
    /// partition has all its owners, and each node meets its quota.
    fn augment_all(&mut self) -> bool {
        let mut open: Vec<u32> = (0u32..).zip(&self.table).filter(|&(_, &n)| n == OPEN).map(|(slot, _)| slot).collect();
        loop {
            open.retain(|&slot| self.table[slot as usize] == OPEN);
            let nodes = 0..self.layout.nodes.len() as u32;
            let over: Vec<u32> = nodes.filter(|&node| self.load(node) > self.quota(node)).collect();
            if open.is_empty() && over.is_empty() {
                return self.under.is_empty();
            }
            let Some(path) = self.augment(&open, &over) else { return false };
            self.repeat_chain(&path, &open);
        }
    }

    /// Finds and applies the cheapest chain of partition moves that ends at an underloaded node (an augmenting path).
    /// For example, overloaded A passes a partition to B, and B passes another to underloaded C. A chain may also start
    /// at a vacancy in an owner list.
    ///
    /// A move costs 1 if it adds a data transfer and 0 otherwise, so this is a 0-1 breadth-first search. Returns `None`
    /// if it finds no chain within its work limit.
    fn augment(&mut self, open: &[u32], over: &[u32]) -> Option<Vec<ChainStep>> {
        let mut search = ChainSearch::new(self.layout.nodes.len());
        over.iter().for_each(|&node| search.push(node, 0, None));
        open.iter().for_each(|&slot| self.reach(slot, 0, &mut search));
        while let Some(node) = search.next() {
            let cost = search.cost[node as usize];
            if search.found.is_some_and(|found| search.cost[found as usize] <= cost) {
                break;
            }
            for i in 0..self.held[node as usize].len() {
                let slot = self.held[node as usize][i];
                if self.checks > PATH_CHECKS_MAX {
                    return None;
                }
                if !self.on_path(node, slot, &search) {
                    self.reach(slot, cost, &mut search);
                }
            }
        }
        let mut node = search.found?;
        let mut steps = Vec::new();
        while let Some(slot) = (node != OPEN).then(|| search.taken[node as usize]).flatten() {
            let from = self.table[slot as usize];
            steps.push((slot, ChainStep { from, to: node, costs: self.adds_transfer(slot, node) }));
            node = from;
        }
        for (slot, step) in &steps {
            self.reassign(*slot, step.to);
        }
        Some(steps.into_iter().map(|(_, step)| step).collect())
    }

    /// Moves more partitions along the chain of nodes `path`, because a new search for each partition would be too
    /// slow. These moves make no other chain cheaper, so `path` remains the best.
    fn repeat_chain(&mut self, path: &[ChainStep], open: &[u32]) {
        let slots_of = |from: u32| if from == OPEN { open.to_vec() } else { self.held[from as usize].clone() };
        let mut slots: Vec<_> = path.iter().map(|step| slots_of(step.from).into_iter()).collect();
        let (Some(last), Some(first)) = (path.first(), path.last()) else { return };
        while self.load(last.to) < self.quota(last.to)
            && (first.from == OPEN || self.load(first.from) > self.quota(first.from))
        {
            let mut taken: Vec<(u32, u32)> = Vec::new();
            for (step, slots) in path.iter().zip(&mut slots) {
                let partition = |slot: u32| slot as usize / self.layout.width;
                let fits = |&slot: &u32| {
                    self.table[slot as usize] == step.from
                        && taken.iter().all(|&(other, _)| partition(other) != partition(slot))
                        && self.adds_transfer(slot, step.to) == step.costs
                        && self.may_take(slot, step.to)
                };
                let Some(slot) = slots.find(fits) else { return };
                taken.push((slot, step.to));
            }
            for (slot, node) in taken {
                self.reassign(slot, node);
            }
        }
    }

    /// Whether assigning the replica `slot` to `node` increases the number of data transfers. It doesn't if `node`
    /// already has the data, or if the currently assigned node would need a transfer too.
    fn adds_transfer(&self, slot: u32, node: u32) -> bool {
        let giver = self.table[slot as usize];
        (giver == OPEN || self.has_data(slot, giver)) && !self.has_data(slot, node)
    }

    /// One step of the search: tries each node as the new owner of the replica `slot`, and queues those that are now
    /// reached at a lower cost.
    fn reach(&mut self, slot: u32, cost: u32, search: &mut ChainSearch) {
        self.checks += search.cost.len() as u64;
        for node in 0..search.cost.len() as u32 {
            let cost = cost + u32::from(self.adds_transfer(slot, node));
            if cost < search.cost[node as usize] && self.may_take(slot, node) {
                search.push(node, cost, Some(slot));
                let found = search.found.map_or(u32::MAX, |found| search.cost[found as usize]);
                if self.load(node) < self.quota(node) && cost < found {
                    search.found = Some(node);
                }
            }
        }
    }

    /// Whether `node` already stores a partition's data, as a current or former owner. `slot` identifies the partition
    /// and one of its replicas: it is `partition * width + position`.
    fn has_data(&self, slot: u32, node: u32) -> bool {
        let partition = slot as usize / self.layout.width;
        let start = partition * self.layout.width;
        self.before[start..start + self.layout.width].contains(&node) || self.leftovers.contains(&(partition, node))
    }

    /// Whether the chain of moves to `node` already includes the partition of `slot`. A chain may move each partition
    /// only once.
    fn on_path(&self, mut node: u32, slot: u32, search: &ChainSearch) -> bool {
        let partition = slot as usize / self.layout.width;
        while let Some(slot) = (node != OPEN).then(|| search.taken[node as usize]).flatten() {
            if slot as usize / self.layout.width == partition {
                return true;
            }
            node = self.table[slot as usize];
        }
        false
    }
}

/// A 0-1 breadth-first search for the cheapest chain of partition moves that ends at an underloaded node.
struct ChainSearch {
    /// For each node, the cost of the cheapest known chain of partition moves to that node, in data transfers.
    cost: Vec<u32>,
    /// Back pointers: for each node, the replica that it receives in its cheapest known chain of moves, as an index
    /// into the table of owners.
    taken: Vec<Option<u32>>,
    queue: VecDeque<(u32, u32)>,
    done: Vec<bool>,
    /// The underloaded node found so far that can gain a partition with the fewest data transfers.
    found: Option<u32>,
}

impl ChainSearch {
    fn new(nodes: usize) -> Self {
        Self {
            cost: vec![u32::MAX; nodes],
            taken: vec![None; nodes],
            queue: VecDeque::new(),
            done: vec![false; nodes],
            found: None,
        }
    }

    fn push(&mut self, node: u32, cost: u32, taken: Option<u32>) {
        self.cost[node as usize] = cost;
        self.taken[node as usize] = taken;
        if self.queue.front().is_none_or(|&(first, _)| cost <= first) {
            self.queue.push_front((cost, node));
        } else {
            self.queue.push_back((cost, node));
        }
    }

    /// Returns the next cluster node to visit in the search for a chain of partition moves: the unvisited node whose
    /// chain needs the fewest data transfers.
    fn next(&mut self) -> Option<u32> {
        while let Some((_, node)) = self.queue.pop_front() {
            if !core::mem::replace(&mut self.done[node as usize], true) {
                return Some(node);
            }
        }
        None
    }
}

/// One step in a chain of partition moves: the node `to` takes a partition from the node `from`. `from` is [`OPEN`] if
/// the partition lacked an owner. `costs` is true if the step needs an additional data transfer.
struct ChainStep {
    from: u32,
    to: u32,
    costs: bool,
}

/// Removes owners from a partition if too many of them are in one zone. This can happen after the zones or the number
/// of owners per partition have changed.
fn open_crowded_slots(layout: &Layout, spread: &ZoneLimits, table: &mut [u32]) {
    for row in table.chunks_mut(layout.width) {
        loop {
            let count = |zone: usize| row.iter().filter(|&&n| n != OPEN && layout.zone(n) == zone).count();
            let beyond = |zone: usize, bound: &[u8]| count(zone) > usize::from(bound[zone]);
            let extras: usize = if layout.zones.len() >= layout.width {
                0
            } else {
                (0..layout.zones.len()).filter(|&zone| beyond(zone, &spread.low)).count()
            };
            let bound = if extras > spread.extra { &spread.low } else { &spread.high };
            let Some(last) = row.iter().rposition(|&n| n != OPEN && beyond(layout.zone(n), bound)) else { break };
            row[last] = OPEN;
        }
    }
}
