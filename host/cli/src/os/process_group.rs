//! Runs a command so that it can be ended together with all its children, even if this process is killed or paused.
//!
//! The command runs in a new process group, whose leader is a *guard*: a second `mks` process that reads deadlines from
//! a pipe. The guard kills the command and its children when the pipe closes or the latest deadline passes.

use super::signals::{STOP_SIGNALS, send, set_ignored};
use crate::ui::output::remark;
use anyhow::Context as _;
use libc::{c_int, pid_t};
use mks_os::processes::{self, Process};
use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, getpid, test_kill_process, test_kill_process_group, wait};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

/// The hidden subcommand that runs [`guard`].
pub(crate) const GUARD_COMMAND: &str = "lock-guard";
/// The longest time after a suspend until the guard reads the clock again.
const CLOCK_CHECK_PERIOD: Duration = Duration::from_millis(500);
/// A deadline that has moved by less than this is not sent to the guard again.
const DEADLINE_PRECISION: Duration = Duration::from_millis(10);

/// Reads the clock of the deadlines. It is the same in all processes, and on Linux it counts the time of a suspend.
fn boot_time() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    clock_gettime(clock).try_into().expect("this clock is never negative")
}

/// The group of this process. `None` if its leader is outside this PID namespace.
#[expect(unsafe_code, reason = "rustix assumes that the group has an id")]
fn own_group() -> Option<Pid> {
    // SAFETY: the call takes no arguments, and can't fail.
    Pid::from_raw(unsafe { libc::getpgrp() })
}

/// Makes `to` the foreground group of the terminal, provided that `from` is that now.
fn pass_terminal(terminal: &File, from: Pid, to: Pid) -> bool {
    tcgetpgrp(terminal) == Ok(from) && tcsetpgrp(terminal, to).is_ok()
}

/// Returns a child that has exited, stopped or continued, without waiting for one.
fn changed_child() -> Option<(pid_t, ExitStatus)> {
    let (id, status) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED).ok()??;
    Some((id.as_raw_pid(), ExitStatus::from_raw(status.as_raw())))
}

/// Whether this process lacks the permission to signal another one. A signal to a group does not show that, because it
/// succeeds if it reaches any member.
pub(crate) fn is_protected(process: pid_t) -> bool {
    Pid::from_raw(process).is_some_and(|process| test_kill_process(process) == Err(Errno::PERM))
}

/// Names processes, as in `processes 7, 8`.
pub(crate) fn processes_text(processes: &[pid_t]) -> String {
    let ids: Vec<String> = processes.iter().map(pid_t::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "process" } else { "processes" }, ids.join(", "))
}

/// Reports the processes that are left after SIGKILL.
pub(crate) fn survivors_text(processes: &[pid_t]) -> String {
    let cause = match processes.iter().copied().any(is_protected) {
        true => "this user lacks the permission",
        false => "SIGKILL had no effect",
    };
    format!(
        "The command's {} could not be ended, as {cause}. That work may still run while another client holds the lock. \
         End it as root or as its own user",
        processes_text(processes)
    )
}

/// The process groups of a command and its descendants. Some programs, such as `timeout`, start a group of their own.
#[derive(Debug)]
struct ProcessGroups {
    /// The id of the guard, and of the group in which the command starts. `None` once the guard was reaped.
    guard: Option<pid_t>,
    /// The id of the command while it runs.
    command: Option<pid_t>,
    others: BTreeSet<pid_t>,
}

impl ProcessGroups {
    const fn new(guard: pid_t) -> Self {
        Self { guard: Some(guard), command: None, others: BTreeSet::new() }
    }

    /// Finds the current groups among `all` processes. Returns their members, except the guard.
    fn update(&mut self, all: &[Process]) -> Vec<pid_t> {
        // Forget empty groups, because the system reuses their ids.
        self.others.retain(|group| all.iter().any(|process| process.group == *group));
        loop {
            let is_known = |group| Some(group) == self.guard || self.others.contains(&group);
            let members: BTreeSet<_> = all.iter().filter(|one| is_known(one.group)).map(|one| one.id).collect();
            let has_left = |one: &&Process| {
                !is_known(one.group) && (Some(one.id) == self.command || members.contains(&one.parent))
            };
            match all.iter().filter(has_left).find(|process| process.group > 1) {
                Some(process) => self.others.insert(process.group),
                None => return members.into_iter().filter(|id| Some(*id) != self.guard).collect(),
            };
        }
    }

    /// The command and its descendants, as far as they still run.
    fn processes(&mut self) -> Vec<pid_t> {
        let mut all = processes::all();
        if all.is_empty() {
            // Without a list, the id of a group stands for all its members.
            let has_members =
                |group: &pid_t| Pid::from_raw(*group).is_some_and(|id| test_kill_process_group(id) != Err(Errno::SRCH));
            all.extend(self.others.iter().copied().filter(has_members).map(|group| Process {
                id: group,
                parent: 0,
                group,
            }));
        }
        // The list may hide the processes of other users.
        all.extend(self.command.filter(|id| all.iter().all(|one| one.id != *id)).and_then(Process::find));
        let mut processes = self.update(&all);
        processes.extend(self.command.filter(|command| !processes.contains(command)));
        processes
    }

    /// Signals all groups. The command's group is first, so that the command gets the signal before it sees its
    /// children exit. For SIGKILL the guard's group is last, because the guard itself may be the caller.
    fn signal(&mut self, signal: c_int) {
        self.processes();
        let mut groups: Vec<pid_t> = self.guard.into_iter().chain(self.others.iter().copied()).collect();
        if signal == libc::SIGKILL {
            groups.reverse();
        }
        for group in groups {
            let _ = send(-group, signal);
        }
    }
}

/// A guard, and the command that runs under it. Dropping it kills both, and the command's children.
#[derive(Debug)]
pub(crate) struct GuardedCommand {
    guard: Child,
    groups: ProcessGroups,
    /// The latest change of the command's state: it has stopped, continued or exited.
    status: Option<ExitStatus>,
    /// The deadline that the guard knows.
    announced_deadline: Duration,
    /// The process id of the command that the guard knows.
    announced_command: Option<pid_t>,
    /// The terminal, if it was passed to the command.
    terminal: Option<File>,
}

impl GuardedCommand {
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
        let groups = ProcessGroups::new(guard.id().cast_signed());
        Ok(Self {
            guard,
            groups,
            status: None,
            announced_deadline: Duration::ZERO,
            announced_command: None,
            terminal: None,
        })
    }

    /// The group in which the command starts.
    fn first_group(&self) -> Pid {
        Pid::from_child(&self.guard)
    }

    /// Starts the command.
    pub(crate) fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        let group = self.groups.guard.ok_or_else(|| io::Error::other("the process that guards it was killed"))?;
        // Ctrl-Z would suspend only one of the two process groups. The command inherits this setting.
        set_ignored(libc::SIGTSTP, true);
        self.groups.command = Some(command.process_group(group).spawn()?.id().cast_signed());
        // This process must be able to print, and to take the terminal back, while the command has the terminal.
        set_ignored(libc::SIGTTOU, true);
        Ok(())
    }

    /// Tells the guard to kill the command after the time `remaining`, unless a later call sets another time.
    pub(crate) fn kill_after(&mut self, remaining: impl FnOnce() -> Duration) {
        // The clock is read first, so that a pause of this process can't postpone the deadline.
        let deadline = boot_time() + remaining();
        let command = self.groups.command;
        if deadline.abs_diff(self.announced_deadline) < DEADLINE_PRECISION && command == self.announced_command {
            return;
        }
        self.announced_deadline = deadline;
        self.announced_command = command;
        let line = format!("{} {}\n", deadline.as_millis(), command.unwrap_or_default());
        // If the guard was killed, this process still ends the command in time.
        drop(self.guard.stdin.as_mut().map(|pipe| pipe.write_all(line.as_bytes())));
    }

    /// Reaps all children that have exited. In the first process of a container, they include all orphans.
    pub(crate) fn reap(&mut self) {
        while let Some((id, status)) = changed_child() {
            let has_exited = status.code().or(status.signal()).is_some();
            if Some(id) == self.groups.command {
                self.status = Some(status);
                self.groups.command = (!has_exited).then_some(id);
                // The command may have left children in a group of its own. If there is none, the next list shows that.
                self.groups.others.extend(has_exited.then_some(id));
            } else if has_exited && Some(id) == self.groups.guard {
                self.groups.others.extend(self.groups.guard.take());
            }
        }
    }

    /// The command's exit status, once it was reaped.
    pub(crate) fn exit_status(&self) -> Option<ExitStatus> {
        if self.groups.command.is_none() { self.status } else { None }
    }

    /// The command and its descendants, as far as they still run.
    pub(crate) fn processes(&mut self) -> Vec<pid_t> {
        self.reap();
        self.groups.processes()
    }

    /// Passes a signal on. The command's children get only the signals that a terminal would send them, and SIGTERM.
    /// Any other signal has its meaning from the command, and would kill children that do not expect it.
    pub(crate) fn signal(&mut self, signal: c_int) {
        if STOP_SIGNALS.contains(&signal) {
            self.groups.signal(signal);
            // A stopped process handles the signal only when it continues.
            self.groups.signal(libc::SIGCONT);
        } else if signal == libc::SIGWINCH {
            self.groups.signal(signal);
        } else if let Some(command) = self.groups.command {
            let _ = send(command, signal);
        }
    }

    /// Sends SIGKILL to the command, its children and the guard.
    pub(crate) fn kill(&mut self) {
        self.groups.signal(libc::SIGKILL);
    }

    /// Passes the terminal to the command if the command was stopped for using it, for example to ask for a password.
    /// Other commands don't get the terminal, because a pager in the same pipeline may need it.
    pub(crate) fn share_terminal(&mut self) {
        if matches!(self.status.and_then(|status| status.stopped_signal()), Some(libc::SIGTTIN | libc::SIGTTOU))
            && let Ok(terminal) = File::open("/dev/tty")
            && let Some(own_group) = own_group()
            && pass_terminal(&terminal, own_group, self.first_group())
        {
            self.terminal = Some(terminal);
            self.groups.signal(libc::SIGCONT);
        }
    }
}

impl Drop for GuardedCommand {
    fn drop(&mut self) {
        self.kill();
        if let Some(terminal) = &self.terminal
            && let Some(own_group) = own_group()
        {
            pass_terminal(terminal, self.first_group(), own_group);
        }
        if self.groups.guard.is_some() {
            drop(self.guard.wait());
        }
    }
}

/// The main function of the guard.
pub(crate) fn guard() -> anyhow::Result<()> {
    anyhow::ensure!(own_group() == Some(getpid()), "only `mks lock` can start this command");
    // The guard gets every signal that is meant for the command's group.
    (1..32).for_each(|signal| set_ignored(signal, true));
    let (sender, lines) = mpsc::channel();
    std::thread::Builder::new()
        .spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)))?;
    io::stdout().write_all(b"\n")?;
    let mut groups =
        ProcessGroups { command: wait_for_deadline(&lines, boot_time), ..ProcessGroups::new(getpid().as_raw_pid()) };
    let mut survivors = groups.processes();
    if survivors.iter().copied().any(is_protected) {
        // The signal to the groups ends the guard too, and printing may block. So kill the others one by one first.
        survivors.retain(|process| send(*process, libc::SIGKILL) == Err(Errno::PERM));
        remark(&format!("mks: the lock is no longer renewed. {}", survivors_text(&survivors)));
    }
    groups.signal(libc::SIGKILL);
    Ok(())
}

/// Waits until the lines end, or the latest deadline has passed. Returns the id of the command, if it runs.
///
/// Each line has a time of `clock` in milliseconds, and the id of the command or zero.
fn wait_for_deadline(lines: &Receiver<String>, mut clock: impl FnMut() -> Duration) -> Option<pid_t> {
    let mut deadline = Duration::MAX;
    let mut command = None;
    loop {
        let left = deadline.saturating_sub(clock());
        match lines.recv_timeout(left.min(CLOCK_CHECK_PERIOD)) {
            Ok(line) => {
                let (ms, id) = line.split_once(' ').unwrap_or_default();
                deadline = Duration::from_millis(ms.parse().unwrap_or(0));
                command = id.parse().ok();
            }
            Err(RecvTimeoutError::Timeout) if !left.is_zero() => {}
            Err(_) => return command.filter(|id| *id > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_found_in_other_groups_and_after_their_parent_has_ended() {
        let all = |rows: &[[pid_t; 3]]| -> Vec<_> {
            rows.iter().map(|&[id, parent, group]| Process { id, parent, group }).collect()
        };
        let (caller, guard, stranger) = ([9, 1, 9], [10, 9, 10], [20, 1, 20]);
        let mut groups = ProcessGroups { command: Some(11), ..ProcessGroups::new(10) };
        let descendants = [[13, 12, 13], [12, 11, 11], [11, 9, 11]];
        assert_eq!(groups.update(&all(&[[caller, guard, stranger], descendants].concat())), [11, 12, 13]);
        assert_eq!(groups.others, [11, 13].into());
        assert_eq!(groups.update(&all(&[caller, guard, stranger, [13, 1, 13]])), [13]);
        assert!(groups.update(&all(&[caller, guard, stranger])).is_empty());
        assert!(groups.others.is_empty());
    }

    #[test]
    fn the_guard_notices_a_deadline_that_has_passed_during_a_suspend() {
        let (sender, lines) = mpsc::channel();
        sender.send("3600000 7".to_owned()).unwrap();
        let mut seconds = [0, 0, 3_600].into_iter();
        assert_eq!(wait_for_deadline(&lines, || Duration::from_secs(seconds.next().unwrap())), Some(7));
    }
}
