//! What a client knows of the cluster's time. A node judges the retry of a plain write by the time in its request id,
//! and by the latest write that the client had seen.

use super::link::error_of;
use crate::error::CLIENT_CLOCK;
use crate::message::request_id::{request_id_at, unix_ms};
use bytes::Bytes;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{ErrorDetail, WriteOptions};
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Status;

/// What all attempts of one write have in common.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stamp {
    id: [u8; 16],
    last_seen: u64,
}

impl Stamp {
    pub(crate) const fn id(&self) -> &[u8] {
        &self.id
    }

    pub(crate) fn put_into(self, options: &mut WriteOptions) {
        options.request_id = Bytes::copy_from_slice(&self.id);
        options.last_seen = Some(self.last_seen);
    }
}

#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// The nodes' time minus this machine's, modulo 2^64.
    offset_ms: AtomicU64,
    /// The highest `written` of all answers.
    last_seen: AtomicU64,
}

impl ClusterClock {
    pub(crate) fn now_ms(&self) -> u64 {
        unix_ms().wrapping_add(self.offset_ms.load(Ordering::Relaxed))
    }

    /// The stamp of a write whose first attempt is sent now.
    pub(crate) fn stamp(&self) -> Stamp {
        let mut id = request_id_at(self.now_ms());
        // If a program sends the write again with this id, the ending tells a node that it can't be the first attempt.
        id[13..].copy_from_slice(b"mks");
        Stamp { id, last_seen: self.last_seen.load(Ordering::Relaxed) }
    }

    pub(crate) fn note_written(&self, answer: &Answer) {
        let written = match answer {
            Answer::Written(written) => written.written,
            Answer::Applied(applied) => applied.written,
            Answer::Batch(batch) => batch.results.iter().fold(0, |highest, item| match &item.result {
                Some(ItemResult::Written(written)) => highest.max(written.written),
                _ => highest,
            }),
            Answer::Transacted(response) => response.results.iter().map(|result| result.written).max().unwrap_or(0),
            _ => return,
        };
        self.last_seen.fetch_max(written, Ordering::Relaxed);
    }

    /// Adopts the time of a node that has just refused a stamp.
    ///
    /// The node's time counts as that of the answer's arrival. So a delay can only set the client back, which nodes
    /// tolerate ten times as far as a client that is ahead.
    pub(crate) fn correct(&self, result: &Result<Answer, Status>) {
        let clock_of = |detail: &ErrorDetail| (detail.reason == CLIENT_CLOCK).then_some(detail.clock_ms);
        let clock_ms = match result {
            Ok(Answer::Batch(batch)) => batch.results.iter().filter_map(error_of).find_map(clock_of),
            Ok(_) => None,
            Err(status) => mks_proto::detail_of(status).as_ref().and_then(clock_of),
        };
        if let Some(clock_ms) = clock_ms {
            self.offset_ms.store(clock_ms.wrapping_sub(unix_ms()), Ordering::Relaxed);
            self.last_seen.store(0, Ordering::Relaxed);
        }
    }
}
