//! Sends the records of a backup to a closed keyspace, and notes in the cluster how far it is.

use super::nodes::{Backup, Nodes, patiently};
use super::plan::Step;
use crate::failure::Failure;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use indicatif::ProgressBar;
use mks_backup::{Piece, Repository};
use mks_client::{Client, Error, Retry};
use mks_proto::v1::{LoadRequest, LoadResponse, StoredRecord};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The size of the records in one call. A larger record gets a call of its own.
const CALL_BYTES_MAX: usize = 1 << 20;
/// A node writes each record separately. A MiB of small ones could exceed the deadline of a call.
const CALL_RECORDS_MAX: usize = 1_000;
/// The most objects that are in memory at a time.
const OBJECTS_MAX: usize = 12;
/// Each note of progress is an entry of the epoch log.
const NOTE_EVERY: Duration = Duration::from_secs(3);

/// Loads keyspaces from one repository into one cluster.
pub(super) struct Loader<'a> {
    pub(super) repository: &'a Repository,
    pub(super) nodes: &'a Nodes,
    pub(super) patience: Duration,
    pub(super) bytes_per_second: Option<u64>,
    /// The time at which the rate allows the next call.
    pub(super) next_call: Cell<Instant>,
    pub(super) bar: ProgressBar,
}

pub(super) const fn add(sum: LoadResponse, more: LoadResponse) -> LoadResponse {
    LoadResponse {
        written: sum.written + more.written,
        absent: sum.absent + more.absent,
        kept: sum.kept + more.kept,
        overruled: sum.overruled + more.overruled,
    }
}

impl Loader<'_> {
    /// Loads all objects of a keyspace after the first `skipped`.
    pub(super) async fn keyspace(&self, step: &Step<'_>, skipped: u64) -> Result<LoadResponse, Failure> {
        let (done, noted) = (Cell::new(skipped), Cell::new(skipped));
        let pieces = stream::iter(step.stored.pieces().enumerate().skip(skipped as usize));
        // Results come in the order of the objects, so `done` never passes an object that is not loaded.
        let loads = pieces.map(|(index, piece)| self.object(step, index, piece));
        let loading = loads.buffered((2 * self.nodes.count() + 2).min(OBJECTS_MAX)).try_fold(
            LoadResponse::default(),
            |sum, counts| {
                done.set(done.get() + 1);
                self.bar.inc(1);
                std::future::ready(Ok(add(sum, counts)))
            },
        );
        let note = async || {
            let now = done.get();
            // A lost note only makes a later run repeat some objects.
            if now > noted.get() && load(&self.nodes.any, step, &[], Some(now)).await.is_ok() {
                noted.set(now);
            }
        };
        let noting = async {
            loop {
                sleep(NOTE_EVERY).await;
                note().await;
            }
        };
        let loaded = tokio::select! {
            loaded = loading => loaded,
            never = noting => never,
        };
        note().await;
        loaded
    }

    async fn object(&self, step: &Step<'_>, index: usize, piece: Piece) -> Result<LoadResponse, Failure> {
        let mut sum = LoadResponse::default();
        for (records, bytes) in calls(self.repository.records(&piece).await?) {
            self.pace(bytes).await;
            let send = async |attempts| load(self.nodes.by_turn(index + attempts), step, &records, None).await;
            sum = add(sum, patiently(self.patience, send).await?);
        }
        Ok(sum)
    }

    /// Waits until the rate allows a call of this size.
    async fn pace(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        let turn = self.next_call.get().max(Instant::now());
        self.next_call.set(turn + Duration::from_secs_f64(bytes as f64 / rate as f64));
        sleep_until(turn).await;
    }
}

async fn load(
    client: &Client,
    step: &Step<'_>,
    records: &[StoredRecord],
    done: Option<u64>,
) -> Result<LoadResponse, Error> {
    let ask = |mut backup: Backup| {
        let (keyspace, id) = (step.definition.name.clone(), step.id.clone());
        let request = LoadRequest { keyspace, id, records: records.to_vec(), done };
        async move { backup.load(request).await }
    };
    client.backup(Retry::Read, ask).await
}

/// Splits the records of an object into calls, each with its size.
fn calls(records: Vec<(Bytes, Bytes)>) -> Vec<(Vec<StoredRecord>, usize)> {
    let mut calls: Vec<(Vec<StoredRecord>, usize)> = Vec::new();
    for (storage_key, record) in records {
        let (size, stored) = (storage_key.len() + record.len(), StoredRecord { storage_key, record });
        match calls.last_mut() {
            Some((call, bytes)) if call.len() < CALL_RECORDS_MAX && *bytes + size <= CALL_BYTES_MAX => {
                call.push(stored);
                *bytes += size;
            }
            _ => calls.push((vec![stored], size)),
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_limited_in_records_and_in_bytes() {
        let sizes = std::iter::repeat_n(10, CALL_RECORDS_MAX + 1).chain([2 * CALL_BYTES_MAX, 600_000, 600_000, 1]);
        let split = calls(sizes.map(|size| (Bytes::new(), vec![0; size].into())).collect());
        assert_eq!(split.iter().map(|(call, _)| call.len()).collect::<Vec<_>>(), [CALL_RECORDS_MAX, 1, 1, 1, 2]);
    }
}
