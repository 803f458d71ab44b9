//! The processes of this machine, on Linux and on macOS.

use libc::pid_t;
use sysinfo::{Pid, ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System};

/// A running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: pid_t,
    /// Zero if the system does not say.
    pub parent: pid_t,
    pub group: pid_t,
}

impl Process {
    /// Asks the kernel for one process. This also works where [`all`] finds nothing, but it does not find the parent.
    #[must_use]
    #[expect(unsafe_code, reason = "rustix assumes that the group has an id in this PID namespace")]
    pub fn find(id: pid_t) -> Option<Self> {
        // SAFETY: the call takes and returns only integers.
        let group = unsafe { libc::getpgid(id) };
        (group >= 0).then_some(Self { id, parent: 0, group })
    }
}

/// All running processes that this user may see. Empty on Linux without `/proc`, as in a chroot.
#[must_use]
pub fn all() -> Vec<Process> {
    let id = |pid: Pid| pid.as_u32().cast_signed();
    let Some(system) = read(ProcessesToUpdate::All, ProcessRefreshKind::nothing()) else { return Vec::new() };
    let running = system.processes().values().filter(|process| process.status() != ProcessStatus::Zombie);
    running
        .filter_map(|one| Some(Process { parent: one.parent().map_or(0, id), ..Process::find(id(one.pid()))? }))
        .collect()
}

/// The resident set size (RSS) of a process.
#[must_use]
pub fn resident_bytes(id: u32) -> Option<u64> {
    read_one(id, ProcessRefreshKind::nothing().with_memory(), sysinfo::Process::memory)
}

/// The CPU time that a process has used, without its children.
#[must_use]
pub fn cpu_ms(id: u32) -> Option<u64> {
    read_one(id, ProcessRefreshKind::nothing().with_cpu(), sysinfo::Process::accumulated_cpu_time)
}

fn read_one(id: u32, what: ProcessRefreshKind, field: fn(&sysinfo::Process) -> u64) -> Option<u64> {
    let pid = Pid::from_u32(id);
    read(ProcessesToUpdate::Some(&[pid]), what)?.process(pid).map(field)
}

fn read(which: ProcessesToUpdate<'_>, what: ProcessRefreshKind) -> Option<System> {
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(which, false, what.without_tasks());
    Some(system)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    #[test]
    fn a_child_is_listed_with_its_parent_and_group_until_it_exits() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).process_group(0).spawn().unwrap();
        let id = child.id().cast_signed();
        assert!(all().contains(&Process { id, parent: std::process::id().cast_signed(), group: id }));
        drop(child.stdin.take());
        while all().iter().any(|process| process.id == id) {
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert_eq!((Process::find(id), resident_bytes(child.id())), (None, None));
    }

    #[test]
    fn this_process_has_memory_and_uses_cpu_time() {
        assert!(resident_bytes(std::process::id()).unwrap() > 100 << 10);
        while crate::clock::cpu_time().as_millis() < 50 {}
        assert!(cpu_ms(std::process::id()).unwrap() >= 20);
    }
}
