//! How other subsystems ask anti-entropy to compare a whole partition with another owner.

use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::replica::sync::CopyCursor;

/// A partition, and the peer with which anti-entropy compares it.
pub(crate) type Pair = (PartitionId, NodeId);

/// The goal of an anti-entropy comparison that is part of a partition move, of tombstone GC or of a backup. Such a
/// comparison covers all records in one pass, regardless of when they were written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SyncPurpose {
    /// This node gains the partition and fetches its records.
    Fetch,
    /// This node no longer owns the partition, and sends its records to a current owner. Covers only the keyspaces with
    /// at least this replication factor.
    HandOver(u8),
    /// Tombstone GC needs the owners in sync before it purges the tombstones written up to this cluster epoch.
    Gc(Epoch),
    /// The backup attempt with this id needs the other owner's records on this node.
    Pack(u64),
}

/// Anti-entropy, as the subsystems that request comparisons see it.
pub(crate) trait FullComparisons {
    /// Whether another comparison may start.
    fn has_capacity(&self, view: &NodeView) -> bool;

    /// Starts a comparison of all of a partition's records. Returns false if it can't start yet.
    ///
    /// `comparable` is the epoch up to which this node has purged the partition, or `None` while a purge is pending.
    /// With `copy`, the comparison first fetches all of the peer's records from there on.
    fn start_full(
        &mut self,
        cx: &mut NodeContext<'_>,
        pair: Pair,
        purpose: SyncPurpose,
        comparable: Option<Epoch>,
        copy: Option<CopyCursor>,
    ) -> bool;
}
