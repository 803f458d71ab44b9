//! The interface to conflict resolvers, and the policy by which a keyspace resolves its conflicts.

use crate::model::id::{Dot, Incarnation, NodeId};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The content hash (BLAKE3) of a component, a resolver or a data type: replicas agree on code, not on names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResolverHash(pub [u8; 32]);

impl ResolverHash {
    /// No code has this hash: nobody is asked, and all versions are kept.
    pub const NOBODY: Self = Self([0; 32]);
}

impl core::fmt::Debug for ResolverHash {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for byte in &self.0[..6] {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// By which rules the versions of a keyspace supersede one another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The code that settles siblings; [`ResolverHash::NOBODY`]: they are kept.
    pub resolver: ResolverHash,
    /// Writes say which versions they have seen, and supersede exactly those: see [`crate::model::record`].
    pub causal: bool,
    /// What that code is.
    pub role: Role,
}

impl Policy {
    /// Values are states of a data type.
    #[must_use]
    pub const fn typed(&self) -> bool {
        matches!(self.role, Role::DataType)
    }
}

/// What the code of a keyspace is: whom it serves, and when it is asked. The numbers are part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Role {
    /// A resolver that goes by what is known about versions: every owner asks it as soon as versions meet.
    #[default]
    Resolver,
    /// A data type: see [`DataTypes`]. No owner asks it when versions meet: they stay beside each other until the next
    /// operation of a client joins them.
    DataType,
    /// A resolver that looks at values and merges them for readers: see [`Resolve::merge`]. Owners keep siblings, and
    /// the reader's next write takes their place.
    Merger,
    /// A resolver that looks at values as soon as versions meet: every owner asks it, by [`Resolve::merge`] as well.
    Settler,
}

impl Role {
    /// As people call it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Resolver => "resolver",
            Self::DataType => "data type",
            Self::Merger => "resolver that merges at read",
            Self::Settler => "resolver that looks at values at write",
        }
    }

    /// Whether owners ask it when versions meet. Otherwise they keep them.
    #[must_use]
    pub const fn settles(self) -> bool {
        matches!(self, Self::Resolver | Self::Settler)
    }

    /// Whether it is asked by [`Resolve::merge`], and readers wait for that where owners differ.
    #[must_use]
    pub const fn sees_values(self) -> bool {
        matches!(self, Self::Merger | Self::Settler)
    }
}

/// Many conflicts as columns of primitives, the shape that crosses the sandbox wall cheaply.
///
/// Conflict `i` owns the rows `ends[i-1]..ends[i]` of every other column. Rows of one conflict are ordered by dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    /// One past the last row of each conflict.
    pub ends: Vec<u32>,
    /// Coordinator of each version's dot.
    pub nodes: Vec<u64>,
    /// Incarnation of each version's dot.
    pub incarnations: Vec<u64>,
    /// Counter of each version's dot.
    pub counters: Vec<u64>,
    /// Hybrid logical clock of each version.
    pub written: Vec<u64>,
    /// Bytes of each value.
    pub sizes: Vec<u32>,
    /// Bit 0: tombstone.
    pub marks: Vec<u8>,
    /// Hash of each value.
    pub digests: Vec<u64>,
    /// Hash of each conflict's key, where it is known. It stays on this side of the wall.
    pub keys: Vec<u64>,
}

impl Columns {
    /// Bit of [`Self::marks`]: the version is a tombstone.
    pub const TOMBSTONE: u8 = 1;

    /// Adds a row to the conflict that is being built; [`Self::close`] ends the conflict.
    pub fn row(&mut self, dot: Dot, written: u64, size: u32, tombstone: bool, digest: u64) {
        let Dot { node: NodeId(node), incarnation, counter } = dot;
        self.nodes.push(node);
        self.incarnations.push(incarnation.0);
        self.counters.push(counter);
        self.written.push(written);
        self.sizes.push(size);
        self.marks.push(if tombstone { Self::TOMBSTONE } else { 0 });
        self.digests.push(digest);
    }

    /// Ends the conflict whose rows were added since the last call.
    pub fn close(&mut self) {
        self.ends.push(u32::try_from(self.nodes.len()).unwrap_or(u32::MAX));
    }

    /// Number of conflicts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// True when there is no conflict.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The rows of conflict `i`.
    #[must_use]
    pub fn rows(&self, i: usize) -> core::ops::Range<usize> {
        let start = if i == 0 { 0 } else { self.ends[i - 1] as usize };
        start..self.ends[i] as usize
    }

    /// The dot of the version in a row.
    #[must_use]
    pub fn dot(&self, row: usize) -> Dot {
        let (node, incarnation) = (NodeId(self.nodes[row]), Incarnation(self.incarnations[row]));
        Dot { node, incarnation, counter: self.counters[row] }
    }

    /// Whether these are an answer to the question: one for each conflict, and none names a version that is not there.
    #[must_use]
    pub fn fits(&self, verdicts: &[Verdict]) -> bool {
        let sound = |(i, verdict): (usize, &Verdict)| match verdict {
            Verdict::Keep(row) => (*row as usize) < self.rows(i).len(),
            Verdict::KeepAll => true,
        };
        verdicts.len() == self.len() && verdicts.iter().enumerate().all(sound)
    }

    /// Forgets everything and keeps the memory.
    pub fn clear(&mut self) {
        self.ends.clear();
        self.nodes.clear();
        self.incarnations.clear();
        self.counters.clear();
        self.written.clear();
        self.sizes.clear();
        self.marks.clear();
        self.digests.clear();
        self.keys.clear();
    }
}

/// A resolver's answer for one conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Keep this version alone: its position among the conflict's own rows, counted from 0.
    Keep(u32),
    /// Keep all of them as siblings.
    KeepAll,
}

/// Settles conflicts with the code that a keyspace names.
pub trait Resolve: Send + Sync {
    /// One verdict per conflict, in order.
    ///
    /// # Errors
    /// Whatever goes wrong (a trap, a timeout, an answer out of range, code that this node does not have), the
    /// caller keeps all siblings: a failure never decides.
    fn settle(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError>;

    /// Whether this node has the code, and it works. Otherwise all versions are kept, and nothing is compared with
    /// other owners: the differences would be none of the data's.
    fn has(&self, resolver: ResolverHash) -> bool;

    /// What an owner keeps, or a reader is shown, in the place of siblings. It reads values and may take its time, so
    /// it is never asked on the pump.
    ///
    /// # Errors
    /// As [`Resolve::settle`]: the owner keeps all siblings, and the reader gets them.
    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError>;
}

/// The versions of one key, for a resolver that looks at values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Siblings {
    /// The partition key, and the sort key behind it.
    pub key: Bytes,
    /// What is known about them: one conflict.
    pub versions: Columns,
    /// Their values, in the same order; empty for a tombstone.
    pub values: Vec<Bytes>,
}

/// A resolver's answer when it has seen the values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merged {
    /// These versions, by their positions from 0, in ascending order: one at least.
    Kept(Vec<u32>),
    /// A new value in the place of all of them.
    Value(Bytes),
}

impl Merged {
    /// Whether it is an answer about so many versions: it keeps one at least, and none that is not there.
    #[must_use]
    pub fn fits(&self, versions: usize) -> bool {
        match self {
            Self::Kept(rows) => !rows.is_empty() && rows.iter().all(|row| (*row as usize) < versions),
            Self::Value(_) => true,
        }
    }
}

/// Why a resolver gave no verdict. All versions are kept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// This node does not have the code.
    #[error("this node does not have the keyspace's resolver ({0:?})")]
    Unknown(ResolverHash),
    /// The component trapped or ran out of its budget.
    #[error("the resolver failed: {0}")]
    Failed(String),
    /// The resolver's answer does not fit the conflict.
    #[error("the resolver gave an invalid answer: {0}")]
    Nonsense(String),
    /// The node had no memory, or no free slot, for an instance. That says nothing about the resolver, and the same
    /// question may be answered a moment later.
    #[error("this node has no room to run the resolver now: {0}")]
    NoRoom(String),
}
