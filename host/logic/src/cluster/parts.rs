//! Members and keyspaces as the cluster state stores them, and their validation.

use super::names::{check_name, check_resolver_name};
use super::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, Refusal, TTL_MS_MAX};
use crate::cluster::ring::WEIGHT_MAX;
use crate::model::id::{Incarnation, NodeId};
use crate::port::{Durability, Policy, ResolverHash, Role};
use alloc::format;
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The state of a member in its life cycle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum MemberState {
    /// The node has joined, and owns no data until an operator accepts it.
    #[default]
    Joining,
    /// The node owns its share of the data, or will once the pending ring change ends.
    Up,
    /// The node transfers its data to other nodes, and then leaves.
    Leaving,
    /// An operator declared the node dead, so the cluster no longer waits for it.
    Dead,
}

impl MemberState {
    /// The name of the member state in messages and in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Leaving => "leaving",
            Self::Dead => "dead",
        }
    }
}

/// Replication settings of a keyspace: the replication factor N, and the quorums R and W.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Copies {
    /// Number of owners of each key.
    pub n: u8,
    /// Number of owners that must answer a read.
    pub r: u8,
    /// Number of owners that must store a write before it is acknowledged.
    pub w: u8,
}

impl Copies {
    /// `n` owners with majority quorums, which is the default.
    #[must_use]
    pub const fn majority(n: u8) -> Self {
        Self { n, r: n / 2 + 1, w: n / 2 + 1 }
    }

    /// Whether R + W > N, so that every read quorum overlaps every write quorum.
    #[must_use]
    pub const fn is_strict(self) -> bool {
        self.r + self.w > self.n
    }

    /// Whether nodes can switch to the settings in `then` without coordination. N must stay the same, and neither R nor
    /// W may rise.
    ///
    /// Raising W is unsafe because earlier writes may be on fewer than W owners. Raising R is unsafe because a slow
    /// node could keep using the old R, and miss writes once W is lowered.
    #[must_use]
    pub const fn may_become(self, then: Self) -> bool {
        self.n == then.n && then.r <= self.r && then.w <= self.w
    }
}

/// The `host:port` addresses of a member. If another node starts with one of these addresses, the cluster clears all of
/// them. The member reports its addresses again when it rejoins.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Addresses {
    /// The address of the gRPC service for clients.
    pub client: String,
    /// The address of the gRPC service for other nodes. Gossip uses the same port on UDP.
    pub peer: String,
    pub http: String,
}

/// A node that belongs to the cluster, as recorded in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Random id of the data directory, chosen at its creation. A node id never moves to another directory.
    pub directory: u128,
    /// Random id of the node's process that most recently joined or rejoined the cluster.
    pub boot_id: u128,
    /// The node's start number, which rises each time the node joins or rejoins the cluster. Zero before the first
    /// time.
    pub incarnation: Incarnation,
    pub addresses: Addresses,
    /// Failure domain. A partition's owners are in different zones if possible. Empty: the member is its own zone.
    pub zone: String,
    /// Share of the data relative to other members; the default is 100.
    pub weight: u32,
    pub state: MemberState,
}

/// Name of the built-in resolver that keeps the version with the latest timestamp.
pub(super) const LAST_WRITE_WINS: &str = "lww";

/// How a keyspace orders the writes of one key, and whether its resolver sees deletes. Together with the plugin, that
/// gives the keyspace's [kind](crate::model::kind::KeyspaceKind).
///
/// The variants are part of the stored format. The first two encode like the `false` and `true` of earlier releases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyspaceMode {
    /// Writes have timestamps, and a resolver decides between them.
    Plain,
    /// Writes have causal contexts, and concurrent writes become siblings ([`crate::model::record`]).
    Causal,
    /// The owners agree on each write by Paxos, so there are no conflicts. Writes may have conditions.
    Linearizable,
    /// Like `Plain`, but the store handles deletes and expiry ([`crate::model::erasure`]).
    PlainErasing,
    /// Like `Causal`, but the resolver sees no deletes.
    CausalErasing,
}

impl KeyspaceMode {
    /// The name of the order of writes, in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain | Self::PlainErasing => "plain",
            Self::Causal | Self::CausalErasing => "causal",
            Self::Linearizable => "linearizable",
        }
    }

    #[must_use]
    pub const fn erases(self) -> bool {
        matches!(self, Self::PlainErasing | Self::CausalErasing)
    }

    /// The mode with the same order of writes, whose deletes erase or don't. A keyspace never changes its order.
    #[must_use]
    pub const fn with_erasing(self, erases: bool) -> Self {
        match (self, erases) {
            (Self::Plain | Self::PlainErasing, false) => Self::Plain,
            (Self::Plain | Self::PlainErasing, true) => Self::PlainErasing,
            (Self::Causal | Self::CausalErasing, false) => Self::Causal,
            (Self::Causal | Self::CausalErasing, true) => Self::CausalErasing,
            (Self::Linearizable, _) => Self::Linearizable,
        }
    }
}

/// The definition of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Keyspace {
    pub name: String,
    /// Number of owners of each key.
    pub n: u8,
    /// Number of owners that must answer a read.
    pub r: u8,
    /// Number of owners that must store a write before it is acknowledged.
    pub w: u8,
    /// Whether an acknowledged write survives a power cut, or only a crash of the process.
    pub durability: Durability,
    /// Default lifetime of writes, in milliseconds. Zero: values never expire.
    pub ttl_ms: u64,
    /// Human-readable name of the resolver: a built-in name, or `name@version` of a plugin.
    pub resolver: String,
    /// The content hash that identifies the keyspace's conflict resolver.
    pub resolver_hash: ResolverHash,
    pub mode: KeyspaceMode,
    /// The resolver is in quarantine: it is not called, and all versions are kept. Only the state machine sets this.
    pub quarantined: bool,
    /// How the keyspace's plugin handles conflicts: by picking versions, by merging values, or as a CRDT. Whether the
    /// keyspace holds a CRDT, and which one, is fixed at creation.
    pub role: Role,
}

impl Keyspace {
    /// The rules by which versions of a key supersede one another.
    #[must_use]
    pub fn policy(&self) -> Policy {
        let resolver = if self.quarantined { ResolverHash::NONE } else { self.resolver_hash };
        let hides_deletes = self.mode == KeyspaceMode::CausalErasing;
        Policy { kind: self.kind(), resolver, role: self.role.of_plugin(), hides_deletes }
    }

    #[must_use]
    pub const fn is_causal(&self) -> bool {
        matches!(self.mode, KeyspaceMode::Causal | KeyspaceMode::CausalErasing)
    }

    #[must_use]
    pub const fn is_linearizable(&self) -> bool {
        matches!(self.mode, KeyspaceMode::Linearizable)
    }

    /// Whether the values are states of a data type (CRDT).
    #[must_use]
    pub const fn typed(&self) -> bool {
        matches!(self.role.of_plugin(), Role::DataType)
    }

    /// Whether the data type also takes puts and gets of whole values.
    #[must_use]
    pub const fn has_documents(&self) -> bool {
        matches!(self.role, Role::DocumentType)
    }

    /// The name of the resolver or data type, without its version.
    #[must_use]
    pub fn plugin_name(&self) -> &str {
        self.resolver.split('@').next().unwrap_or_default()
    }

    /// Whether the resolver is the built-in `lww`, also where deletes erase.
    #[must_use]
    pub fn has_latest_write_resolver(&self) -> bool {
        self.resolver == LAST_WRITE_WINS
    }

    /// Whether both keyspaces use the same CRDT plugin, ignoring its version. Also true if neither uses a CRDT.
    #[must_use]
    pub fn is_of_same_type(&self, other: &Self) -> bool {
        self.typed() == other.typed() && (!self.typed() || self.plugin_name() == other.plugin_name())
    }

    /// Checks that the definition is consistent, and fits a ring with `width` owners per partition.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] with the offending value.
    pub fn check(&self, width: u8) -> Result<(), Refusal> {
        let invalid = |message: String| Err(Refusal::Invalid(message));
        check_name("keyspace", &self.name)?;
        check_resolver_name(&self.resolver)?;
        let Self { n, r, w, ttl_ms, .. } = *self;
        if n == 0 || n > width {
            let wider = if n == 0 { "" } else { ". To allow more, raise n of an existing keyspace first" };
            return invalid(format!("a key can't have n = {n} owners; this cluster's ring allows 1 to {width}{wider}"));
        }
        if r == 0 || r > n {
            return invalid(format!("a read can't wait for r = {r} owners; r must be 1 to n = {n}"));
        }
        if w == 0 || w > n {
            return invalid(format!("a write can't wait for w = {w} owners; w must be 1 to n = {n}"));
        }
        if ttl_ms > TTL_MS_MAX {
            return invalid(format!(
                "a lifetime can't be {ttl_ms} ms; the limit is {TTL_MS_MAX} ms, and 0 means no expiry"
            ));
        }
        if self.is_linearizable() {
            return self.check_linearizable().map_err(Refusal::Invalid);
        }
        if self.typed() && !self.is_causal() {
            return invalid("a keyspace with a data type must be causal".into());
        }
        // Merging on read leaves the siblings in storage. Only a write with a causal context removes them, so the
        // keyspace must be causal.
        if self.role == Role::ReadMerger && !self.is_causal() {
            return invalid(format!(
                "{} merges siblings when they are read, so its keyspaces must be causal",
                self.resolver
            ));
        }
        if self.typed() && self.mode.erases() {
            return invalid("the deletes of a data type always erase, so it takes no setting for them".into());
        }
        // The resolver could choose an expired value over a newer one, or merge expired data into a new value.
        if self.role == Role::WriteMerger && !self.mode.erases() && ttl_ms != 0 {
            return invalid(format!(
                "{} resolves conflicts by value, so an expired value could still win or be merged. Its keyspaces can't \
                 have a lifetime, unless their deletes erase; set it to 0, or add `--deletes erase`",
                self.resolver
            ));
        }
        Ok(())
    }

    /// Checks the settings that Paxos depends on: majority quorums, an fsync for each write, and no conflict resolver.
    fn check_linearizable(&self) -> Result<(), String> {
        let majority = Copies::majority(self.n);
        if self.copies() != majority {
            return Err(format!(
                "a linearizable keyspace with n = {} needs r = w = {}, a majority; leave r and w out",
                self.n, majority.w
            ));
        }
        if self.durability != Durability::Sync {
            return Err("a linearizable keyspace needs the durability `sync`; leave the durability out".into());
        }
        if !self.typed() && self.resolver != LAST_WRITE_WINS {
            return Err(format!(
                "a linearizable keyspace has no conflicts, so it can't use the resolver {}; leave the resolver out",
                self.resolver
            ));
        }
        Ok(())
    }
}

impl Member {
    pub(super) fn check(&self, node: NodeId) -> Result<(), Refusal> {
        if self.directory == 0 || self.boot_id == 0 {
            return Err(Refusal::Invalid(format!("{node} sent no id for its data directory or for its process")));
        }
        if self.weight == 0 || self.weight > WEIGHT_MAX {
            return Err(Refusal::Invalid(format!(
                "the weight of {node} is {}; it must be 1 to {WEIGHT_MAX} (100 is usual)",
                self.weight
            )));
        }
        check_zone(node, &self.zone)?;
        for (what, address) in self.addresses.all() {
            if !is_address(address) {
                return Err(Refusal::Invalid(format!(
                    "the {what} address of {node} is {address:?}; it must be host:port, up to {ADDRESS_BYTES_MAX} bytes"
                )));
            }
        }
        Ok(())
    }
}

impl Addresses {
    pub(super) fn all(&self) -> [(&'static str, &str); 3] {
        [("client", &self.client), ("peer", &self.peer), ("http", &self.http)]
    }

    /// Returns a network address (`host:port`) that two nodes both use, if any. Compares their client, peer and HTTP
    /// addresses.
    pub(super) fn shared_with<'a>(&'a self, other: &Self) -> Option<&'a str> {
        let taken = other.all().map(|(_, address)| address);
        self.all().into_iter().map(|(_, address)| address).find(|address| taken.contains(address))
    }
}

pub(super) fn check_zone(node: NodeId, zone: &str) -> Result<(), Refusal> {
    if zone.len() > NAME_BYTES_MAX || !zone.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(Refusal::Invalid(format!(
            "the zone of {node} is {zone:?}; it must be empty or up to {NAME_BYTES_MAX} visible ASCII characters"
        )));
    }
    Ok(())
}

/// Whether `address` is `host:port` with a port other than zero.
fn is_address(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && address.bytes().all(|b| b.is_ascii_graphic())
        && address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse().is_ok_and(|p: u16| p > 0))
}
