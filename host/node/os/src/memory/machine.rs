//! Detects the memory of the machine, and the cgroup limit of the container or service that this process runs in.

use std::fs;
use std::path::Path;

/// The smallest memory limit that a node runs with.
pub const LIMIT_BYTES_MIN: u64 = 256 << 20;

/// The memory that a process may use, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Machine {
    /// The machine's RAM. Zero if unknown.
    pub physical_bytes: u64,
    /// The memory limit of the process's control group (cgroup). `None` unless that limit is below the machine's RAM.
    pub container_bytes: Option<u64>,
}

impl Machine {
    /// Reads the host's RAM and this process's cgroup limit from the operating system.
    #[must_use]
    pub fn detect() -> Self {
        let physical_bytes = physical_bytes();
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let limit = group_limit(Path::new("/sys/fs/cgroup"), &groups);
        Self { physical_bytes, container_bytes: limit.filter(|limit| *limit < physical_bytes) }
    }

    /// Returns the node's effective memory limit. `setting` is the configured `node.memory_bytes_max`.
    ///
    /// The default is four fifths of the container's limit. The last fifth is left for the page cache, which the
    /// container's limit also covers.
    #[must_use]
    pub fn limit(self, setting: u64) -> Option<u64> {
        let limit = match (setting, self.container_bytes) {
            (0, container) => container? / 5 * 4,
            (setting, container) => setting.min(container.unwrap_or(u64::MAX)),
        };
        Some(limit.max(LIMIT_BYTES_MIN))
    }
}

#[expect(unsafe_code, reason = "the standard library does not have this call")]
fn physical_bytes() -> u64 {
    // SAFETY: `sysconf` takes and returns only integers.
    let ask = |name| u64::try_from(unsafe { libc::sysconf(name) }).unwrap_or(0);
    ask(libc::_SC_PHYS_PAGES).saturating_mul(ask(libc::_SC_PAGESIZE))
}

/// Returns the lowest memory limit among this process's cgroups and their ancestors. Supports cgroup v1 and v2.
/// `groups` is the content of `/proc/self/cgroup`.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (hierarchy, files) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"][..]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => return None,
        };
        let paths = Path::new(group).ancestors().flat_map(|group| files.iter().map(move |file| group.join(file)));
        paths.filter_map(|path| fs::read_to_string(hierarchy.join(path)).ok()?.trim().parse().ok()).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        let files = [("a/b/memory.max", "max"), ("a/memory.max", "700"), ("memory/memory.limit_in_bytes", "500")];
        for (path, limit) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        assert_eq!(group_limit(root.path(), "0::/a/b\n"), Some(700));
        assert_eq!(group_limit(root.path(), "0::/\n"), None);
        // In a container, `/proc/self/cgroup` may name a path that exists only on the host. The container's memory
        // limit is then found at the cgroup root.
        assert_eq!(group_limit(root.path(), "3:cpu:/a\n2:memory:/docker/1f\n"), Some(500));
        assert!(Machine::detect().physical_bytes > 64 << 20);
    }

    #[test]
    fn a_container_sets_the_limit_and_caps_the_setting() {
        const MIB: u64 = 1 << 20;
        let limit = |container: Option<u64>, setting: u64| {
            let machine = Machine { physical_bytes: u64::MAX, container_bytes: container.map(|mib| mib * MIB) };
            machine.limit(setting * MIB).map(|bytes| bytes / MIB)
        };
        assert_eq!([limit(None, 0), limit(None, 300)], [None, Some(300)]);
        assert_eq!([0, 900, 2_000].map(|setting| limit(Some(1_000), setting)), [Some(800), Some(900), Some(1_000)]);
        assert_eq!(limit(Some(128), 0), Some(256));
    }
}
