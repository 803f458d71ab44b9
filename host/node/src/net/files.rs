//! Raises the process's limit on open files, and derives the connection limit from it. Sockets and the store's files
//! both count as open files.

use std::io;
use std::sync::LazyLock;

/// The most open connections on one port, however high the file limit is.
const CONNECTIONS_MAX: u64 = 4_096;
/// The limit on open files is split into this many equal parts. Each of the node's three listening ports gets one part.
/// The store and the outgoing peer connections share the last part.
const PARTS: u64 = 4;
/// The assumed file limit if the operating system reports none. It is the usual limit of a shell.
const FILES_USUAL: u64 = 1_024;

/// The process's limit on open files. The first access raises the limit as far as the operating system allows.
static FILES_MAX: LazyLock<u64> = LazyLock::new(|| {
    let files = raise().unwrap_or_else(|error| {
        tracing::warn!(%error, "can't raise the limit of open files");
        FILES_USUAL
    });
    if files < PARTS * CONNECTIONS_MAX {
        let (connections, enough) = (connections_of(files), PARTS * CONNECTIONS_MAX);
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
pub(crate) fn files_max() -> u64 {
    *FILES_MAX
}

/// The most open connections on one port.
pub(super) fn connections_max() -> usize {
    connections_of(files_max())
}

fn connections_of(files: u64) -> usize {
    (files / PARTS).clamp(1, CONNECTIONS_MAX) as usize
}

/// Raises the soft limit on open files to the hard limit, and returns the new soft limit. Shells keep the soft limit
/// low for the sake of old programs.
#[expect(unsafe_code, reason = "the standard library does not have these two calls")]
fn raise() -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `getrlimit` writes only to `limit`, which outlives the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let wanted = libc::rlimit { rlim_cur: limit.rlim_max, rlim_max: limit.rlim_max };
    // SAFETY: `setrlimit` reads only `wanted`, which outlives the call.
    let raised = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const wanted) } == 0;
    Ok(if raised { wanted.rlim_cur } else { limit.rlim_cur })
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
