//! Sends the records of a backup to a cluster, in calls of a limited size and at a limited rate.

use super::space::SpaceGuard;
use crate::backup::nodes::{ReachableNodes, retry_transient};
use crate::ui::failure::Failure;
use bytes::Bytes;
use mks_client::{Client, Error};
use mks_pacing::TokenBucket;
use mks_proto::v1::StoredRecord;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The size of the records in one call. A larger record gets a call of its own.
const CALL_BYTES_MAX: usize = 1 << 20;
/// A node writes each record separately. A MiB of small ones could exceed the deadline of a call.
const CALL_RECORDS_MAX: usize = 1_000;
/// The most pieces that are in memory at a time.
const PIECES_MAX: usize = 12;

/// One call with records.
pub(super) struct RecordsCall<'a> {
    pub(super) client: &'a Client,
    pub(super) records: &'a [StoredRecord],
    /// A UUIDv7 that all attempts share.
    pub(super) id: &'a Bytes,
    /// When the first attempt of this call was made.
    began: Instant,
    attempts: &'a Cell<u32>,
}

impl RecordsCall<'_> {
    /// Counts an attempt. If it is not the first, returns the milliseconds since that one.
    pub(super) fn repeats_after_ms(&self) -> Option<u64> {
        (self.attempts.replace(self.attempts.get() + 1) > 0).then(|| self.began.elapsed().as_millis() as u64)
    }
}

/// Sends records to one cluster.
pub(super) struct RecordSender<'a> {
    nodes: &'a ReachableNodes,
    patience: Duration,
    bytes_per_second: Option<u64>,
    bucket: RefCell<TokenBucket>,
    /// The moment from which `bucket` counts time.
    created: Instant,
    /// `None` in a dry run, which takes no space.
    space: Option<SpaceGuard<'a>>,
    /// Consecutive calls go to different nodes.
    turn: Cell<usize>,
}

impl<'a> RecordSender<'a> {
    pub(super) fn new(
        nodes: &'a ReachableNodes,
        patience: Duration,
        bytes_per_second: Option<u64>,
        is_dry_run: bool,
    ) -> Self {
        let space = (!is_dry_run).then(|| SpaceGuard::new(&nodes.any, patience));
        let bucket = RefCell::new(TokenBucket::new(Duration::ZERO));
        Self { nodes, patience, bytes_per_second, bucket, created: Instant::now(), space, turn: Cell::new(0) }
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
        call: impl AsyncFn(RecordsCall<'_>) -> Result<T, Error>,
    ) -> Result<Vec<T>, Failure> {
        let mut answers = Vec::new();
        for (records, bytes) in split_into_calls(records) {
            self.pace(bytes).await;
            if let Some(space) = &self.space {
                space.admit(keyspace, n, bytes as u64).await?;
            }
            let turn = self.turn.replace(self.turn.get() + 1);
            let began = Instant::now();
            let (attempts, id) = (&Cell::new(0), &mks_client::request_id());
            let send = async |failures| {
                call(RecordsCall {
                    client: self.nodes.by_turn(turn + failures),
                    records: &records,
                    id,
                    began,
                    attempts,
                })
                .await
            };
            answers.push(retry_transient(self.patience, send).await?);
        }
        Ok(answers)
    }

    /// Waits until the rate allows a call of this size.
    async fn pace(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        // A call waits only for the calls before it, so the first one is sent at once.
        let ready_at = self.bucket.borrow().ready_at();
        self.bucket.borrow_mut().spend(self.created.elapsed(), bytes as u64, rate);
        sleep_until(self.created + ready_at).await;
    }
}

/// Splits the records of an object into calls, each with its size.
fn split_into_calls(records: Vec<(Bytes, Bytes)>) -> Vec<(Vec<StoredRecord>, usize)> {
    let mut calls: Vec<(Vec<StoredRecord>, usize)> = Vec::new();
    for (storage_key, record) in records {
        let size = storage_key.len() + record.len();
        let stored = StoredRecord { storage_key, record };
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
        let split = split_into_calls(sizes.map(|size| (Bytes::new(), vec![0; size].into())).collect());
        assert_eq!(split.iter().map(|(call, _)| call.len()).collect::<Vec<_>>(), [CALL_RECORDS_MAX, 1, 1, 1, 2]);
    }
}
