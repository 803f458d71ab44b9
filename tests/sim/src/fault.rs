//! The classes of faults that the simulator injects. Each run's plan sets their rate, and `world::faults`
//! implements them.

use mks_logic::model::id::NodeId;

macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident, $name:literal;)*) => {
        /// A class of faults. Each seed enables some of the classes.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Fault { $($(#[$doc])* $fault,)* }

        impl Fault {
            pub const ALL: &'static [Self] = &[$(Self::$fault,)*];

            /// The name of the fault class on the command line and in traces.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$fault => $name,)* }
            }
        }
    };
}

faults! {
    /// A connection between two nodes breaks, and its messages in flight are lost.
    Break, "break";
    /// The link between two nodes is cut in both directions for a while.
    Cut, "cut";
    /// The link between two nodes is cut in one direction for a while.
    OneWay, "one-way";
    /// All links from and to one node are cut for a while.
    Isolate, "isolate";
    /// Network links are cut one after another, and restored in a different order.
    Swizzle, "swizzle";
    /// The network link from one node to another is slow for a while.
    SlowLink, "slow-link";
    /// Datagrams are lost, duplicated and reordered. Active for the whole run.
    Datagrams, "datagrams";
    /// A process crashes. Its disk keeps all writes, including the unsynced writes.
    Kill, "kill";
    /// A machine loses power, and its disk loses the unsynced writes.
    PowerCut, "power-cut";
    /// All machines lose power at once.
    Blackout, "blackout";
    /// A process is suspended for a while.
    Pause, "pause";
    /// A disk has no free space for a while.
    DiskFull, "disk-full";
    /// A disk fails writes, or reads and writes, for a while.
    DiskError, "disk-error";
    /// A disk is slow for a while.
    DiskSlow, "disk-slow";
    /// An fsync fails and the node exits. The writes that it was syncing may or may not be on the disk.
    DiskSync, "disk-sync";
    /// Silent corruption: one bit of one record flips.
    BitFlip, "bit-flip";
    /// Each node's wall clock has a random offset for the whole run.
    Skew, "skew";
    /// Clocks run fast or slow. Active for the whole run.
    Drift, "drift";
    /// A wall clock jumps forward or back.
    Jump, "jump";
    /// A node receives no entries of the epoch log for a while.
    LogLag, "log-lag";
    /// The cluster's epoch (configuration number) advances at an unexpected time.
    Epoch, "epoch";
    /// For a while, a node's conflict resolver plugin fails: it traps, exceeds its execution budget, or returns invalid
    /// results.
    Resolver, "resolver";
    /// Nodes join, leave, are declared dead, are replaced, or change their weight or zone.
    Members, "members";
    /// The epoch log has no majority for a while, so proposals wait.
    LogStall, "log-stall";
    /// A machine is off for days. The simulator skips these days on all clocks.
    Away, "away";
    /// The keyspace's plugin is quarantined (stopped on all nodes) for a while.
    Quarantine, "quarantine";
    /// A network fault: a connection breaks, but the writes in flight on it still arrive much later. If enabled, this
    /// fault is active throughout the simulation run.
    Late, "late";
    /// The replication factor or the quorums of a keyspace change.
    Copies, "copies";
    /// A simulated upgrade of the keyspace's plugin. The new version behaves like the old one.
    Upgrade, "upgrade";
    /// A rolling upgrade: machines start with an older release, and restart one by one with the new release.
    Releases, "releases";
    /// The clocks of some or all machines are hours or days ahead for a while, and are then set back.
    SetBack, "set-back";
    /// All processes crash at once, and restart in random order.
    Restart, "restart";
    /// An operator creates and drops a temporary keyspace, which is separate from the workload's keyspace.
    Drop, "drop";
    /// Administrators change users, roles and tokens.
    Access, "access";
    /// A process starts on an earlier copy of a machine's disk, in place of the node or beside it.
    OldDisk, "old-disk";
    /// The first owner of a hot linearizable key pauses for about as long as a take-over takes.
    OwnerPause, "owner-pause";
    /// The wall clock of one node jumps an hour ahead while that node runs a Paxos round.
    RoundJump, "round-jump";
    /// Eleven minutes pass at once, so that linearizable keys forget the writes that clients still retry.
    LateRetry, "late-retry";
    /// One node has an [`Illness`] until the load ends.
    IllNode, "ill-node";
    /// Some messages count as large, and travel on a slower stream. Active for the whole run.
    BulkStream, "bulk-stream";
    /// An operator sets, changes, quarantines and removes the validators of the workload's keyspaces.
    Validator, "validator";
    /// One region is cut off from all others, mostly also from the leader.
    RegionCut, "region-cut";
    /// An operator adds a region, puts the keyspaces into it, and removes regions.
    Regions, "regions";
    /// All machines of one region are destroyed, and an operator declares it dead.
    RegionLost, "region-lost";
    /// An operator lets the deletes of the workload's keyspace erase. Until then, its resolver decides about them.
    Erase, "erase";
    /// A store loses some records, or everything, or goes back in time. Its node rebuilds it.
    Damage, "damage";
    /// Half of the machines or more are destroyed, and an operator recovers the cluster from the others.
    MajorityLost, "majority-lost";
}

/// A way in which a node is slow, and not dead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Illness {
    /// All its links are long.
    Far,
    /// Its frames travel for longer than clocks may differ.
    FullLink,
    /// Its process runs for a tenth of the time.
    Starved,
    /// Its process is suspended.
    Frozen,
    SlowDisk,
    /// No commit ends.
    HungDisk,
}

impl Illness {
    pub(crate) const ALL: [Self; 6] =
        [Self::Far, Self::FullLink, Self::Starved, Self::Frozen, Self::SlowDisk, Self::HungDisk];
}

/// The node that [`Fault::IllNode`] has struck.
#[derive(Clone, Copy, Debug)]
pub struct IllNode {
    pub node: NodeId,
    pub illness: Illness,
    pub since_us: u64,
    pub until_us: u64,
}

impl Fault {
    /// The fault classes that [`crate::plan`] skips when it randomly switches off faults for a membership test.
    /// Including them would draw extra random numbers, and so change what the regression seeds replay.
    pub(crate) const LATER: [Self; 22] = [
        Self::Quarantine,
        Self::Late,
        Self::Copies,
        Self::Upgrade,
        Self::Releases,
        Self::SetBack,
        Self::Restart,
        Self::Drop,
        Self::Access,
        Self::OldDisk,
        Self::OwnerPause,
        Self::RoundJump,
        Self::LateRetry,
        Self::IllNode,
        Self::BulkStream,
        Self::Validator,
        Self::RegionCut,
        Self::Regions,
        Self::RegionLost,
        Self::Erase,
        Self::Damage,
        Self::MajorityLost,
    ];

    /// Whether a dedicated random number generator decides if this fault class is enabled in a simulation run. A
    /// dedicated generator leaves the run's other random parameters unchanged.
    #[must_use]
    pub fn has_own_rng(self) -> bool {
        Self::LATER.contains(&self) || matches!(self, Self::Members | Self::LogStall | Self::Away)
    }
}

/// A bit set of fault classes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FaultSet(u64);

impl FaultSet {
    #[must_use]
    pub fn with(self, fault: Fault) -> Self {
        Self(self.0 | 1 << fault as u32)
    }

    #[must_use]
    pub fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    #[must_use]
    pub fn has(self, fault: Fault) -> bool {
        self.0 & 1 << fault as u32 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.iter().copied().filter(move |fault| self.has(*fault))
    }
}

impl std::fmt::Display for FaultSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<_> = self.iter().map(Fault::name).collect();
        f.write_str(&names.join(","))
    }
}

impl std::str::FromStr for FaultSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut set = Self::default();
        for name in text.split(',').filter(|name| !name.is_empty()) {
            let fault = Fault::ALL.iter().find(|fault| fault.name() == name);
            set = set.with(*fault.ok_or_else(|| format!("there is no fault {name:?}"))?);
        }
        Ok(set)
    }
}
