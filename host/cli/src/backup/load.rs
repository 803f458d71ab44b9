//! Sends the records of a backup to a cluster, in calls of a limited size and at a limited rate.

use super::nodes::{Nodes, patiently};
use super::space::SpaceGuard;
use crate::failure::Failure;
use bytes::Bytes;
use mks_client::{Client, Error};
use mks_proto::v1::StoredRecord;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The size of the records in one call. A larger record gets a call of its own.
const CALL_BYTES_MAX: usize = 1 << 20;
/// A node writes each record separately. A MiB of small ones could exceed the deadline of a call.
const CALL_RECORDS_MAX: usize = 1_000;
/// The most pieces that are in memory at a time.
const PIECES_MAX: usize = 12;

/// One call with records.
pub(super) struct Call<'a> {
    pub(super) client: &'a Client,
    pub(super) records: &'a [StoredRecord],
    /// When the first attempt of this call was made.
    began: Instant,
    attempts: &'a Cell<u32>,
}

impl Call<'_> {
    /// Counts an attempt. If it is not the first, returns the milliseconds since that one.
    pub(super) fn repeats_after_ms(&self) -> Option<u64> {
        (self.attempts.replace(self.attempts.get() + 1) > 0).then(|| self.began.elapsed().as_millis() as u64)
    }
}

/// Sends records to one cluster.
pub(super) struct Sender<'a> {
    nodes: &'a Nodes,
    patience: Duration,
    bytes_per_second: Option<u64>,
    /// The time at which the rate allows the next call.
    next_call: Cell<Instant>,
    /// `None` in a dry run, which takes no space.
    space: Option<SpaceGuard<'a>>,
    /// Consecutive calls go to different nodes.
    turn: Cell<usize>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(nodes: &'a Nodes, patience: Duration, bytes_per_second: Option<u64>, is_dry_run: bool) -> Self {
        let space = (!is_dry_run).then(|| SpaceGuard::new(&nodes.any, patience));
        Self { nodes, patience, bytes_per_second, next_call: Instant::now().into(), space, turn: Cell::new(0) }
    }

    /// How many pieces keep all nodes busy.
    pub(super) fn pieces_in_flight(&self) -> usize {
        (2 * self.nodes.count() + 2).min(PIECES_MAX)
    }

    /// Sends `records` to a keyspace with `n` copies. Repeats each `call` while nodes fail, and returns the answers.
    pub(super) async fn send<T>(
        &self,
        keyspace: &str,
        n: u32,
        records: Vec<(Bytes, Bytes)>,
        call: impl AsyncFn(Call<'_>) -> Result<T, Error>,
    ) -> Result<Vec<T>, Failure> {
        let mut answers = Vec::new();
        for (records, bytes) in calls(records) {
            self.pace(bytes).await;
            if let Some(space) = &self.space {
                space.admit(keyspace, n, bytes as u64).await?;
            }
            let (turn, began, attempts) = (self.turn.replace(self.turn.get() + 1), Instant::now(), &Cell::new(0));
            let send = async |failures| {
                call(Call { client: self.nodes.by_turn(turn + failures), records: &records, began, attempts }).await
            };
            answers.push(patiently(self.patience, send).await?);
        }
        Ok(answers)
    }

    /// Waits until the rate allows a call of this size.
    async fn pace(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        let turn = self.next_call.get().max(Instant::now());
        self.next_call.set(turn + Duration::from_secs_f64(bytes as f64 / rate as f64));
        sleep_until(turn).await;
    }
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
