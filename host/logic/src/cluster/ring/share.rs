//! Computes how many partition copies each zone and node should own. Shares are proportional to node weights, within
//! the limits of each zone, and are then rounded to whole copies.

use super::{CANDIDATES_MAX, Candidate, PARTITION_BITS_MAX, REGION_WIDTH_MAX, RingError, WEIGHT_MAX};
use crate::model::id::NodeId;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A node's share of the partitions is a fixed-point number with this many fractional bits. Unlike floating point,
/// fixed point gives the same result on every node.
const SHARE_BITS: u32 = 32;
/// The rounding error tolerated in a node's or zone's fixed-point share of the partitions. A share this close to a
/// whole number counts as that number.
const SHARE_NOISE: u64 = 1 << 12;
/// The number of fractional bits in the fixed-point value "partitions per unit of node weight". This value needs high
/// precision, because multiplying it by a node's weight magnifies the rounding error.
const LEVEL_BITS: u32 = 48;

/// The input of the ring computation: the nodes sorted by id, with their zones and weights.
#[derive(Debug)]
pub(super) struct Layout {
    /// Number of partitions.
    pub(super) partitions: usize,
    /// Owners per partition.
    pub(super) width: usize,
    /// Node ids in ascending order. The solver refers to a node by its index in this list.
    pub(super) nodes: Vec<NodeId>,
    /// Zone of each node.
    pub(super) zone_of: Vec<u32>,
    /// For each zone, the indices of the nodes in that zone.
    pub(super) zones: Vec<Vec<u32>>,
    weights: Vec<u64>,
}

/// Limits on how many of a partition's first N owners may be in each zone.
#[derive(Debug)]
pub(super) struct ZoneLimits {
    /// For each zone, how many owners every partition must have in that zone. This is 0 unless the cluster has fewer
    /// zones than a partition has owners.
    pub(super) low: Vec<u8>,
    /// For each zone, the maximum number of a partition's owners in that zone. The maximum is 1 unless there are fewer
    /// zones than owners.
    pub(super) high: Vec<u8>,
    /// The number of a partition's owners that remain to be placed after each zone has got its required minimum
    /// (`low`).
    pub(super) extra: usize,
}

/// The ideal, fractional number of partition replicas for each zone and each node, as fixed-point numbers.
struct Shares {
    zones: Vec<u64>,
    nodes: Vec<u64>,
}

/// One zone's or node's fractional share of the partition copies, which [`apportion`] rounds to a whole number.
struct FractionalShare {
    share: u64,
    /// The most partition copies that the zone or node may own.
    max: u64,
    /// Number of partition copies that the zone or node owns already.
    kept: u64,
}

impl Layout {
    pub(super) fn new(partition_bits: u8, width: u8, members: &[Candidate<'_>]) -> Result<Self, RingError> {
        if partition_bits == 0 || partition_bits > PARTITION_BITS_MAX {
            return Err(RingError::Partitions(partition_bits));
        }
        if members.len() > CANDIDATES_MAX {
            return Err(RingError::Members(members.len()));
        }
        if width == 0 || width > REGION_WIDTH_MAX || usize::from(width) > members.len() {
            return Err(RingError::Width { width, members: members.len() });
        }
        let mut sorted: Vec<&Candidate<'_>> = members.iter().collect();
        sorted.sort_by_key(|member| member.node);
        if let Some(pair) = sorted.windows(2).find(|pair| pair[0].node == pair[1].node) {
            return Err(RingError::Twice(pair[0].node));
        }
        if let Some(member) = sorted.iter().find(|member| member.weight == 0 || member.weight > WEIGHT_MAX) {
            return Err(RingError::Weight { node: member.node, weight: member.weight });
        }
        let mut layout = Self {
            partitions: 1 << partition_bits,
            width: usize::from(width),
            nodes: sorted.iter().map(|member| member.node).collect(),
            zone_of: Vec::with_capacity(sorted.len()),
            zones: Vec::new(),
            weights: sorted.iter().map(|member| u64::from(member.weight)).collect(),
        };
        let mut names: BTreeMap<&str, u32> = BTreeMap::new();
        for (member, node) in sorted.iter().zip(0u32..) {
            let new_zone = layout.zones.len() as u32;
            let zone = if member.zone.is_empty() { new_zone } else { *names.entry(member.zone).or_insert(new_zone) };
            if zone == new_zone {
                layout.zones.push(Vec::new());
            }
            layout.zones[zone as usize].push(node);
            layout.zone_of.push(zone);
        }
        Ok(layout)
    }

    /// Returns the index of a node's zone in the list of zones.
    pub(super) fn zone(&self, node: u32) -> usize {
        self.zone_of[node as usize] as usize
    }

    /// Returns the per-zone minimum and maximum that spread a partition's first `prefix` owners most evenly.
    pub(super) fn spread(&self, prefix: usize) -> ZoneLimits {
        let capacity = |cap: usize| -> usize { self.zones.iter().map(|zone| zone.len().min(cap)).sum() };
        let cap = (1..=prefix).find(|&cap| capacity(cap) >= prefix).unwrap_or(prefix);
        let count = |cap: usize| self.zones.iter().map(|zone| zone.len().min(cap) as u8).collect();
        ZoneLimits { low: count(cap - 1), high: count(cap), extra: prefix - capacity(cap - 1) }
    }

    /// Whether a partition's owner list (`row`) is correctly spread over zones.
    ///
    /// Each zone must stay within its minimum and maximum number of owners. The zones must also alternate: first one
    /// owner from each zone, then a second owner from each zone, and so on. Keyspaces use the first N owners, so this
    /// order spreads their replicas for every N.
    pub(super) fn is_spread(&self, row: &[u32], spread: &ZoneLimits) -> bool {
        let count = |zone: usize| row.iter().filter(|&&node| self.zone(node) == zone).count();
        (0..row.len()).is_sorted_by_key(|i| self.rank(row, i))
            && row.iter().all(|&node| count(self.zone(node)) <= usize::from(spread.high[self.zone(node)]))
            && (self.zones.len() >= row.len()
                || spread.low.iter().enumerate().all(|(zone, &low)| count(zone) >= usize::from(low)))
    }

    /// Counts the owners before `row[i]` that are in the same zone as it.
    pub(super) fn rank(&self, row: &[u32], i: usize) -> usize {
        row[..i].iter().filter(|&&other| self.zone(other) == self.zone(row[i])).count()
    }

    /// Returns the maximum number of partitions that each node may own in a valid ring. That is the larger of two
    /// numbers: the node's fair share plus 5 %, and its fair share rounded up.
    pub(super) fn allowed(&self) -> impl Iterator<Item = u64> {
        self.shares(self.width).nodes.into_iter().map(|share| {
            let up = (share.saturating_sub(SHARE_NOISE) >> SHARE_BITS) + 1;
            up.max((share + share / 20) >> SHARE_BITS)
        })
    }

    /// Computes how many partitions each node should own at the replication factor `prefix`.
    ///
    /// To avoid moving data, rounding favours `kept`, the current counts. `max` holds the quotas at a larger factor,
    /// which act as caps: lowering the factor only removes owners.
    pub(super) fn quotas(&self, prefix: usize, kept: &[u64], max: Option<&[u64]>) -> Vec<u64> {
        let shares = self.shares(prefix);
        let spread = self.spread(prefix);
        let cap = self.partitions as u64;
        let node_max = |node: u32| max.map_or(cap, |max| max[node as usize]);
        let zone_parts: Vec<FractionalShare> = self
            .zones
            .iter()
            .zip(&shares.zones)
            .zip(&spread.high)
            .map(|((zone, &share), &high)| FractionalShare {
                share,
                max: (cap * u64::from(high)).min(zone.iter().map(|&node| node_max(node)).sum()),
                kept: zone.iter().map(|&node| kept[node as usize]).sum(),
            })
            .collect();
        let mut quotas = alloc::vec![0; self.nodes.len()];
        for (zone, total) in self.zones.iter().zip(apportion(cap * prefix as u64, &zone_parts)) {
            let parts: Vec<FractionalShare> = zone
                .iter()
                .map(|&node| FractionalShare {
                    share: shares.nodes[node as usize],
                    max: node_max(node),
                    kept: kept[node as usize],
                })
                .collect();
            for (&node, quota) in zone.iter().zip(apportion(total, &parts)) {
                quotas[node as usize] = quota;
            }
        }
        quotas
    }

    /// Computes the fractional number of replicas for each zone and node at the replication factor `prefix`. Shares are
    /// proportional to weights, within each zone's limits.
    fn shares(&self, prefix: usize) -> Shares {
        let spread = self.spread(prefix);
        let cap = (self.partitions as u64) << SHARE_BITS;
        let bounds = |zone: usize| (cap * u64::from(spread.low[zone]), cap * u64::from(spread.high[zone]));
        let fill = |zone: usize, level: u128| -> u64 {
            self.zones[zone].iter().map(|&node| at_level(level, self.weights[node as usize], cap)).sum()
        };
        let zone_fill = |zone: usize, level: u128| {
            let (low, high) = bounds(zone);
            fill(zone, level).clamp(low, high)
        };
        let all = 0..self.zones.len();
        let level = lowest_level(cap, |level| {
            all.clone().map(|zone| zone_fill(zone, level)).sum::<u64>() >= cap * prefix as u64
        });
        let zones: Vec<u64> = all.clone().map(|zone| zone_fill(zone, level)).collect();
        let mut nodes = alloc::vec![0; self.nodes.len()];
        for zone in all {
            let level = if fill(zone, level) == zones[zone] {
                level
            } else {
                lowest_level(cap, |level| fill(zone, level) >= zones[zone])
            };
            for &node in &self.zones[zone] {
                nodes[node as usize] = at_level(level, self.weights[node as usize], cap);
            }
        }
        Shares { zones, nodes }
    }
}

/// Computes a node's share of the partitions: `weight` times `level` (partitions per unit of weight), at most `cap`.
fn at_level(level: u128, weight: u64, cap: u64) -> u64 {
    let share = (level * u128::from(weight)) >> (LEVEL_BITS - SHARE_BITS);
    u64::try_from(share).map_or(cap, |share| share.min(cap))
}

/// Binary search for the lowest `level` (partitions per unit of node weight) that is `enough`. The search stops where a
/// node of weight 1 gets the maximum share, `cap`.
fn lowest_level(cap: u64, enough: impl Fn(u128) -> bool) -> u128 {
    let mut low = 0u128;
    let mut high = u128::from(cap) << (LEVEL_BITS - SHARE_BITS);
    while low < high {
        let middle = (low + high) / 2;
        if enough(middle) { high = middle } else { low = middle + 1 }
    }
    low
}

/// Rounds the fractional shares of zones or nodes to whole numbers of partition copies that add up to `total`. Uses the
/// largest remainder method.
///
/// Each share is first rounded down. The leftover copies then go to zones or nodes in this order:
/// - those that already own more than their rounded-down share, which avoids moving data
/// - those with the largest remainder
/// - any that are below their maximum
fn apportion(total: u64, parts: &[FractionalShare]) -> Vec<u64> {
    let whole = |part: &FractionalShare| (part.share + SHARE_NOISE) >> SHARE_BITS;
    let fraction = |part: &FractionalShare| (part.share + SHARE_NOISE) & ((1 << SHARE_BITS) - 1);
    let mut slots: Vec<u64> = parts.iter().map(|part| whole(part).min(part.max)).collect();
    let mut order: Vec<usize> = (0..parts.len()).collect();
    order.sort_by_key(|&i| {
        let part = &parts[i];
        let fraction = fraction(&parts[i]);
        let real = fraction > 2 * SHARE_NOISE;
        (Reverse(real), Reverse(real && part.kept > slots[i]), Reverse(fraction), i)
    });
    let mut sum: u64 = slots.iter().sum();
    while sum < total && order.iter().any(|&i| slots[i] < parts[i].max) {
        for &i in &order {
            if sum < total && slots[i] < parts[i].max {
                slots[i] += 1;
                sum += 1;
            }
        }
    }
    while sum > total && slots.iter().any(|&slots| slots > 0) {
        for &i in order.iter().rev() {
            if sum > total && slots[i] > 0 {
                slots[i] -= 1;
                sum -= 1;
            }
        }
    }
    slots
}

/// Hashes a partition with a number, such as a node's index. The ring solver breaks ties with this hash, so that
/// different partitions get different sets of owners.
pub(super) fn scatter(partition: usize, thing: u64) -> u64 {
    xxh3_64_with_seed(&thing.to_le_bytes(), partition as u64)
}

/// Returns the priority of a zone or node for receiving the next partition.
///
/// The zone or node should own `share` partitions in total, and still needs `left` of them. The priority grows with
/// `left / share`, and is zero if `left` is zero. The pseudo-random `noise` decides between nearly equal priorities.
pub(super) fn urgency(left: u64, share: u64, noise: u64) -> u64 {
    if left == 0 { 0 } else { ((left << 16) + (noise & 0x1_FFFF)) / share.max(1) + 1 }
}
