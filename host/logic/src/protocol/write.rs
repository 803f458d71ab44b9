//! A write, as it travels from its coordinator through a message to the store of each owner.

use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Epoch, Key};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use alloc::vec::Vec;

/// A version that an owner merges into its record of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    pub key: Key,
    /// In a causal keyspace, the counter of its dot is zero until the coordinator's own store has allocated one.
    pub version: Version,
    /// The dots of the versions that this one replaces.
    pub superseded: Context,
    pub origin: WriteOrigin,
    /// The durability that the owner must reach before it acknowledges.
    pub durability: Durability,
    /// The id of a client's write in a causal keyspace. The owner stores it with the version, to recognize retries.
    pub receipt: Option<ReceiptId>,
    /// Whether the value is from a backup. The limits on siblings don't apply to it.
    pub restores: bool,
}

/// Where a write comes from. That decides which checks an owner makes before it stores the write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOrigin {
    /// A client's write. An owner that has a later timestamp refuses it, and the coordinator chooses a higher one.
    Client,
    /// A client's write whose timestamp is final, because a majority has stored it. Owners merge it in any case.
    Ordered,
    /// The retry of a client's write, with the version of an attempt from an epoch that is over. It counts towards a
    /// quorum of the owners in `epoch`.
    Repeat { epoch: Epoch },
    /// A Paxos proposal, which the acceptor passes to its own store. It is refused if a higher ballot is stored.
    Proposal,
    /// A proposal without a prepare phase. It is refused if the stored ballot is higher than the one it builds on.
    Offer { base_ballot: Hlc },
    /// A copy for an owner that lacks it: from a hint, a read repair, anti-entropy or a move, or after the reply.
    Repair,
    /// A repair of a record that the scrub distrusts. It overwrites a stored version that has the same dot.
    Correction,
}

impl WriteOrigin {
    /// Whether the version is new, and a client waits for it.
    #[must_use]
    pub const fn is_new(self) -> bool {
        match self {
            Self::Client | Self::Ordered | Self::Proposal | Self::Offer { .. } => true,
            Self::Repeat { .. } | Self::Repair | Self::Correction => false,
        }
    }

    /// Whether an owner may still refuse the write, for its timestamp or at a limit. Other owners have stored the
    /// writes of all other origins, so the owners could not converge without them.
    #[must_use]
    pub const fn is_tentative(self) -> bool {
        self.is_new() && !matches!(self, Self::Ordered)
    }
}

impl Write {
    /// A write without a receipt, which is not from a backup.
    #[must_use]
    pub const fn new(
        key: Key,
        version: Version,
        superseded: Context,
        origin: WriteOrigin,
        durability: Durability,
    ) -> Self {
        Self { key, version, superseded, origin, durability, receipt: None, restores: false }
    }

    /// The repairs that copy a record: one for each version that can exist in `epoch`.
    ///
    /// Only the last one has the superseded dots. They delete old versions, which must stay until all their
    /// replacements are stored.
    pub(crate) fn repairs_of(epoch: Epoch, key: &Key, record: Record, durability: Durability) -> Vec<Self> {
        let (versions, superseded) = record.into_parts();
        let all = versions.len();
        let is_valid = |version: &Version| version.epoch <= epoch && version.written <= Hlc::LAST;
        let repair = |version| Self::new(key.clone(), version, Context::default(), WriteOrigin::Repair, durability);
        let mut writes: Vec<Self> = versions.into_iter().filter(is_valid).map(repair).collect();
        if writes.len() == all
            && let Some(last) = writes.last_mut()
        {
            last.superseded = superseded;
        }
        writes
    }

    /// The epoch in which the coordinator has chosen the owners, if their answers count towards a quorum.
    #[must_use]
    pub const fn quorum_epoch(&self) -> Option<Epoch> {
        match self.origin {
            WriteOrigin::Repeat { epoch } => Some(epoch),
            origin if origin.is_new() => Some(self.version.epoch),
            _ => None,
        }
    }

    /// Whether the write is a [`WriteOrigin::Repeat`].
    #[must_use]
    pub const fn is_repeat(&self) -> bool {
        matches!(self.origin, WriteOrigin::Repeat { .. })
    }
}
