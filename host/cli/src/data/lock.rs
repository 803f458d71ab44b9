//! `mks lock`: runs a command while holding a lock, and ends the command before the lock can expire.

use super::args::KeyArgs;
use crate::os::process_group::{GuardedCommand, is_protected, processes_text, survivors_text};
use crate::os::signals::{Signals, fatal_signals};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::terminal::{readable, shortened};
use clap::Args;
use libc::{c_int, pid_t};
use mks_client::{Client, LOCK_TTL_MIN, Lock, LockLost, duration, get_request};
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);
/// How long `mks lock` waits for processes to end after SIGKILL.
const KILL_WAIT: Duration = Duration::from_secs(10);
/// How often the guard learns of renewals.
const TICK: Duration = Duration::from_millis(100);
/// How often `mks lock` checks whether processes have ended after SIGTERM or SIGKILL.
const EXIT_POLL: Duration = Duration::from_millis(20);
/// The longest pause between two checks whether the command may be signalled. Each check lists all processes.
const PERMISSION_CHECK_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long `mks lock` tries to release the lock, or to read who holds it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

const DETAILS: &str = "\
The keyspace must be linearizable:
  mks keyspace create locks --linearizable
  mks lock backup --keyspace locks --ttl 10s -- ./backup.sh

The command finds a number in MKS_FENCING_TOKEN that is higher than that of every earlier holder. If the lock can't be \
renewed, the command and its children get SIGTERM, and then SIGKILL before the lock expires. That margin is twice the \
cluster's limits.clock_offset_max_ms, and at least 1s. They are also ended if `mks lock` is killed, and children are \
ended when the command exits. `mks lock` names the processes that it can't end, such as those of another user.

Signals are passed on: HUP, INT, QUIT and TERM to the command and its children, and others such as USR1 to the command \
alone. While `mks lock` waits for the lock, they end it, and the command is not run. Ignored signals stay ignored.

The exit code is that of the command, or 6 if another client holds the lock, 10 if the lock was lost before its \
release, 126 if the command can't be run, and 127 if it was not found.";

/// `mks lock`
#[derive(Clone, Debug, Args)]
#[command(after_help = DETAILS)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// TTL of the lock, at least 2s. It is renewed while the command runs, and ends if this process dies
    #[arg(long, value_parser = lifetime, value_name = "TIME", default_value = "10s")]
    ttl: Duration,
    /// Wait while another client holds the lock, which is the default; with TIME, give up after that time
    #[arg(long, value_parser = duration, value_name = "TIME", num_args = 0..=1)]
    wait: Option<Duration>,
    /// Fail at once if another client holds the lock
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// The command and its arguments, after `--`
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn lifetime(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|ttl| *ttl >= LOCK_TTL_MIN).ok_or_else(|| {
        format!(
            "use at least {LOCK_TTL_MIN:?}: the command must end 1s or more before the lock expires, as clocks differ"
        )
    })
}

pub(crate) async fn lock(client: &Client, args: &LockArgs, output: &Output) -> Result<(), Failure> {
    let signals = Signals::listen(fatal_signals().chain([libc::SIGWINCH, libc::SIGCHLD]));
    let mut supervisor =
        Supervisor { signals: signals.map_err(anyhow::Error::from)?, guarded: GuardedCommand::new()?, output };
    let lock = match supervisor.unless_signalled(acquire(client, args, output)).await {
        Ok(lock) => lock,
        Err(failure) => {
            if timeout(REQUEST_TIMEOUT, client.wait_for_releases()).await.is_err() {
                output.remark("note: no node answered in time, so the lock may stay taken for its lifetime");
            }
            return Err(failure);
        }
    };
    let ended = supervisor.run(&lock, args).await;
    // The handlers stay installed, so no signal interrupts the release.
    let released = release(lock, output).await;
    let status = ended?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    let code = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    if let Err(loss) = released {
        let state = format!("The command exited with code {code}, but another holder may have run at the same time");
        return Err(Failure::LockLost(loss, state + ". Check its work"));
    }
    if code == 0 { Ok(()) } else { Err(Failure::Exited(code)) }
}

/// Fails only if the lock was lost. A release that no node confirms is no loss, as the lock was valid until then.
async fn release(lock: Lock, output: &Output) -> Result<(), LockLost> {
    let loss = if lock.remaining().is_zero() { Some(lock.lost().await) } else { None };
    let error = match timeout(REQUEST_TIMEOUT, lock.release()).await {
        Ok(Err(error)) if error.is_lock_lost() => return Err(LockLost::Replaced),
        Ok(released) => released.err().map(|error| error.to_string()),
        Err(_) => Some("no node answered in time".to_owned()),
    };
    if let Some(error) = error {
        output.remark(&format!("note: the lock was not released, and is free after its lifetime: {error}"));
    }
    loss.map_or(Ok(()), Err)
}

async fn acquire(client: &Client, args: &LockArgs, output: &Output) -> Result<Lock, Failure> {
    // With connections to all members, the lock survives the failure of the nodes in --addr.
    let client = &client.clone().discover().await?;
    if let Some(lock) = client.try_lock(args.key.key(), args.ttl).await? {
        return Ok(lock);
    }
    if !args.no_wait {
        if !output.is_json() {
            output.remark(&format!("waiting for the lock, which is held by {}", holder_text(client, args).await));
        }
        if let Ok(lock) = timeout(args.wait.unwrap_or(Duration::MAX), client.lock(args.key.key(), args.ttl)).await {
            return Ok(lock?);
        }
    }
    Err(Failure::LockHeld(holder_text(client, args).await))
}

/// Describes the client that holds the lock.
async fn holder_text(client: &Client, args: &LockArgs) -> String {
    let found = timeout(REQUEST_TIMEOUT, client.get(get_request(args.key.key()))).await;
    match found.ok().and_then(Result::ok).and_then(|found| found.version) {
        Some(version) if version.expires_ms == 0 => {
            let value = shortened(readable(&version.value));
            format!("a value that never expires ({value}); choose another key, or delete this one with `mks del`")
        }
        Some(version) => readable(&version.value[..version.value.len().min(200)]),
        None => "another client".to_owned(),
    }
}

/// Handles the signals and the child processes of `mks lock`.
struct Supervisor<'a> {
    signals: Signals,
    guarded: GuardedCommand,
    output: &'a Output,
}

impl Supervisor<'_> {
    /// Waits for the lock, unless a signal ends the wait. A task then releases what the wait may have acquired.
    async fn unless_signalled(&mut self, wait: impl Future<Output = Result<Lock, Failure>>) -> Result<Lock, Failure> {
        let checked = async {
            let lock = wait.await?;
            // Let the runtime deliver a signal that has arrived together with the lock.
            yield_now().await;
            Ok(lock)
        };
        tokio::select! {
            biased;
            signal = self.fatal_signal() => Err(Failure::Signalled(signal)),
            lock = checked => lock,
        }
    }

    async fn fatal_signal(&mut self) -> c_int {
        loop {
            match self.signals.next().await {
                libc::SIGCHLD => self.guarded.reap(),
                libc::SIGWINCH => {}
                signal => return signal,
            }
        }
    }

    /// Runs the command. When this returns, the command and its children have ended, or were reported.
    async fn run(mut self, lock: &Lock, args: &LockArgs) -> Result<ExitStatus, Failure> {
        let (program, arguments) =
            args.command.split_first().ok_or(Failure::Usage("name a command after --".into()))?;
        let mut command = Command::new(program);
        command.args(arguments).env("MKS_FENCING_TOKEN", lock.fencing_token().to_string());
        self.guarded.kill_after(|| lock.remaining());
        if lock.remaining().is_zero() {
            return Err(Failure::LockLost(lock.lost().await, "The command was not run".to_owned()));
        }
        self.guarded.spawn(&mut command).map_err(|error| Failure::NotStarted(program.display().to_string(), error))?;
        // A quarter of the time for which one renewal is valid.
        let grace = (args.ttl.saturating_sub(lock.margin()) / 4).min(GRACE_MAX);
        let ended = self.supervise(lock, grace).await;
        let survivors = self.end_processes(lock, grace).await;
        let survivors = (!survivors.is_empty()).then(|| survivors_text(&survivors));
        if let (Ok(_), Some(survivors)) = (&ended, &survivors) {
            self.output.remark(&format!("warning: the command has exited before its children. {survivors}"));
        }
        let state = survivors.unwrap_or_else(|| "The command was ended, and its work may be incomplete".to_owned());
        ended.map_err(|loss| Failure::LockLost(loss, state))
    }

    /// Passes signals to the command and deadlines to its guard, until the command exits or only `grace` is left of the
    /// lock.
    async fn supervise(&mut self, lock: &Lock, grace: Duration) -> Result<ExitStatus, LockLost> {
        let started = Instant::now();
        let mut next_check = Some(TICK);
        loop {
            self.guarded.reap();
            // If the lock is lost, the guard may have killed the command, so its status means nothing.
            if lock.remaining().is_zero() {
                return Err(lock.lost().await);
            }
            self.guarded.kill_after(|| lock.remaining());
            if let Some(status) = self.guarded.exit_status() {
                return Ok(status);
            }
            self.guarded.share_terminal();
            let age = started.elapsed();
            if next_check.is_some_and(|due| age >= due) {
                // Most commands that change their user do so at their start, so the pauses double.
                next_check = self.check_permission().then(|| age + age.min(PERMISSION_CHECK_PAUSE_MAX));
            }
            tokio::select! {
                biased;
                loss = lock.expiring(grace) => return Err(loss),
                () = self.pass_signal_within(TICK) => {}
            }
        }
    }

    /// Warns and returns false if a process of the command can't be signalled.
    fn check_permission(&mut self) -> bool {
        let mut protected = self.guarded.processes();
        protected.retain(|process| is_protected(*process));
        if !protected.is_empty() {
            self.output.remark(&format!(
                "warning: this user may not signal {} of the command, which will continue if the lock is lost. Run \
                 `mks lock` as the user of the command",
                processes_text(&protected)
            ));
        }
        protected.is_empty()
    }

    /// Waits for a signal and passes it on, or returns after the time `pause`.
    async fn pass_signal_within(&mut self, pause: Duration) {
        match timeout(pause, self.signals.next()).await {
            Ok(libc::SIGCHLD) | Err(_) => {}
            Ok(signal) => self.guarded.signal(signal),
        }
    }

    /// Ends the command and its children: with SIGTERM, and with SIGKILL after `grace` or when the lock is lost.
    /// Returns the processes that are left.
    async fn end_processes(&mut self, lock: &Lock, grace: Duration) -> Vec<pid_t> {
        if self.guarded.processes().is_empty() {
            return Vec::new();
        }
        self.guarded.signal(libc::SIGTERM);
        let kill_at = Instant::now() + grace;
        while !self.guarded.processes().is_empty() && Instant::now() < kill_at && !lock.remaining().is_zero() {
            self.guarded.kill_after(|| lock.remaining());
            self.pass_signal_within(EXIT_POLL.min(lock.remaining())).await;
        }
        let give_up_at = Instant::now() + KILL_WAIT;
        loop {
            self.guarded.kill();
            let left = self.guarded.processes();
            if left.iter().copied().all(is_protected) || Instant::now() >= give_up_at {
                return left;
            }
            sleep(EXIT_POLL).await;
        }
    }
}
