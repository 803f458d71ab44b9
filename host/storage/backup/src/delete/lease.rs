//! The lease under which a delete removes objects, and the wait of a create for such leases.
//!
//! No two clocks are compared. The holder rewrites its file often, and removes nothing when half of the lease time has
//! passed since it last did. Other processes take it for dead when the file was unchanged for the whole lease time.

use crate::error::{Error, ErrorKind, Result};
use crate::files::{Files, unless_damaged};
use crate::format::layout::{DELETING, parse_id};
use crate::system::{now_ms, random_id};
use bytes::Bytes;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A moment on both clocks. The monotonic clock stands still while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DualClockTime {
    monotonic: Instant,
    wall_ms: u64,
}

impl DualClockTime {
    pub(crate) fn now() -> Self {
        Self { monotonic: Instant::now(), wall_ms: now_ms() }
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.monotonic.elapsed().max(Duration::from_millis(now_ms().saturating_sub(self.wall_ms)))
    }
}

/// How long to wait between two checks of a file that another process holds, in a wait that `began` then.
///
/// This is no `Backoff`: the pause follows the time waited, so polling prolongs a wait by about a quarter at most.
pub(crate) fn poll_pause(began: Instant) -> Duration {
    (began.elapsed() / 4).clamp(Duration::from_millis(1), Duration::from_millis(500))
}

#[derive(Debug)]
pub(crate) struct Lease<'a> {
    files: &'a Files,
    path: String,
    time: Duration,
    /// When the latest successful write of the file began.
    renewed: Mutex<DualClockTime>,
}

impl<'a> Lease<'a> {
    pub(crate) async fn take(files: &'a Files, time: Duration) -> Result<Self> {
        let path = format!("{DELETING}/{:032x}", random_id());
        let lease = Self { files, path, time, renewed: Mutex::new(DualClockTime::now()) };
        // An empty file needs no space, so a delete can start on a full disk.
        files.put(&lease.path, Bytes::new()).await.map(|()| lease)
    }

    /// Fails if other processes may soon take the holder for dead.
    fn check(&self) -> Result<()> {
        if self.renewed.lock().elapsed() < self.time / 2 { Ok(()) } else { Err(lost()) }
    }

    /// Renews the lease until it is lost, or the sender of `stop` is dropped. A write that has begun is completed, as
    /// it would otherwise bring the file back after [`Self::release`].
    pub(crate) async fn keep(&self, mut stop: oneshot::Receiver<()>) {
        while tokio::time::timeout(self.time / 10, &mut stop).await.is_err() {
            let began = DualClockTime::now();
            let written = self.files.store.put(&self.path, format!("{:032x}\n", random_id()).into()).await;
            if self.check().is_err() {
                return;
            } else if written.is_ok() {
                *self.renewed.lock() = began;
            }
        }
    }

    /// Removes a file. Each try begins only while the lease is held.
    pub(crate) async fn remove(&self, path: &str) -> Result<()> {
        let transient = |error: &Option<Error>| {
            error.as_ref().filter(|error| error.kind() == ErrorKind::Unreachable).map(|error| error.problem.clone())
        };
        let remove = || async move {
            self.check().map_err(|_| None)?;
            self.files.store.remove(path).await.map_err(Some)
        };
        self.files.retries.retry(transient, remove).await.map_err(|error| error.unwrap_or_else(lost))
    }

    pub(crate) async fn release(self) -> Result<()> {
        self.files.remove(&self.path).await
    }
}

fn lost() -> Error {
    Error::new(ErrorKind::Unreachable, "the lease of the delete could not be renewed in time", "Check the store")
}

/// Waits until all deletes that run now have ended or are dead. Removes the leases of the dead ones.
pub(crate) async fn wait_for_deletes(files: &Files, lease: Duration) -> Result<()> {
    let began = Instant::now();
    let mut watched = Vec::new();
    for file in files.list(DELETING).await? {
        if parse_id(&file.name).is_some() {
            watched.push((format!("{DELETING}/{}", file.name), None, Instant::now()));
        }
    }
    while !watched.is_empty() {
        let mut running = Vec::new();
        for (path, seen, since) in watched {
            let asked = Instant::now();
            let Some(content) = unless_damaged(files.get(&path, 1_024).await)? else { continue };
            if seen.as_ref() != Some(&content) {
                running.push((path, Some(content), Instant::now()));
            } else if asked.duration_since(since) < lease {
                running.push((path, seen, since));
            } else {
                files.remove(&path).await?;
            }
        }
        watched = running;
        let reason = (!watched.is_empty()).then(|| "a delete is running in the repository".to_owned());
        (files.retries.on_wait)(reason);
        if !watched.is_empty() {
            tokio::time::sleep(poll_pause(began)).await;
        }
    }
    Ok(())
}
