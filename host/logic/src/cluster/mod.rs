//! The deterministic state machine behind the cluster's epoch log: members, keyspaces, plugins and the ring.
//!
//! Every node validates each entry before applying it, even if the proposer has checked the entry. An entry that
//! contradicts the state gets a [`Refusal`] and changes nothing. No result depends on a clock, a random number or a
//! hash order.

use crate::model::id::{Epoch, Incarnation, KeyspaceId, NodeId, PartitionId};
use crate::port::{ResolverHash, Role};
use access::{Access, AccessChange, Credential};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ring::{CANDIDATES_MAX, Candidate, REGION_WIDTH_MAX, Ring};
use serde::{Deserialize, Serialize};

pub mod ring;
mod refusal;
mod names;
mod parts;
mod kind;
mod level;
pub mod access;
mod membership;
mod keyspaces;
mod plugins;
mod backups;
mod history;
mod gc;
mod apply;
pub mod gossip;
#[cfg(test)]
mod tests;

pub use backups::details::{BackupDetails, KeptPeriods, ScheduleDetails, ScheduleOptions};
pub use backups::makers::BackupMakers;
pub use backups::snapshots::{SNAPSHOT_LEASE_MS, Snapshot};
pub use backups::{
    BackupChange, Backups, BeginRestore, Completed, Restore, RestoreMode, Schedule, Timing, check_target_name,
};
pub use gc::horizons::{Horizon, Horizons};
pub use gc::{Awaited, CONFIRM_MAX, GcState, Watermark};
pub use history::{Event, HISTORY_MAX};
pub use keyspaces::held_names::HeldName;
pub use keyspaces::pending_drops::PendingDrop;
pub use kind::PurgeRule;
pub use level::{
    ACCESS_HISTORY_LEVEL, ACCESS_LEVEL, ADDRESSES_MOVE_LEVEL, BACKUP_DETAILS_LEVEL, BACKUP_EVENTS_LEVEL, BACKUP_LEVEL,
    BACKUP_MAKERS_LEVEL, CANCEL_LEVEL, COPIES_RULES_LEVEL, DEDUP_EPOCH_LEVEL, DOCUMENTS_LEVEL, DROP_LEVEL, ERASE_LEVEL,
    FENCE_LEVEL, FILL_LEVEL, HELD_NAMES_LEVEL, INSPECTOR_LEVEL, LEVEL, LINEARIZABLE_LEVEL, LOGOUT_LEVEL, LOSSES_LEVEL,
    LOST_RECORDS_LEVEL, ORDER_LEVEL, OWN_ACCOUNT_LEVEL, PARAMETERS_LEVEL, PEER_REPAIR_LEVEL, PLUGIN_USES_LEVEL,
    PURGE_LEVEL, REBUILD_LEVEL, RECOVERY_LEVEL, REGIONS_LEVEL, REMOVALS_LEVEL, REVERT_LEVEL, SERVING_LEVEL,
    SURVIVOR_REBUILD_LEVEL, TOKEN_EVICTION_LEVEL, TRANSACTION_LEVEL, WATCH_RESET_LEVEL,
};
pub use membership::admission::BootIds;
pub use membership::change::{Change, ChangeRequest, Nodes, Owners, REMOVED_MAX, Removed};
pub use membership::following::{CopiesRule, N_DEFAULT};
pub use membership::generation::Generation;
pub use membership::guards::keeper::{DiskHistory, DiskMark, KEEPER_WAIT_MS, MarkKeeper};
pub use membership::guards::lost_log::{BoundProof, Guarantor, OwnBound, WithoutLeader};
pub use membership::guards::rebuilds::{Rebuild, RebuildChange, RebuildScope, RebuildStage, Rebuilds};
pub use membership::guards::status::{Duty, NodeStatus};
pub use membership::losses::{Loss, Losses};
pub use membership::plan::regions::RegionDryRun;
pub use membership::plan::{Load, Plan};
pub use membership::recovery::Recovery;
pub use membership::recovery::survey::{Obstacle, Survivor, Survivors};
pub use membership::regions::{ALL_REGIONS, REGIONS_MAX, Region, RegionChange, Regions};
pub use membership::ring_digest::RingDigest;
pub use membership::tables::Tables;
pub use membership::voters::VOTERS_MAX;
pub use names::{VERSION_BYTES_MAX, bound_version, check_name};
pub use parts::{Addresses, Copies, Keyspace, KeyspaceMode, Member, MemberState};
pub use plugins::shadows::{Shadow, Shadows};
pub use plugins::uses::PluginUses;
pub use plugins::{PLUGINS_MAX, Plugin, Quarantine, REASON_BYTES_MAX};
pub use refusal::Refusal;

/// Maximum number of members of a cluster.
pub const MEMBERS_MAX: usize = CANDIDATES_MAX;
/// Maximum number of keyspaces. Each keyspace uses resources on every node, and enlarges every Raft snapshot.
pub const KEYSPACES_MAX: usize = 256;
/// Maximum length of the name of a keyspace, a resolver or a zone, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum length of a member's address (a DNS name and a port), in bytes.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// Maximum default lifetime (TTL) of a keyspace's writes, in milliseconds: a hundred years.
pub const TTL_MS_MAX: u64 = 100 * 366 * 24 * 3_600_000;
/// Number of earlier starts whose ids are kept per member, to recognise delayed log entries from before a restart.
pub const SUPERSEDED_MAX: usize = 8;
/// Maximum number of boot ids in a join or rejoin request. A node generates one id each time it tries to start.
pub const BOOT_IDS_MAX: usize = 1024;
/// The keyspace that every cluster has from the moment it is formed.
pub const DEFAULT_KEYSPACE: &str = "default";

/// The cluster state that results from the applied entries of the epoch log. Readers share immutable copies of it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct State {
    /// Random id of the cluster, chosen at bootstrap. Zero before bootstrap.
    pub cluster: u128,
    /// The version of the cluster configuration. It rises with every change that owners or coordinators must agree on.
    pub epoch: Epoch,
    /// The ring has 2^`partition_bits` partitions (Q). Fixed at bootstrap.
    pub partition_bits: u8,
    /// Number of members that must join before the first ring is computed.
    pub expect: u32,
    pub members: BTreeMap<NodeId, Member>,
    /// The partition assignment in force; `None` while the cluster forms.
    pub ring: Option<Ring>,
    /// The change of the ring, or of replication settings, that is in progress.
    pub change: Option<Change>,
    /// Number of ring or replication changes that have begun.
    pub changes: u64,
    /// A counter that rises whenever the ring must be recomputed: after an accepted [`ChangeRequest`], an aborted ring
    /// change, or a request for a larger N than the ring supports.
    pub requested_changes: u64,
    /// The value of [`Self::requested_changes`] when the latest ring was computed. If that counter has risen since, a
    /// new ring is due.
    pub planned_changes: u64,
    pub removed: BTreeMap<NodeId, Removed>,
    /// The latest [`HISTORY_MAX`] configuration changes, oldest first, as `mks epoch` shows them.
    pub history: VecDeque<Event>,
    pub keyspaces: BTreeMap<KeyspaceId, Keyspace>,
    /// The next keyspace id; ids are never reused.
    pub keyspace_next: u32,
    /// Name of the resolver that the default keyspace gets when the cluster is formed. Empty before bootstrap.
    pub default_resolver: String,
    /// Content hash of the resolver that the default keyspace gets when the cluster is formed.
    pub default_resolver_hash: Option<ResolverHash>,
    /// For each member, the random ids (boot ids) that identified its earlier starts. Oldest first, and at most
    /// [`SUPERSEDED_MAX`].
    pub superseded: BTreeMap<NodeId, Vec<u128>>,
    /// Installed plugins, by content hash.
    pub plugins: BTreeMap<ResolverHash, Plugin>,
    /// Progress of tombstone GC.
    pub gc: GcState,
    /// For each keyspace, a resolver that runs in shadow mode ([`Self::shadowed`]). It is called on the keyspace's
    /// conflicts, and its results are not applied.
    pub shadows: BTreeMap<KeyspaceId, ResolverHash>,
    /// Queued replication changes: for each keyspace, the requested N, R and W. These changes have not begun yet.
    pub wanted: BTreeMap<KeyspaceId, Copies>,
    // Add new fields only at the end of this struct, and never to the nested types. When older stored bytes lack a
    // field, it is decoded as zero.
    /// The feature level that all members support, at most [`LEVEL`]. It determines which log entries, rules and
    /// formats nodes may use.
    pub level: u32,
    /// For each plugin that has had a temporary quarantine, the epoch in which that quarantine began. If such a plugin
    /// is quarantined again, it stays so until an operator releases it.
    pub pauses: BTreeMap<ResolverHash, Epoch>,
    /// Users and their rights.
    pub access: Access,
    /// Names of dropped keyspaces that can't be reused until all members have applied the drop ([`HELD_NAMES_LEVEL`]).
    pub held_names: BTreeMap<String, HeldName>,
    /// The cutoffs up to which GC may purge expired values and the tombstones of causal keyspaces. Unused below the
    /// feature level [`PURGE_LEVEL`].
    pub horizons: Horizons,
    /// Schedules of backups, and running restores. Empty below the feature level [`BACKUP_LEVEL`].
    pub backups: Backups,
    /// Empty below the feature level [`BACKUP_DETAILS_LEVEL`].
    pub backup_details: BackupDetails,
    /// The inspector that must accept each put of a keyspace. Empty below the feature level [`INSPECTOR_LEVEL`].
    pub validators: BTreeMap<KeyspaceId, ResolverHash>,
    /// Empty below the feature level [`REGIONS_LEVEL`].
    pub regions: Regions,
    /// The latest epoch in which the deletes of an existing keyspace began to erase. Zero below [`ERASE_LEVEL`].
    pub erasing_began: Epoch,
    /// Empty below the feature level [`PLUGIN_USES_LEVEL`].
    pub plugin_uses: PluginUses,
    /// Empty below the feature level [`REBUILD_LEVEL`].
    pub rebuilds: Rebuilds,
    /// Empty below the feature level [`LOSSES_LEVEL`].
    pub losses: Losses,
    /// Empty below the feature level [`RECOVERY_LEVEL`].
    pub generation: Generation,
    /// Empty below the feature level [`BACKUP_MAKERS_LEVEL`].
    pub backup_makers: BackupMakers,
    /// Who decides the N of each keyspace. One from below the feature level [`COPIES_RULES_LEVEL`] has no entry, and
    /// keeps its N.
    pub copies_rules: BTreeMap<KeyspaceId, CopiesRule>,
    /// Empty below the feature level [`ACCESS_HISTORY_LEVEL`].
    pub access_history: access::AccessHistory,
    /// Empty below the feature level [`LOGOUT_LEVEL`].
    pub ended_logins: access::EndedLogins,
    /// The keyspaces that the whole survivors of [`Generation::merging`] have only gained, where another survivor is
    /// damaged. Empty below the feature level [`LOST_RECORDS_LEVEL`].
    pub gained_by_survivors: BTreeSet<(PartitionId, KeyspaceId, NodeId)>,
    /// The snapshots of running backups, oldest first. Empty below the feature level [`TRANSACTION_LEVEL`].
    pub snapshots: Vec<Snapshot>,
    /// The keyspaces whose drop waits for transactions. Empty below the feature level [`TRANSACTION_LEVEL`].
    pub pending_drops: BTreeMap<KeyspaceId, PendingDrop>,
}

/// One entry of the epoch log, which replicates the cluster's configuration with Raft.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Entry {
    /// Creates the cluster (bootstrap).
    Found {
        /// Random id of the cluster, not zero.
        cluster: u128,
        /// The ring has 2^`partition_bits` partitions (Q).
        partition_bits: u8,
        /// Number of members that must join before the first ring is computed.
        expect: u32,
        /// Name of the default keyspace's resolver.
        resolver: String,
        resolver_hash: ResolverHash,
    },
    /// Registers a node that joins or has restarted. Records the node's addresses, and gives it a new, higher
    /// incarnation number.
    ///
    /// The entry is idempotent, so the proposer can retry after a timeout: a repeat with the same `boot_id` gets the
    /// same incarnation number.
    Open {
        node: NodeId,
        /// Random id of the node's data directory.
        directory: u128,
        /// Random id of the process that opened the data directory.
        boot_id: u128,
        addresses: Addresses,
        /// The node's failure domain. Ignored for a known member once the cluster is formed.
        zone: String,
        /// The node's relative share of the data. Ignored for a known member once the cluster is formed.
        weight: u32,
        /// Random ids of the node's recent starts, used to detect an outdated data directory. Such a directory lacks
        /// the id of the last start that the cluster accepted.
        boot_ids: BootIds,
    },
    /// Installs the first ring. The leader computes it, and every node verifies it.
    Form {
        /// The first ring. It must have [`State::ring_width`] owners per partition.
        ring: Ring,
    },
    /// Creates a keyspace.
    CreateKeyspace { keyspace: Keyspace },
    /// Replaces the definition of the keyspace with this name. A new N takes effect after the data has moved.
    AlterKeyspace { keyspace: Keyspace },
    /// A periodic Raft entry that only increments the epoch (the configuration's version number). Tombstone GC works
    /// epoch by epoch, so it needs new epochs even when the configuration does not change.
    Advance,
    /// An operator requests a membership change.
    Change {
        request: ChangeRequest,
        /// The epoch of the operator's dry run, if there was one. The request is refused if the epoch has changed
        /// since.
        seen: Option<Epoch>,
    },
    /// Starts the move to a new ring. The leader computes the ring ([`State::begin_entry`]), and every node verifies
    /// it.
    Begin {
        /// The value of [`State::requested_changes`] when the leader computed this ring. It tells which membership
        /// requests the ring takes into account.
        requested_changes: u64,
        ring: Ring,
    },
    /// A new owner's report that it has fetched these partitions. Reads of a partition switch from the old owners to
    /// the new ones once all new owners have reported it.
    Hold {
        /// The ring or replication change that this report belongs to ([`Change::id`]).
        change: u64,
        node: NodeId,
        partitions: Vec<PartitionId>,
    },
    /// A member confirms that it knows that reads of the moved partitions now go to their new owners.
    Seen {
        /// The [`Change::id`] of the ring or replication change that the member reports on.
        change: u64,
        node: NodeId,
    },
    /// Removes a leaving member that owns no partition and has transferred all its data.
    Left { node: NodeId },
    /// Wraps a log entry with its author and time, which the command `mks epoch` shows in its list of configuration
    /// changes. Do not rename this variant: the deserializer in `history::unsigned` finds it by name.
    Signed {
        /// The author's name, up to [`NAME_BYTES_MAX`] bytes.
        who: String,
        /// Time of the request by the proposer's clock, in Unix milliseconds.
        at_ms: u64,
        /// The wrapped log entry, which must not be another [`Entry::Signed`].
        #[serde(deserialize_with = "history::unsigned::entry")]
        entry: Box<Entry>,
    },
    /// A member has received and validated a plugin upload. All other members must fetch the plugin.
    InstallPlugin {
        plugin: ResolverHash,
        /// The member to which the operator uploaded the plugin.
        node: NodeId,
        /// The name that the plugin declares.
        name: String,
        /// The version that the plugin declares.
        version: String,
        /// Size of the plugin's WebAssembly component, in bytes.
        bytes: u64,
        role: Role,
    },
    /// A member has fetched, validated and compiled a plugin.
    HoldPlugin { plugin: ResolverHash, node: NodeId },
    /// Removes a plugin that no keyspace uses.
    RemovePlugin { plugin: ResolverHash },
    /// Stops a plugin on all nodes, because it failed too often or violated a required property such as determinism.
    QuarantinePlugin {
        plugin: ResolverHash,
        /// The member that reports the failure.
        node: NodeId,
        /// Description of the plugin's failure, up to [`REASON_BYTES_MAX`] bytes.
        reason: String,
    },
    /// Ends the quarantine of a plugin.
    ReleasePlugin { plugin: ResolverHash },
    /// A member reports to tombstone GC that it has no write or hint pending up to some epoch, and never will again.
    Drained {
        node: NodeId,
        /// The incarnation of the reporting node, which rises at each restart. The report is refused if the node has
        /// restarted since.
        incarnation: Incarnation,
        /// The member has finished all writes and hints up to this watermark's epoch. Its writes in later epochs get
        /// timestamps above this watermark's timestamp.
        watermark: Watermark,
    },
    /// An owner's report to tombstone GC that, for these partitions, it has every write that the other owners accepted
    /// up to the epoch `closed`.
    Confirm {
        node: NodeId,
        /// The owners have the same records up to this epoch, and accept no further writes from it or earlier epochs.
        closed: Epoch,
        /// The value of [`State::changes`] when the owner compared its data with the other owners. The report is
        /// refused if another ring or replication change has begun since.
        changes: u64,
        /// The partitions that the owner reports as in sync, up to [`CONFIRM_MAX`].
        partitions: Vec<PartitionId>,
    },
    /// A node's report to tombstone GC that it has deleted its copies of all partitions that it does not own.
    Rid {
        node: NodeId,
        /// The value of [`State::changes`] when the node looked for stale partition copies. The entry is refused if
        /// another ring or replication change has begun since, because that may leave new stale copies.
        changes: u64,
    },
    /// Starts or stops a shadow resolver, which sees a keyspace's conflicts but decides nothing. A new shadow replaces
    /// the keyspace's previous one.
    ShadowPlugin {
        plugin: ResolverHash,
        /// Name of the keyspace.
        keyspace: String,
        /// `true` starts the shadow resolver, and `false` stops it.
        on: bool,
    },
    /// The leader's Raft entry that starts moving keyspaces to their requested N, R and W ([`State::wanted`]).
    BeginCopies {
        /// The value of [`State::changes`] when the leader made this entry. The entry is refused if another ring or
        /// replication change has begun since.
        changes: u64,
    },
    /// Alters a keyspace like [`Entry::AlterKeyspace`], but only if the epoch has not changed since the operator's dry
    /// run.
    AlterPlanned {
        keyspace: Keyspace,
        /// The epoch in which the operator previewed this keyspace change. The change is refused if the epoch has
        /// advanced.
        seen: Epoch,
    },
    /// The leader's request to raise the cluster's feature level. The leader first asks each member which level it
    /// supports. The request is refused if a member has joined or restarted since then.
    Level {
        level: u32,
        /// The members that support `level`, each with the id of its latest start. The id detects a restart, after
        /// which the member might run an older release.
        members: BTreeMap<NodeId, u128>,
    },
    /// Removes a keyspace with all its data, or begins a [`PendingDrop`]. Requires [`DROP_LEVEL`].
    DropKeyspace {
        /// Name of the keyspace.
        keyspace: String,
        /// The epoch of the operator's dry run, if there was one. The request is refused if the epoch has changed
        /// since.
        seen: Option<Epoch>,
    },
    /// Quarantines a plugin that failed too often. Unlike with [`Entry::QuarantinePlugin`], its first quarantine is
    /// temporary.
    PausePlugin {
        plugin: ResolverHash,
        /// The member on which the plugin failed.
        node: NodeId,
        /// Description of the plugin's failure, up to [`REASON_BYTES_MAX`] bytes.
        reason: String,
    },
    /// Ends the temporary quarantine of a plugin when its time is up.
    ResumePlugin {
        plugin: ResolverHash,
        /// The epoch in which the plugin was temporarily disabled for failing too often.
        since: Epoch,
    },
    /// A request to change users, roles or tokens. The cluster must have reached the feature level [`ACCESS_LEVEL`].
    Access {
        /// The credential of the change's author. When the entry is applied, the author must still be allowed to manage
        /// users.
        author: Credential,
        change: Box<AccessChange>,
    },
    /// A member's report that it has durably applied all keyspace drops up to an epoch. A dropped keyspace's name stays
    /// reserved until all members have reported the drop. Requires the feature level [`HELD_NAMES_LEVEL`].
    DropsApplied {
        node: NodeId,
        /// The epoch of the latest keyspace drop that the member has applied.
        epoch: Epoch,
    },
    /// A member's report to tombstone GC ([`Entry::Drained`]), extended with a reading of the member's wall clock.
    /// Requires the feature level [`PURGE_LEVEL`].
    DrainedAt {
        node: NodeId,
        incarnation: Incarnation,
        watermark: Watermark,
        /// A reading of the member's wall clock, in Unix milliseconds.
        wall_ms: u64,
    },
    /// Changes a schedule of backups, or reports on a backup or a restore. Requires the feature level [`BACKUP_LEVEL`].
    Backup { change: Box<BackupChange> },
    /// Creates a keyspace with its validator, so that no put comes between. Requires [`INSPECTOR_LEVEL`].
    CreateValidated { keyspace: Keyspace, validator: ResolverHash },
    /// Alters a keyspace like [`Entry::AlterPlanned`], and sets or removes its validator. Requires
    /// [`INSPECTOR_LEVEL`].
    AlterValidated { keyspace: Keyspace, seen: Epoch, validator: Option<ResolverHash> },
    /// An operator adds, extends or removes a region. Requires [`REGIONS_LEVEL`].
    Region {
        change: RegionChange,
        /// The epoch of the operator's dry run, if there was one. The request is refused if the epoch has changed
        /// since.
        seen: Option<Epoch>,
    },
    /// A member reports that a read has named a plugin as its filter. Requires [`PLUGIN_USES_LEVEL`].
    FilterUsed { plugin: ResolverHash },
    /// A step in the rebuild of a member's store. Requires [`REBUILD_LEVEL`].
    Rebuild { change: RebuildChange },
    /// An operator accepts what the keyspace with this name has lost. Requires [`LOSSES_LEVEL`].
    AcceptLoss {
        keyspace: String,
        /// The epoch in which the operator has seen the loss. The request is refused if the epoch has changed since.
        seen: Option<Epoch>,
    },
    /// Gives up all members but some survivors. The result is the first state of a new log.
    Recover { recovery: Recovery },
    /// Gives a copy of the cluster `original` the id `cluster`, and ends its schedules. Requires [`RECOVERY_LEVEL`].
    NewIdentity { original: u128, cluster: u128 },
    /// Creates a keyspace with its validator, and records who decides its N. Requires [`COPIES_RULES_LEVEL`].
    CreateWithRule { keyspace: Keyspace, validator: Option<ResolverHash>, rule: CopiesRule },
    /// Alters a keyspace like [`Entry::AlterValidated`], and records who decides its N. Requires
    /// [`COPIES_RULES_LEVEL`].
    AlterWithRule { keyspace: Keyspace, seen: Epoch, validator: Option<ResolverHash>, rule: CopiesRule },
    /// A member reports that it stores no pivot of an unfinished transaction in a keyspace whose drop is pending.
    /// Requires [`TRANSACTION_LEVEL`].
    PivotsSettled { node: NodeId, keyspace: KeyspaceId, epoch: Epoch },
    // Add new variants only here, at the end. Nodes may propose a new variant only once the feature level allows it.
}

/// The result of an applied entry, for its proposer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Applied {
    Done,
    /// The node has joined or rejoined the cluster, and was assigned this incarnation (start number).
    Opened(Incarnation),
    /// The id of the keyspace that was created, altered or dropped.
    Keyspace(KeyspaceId),
}

impl State {
    /// All partitions; none while the cluster forms.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.ring.as_ref().map_or(0, Ring::partitions)).map(|partition| PartitionId(partition as u16))
    }

    /// The owners of `partition` for a keyspace with N = `n`; empty while the cluster forms.
    #[must_use]
    pub fn owners(&self, partition: PartitionId, n: u8) -> &[NodeId] {
        self.ring.as_ref().map_or(&[], |ring| ring.owners(partition, n))
    }

    /// Finds a keyspace by its name.
    #[must_use]
    pub fn keyspace(&self, name: &str) -> Option<(KeyspaceId, &Keyspace)> {
        self.keyspaces.iter().find(|(_, k)| k.name == name).map(|(id, k)| (*id, k))
    }

    /// The numbers of joined and of expected members while the cluster forms; `None` once it has a ring.
    #[must_use]
    pub fn forming(&self) -> Option<(u32, u32)> {
        self.ring.is_none().then(|| (u32::try_from(self.members.len()).unwrap_or(u32::MAX), self.expect))
    }

    /// Number of owners that the ring lists for each partition. Before the first ring exists, returns the number of
    /// members, capped at [`REGION_WIDTH_MAX`].
    #[must_use]
    pub fn ring_width(&self) -> u8 {
        self.ring.as_ref().map_or_else(
            || u8::try_from(self.members.len()).map_or(REGION_WIDTH_MAX, |members| members.min(REGION_WIDTH_MAX)),
            Ring::width,
        )
    }

    /// The members that should own data, as input for the ring solver.
    #[must_use]
    pub fn candidates(&self) -> Vec<Candidate<'_>> {
        let should_own = |m: &Member| self.ring.is_none() || m.state == MemberState::Up;
        let members = self.members.iter().filter(|(_, m)| should_own(m));
        members.map(|(&node, m)| Candidate { node, zone: &m.zone, weight: m.weight }).collect()
    }

    fn require_formed(&self) -> Result<&Ring, Refusal> {
        self.ring.as_ref().ok_or_else(|| {
            Refusal::Order(format!(
                "the cluster is forming: {} of {} nodes have joined; try again when all have",
                self.members.len(),
                self.expect
            ))
        })
    }

    fn advance_epoch(&mut self) {
        self.epoch.0 += 1;
    }
}
