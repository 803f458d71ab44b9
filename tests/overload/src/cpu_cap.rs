//! Caps the CPU time of a process with a cgroup, of version 1 or 2.

use anyhow::{Context, Result, bail};
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";
/// With the kernel's default of 100 ms, a capped node would stand still for a large part of a short deadline.
const PERIOD_US: u64 = 10_000;
const REMEDY: &str = "nothing was measured. Run as root with the cgroup controller `cpu`, or pass --cpu-percent 0";

/// An empty cgroup, or one with one process. Drop it after the process has ended, which removes the cgroup.
#[derive(Debug)]
pub(crate) struct CpuCap {
    directory: PathBuf,
    is_version_2: bool,
}

impl CpuCap {
    /// Creates a cgroup without a limit.
    pub(crate) fn create(name: &str) -> Result<Self> {
        let controllers = fs::read_to_string(Path::new(ROOT).join("cgroup.subtree_control")).unwrap_or_default();
        let is_version_2 = controllers.split_whitespace().any(|controller| controller == "cpu");
        // In version 2, a cgroup that has processes can't give a controller to its children. Only the root can.
        let parent = if is_version_2 { PathBuf::from(ROOT) } else { own_cgroup_of_version_1()? };
        let directory = parent.join(name);
        fs::create_dir(&directory).with_context(|| format!("can't create {}; {REMEDY}", directory.display()))?;
        Ok(Self { directory, is_version_2 })
    }

    /// Limits all threads of the process together to `percent` of one core.
    pub(crate) fn apply(&self, pid: u32, percent: u32) -> Result<()> {
        let quota_us = PERIOD_US * u64::from(percent) / 100;
        if self.is_version_2 {
            self.write("cpu.max", &format!("{quota_us} {PERIOD_US}"))?;
        } else {
            self.write("cpu.cfs_period_us", &PERIOD_US.to_string())?;
            self.write("cpu.cfs_quota_us", &quota_us.to_string())?;
        }
        self.write("cgroup.procs", &pid.to_string())
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        let path = self.directory.join(file);
        fs::write(&path, text).with_context(|| format!("can't write {text} to {}; {REMEDY}", path.display()))
    }
}

impl Drop for CpuCap {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("warning: the cgroup {} stays: {error}. Remove it with rmdir", self.directory.display());
        }
    }
}

fn own_cgroup_of_version_1() -> Result<PathBuf> {
    let root = Path::new(ROOT).join("cpu");
    if !root.join("cpu.cfs_quota_us").exists() {
        bail!("{ROOT} has neither cpu/cpu.cfs_quota_us, nor `cpu` in cgroup.subtree_control; {REMEDY}");
    }
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|controller| controller == "cpu").then(|| root.join(path))
    });
    // A container sees its own cgroup as the root, and the path on the host in /proc.
    Ok(own.filter(|directory| directory.is_dir()).unwrap_or(root))
}
