//! The interface to conflict resolvers, and the policy by which a keyspace resolves its conflicts.

use crate::model::id::{Dot, Incarnation, NodeId};
use crate::model::kind::KeyspaceKind;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The content hash (BLAKE3) of a resolver or data type plugin. Replicas identify a plugin by its hash, not by its
/// name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResolverHash(pub [u8; 32]);

impl ResolverHash {
    /// The placeholder for a keyspace without a plugin. No resolver is called, and all siblings are kept.
    pub const NONE: Self = Self([0; 32]);
}

impl core::fmt::Debug for ResolverHash {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for byte in &self.0[..6] {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// The rules by which the versions of a keyspace supersede one another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    pub kind: KeyspaceKind,
    /// The plugin that resolves siblings. With [`ResolverHash::NONE`], all siblings are kept.
    pub resolver: ResolverHash,
    /// When that plugin is called, and with what.
    pub role: Role,
    /// In a causal keyspace: whether the resolver merges only the values, and gets no tombstones.
    pub hides_deletes: bool,
}

impl Policy {
    /// The policy of a keyspace that hides no deletes from a resolver.
    #[must_use]
    pub const fn new(kind: KeyspaceKind, resolver: ResolverHash, role: Role) -> Self {
        Self { kind, resolver, role, hides_deletes: false }
    }
}

/// The kind of a plugin, which determines when it is called. The discriminants are part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Role {
    /// A resolver that decides by version metadata alone. Each owner calls it as soon as a write causes a conflict.
    #[default]
    Resolver,
    /// The keyspace's plugin implements a CRDT. Owners keep concurrent states as siblings until a client's next
    /// operation merges them.
    DataType,
    /// A resolver that merges the values of siblings for each read, by [`Resolve::merge`]. Owners keep the siblings
    /// until the reader's next write replaces them.
    ReadMerger,
    /// A resolver that merges the values of siblings by [`Resolve::merge`]. Each owner runs the resolver as soon as a
    /// write causes a conflict.
    WriteMerger,
    /// A validator or a filter, which [`super::Inspectors`] runs. It is never the resolver of a keyspace.
    Inspector,
    /// A data type that also takes puts and gets of whole values. Only keyspaces have this role: the plugin itself is
    /// a [`Self::DataType`], as it is for earlier releases.
    DocumentType,
}

impl Role {
    /// The role of the plugin behind a keyspace with this role.
    #[must_use]
    pub const fn of_plugin(self) -> Self {
        if matches!(self, Self::DocumentType) { Self::DataType } else { self }
    }

    /// The human-readable name of this kind of plugin.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Resolver => "resolver",
            Self::DataType | Self::DocumentType => "data type",
            Self::ReadMerger => "resolver that merges at read",
            Self::WriteMerger => "resolver that looks at values at write",
            Self::Inspector => "inspector",
        }
    }

    /// Whether owners call the plugin when a write causes a conflict. Otherwise they keep the siblings.
    #[must_use]
    pub const fn resolves_on_write(self) -> bool {
        matches!(self, Self::Resolver | Self::WriteMerger)
    }

    /// Whether the plugin is a resolver that needs the values of siblings. If owners return different versions, the
    /// read then waits for the plugin.
    #[must_use]
    pub const fn sees_values(self) -> bool {
        matches!(self, Self::ReadMerger | Self::WriteMerger)
    }
}

/// A batch of conflicts in a columnar layout, which is cheap to copy into the sandbox. Each row is one version.
///
/// Conflict `i` has the rows `ends[i-1]..ends[i]` of every per-version column. The rows of a conflict are ordered by
/// dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    /// Groups the siblings in the other vectors by key. For example, `[2, 5]` means that the first key has siblings
    /// `0..2`, and the second key `2..5`.
    pub ends: Vec<u32>,
    /// The node id in each version's dot.
    pub nodes: Vec<u64>,
    /// The incarnation in each version's dot. An incarnation identifies one run of the writing node's process.
    pub incarnations: Vec<u64>,
    /// Counter of each version's dot.
    pub counters: Vec<u64>,
    /// Hybrid logical clock of each version.
    pub written: Vec<u64>,
    /// The size of each version's value, in bytes.
    pub sizes: Vec<u32>,
    /// Flags of each version. Bit 0 marks a tombstone.
    pub marks: Vec<u8>,
    /// The hash of each version's value.
    pub digests: Vec<u64>,
    /// The hash of each conflicting key, if known. The resolver plugin does not receive these hashes.
    pub keys: Vec<u64>,
}

impl Columns {
    /// The flag in [`Self::marks`] that marks a version as a tombstone.
    pub const TOMBSTONE: u8 = 1;

    /// Creates an empty batch with capacity for `conflicts` conflicts of two versions.
    #[must_use]
    pub fn with_capacity(conflicts: usize) -> Self {
        let words = || Vec::with_capacity(2 * conflicts);
        Self {
            ends: Vec::with_capacity(conflicts),
            nodes: words(),
            incarnations: words(),
            counters: words(),
            written: words(),
            sizes: Vec::with_capacity(2 * conflicts),
            marks: Vec::with_capacity(2 * conflicts),
            digests: words(),
            keys: Vec::with_capacity(conflicts),
        }
    }

    /// Appends one sibling's metadata to this batch of resolver input. After the last sibling of a key, call
    /// [`Self::close`].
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

    /// Marks the end of one key's versions in the batch. Rows that are added later belong to the next key.
    pub fn close(&mut self) {
        self.ends.push(u32::try_from(self.nodes.len()).unwrap_or(u32::MAX));
    }

    /// The number of conflicts in the batch.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the index range, in this batch's column vectors, of the siblings of the batch's `i`-th conflict.
    #[must_use]
    pub fn rows(&self, i: usize) -> core::ops::Range<usize> {
        let start = if i == 0 { 0 } else { self.ends[i - 1] as usize };
        start..self.ends[i] as usize
    }

    /// Returns the dot of the version at position `row` in this batch's column vectors.
    #[must_use]
    pub fn dot(&self, row: usize) -> Dot {
        let node = NodeId(self.nodes[row]);
        let incarnation = Incarnation(self.incarnations[row]);
        Dot { node, incarnation, counter: self.counters[row] }
    }

    /// Whether a resolver's `verdicts` are valid for this batch. Each conflict must have one verdict, and a verdict may
    /// keep only a sibling that exists in its conflict.
    #[must_use]
    pub fn fits(&self, verdicts: &[Verdict]) -> bool {
        let sound = |(i, verdict): (usize, &Verdict)| match verdict {
            Verdict::Keep(row) => (*row as usize) < self.rows(i).len(),
            Verdict::KeepAll => true,
        };
        verdicts.len() == self.len() && verdicts.iter().enumerate().all(sound)
    }

    /// Empties this batch for reuse, and keeps the allocated capacity.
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
    /// Keep only one of the conflicting versions: the one at this zero-based index.
    Keep(u32),
    /// Keep all versions as siblings.
    KeepAll,
}

/// Resolves conflicts by calling the resolver plugin of a keyspace.
pub trait Resolve: Send + Sync {
    /// Returns one verdict per conflict, in order.
    ///
    /// # Errors
    /// On a trap, a timeout, a verdict out of range or a missing plugin. The caller then keeps all siblings, so a
    /// failure never discards a version.
    fn resolve(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError>;

    /// Whether this node has a working copy of the resolver plugin. If not, it skips anti-entropy, because its
    /// unresolved siblings would never match the other owners' records.
    fn has(&self, resolver: ResolverHash) -> bool;

    /// Merges siblings by their values, for an owner to store or for a read to return. The call may be slow, so it
    /// never runs on the event loop.
    ///
    /// # Errors
    /// On a trap, a timeout, an invalid result or a missing plugin. The owner then keeps all siblings.
    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError>;

    /// Whether this node has loaded the plugin, and it declares that no merge can settle its concurrent operations.
    /// The event loop asks this, so it runs no plugin.
    fn declares_order(&self, _plugin: ResolverHash) -> bool {
        false
    }
}

/// The versions of one key with their values: the input of [`Resolve::merge`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Siblings {
    /// The partition key, followed by the sort key.
    pub key: Bytes,
    /// The dots, timestamps and other metadata of this key's siblings, in columnar form.
    pub versions: Columns,
    /// The value of each sibling, in the order of `versions`. A tombstone has an empty value.
    pub values: Vec<Bytes>,
}

/// The result of a resolver plugin that merges siblings by their values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merged {
    /// Keep the versions at these zero-based indices. The list is sorted and not empty.
    Kept(Vec<u32>),
    /// Replace all versions with this value.
    Value(Bytes),
}

impl Merged {
    /// Whether a resolver's choice is valid: it keeps at least one sibling, and names only siblings that exist.
    /// `versions` is the number of siblings.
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
    /// This node does not have the plugin.
    #[error("this node does not have the keyspace's resolver ({0:?})")]
    Unknown(ResolverHash),
    /// The plugin trapped or exceeded its budget.
    #[error("the resolver failed: {0}")]
    Failed(String),
    /// The conflict resolver plugin returned a malformed result, such as the index of a sibling that does not exist.
    #[error("the resolver gave an invalid answer: {0}")]
    InvalidAnswer(String),
    /// The node had no memory to run the plugin, or was running too many plugin instances. The resolver is not at
    /// fault, and a retry may succeed.
    #[error("this node has no capacity to run the resolver now: {0}")]
    NoSpace(String),
}
