//! The other stores that `--against` measures. Each has three processes on loopback, and a client of its own
//! protocol.
//!
//! The clients are minimal, and etcd gets its calls from the same gRPC client as mks. Differences in the results
//! therefore come from the servers.

mod servers;
pub(super) mod etcd;
pub(super) mod redis;

pub(super) use servers::Servers;

use crate::args::{BenchArgs, OtherStore};
use mks_client::Durability;

impl OtherStore {
    /// The name of the store in reports.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Redis => "redis",
        }
    }

    /// The version of the installed server.
    ///
    /// # Errors
    /// Fails if the server is not installed.
    pub(super) fn version(self) -> anyhow::Result<String> {
        match self {
            Self::Etcd => servers::version(etcd::PROGRAM, "etcd-server"),
            Self::Redis => servers::version(redis::PROGRAM, "redis-server"),
        }
    }

    /// Starts three servers, and waits until they replicate.
    pub(super) async fn start(self, args: &BenchArgs) -> anyhow::Result<Servers> {
        let servers = Servers::new(self.name(), args.scratch()?);
        match self {
            Self::Etcd => etcd::start(servers, syncs(args)).await,
            Self::Redis => redis::start(servers, syncs(args)).await,
        }
    }

    /// Describes the durability and consistency that the store guarantees in this benchmark.
    pub(super) fn guarantee(self, args: &BenchArgs) -> &'static str {
        match (self, syncs(args)) {
            (Self::Etcd, true) if args.conditional => {
                "a put is a transaction that compares the revision, and is on 2 of 3 disks; gets are linearizable"
            }
            (Self::Etcd, true) => "a put is on 2 of 3 disks; gets are linearizable",
            (Self::Etcd, false) => "a put is on 2 of 3 members, without fsync; gets are linearizable",
            (Self::Redis, true) => "a put is on the primary's disk and has reached 1 replica; gets read the primary",
            (Self::Redis, false) => "a put has reached 1 replica, with an fsync each second; gets read the primary",
        }
    }
}

/// Whether a put waits for an fsync, as it does in a keyspace by default.
fn syncs(args: &BenchArgs) -> bool {
    args.durability != Some(Durability::Os)
}
