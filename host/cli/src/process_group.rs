//! Runs a command so that it can be ended together with all its children, even if this process is killed or paused.
//!
//! The command runs in a new process group, whose leader is a *guard*: a second `mks` process that reads deadlines from
//! a pipe. The guard kills the command and its children when the pipe closes or the latest deadline passes.

use anyhow::Context as _;
use libc::{c_int, pid_t};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// The hidden subcommand that runs [`guard`].
pub(crate) const GUARD_COMMAND: &str = "lock-guard";

/// Safe wrappers of the system calls for signals and job control.
#[expect(unsafe_code, reason = "the standard library does not have these calls")]
mod system {
    use libc::{c_int, pid_t};
    use std::fs::File;
    use std::os::fd::AsRawFd as _;

    /// Signals a process group. A group that has ended is not an error.
    pub(super) fn signal_group(group: pid_t, signal: c_int) {
        // SAFETY: the call takes no pointers.
        unsafe { libc::killpg(group, signal) };
    }

    pub(super) fn ignore(signal: c_int) {
        // SAFETY: no handler is installed.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }

    pub(super) fn own_group() -> pid_t {
        // SAFETY: the call takes no arguments.
        unsafe { libc::getpgrp() }
    }

    /// Makes `to` the foreground group of the terminal, provided that `from` is that now.
    pub(super) fn pass_terminal(terminal: &File, from: pid_t, to: pid_t) -> bool {
        // SAFETY: the calls take no pointers, and the file is open.
        unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == from && libc::tcsetpgrp(terminal.as_raw_fd(), to) == 0 }
    }

    /// The signal that has stopped a child, if it is stopped.
    pub(super) fn stop_signal(child: u32) -> Option<c_int> {
        // SAFETY: all zeros are a valid `siginfo_t`, and the pointer to it is valid during the call.
        unsafe {
            let mut info: libc::siginfo_t = std::mem::zeroed();
            let flags = libc::WSTOPPED | libc::WNOHANG | libc::WNOWAIT;
            (libc::waitid(libc::P_PID, child, &raw mut info, flags) == 0 && info.si_pid() != 0)
                .then(|| info.si_status())
        }
    }
}

/// A running process, as `/proc` describes it.
#[derive(Debug, PartialEq, Eq)]
struct Process {
    id: pid_t,
    parent: pid_t,
    group: pid_t,
}

impl Process {
    /// Parses `/proc/PID/stat`. `None` for a process that has exited.
    fn parse(stat: &str) -> Option<Self> {
        // The second field is the program's name in parentheses, and may contain any character.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        fields.next().filter(|state| *state != "Z")?;
        let id = stat.split(' ').next()?.parse().ok()?;
        Some(Self { id, parent: fields.next()?.parse().ok()?, group: fields.next()?.parse().ok()? })
    }

    /// All running processes. Empty on systems without `/proc`.
    fn all() -> Vec<Self> {
        let stats = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path().join("stat"));
        stats.filter_map(|path| Self::parse(&String::from_utf8_lossy(&fs::read(path).ok()?))).collect()
    }
}

/// The process groups of a command and its descendants. Some programs, such as `timeout`, start a group of their own.
#[derive(Debug)]
struct Groups {
    /// The id of the guard, and of the group in which the command starts.
    guard: pid_t,
    /// The id of the command while it runs.
    command: Option<pid_t>,
    others: BTreeSet<pid_t>,
}

impl Groups {
    const fn new(guard: pid_t) -> Self {
        Self { guard, command: None, others: BTreeSet::new() }
    }

    /// Finds the current groups among `all` processes. Returns whether any process except the guard runs in them.
    fn update(&mut self, all: &[Process]) -> bool {
        // Forget empty groups, because the system reuses their ids.
        self.others.retain(|group| all.iter().any(|process| process.group == *group));
        loop {
            let is_known = |group| group == self.guard || self.others.contains(&group);
            let members: BTreeSet<_> = all.iter().filter(|one| is_known(one.group)).map(|one| one.id).collect();
            let has_left = |one: &&Process| {
                !is_known(one.group) && (Some(one.id) == self.command || members.contains(&one.parent))
            };
            match all.iter().filter(has_left).find(|process| process.group > 1) {
                Some(process) => self.others.insert(process.group),
                None => return members.iter().any(|id| *id != self.guard),
            };
        }
    }

    /// Signals all groups. The command's group is first, so that the command gets the signal before it sees its
    /// children exit. For SIGKILL the guard's group is last, because the guard itself may be the caller.
    fn signal(&mut self, signal: c_int) {
        self.update(&Process::all());
        let mut groups: Vec<pid_t> = [self.guard].into_iter().chain(self.others.iter().copied()).collect();
        if signal == libc::SIGKILL {
            groups.reverse();
        }
        groups.into_iter().for_each(|group| system::signal_group(group, signal));
    }
}

/// A guard, and the command that runs under it. Dropping it kills both, and the command's children.
#[derive(Debug)]
pub(crate) struct Guarded {
    guard: Child,
    command: Option<Child>,
    groups: Groups,
    /// The terminal, if it was passed to the command.
    terminal: Option<File>,
}

impl Guarded {
    /// Starts a guard, and waits until it is ready.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let start = || {
            let mut guard = Command::new(std::env::current_exe()?);
            guard.arg(GUARD_COMMAND).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut guard = guard.spawn()?;
            guard.stdout.take().map(|mut ready| ready.read_exact(&mut [0])).transpose()?;
            io::Result::Ok(guard)
        };
        let guard = start().context("can't start the process that guards the command, so the command was not run")?;
        Ok(Self { groups: Groups::new(guard.id().cast_signed()), guard, command: None, terminal: None })
    }

    /// Starts the command.
    pub(crate) fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        // Ctrl-Z would suspend only one of the two process groups. The command inherits this setting.
        system::ignore(libc::SIGTSTP);
        let command = command.process_group(self.groups.guard).spawn()?;
        // This process must be able to print, and to take the terminal back, while the command has the terminal.
        system::ignore(libc::SIGTTOU);
        self.groups.command = Some(command.id().cast_signed());
        self.command = Some(command);
        Ok(())
    }

    /// Tells the guard to kill the command after this time, unless a later call sets another time.
    pub(crate) fn kill_after(&mut self, time: Duration) {
        let line = format!("{} {}\n", time.as_millis(), self.groups.command.unwrap_or_default());
        // If the guard was killed, this process still ends the command in time.
        drop(self.guard.stdin.as_mut().map(|pipe| pipe.write_all(line.as_bytes())));
    }

    /// The command's exit status, once it has ended.
    pub(crate) fn status(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.command.as_mut().map(Child::try_wait).transpose()?.flatten();
        if status.is_some() {
            self.groups.command = None;
        }
        Ok(status)
    }

    /// Whether the command or any of its children still runs.
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.status(), Ok(None)) || self.groups.update(&Process::all())
    }

    /// Signals the command and its children, and continues those that are stopped, so that they handle the signal.
    pub(crate) fn signal(&mut self, signal: c_int) {
        self.groups.signal(signal);
        self.groups.signal(libc::SIGCONT);
    }

    /// Passes the terminal to the command if the command was stopped for using it, for example to ask for a password.
    /// Other commands don't get the terminal, because a pager in the same pipeline may need it.
    pub(crate) fn share_terminal(&mut self) {
        let stopped_by = self.command.as_ref().and_then(|command| system::stop_signal(command.id()));
        if matches!(stopped_by, Some(libc::SIGTTIN | libc::SIGTTOU))
            && let Ok(terminal) = File::open("/dev/tty")
            && system::pass_terminal(&terminal, system::own_group(), self.groups.guard)
        {
            self.terminal = Some(terminal);
            self.groups.signal(libc::SIGCONT);
        }
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.groups.signal(libc::SIGKILL);
        if let Some(terminal) = &self.terminal {
            system::pass_terminal(terminal, self.groups.guard, system::own_group());
        }
        drop(self.guard.wait());
    }
}

/// The main function of the guard. Each line of stdin has a time in milliseconds and the id of the command.
pub(crate) fn guard() -> anyhow::Result<()> {
    let id = std::process::id().cast_signed();
    anyhow::ensure!(system::own_group() == id, "only `mks lock` can start this command");
    // The guard gets every signal that is meant for the command's group.
    (1..32).for_each(system::ignore);
    let (sender, lines) = mpsc::channel();
    std::thread::Builder::new()
        .spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)))?;
    io::stdout().write_all(b"\n")?;
    let (mut groups, mut time) = (Groups::new(id), Duration::MAX);
    while let Ok(line) = lines.recv_timeout(time) {
        let (ms, command) = line.split_once(' ').unwrap_or_default();
        (time, groups.command) = (Duration::from_millis(ms.parse().unwrap_or(0)), command.parse().ok());
    }
    groups.signal(libc::SIGKILL);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_parsed_whatever_its_name() {
        assert_eq!(Process::parse("7 (a) S 1 (b) R 5 6 6 0"), Some(Process { id: 7, parent: 5, group: 6 }));
        assert_eq!(Process::parse("7 (sh) Z 5 6 6 0"), None);
    }

    #[test]
    fn descendants_are_found_in_other_groups_and_after_their_parent_has_ended() {
        let all = |rows: &[[pid_t; 3]]| -> Vec<_> {
            rows.iter().map(|&[id, parent, group]| Process { id, parent, group }).collect()
        };
        let (caller, guard, stranger) = ([9, 1, 9], [10, 9, 10], [20, 1, 20]);
        let mut groups = Groups { command: Some(11), ..Groups::new(10) };
        assert!(groups.update(&all(&[caller, guard, stranger, [13, 12, 13], [12, 11, 11], [11, 9, 11]])));
        assert_eq!(groups.others, [11, 13].into());
        assert!(groups.update(&all(&[caller, guard, stranger, [13, 1, 13]])));
        assert!(!groups.update(&all(&[caller, guard, stranger])));
        assert!(groups.others.is_empty());
    }
}
