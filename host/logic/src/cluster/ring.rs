//! The ring, an explicit assignment of partitions to owners, and the solver that computes it.
//!
//! A *slot* is one position in one partition's list of owners.
//!
//! # Goals
//!
//! 1. **Zone spread.** The owners of a partition are in different zones. If there are fewer zones than owners, the
//!    owners are spread over the zones as evenly as the zones' sizes allow. The same holds for the first `n` owners in
//!    the list, for every `n`, because a keyspace with N = `n` uses only those.
//! 2. **Balance.** A node's number of slots is proportional to its weight, rounded up or down. The first `n` positions
//!    of the lists are balanced too, as far as reordering each list can achieve that. Zone spread has priority. For
//!    example, a small zone may have to hold a copy of every partition. Only the remaining slots then follow the
//!    weights.
//! 3. **Minimal movement.** A slot keeps its owner if possible. Adding a node moves only that node's share.
//! 4. **Scatter.** A node shares partitions with as many other nodes as possible. So a lost node is rebuilt from many
//!    sources, and the loss of any two nodes affects few partitions. The cost is that each partition adds a set of
//!    nodes whose joint failure loses data (Cidon et al., "Copysets", 2013). To have fewer such sets, use fewer
//!    partitions.
//!
//! # Algorithm
//!
//! The exact solution is a minimum-cost flow (partition -> zone -> node), which the Garage object store uses. But
//! 16,384 partitions and 1,000 nodes make 16 million edges. So this solver takes three cheaper steps, one per module:
//!
//! - `share` computes how many slots each zone and node should get: its *quota*. It raises all quotas in proportion to
//!   weight until every slot is used, and stops raising a quota at its maximum (water-filling). Quotas are rounded by
//!   largest remainder. A node that already owns the extra slot is rounded up first, so rounding alone never moves
//!   data.
//! - `place` chooses the owners. For the first ring, it gives each partition to the nodes with the largest unfilled
//!   fraction of their quota. A zone or node goes first if it needs all remaining partitions to fill its quota. That
//!   keeps the rest solvable (the Gale-Ryser theorem for degrees that differ by one). For a later ring, nodes above
//!   their quota give slots to nodes below it. If no such node can take a slot directly, the slot moves through a chain
//!   of handovers (a shortest augmenting path). The chain prefers slots that move anyway.
//! - `order` reorders each partition's list, so that each node gets its share of each position. It also uses augmenting
//!   paths.
//!
//! The result does not depend on a clock, a random number or the order of the candidates. Hashes break ties.

mod share;
mod order;
mod place;
#[cfg(test)]
mod tests;

use crate::model::id::{NodeId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use share::Layout;

/// Maximum number of owners per partition in one region, or in a cluster without regions. With majority quorums, five
/// owners tolerate two failures. Every node stores the ring, and a sixth owner would make the ring 20% larger.
pub const REGION_WIDTH_MAX: u8 = 5;

/// Maximum number of owners per partition in all regions together.
pub const RING_WIDTH_MAX: u8 = 15;

/// A ring has at most 2^14 partitions. With 1,000 nodes and five owners per partition, each node then owns about 80
/// partitions. The ring stays under 1 MiB.
pub const PARTITION_BITS_MAX: u8 = 14;

/// Maximum number of nodes in a ring.
pub const CANDIDATES_MAX: usize = 1_024;

/// Maximum weight of a node. It keeps the total weight far from overflow.
pub const WEIGHT_MAX: u32 = 10_000;

/// A node that may own partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate<'a> {
    pub node: NodeId,
    /// The node's failure domain. If empty, the node forms a zone of its own.
    pub zone: &'a str,
    /// Share of the data relative to the other nodes, from 1 to [`WEIGHT_MAX`].
    pub weight: u32,
}

/// The partition assignment: an ordered list of `width` distinct owners for each partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ring {
    width: u8,
    owners: Vec<NodeId>,
}

/// How the owners of one partition differ between two rings, as returned by [`Ring::diff`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    pub partition: PartitionId,
    /// Nodes that own the partition only in the next ring.
    pub gains: Vec<NodeId>,
    /// Nodes that own the partition only in the old ring.
    pub loses: Vec<NodeId>,
}

/// Why a ring can't be computed, or fails verification.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RingError {
    #[error("a ring has 2^1 to 2^{PARTITION_BITS_MAX} partitions, not 2^{0}")]
    Partitions(u8),
    /// The number of owners per partition is zero, or exceeds the number of nodes or [`REGION_WIDTH_MAX`].
    #[error(
        "a ring of {members} nodes has 1 to {} owners per partition, not {width}",
        (*.members).min(usize::from(REGION_WIDTH_MAX))
    )]
    Width { width: u8, members: usize },
    #[error("a ring has at most {CANDIDATES_MAX} nodes, not {0}")]
    Members(usize),
    #[error("the weight of {node} is {weight}; it must be 1 to {WEIGHT_MAX} (100 is usual)")]
    Weight { node: NodeId, weight: u32 },
    #[error("{0} is listed twice")]
    Twice(NodeId),
    /// The previous ring has another number of partitions. That number is fixed at bootstrap.
    #[error("the ring has {previous} partitions, which can't change to {next}")]
    Resized { previous: usize, next: usize },
    /// The ring does not have exactly `width` owners for each partition.
    #[error("the ring has {slots} slots where {expected} were expected")]
    Shape {
        slots: usize,
        /// The number of partitions times the number of owners per partition.
        expected: usize,
    },
    /// The ring assigns a partition to a node that is not a member.
    #[error("{partition} is assigned to {node}, which is not a member")]
    NotMember { partition: PartitionId, node: NodeId },
    /// The ring lists a node twice among the owners of one partition.
    #[error("{partition} is assigned to {node} twice")]
    Repeated { partition: PartitionId, node: NodeId },
    /// The owners of a partition are not spread over as many zones as possible.
    #[error("the owners of {0} are in fewer zones than they could")]
    TooFewZones(PartitionId),
    /// A node owns more partitions than its weight allows.
    #[error("{node} owns {slots} slots, its weight allows {allowed}")]
    Unbalanced {
        node: NodeId,
        /// Number of partitions that the node owns.
        slots: u64,
        /// Maximum number of partitions that the node's weight allows.
        allowed: u64,
    },
}

impl Ring {
    /// Computes a ring of 2^`partition_bits` partitions with `width` owners each.
    ///
    /// `previous` is the ring in force, if any; as few partition copies as possible move. The result is deterministic,
    /// does not depend on the order of `members`, and passes [`Ring::verify`].
    ///
    /// # Errors
    /// [`RingError`] if the arguments are inconsistent or exceed a limit.
    pub fn solve(
        partition_bits: u8,
        width: u8,
        members: &[Candidate<'_>],
        previous: Option<&Self>,
    ) -> Result<Self, RingError> {
        Self::solve_near(partition_bits, width, members, previous, &BTreeMap::new())
    }

    /// Like [`Ring::solve`], but prefers to give each partition to its former owners, which `leftovers` lists. A former
    /// owner may still have the partition's data, so less data has to be transferred.
    ///
    /// # Errors
    /// [`RingError`] if the arguments are inconsistent or exceed a limit.
    pub fn solve_near(
        partition_bits: u8,
        width: u8,
        members: &[Candidate<'_>],
        previous: Option<&Self>,
        leftovers: &BTreeMap<PartitionId, BTreeSet<NodeId>>,
    ) -> Result<Self, RingError> {
        let layout = Layout::new(partition_bits, width, members)?;
        if let Some(previous) = previous.filter(|ring| ring.partitions() != layout.partitions) {
            return Err(RingError::Resized { previous: previous.partitions(), next: layout.partitions });
        }
        let mut table = place::place(&layout, previous, leftovers);
        order::order(&layout, previous, &mut table);
        let owners = table.iter().map(|&index| layout.nodes[index as usize]).collect();
        Ok(Self { width, owners })
    }

    /// Verifies a ring that another node computed: its size, that all owners are members, zone spread and balance.
    ///
    /// # Errors
    /// The first [`RingError`] found.
    pub fn verify(&self, partition_bits: u8, members: &[Candidate<'_>]) -> Result<(), RingError> {
        let layout = Layout::new(partition_bits, self.width, members)?;
        let expected = layout.partitions * layout.width;
        if self.owners.len() != expected {
            return Err(RingError::Shape { slots: self.owners.len(), expected });
        }
        let index: BTreeMap<NodeId, u32> = layout.nodes.iter().zip(0..).map(|(&node, i)| (node, i)).collect();
        let spread = layout.spread(layout.width);
        let mut slots = alloc::vec![0u64; layout.nodes.len()];
        for (p, owners) in self.iter() {
            let mut row = Vec::with_capacity(layout.width);
            for &node in owners {
                let &i = index.get(&node).ok_or(RingError::NotMember { partition: p, node })?;
                if row.contains(&i) {
                    return Err(RingError::Repeated { partition: p, node });
                }
                slots[i as usize] += 1;
                row.push(i);
            }
            if !layout.is_spread(&row, &spread) {
                return Err(RingError::TooFewZones(p));
            }
        }
        for ((&node, &slots), allowed) in layout.nodes.iter().zip(&slots).zip(layout.allowed()) {
            if slots > allowed {
                return Err(RingError::Unbalanced { node, slots, allowed });
            }
        }
        Ok(())
    }

    /// The first `n` owners of a partition, or all if it has fewer. Empty if the partition does not exist.
    #[must_use]
    pub fn owners(&self, partition: PartitionId, n: u8) -> &[NodeId] {
        let width = usize::from(self.width);
        let start = usize::from(partition.0) * width;
        self.owners.get(start..start + width.min(usize::from(n))).unwrap_or(&[])
    }

    /// Number of owners per partition, which is the largest possible N of a keyspace.
    #[must_use]
    pub const fn width(&self) -> u8 {
        self.width
    }

    /// Number of partitions.
    #[must_use]
    pub fn partitions(&self) -> usize {
        self.owners.len().checked_div(usize::from(self.width)).unwrap_or(0)
    }

    /// Each partition with all its owners.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &[NodeId])> {
        self.owners.chunks(usize::from(self.width).max(1)).zip(0..).map(|(owners, p)| (PartitionId(p), owners))
    }

    /// Counts the partitions in which `node` is among the first `n` owners. With `n` = [`RING_WIDTH_MAX`], it
    /// counts all partitions that the node owns.
    #[must_use]
    pub fn owned_by(&self, node: NodeId, n: u8) -> usize {
        self.iter().filter(|(_, owners)| owners.iter().take(usize::from(n)).any(|&owner| owner == node)).count()
    }

    /// Builds a ring in which each partition keeps its owners if `stays` returns true for it, and otherwise gets those
    /// in `next`. If the two rings differ in owners per partition, the smaller number applies.
    #[must_use]
    pub fn blend(&self, next: &Self, stays: impl Fn(PartitionId) -> bool) -> Self {
        let width = self.width.min(next.width);
        let row = |(p, _)| if stays(p) { self.owners(p, width) } else { next.owners(p, width) };
        Self { width, owners: self.iter().flat_map(row).copied().collect() }
    }

    /// Builds a ring as wide as `next`. Each partition keeps its first `n` owners, and then has others of `next`.
    #[must_use]
    pub fn widened(&self, n: u8, next: &Self) -> Self {
        let mut owners = Vec::new();
        for (partition, _) in self.iter() {
            let row = self.owners(partition, n);
            let added = next.owners(partition, next.width).iter().filter(|node| !row.contains(node));
            owners.extend(row.iter().chain(added).take(next.width.into()));
        }
        Self { width: next.width, owners }
    }

    /// Whether each partition has its first `n` owners of `base`, and then distinct nodes that satisfy `may_own`.
    #[must_use]
    pub fn widens(&self, base: &Self, n: u8, may_own: impl Fn(NodeId) -> bool) -> bool {
        let is_valid = |(partition, row): (PartitionId, &[NodeId])| {
            row.starts_with(base.owners(partition, n))
                && row.iter().enumerate().all(|(place, node)| may_own(*node) && !row[..place].contains(node))
        };
        self.owners.len() == base.partitions() * usize::from(self.width) && self.iter().all(is_valid)
    }

    /// Builds a ring with up to `width` owners of each partition: first those for which `is_preferred` returns true.
    #[must_use]
    pub fn narrowed(&self, width: u8, is_preferred: impl Fn(NodeId) -> bool) -> Self {
        let width = self.width.min(width);
        let mut owners = Vec::new();
        for (_, row) in self.iter() {
            let mut row = row.to_vec();
            row.sort_by_key(|node| !is_preferred(*node));
            owners.extend(row.into_iter().take(width.into()));
        }
        Self { width, owners }
    }

    /// Builds a ring from the `width` owners of each partition, in the order of the partitions.
    pub(super) const fn of_rows(width: u8, owners: Vec<NodeId>) -> Self {
        Self { width, owners }
    }

    /// Builds a ring in which each partition has its owners of all `parts`, in that order.
    #[must_use]
    pub fn side_by_side(parts: &[Self]) -> Self {
        let partitions = parts.first().into_iter().flat_map(Self::iter);
        let row = |(partition, _)| parts.iter().flat_map(move |part| part.owners(partition, part.width));
        Self { width: parts.iter().map(Self::width).sum(), owners: partitions.flat_map(row).copied().collect() }
    }

    /// The partitions whose set of owners differs between this ring and `next`, in ascending order.
    ///
    /// A mere reordering of owners is no difference. A partition that exists in only one ring has no owners in the
    /// other.
    pub fn diff<'a>(&'a self, next: &'a Self) -> impl Iterator<Item = Move> + 'a {
        self.diff_of(next, u8::MAX)
    }

    /// The partitions whose first `n` owners differ between this ring and `next`. The order among those `n` owners is
    /// ignored.
    pub fn diff_of<'a>(&'a self, next: &'a Self, n: u8) -> impl Iterator<Item = Move> + 'a {
        let partitions = self.partitions().max(next.partitions());
        (0..partitions).filter_map(move |p| {
            let partition = PartitionId(u16::try_from(p).ok()?);
            let (old, new) = (self.owners(partition, n), next.owners(partition, n));
            let only = |a: &[NodeId], b: &[NodeId]| a.iter().filter(|n| !b.contains(n)).copied().collect::<Vec<_>>();
            let gains = only(new, old);
            let loses = only(old, new);
            (!gains.is_empty() || !loses.is_empty()).then_some(Move { partition, gains, loses })
        })
    }
}
