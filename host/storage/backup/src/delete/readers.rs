//! Keeps a delete away from a backup that another process reads.
//!
//! A reader has an empty file, and often replaces it by one with another name. That needs no space on a full disk. A
//! delete takes the reader for dead when its file has stayed for the whole lease time.

use super::lease::poll_pause;
use crate::error::{Error, ErrorKind, Result};
use crate::files::{Files, RetryPolicy};
use crate::format::layout::{DELETED, READING, parse_id};
use crate::format::manifest::Manifest;
use crate::repository::Repository;
use crate::system::random_id;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

fn new_path(backup: &str) -> String {
    format!("{READING}/{backup}.{:032x}", random_id())
}

/// Replaces the reader's file at `path` until the sender of `stop` is dropped, and then removes it.
async fn renew(files: Files, backup: String, mut path: String, period: Duration, mut stop: oneshot::Receiver<()>) {
    while tokio::time::timeout(period, &mut stop).await.is_err() {
        let next = new_path(&backup);
        if files.put(&next, Bytes::new()).await.is_ok() {
            // A file that stays only delays a delete.
            let _ = files.remove(&std::mem::replace(&mut path, next)).await;
        }
    }
    let _ = files.remove(&path).await;
}

impl Repository {
    /// Runs `work`, and refuses deletes of the backup meanwhile. A caller that may not write gets no such protection.
    ///
    /// # Errors
    /// If the backup was deleted before `work` began, or the store fails.
    pub async fn while_reading<T>(&self, manifest: &Manifest, work: impl Future<Output = T>) -> Result<T> {
        let files = self.with_retries(RetryPolicy::of(Duration::ZERO)).files;
        let path = new_path(&manifest.name);
        match self.files.put(&path, Bytes::new()).await {
            Err(error) if error.kind() == ErrorKind::Unreachable => return Err(error),
            Err(_) => return Ok(work.await),
            Ok(()) => {}
        }
        let (stop, stopped) = oneshot::channel();
        let (removed, is_removed) = oneshot::channel::<()>();
        let renewing = renew(files, manifest.name.clone(), path, self.lease / 10, stopped);
        // The work may block its thread, as an export does while its output is not read.
        let thread = std::thread::Builder::new().name("mks-backup-read".into()).spawn(move || {
            if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_time().build() {
                runtime.block_on(renewing);
            }
            drop(removed);
        });
        thread.map_err(|error| Error::new(ErrorKind::Store, format!("can't start a thread: {error}"), "Try again"))?;
        let result = match self.check_still_there(manifest).await {
            Ok(()) => Ok(work.await),
            Err(error) => Err(error),
        };
        drop(stop);
        let _ = is_removed.await;
        result
    }

    /// Waits for a delete that may have missed the reader's file, and checks that the backup has survived.
    async fn check_still_there(&self, manifest: &Manifest) -> Result<()> {
        let began = Instant::now();
        loop {
            let is_marked = self.files.names(DELETED).await?.contains(&manifest.name);
            if self.read_head(&manifest.name).await?.is_none_or(|found| found.id != manifest.id) {
                return Err(self.no_backup(&manifest.name));
            } else if !is_marked || began.elapsed() >= self.lease {
                return Ok(());
            }
            tokio::time::sleep(poll_pause(began)).await;
        }
    }

    async fn reader_files(&self, backup: &str) -> Result<BTreeSet<String>> {
        let is_reader =
            |name: &String| name.rsplit_once('.').is_some_and(|(read, id)| read == backup && parse_id(id).is_some());
        Ok(self.files.list(READING).await?.into_iter().map(|file| file.name).filter(is_reader).collect())
    }

    /// Whether a living process reads the backup. Removes the files of dead ones.
    pub(crate) async fn is_being_read(&self, backup: &str) -> Result<bool> {
        let began = Instant::now();
        let first = self.reader_files(backup).await?;
        let mut now = first.clone();
        while !now.is_empty() && began.elapsed() < self.lease {
            tokio::time::sleep(poll_pause(began)).await;
            now = self.reader_files(backup).await?;
            if !now.is_subset(&first) {
                return Ok(true);
            }
        }
        for name in now {
            self.files.remove(&format!("{READING}/{name}")).await?;
        }
        Ok(false)
    }
}
