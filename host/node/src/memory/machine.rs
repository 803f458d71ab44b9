//! The memory of the machine, or of the container or service that this process runs in.

use std::fs;
use std::path::Path;

/// Physical memory, or the limit of this process's control group (cgroup) if that is lower. Zero: it is unknown.
#[must_use]
pub fn machine_bytes() -> u64 {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    physical_bytes().min(group_limit(Path::new("/sys/fs/cgroup"), &groups).unwrap_or(u64::MAX))
}

/// The systemd unit hides `/proc/meminfo`.
#[expect(unsafe_code, reason = "the standard library does not have this call")]
fn physical_bytes() -> u64 {
    // SAFETY: it takes a number and returns one.
    let ask = |name| u64::try_from(unsafe { libc::sysconf(name) }).unwrap_or(0);
    ask(libc::_SC_PHYS_PAGES).saturating_mul(ask(libc::_SC_PAGESIZE))
}

/// The lowest limit of the groups in `/proc/self/cgroup` and of their parents, for cgroup v2 and v1.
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
    fn the_lowest_limit_on_the_way_to_the_root_counts() {
        let root = tempfile::tempdir().unwrap();
        let files = [("a/b/memory.max", "max"), ("a/memory.max", "700"), ("memory/memory.limit_in_bytes", "500")];
        for (path, limit) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        assert_eq!(group_limit(root.path(), "0::/a/b\n"), Some(700));
        assert_eq!(group_limit(root.path(), "0::/\n"), None);
        // A container sees its own group as the root, under the name that it has on the host.
        assert_eq!(group_limit(root.path(), "3:cpu:/a\n2:memory:/docker/1f\n"), Some(500));
        assert!(machine_bytes() > 64 << 20);
    }
}
