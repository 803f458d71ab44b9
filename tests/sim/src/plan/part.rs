//! The ids of the random number generators, one for each part of the simulation.

pub(crate) const PLAN: u64 = 1;
pub(crate) const NET: u64 = 2;
pub(crate) const NODES: u64 = 3;
pub(crate) const CLIENTS: u64 = 4;
pub(crate) const CAUSAL: u64 = 5;
pub(crate) const SLOPPY: u64 = 6;
pub(crate) const MEMBERS: u64 = 8;
pub(crate) const RETRIES: u64 = 22;
pub(crate) const TYPED: u64 = 9;
pub(crate) const EPOCHS: u64 = 10;
pub(crate) const MERGED: u64 = 11;
pub(crate) const QUARANTINE: u64 = 12;
pub(crate) const MONTH: u64 = 14;
pub(crate) const TOMBSTONE_GC: u64 = 19;
pub(crate) const LATE_HINTS: u64 = 21;
pub(crate) const COPIES: u64 = 20;
pub(crate) const JOINED: u64 = 24;
pub(crate) const PAGES: u64 = 25;
pub(crate) const UPGRADE: u64 = 26;
pub(crate) const KEEPS: u64 = 27;
pub(crate) const NEIGHBOUR: u64 = 28;
pub(crate) const RELEASES: u64 = 30;
pub(crate) const SET_BACK: u64 = 29;
pub(crate) const DROPS: u64 = 31;
pub(crate) const LISTS: u64 = 32;
pub(crate) const WATCHERS: u64 = 33;
pub(crate) const SESSIONS: u64 = 34;
pub(crate) const ACCESS: u64 = 35;
pub(crate) const ENDINGS: u64 = 36;
pub(crate) const PAXOS: u64 = 37;
pub(crate) const BACKUPS: u64 = 38;
pub(crate) const OLD_DISKS: u64 = 39;
pub(crate) const HOT_KEY: u64 = 40;
pub(crate) const ROUND_JUMPS: u64 = 41;
pub(crate) const LONE_OWNERS: u64 = 42;
pub(crate) const SMALL_TABLES: u64 = 43;
pub(crate) const ILLNESS: u64 = 44;
pub(crate) const TOUCHES: u64 = 45;
pub(crate) const INSPECTORS: u64 = 46;
pub(crate) const REGIONS: u64 = 47;
pub(crate) const ERASURE: u64 = 48;
pub(crate) const DAMAGE: u64 = 49;
pub(crate) const RECOVERY: u64 = 50;
/// Each fault class has its own random number generator. The generator for class `i` is seeded from the run's seed and
/// `FAULTS + i`.
pub(crate) const FAULTS: u64 = 100;
