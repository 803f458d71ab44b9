//! In which regions a request needs its quorum.

use crate::cluster::State;
use crate::model::id::{NodeId, RegionId};

/// In which regions a request needs its quorum. That matters only in a regional keyspace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Reach {
    /// In the region of the node that has the request.
    #[default]
    Own,
    /// In the region of this node, which has forwarded the request.
    RegionOf(NodeId),
    /// In this region, whichever node gets the request. The client names it in all attempts of a write.
    Named(RegionId),
    /// In each region that has copies.
    All,
}

impl Reach {
    /// The home region of a request on the node `me`. A request for all regions is coordinated in that of `me`.
    #[must_use]
    pub fn home(self, state: &State, me: NodeId) -> RegionId {
        match self {
            Self::Own | Self::All => state.regions.of(me),
            Self::RegionOf(node) => state.regions.of(node),
            Self::Named(region) => region,
        }
    }

    /// The reach of a request after `node` has forwarded it.
    #[must_use]
    pub fn forwarded_by(self, node: NodeId) -> Self {
        if self == Self::Own { Self::RegionOf(node) } else { self }
    }
}
