//! `mks lock`: runs a command while holding a lock, and ends the command before the lock can expire.

use crate::data::KeyArgs;
use crate::failure::Failure;
use crate::output::Output;
use crate::process_group::Guarded;
use crate::terminal::{readable, shortened};
use clap::Args;
use mks_client::{Client, LOCK_TTL_MIN, Lock, LockLost, duration, get_request};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);
/// How often the guard learns of renewals.
const TICK: Duration = Duration::from_millis(100);
/// How often `mks lock` checks whether processes have ended after SIGTERM.
const EXIT_POLL: Duration = Duration::from_millis(20);
/// How long `mks lock` tries to release the lock, or to read who holds it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

const DETAILS: &str = "\
The keyspace must be linearizable:
  mks keyspace create locks --linearizable
  mks lock backup --keyspace locks --ttl 10s -- ./backup.sh

The command finds a number in MKS_FENCING_TOKEN that is higher than that of every earlier holder. SIGINT and SIGTERM \
are passed on to it. If the lock can't be renewed, the command and its children get SIGTERM, and then SIGKILL 1s \
before the lock expires. They are also ended if `mks lock` is killed, and children are ended when the command exits.

The exit code is that of the command, or 6 if another client holds the lock, 10 if the lock was lost, 126 if the \
command can't be run, and 127 if it was not found.";

/// `mks lock`
#[derive(Clone, Debug, Args)]
#[command(after_help = DETAILS)]
pub(super) struct LockArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Lifetime of the lock, at least 2s. It is renewed while the command runs, and ends if this process dies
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
        format!("use at least {LOCK_TTL_MIN:?}: the command must end 1s before the lock expires, as clocks differ")
    })
}

pub(super) async fn lock(client: &Client, args: &LockArgs, output: &Output) -> Result<(), Failure> {
    let guarded = Guarded::new()?;
    // With connections to all members, the lock survives the failure of the nodes in --addr.
    let client = client.clone().discover().await?;
    let lock = acquire(&client, args, output).await?;
    let ended = run(guarded, &lock, args).await;
    let error = match timeout(REQUEST_TIMEOUT, lock.release()).await {
        Ok(released) => released.err().map(|error| error.to_string()),
        Err(_) => Some("no node answered in time".to_owned()),
    };
    let status = ended?;
    if let Some(error) = error {
        output.remark(&format!("note: the lock was not released, and is free after its lifetime: {error}"));
    }
    match status.code().or(status.signal().map(|signal| 128 + signal)).map(u8::try_from) {
        Some(Ok(0)) => Ok(()),
        code => Err(Failure::Exited(code.and_then(Result::ok).unwrap_or(1))),
    }
}

async fn acquire(client: &Client, args: &LockArgs, output: &Output) -> Result<Lock, Failure> {
    if let Some(lock) = client.try_lock(args.key.key(), args.ttl).await? {
        return Ok(lock);
    }
    if !args.no_wait {
        if !output.is_json() {
            output.remark(&format!("waiting for the lock, which is held by {}", holder(client, args).await));
        }
        if let Ok(lock) = timeout(args.wait.unwrap_or(Duration::MAX), client.lock(args.key.key(), args.ttl)).await {
            return Ok(lock?);
        }
    }
    Err(Failure::LockHeld(holder(client, args).await))
}

/// Describes the client that holds the lock.
async fn holder(client: &Client, args: &LockArgs) -> String {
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

/// Runs the command. When this returns, the command and its children have ended or were killed.
async fn run(mut guarded: Guarded, lock: &Lock, args: &LockArgs) -> Result<ExitStatus, Failure> {
    let listen = |kind| signal(kind).map_err(anyhow::Error::from);
    let signals = [listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?, listen(SignalKind::child())?];
    let (program, arguments) = args.command.split_first().ok_or(Failure::Usage("name a command after --".into()))?;
    let mut command = Command::new(program);
    command.args(arguments).env("MKS_FENCING_TOKEN", lock.fencing_token().to_string());
    if lock.remaining().is_zero() {
        return Err(Failure::LockLost(lock.lost().await));
    }
    guarded.kill_after(lock.remaining());
    guarded.spawn(&mut command).map_err(|error| Failure::NotStarted(program.display().to_string(), error))?;
    // A quarter of the time for which one renewal is valid.
    let grace = (args.ttl.saturating_sub(Duration::from_secs(1)) / 4).min(GRACE_MAX);
    let ended = supervise(&mut guarded, lock, grace, signals).await.map_err(anyhow::Error::from)?;
    if guarded.is_running() {
        guarded.signal(libc::SIGTERM);
        let kill_at = Instant::now() + grace;
        while guarded.is_running() && Instant::now() < kill_at && !lock.remaining().is_zero() {
            sleep(EXIT_POLL.min(lock.remaining())).await;
        }
    }
    ended.map_err(Failure::LockLost)
}

/// Passes signals to the command and deadlines to its guard, until the command exits or only `grace` is left of the
/// lock.
async fn supervise(
    guarded: &mut Guarded,
    lock: &Lock,
    grace: Duration,
    [mut interrupt, mut terminate, mut child]: [Signal; 3],
) -> io::Result<Result<ExitStatus, LockLost>> {
    let mut before = Duration::ZERO;
    loop {
        let (status, remaining) = (guarded.status()?, lock.remaining());
        if remaining > before {
            guarded.kill_after(remaining);
        }
        before = remaining;
        // If the lock is lost, the guard may have killed the command, so its status means nothing.
        if let Some(status) = status.filter(|_| !remaining.is_zero()) {
            return Ok(Ok(status));
        }
        guarded.share_terminal();
        tokio::select! {
            biased;
            reason = lock.expiring(grace) => return Ok(Err(reason)),
            _ = interrupt.recv() => guarded.signal(libc::SIGINT),
            _ = terminate.recv() => guarded.signal(libc::SIGTERM),
            _ = child.recv() => {}
            () = sleep(TICK) => {}
        }
    }
}
