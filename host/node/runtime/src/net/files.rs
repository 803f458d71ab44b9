//! Raises the process's limit on open files, and derives the connection limit from it. Sockets and the store's files
//! both count as open files.

use crate::observe::metrics::Surface;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::LazyLock;

/// The most open connections on one port, however high the file limit is.
const CONNECTIONS_MAX: u64 = 4_096;
/// The limit on open files is split into this many equal parts. Each of the node's three listening ports gets one part.
/// The store and the outgoing peer connections share the last part.
const PARTS: u64 = 4;
/// This many files of RocksDB hold 4 TB.
const STORE_FILES_MAX: u64 = 1 << 16;

/// The process's limit on open files. The first access raises the limit as far as the operating system allows.
static FILES_MAX: LazyLock<u64> = LazyLock::new(|| {
    let files = raise();
    if files < PARTS * CONNECTIONS_MAX {
        let connections = connections_of(files);
        let enough = PARTS * CONNECTIONS_MAX;
        tracing::warn!(
            files,
            connections,
            "the limit of open files is low, so each port accepts few connections. With a limit of {enough} (`ulimit \
             -Hn`, LimitNOFILE of systemd) it accepts {CONNECTIONS_MAX}"
        );
    }
    files
});

/// The most files that this process may have open. The first call raises the limit, so call this before opening many
/// files.
pub fn files_max() -> u64 {
    *FILES_MAX
}

/// The most files that the store may keep open: half of what the ports leave.
#[must_use]
pub fn store_files_max() -> u32 {
    let left = files_max().saturating_sub((PARTS - 1) * connections_max() as u64);
    (left / 2).min(STORE_FILES_MAX) as u32
}

/// The most open connections on one port.
pub(super) fn connections_max() -> usize {
    connections_of(files_max())
}

/// Says that a port has refused connections, and what an operator can do.
pub(crate) fn explain_full(surface: Surface) -> String {
    let port = match surface {
        Surface::Grpc => "gRPC",
        Surface::Http => "HTTP",
        Surface::Peer | Surface::Gossip => "peer",
    };
    let enough = PARTS * CONNECTIONS_MAX;
    let remedy = if files_max() < enough {
        format!("raise the limit of open files to {enough} (`ulimit -Hn`, LimitNOFILE of systemd)")
    } else {
        "let clients share connections".to_owned()
    };
    format!(
        "the {port} port has reached its limit of {} connections, and has refused new ones. Find the program that \
         leaves connections open, or {remedy}",
        connections_max()
    )
}

fn connections_of(files: u64) -> usize {
    (files / PARTS).clamp(1, CONNECTIONS_MAX) as usize
}

/// Raises the soft limit on open files to the hard limit, and returns the new soft limit. Shells keep the soft limit
/// low for the sake of old programs.
fn raise() -> u64 {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::info!(%error, "can't raise the limit of open files");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        let files = files_max();
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
        let [soft, hard] = [0, 1].map(|place| line.split_whitespace().nth(place).unwrap());
        assert_eq!((soft, hard), (files.to_string().as_str(), files.to_string().as_str()));
    }

    #[test]
    fn connections_leave_files_for_the_store() {
        for (files, connections) in [(0, 1), (1_024, 256), (16_384, 4_096), (u64::MAX, 4_096)] {
            assert_eq!(connections_of(files), connections, "{files}");
        }
    }
}
