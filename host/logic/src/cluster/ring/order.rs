//! Orders each partition's list of owners, so that every node is first, second, etc. in its fair share of the lists.

use super::Ring;
use super::share::Layout;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

/// Sorts a partition's owners so that their zones alternate. The list starts with one owner from each zone, then has a
/// second owner from each zone, and so on. Within each round, owners are sorted by the function `key`.
pub(super) fn by_rank(layout: &Layout, row: &mut [u32], key: impl Fn(u32) -> u64) {
    row.sort_by_key(|&node| (key(node), node));
    let mut ranked: Vec<(usize, u32)> = (0..row.len()).map(|i| (layout.rank(row, i), row[i])).collect();
    ranked.sort_by_key(|&(rank, _)| rank);
    for (slot, (_, node)) in row.iter_mut().zip(ranked) {
        *slot = node;
    }
}

/// Splits each node's quota of partitions by position. For example, 30 may become 10 each as first, second and third
/// owner.
///
/// `column` holds the current ring's counts. It and the result are indexed by `node * width + position`.
pub(super) fn column_quotas(layout: &Layout, quotas: &[u64], column: &[u64]) -> Vec<u64> {
    let width = layout.width;
    let mut out = vec![0; quotas.len() * width];
    let mut all = quotas.to_vec();
    for position in (0..width).rev() {
        let prefix = if position == 0 {
            vec![0; quotas.len()]
        } else {
            let kept: Vec<u64> = column.chunks(width).map(|positions| positions[..position].iter().sum()).collect();
            layout.quotas(position, &kept, Some(&all))
        };
        for node in 0..quotas.len() {
            out[node * width + position] = all[node] - prefix[node];
        }
        all = prefix;
    }
    out
}

/// Reorders each partition's owners to balance the load for every replication factor N. A keyspace uses the first N
/// owners of each list. If there is a previous ring, most partitions keep their order.
pub(super) fn order(layout: &Layout, previous: Option<&Ring>, table: &mut [u32]) {
    let width = layout.width;
    let mut column = vec![0u64; layout.nodes.len() * width];
    for (slot, &node) in table.iter().enumerate() {
        column[node as usize * width + slot % width] += 1;
    }
    let quotas: Vec<u64> = column.chunks(width).map(|positions| positions.iter().sum()).collect();
    let none = vec![0; column.len()];
    let column_quotas = column_quotas(layout, &quotas, if previous.is_some() { &column } else { &none });
    for position in (1..width).rev() {
        ColumnBalancer::new(layout, table, position, &column_quotas).balance();
    }
}

/// The working state for balancing one position of the owner lists, such as the third owner.
///
/// Positions are balanced from last to first, so an owner may swap only with an earlier one in its list.
struct ColumnBalancer<'a> {
    layout: &'a Layout,
    table: &'a mut [u32],
    position: usize,
    /// For each node, the partitions in whose owner list the node is at index `position`.
    held: Vec<Vec<u32>>,
    quotas: Vec<u64>,
}

impl<'a> ColumnBalancer<'a> {
    fn new(layout: &'a Layout, table: &'a mut [u32], position: usize, column_quotas: &[u64]) -> Self {
        let mut held = vec![Vec::new(); layout.nodes.len()];
        for (row, p) in table.chunks(layout.width).zip(0u32..) {
            held[row[position] as usize].push(p);
        }
        let quotas = column_quotas.chunks(layout.width).map(|positions| positions[position]).collect();
        Self { layout, table, position, held, quotas }
    }

    fn load(&self, node: u32) -> u64 {
        self.held[node as usize].len() as u64
    }

    /// Balances one position of the partitions' owner lists, so that each node is, say, the third owner of its fair
    /// share of the partitions. Uses the shortest sequences of swaps within the lists.
    fn balance(&mut self) {
        for node in 0..self.layout.nodes.len() as u32 {
            while self.load(node) > self.quotas[node as usize] && self.augment(node) {}
        }
    }

    /// Reorders owner lists to shift one partition from `start`, which is the k-th owner too often, to a node that is
    /// the k-th owner too rarely. Returns `false` if that is impossible.
    fn augment(&mut self, start: u32) -> bool {
        let mut reached: Vec<Option<(u32, u32)>> = vec![None; self.layout.nodes.len()];
        let mut queue = VecDeque::from([start]);
        let mut found = None;
        'search: while let Some(node) = queue.pop_front() {
            for &p in &self.held[node as usize] {
                for before in self.exchangeable(p) {
                    if before == start || reached[before as usize].is_some() {
                        continue;
                    }
                    reached[before as usize] = Some((p, node));
                    if self.load(before) < self.quotas[before as usize] {
                        found = Some(before);
                        break 'search;
                    }
                    queue.push_back(before);
                }
            }
        }
        let Some(mut node) = found else { return false };
        while let Some((p, from)) = reached[node as usize] {
            self.swap(p, node, from);
            node = from;
        }
        true
    }

    /// Returns the earlier owners in the list of partition `p` that can swap with the one at `self.position` without
    /// harming the spread over zones.
    fn exchangeable(&self, p: u32) -> impl Iterator<Item = u32> + '_ {
        let start = p as usize * self.layout.width;
        let row = &self.table[start..start + self.layout.width];
        let rank = self.layout.rank(row, self.position);
        let zone = self.layout.zone(row[self.position]);
        (0..self.position)
            .filter(move |&i| self.layout.zone(row[i]) == zone || self.layout.rank(row, i) == rank)
            .map(move |i| row[i])
    }

    /// Swaps the nodes `node` and `from` in the owner list of partition `p`. Both already own the partition.
    fn swap(&mut self, p: u32, node: u32, from: u32) {
        let start = p as usize * self.layout.width;
        let row = &mut self.table[start..start + self.layout.width];
        if let Some(i) = row.iter().position(|&owner| owner == node) {
            row.swap(i, self.position);
        }
        self.held[from as usize].retain(|&held| held != p);
        self.held[node as usize].push(p);
    }
}
