//! Sorts the writes of a group commit by their storage keys.

use crate::protocol::job::WriteJob;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The distinct storage keys of a group commit.
pub(super) struct GroupKeys {
    /// The keys in ascending order. They share one allocation.
    pub(super) sorted: Vec<Bytes>,
    /// For each write, the position of its key in `sorted`.
    pub(super) positions: Vec<usize>,
}

impl GroupKeys {
    pub(super) fn of(jobs: &[WriteJob], partition_bits: u8) -> Self {
        let mut buffer = Vec::with_capacity(jobs.iter().map(|job| job.write.key.engine_key_capacity()).sum());
        let append = |(i, job): (usize, &WriteJob)| {
            let start = buffer.len();
            job.write.key.append_engine_key(partition_bits, &mut buffer);
            (start..buffer.len(), i)
        };
        let mut order: Vec<_> = jobs.iter().enumerate().map(append).collect();
        order.sort_unstable_by_key(|(span, _)| &buffer[span.clone()]);
        let buffer = Bytes::from(buffer);
        let mut keys = Self { sorted: Vec::with_capacity(jobs.len()), positions: vec![0; jobs.len()] };
        for (span, i) in order {
            if keys.sorted.last().is_none_or(|last| last[..] != buffer[span.clone()]) {
                keys.sorted.push(buffer.slice(span));
            }
            keys.positions[i] = keys.sorted.len() - 1;
        }
        keys
    }
}
