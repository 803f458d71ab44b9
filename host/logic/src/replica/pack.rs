//! Reads digests or one page of stored records for a backup.
//!
//! A record's checksum can't show that the disk has lost the record, or has returned an older one. So the records of
//! each bucket must also add up to the bucket's digest. Only a bucket that is too large for one page lacks this check.

use super::page::scan_span;
use crate::index::digest::{record_digest, zeroed};
use crate::model::id::{BUCKETS, Key, Place};
use crate::model::record::Record;
use crate::protocol::job::{PackJob, PackOutcome};
use crate::protocol::pack::{PackWant, Packed};
use crate::protocol::page::Span;
use crate::replica::Ports;
use bytes::Bytes;
use core::ops::ControlFlow;

/// A page ends within a bucket if it would grow to this many times its usual size.
const OVERSIZE_FACTOR: usize = 4;

/// Runs a backup's read. If a record is damaged, also returns its key.
pub(super) fn read(ports: Ports<'_>, job: &PackJob) -> (PackOutcome, Option<Key>) {
    let span = &job.pack.span;
    if job.pack.want == PackWant::Digests {
        let all = (0..).zip(ports.digests.keyspace_digests(span.partition, span.keyspace));
        let digests = all.filter(|(_, digest)| *digest != 0).collect();
        return (PackOutcome::Packed(Packed { digests, ..Packed::default() }), None);
    }
    let mut page = Packed::default();
    let mut recomputed = zeroed();
    let mut bytes = 0;
    let mut previous = None;
    let mut damaged = None;
    let scanned = scan_span(ports, span, &mut |key, value| {
        let bucket = Place::of_engine_key(key).map_or(0, |place| place.bucket);
        let size = key.len() + value.len();
        if previous.replace(bucket) != Some(bucket) && bytes > 0 && bytes + size > job.bytes_max {
            page.rest = Some(span.partition.bucket_start(bucket));
        } else if bytes > 0 && bytes + size > OVERSIZE_FACTOR * job.bytes_max {
            page.rest = Some(Bytes::copy_from_slice(key));
        } else {
            let value = Bytes::copy_from_slice(value);
            let (Ok(record), Some(sum)) = (Record::decode(&value), recomputed.get_mut(usize::from(bucket))) else {
                damaged = Some(Key::from_engine_key(key));
                return ControlFlow::Break(());
            };
            *sum = sum.wrapping_add(record_digest(key, &record));
            bytes += size;
            page.records.push((Bytes::copy_from_slice(key), value));
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(())
    });
    match (scanned, damaged) {
        (Err(_), _) => (PackOutcome::Failed, None),
        (Ok(()), Some(key)) => (PackOutcome::Damaged, key),
        (Ok(()), None) if adds_up(ports, span, page.rest.as_ref(), &recomputed) => (PackOutcome::Packed(page), None),
        (Ok(()), None) => (PackOutcome::Mismatch, None),
    }
}

/// Whether `recomputed` equal the digests of all buckets that lie wholly in `span` and before the storage key `rest`.
fn adds_up(ports: Ports<'_>, span: &Span, rest: Option<&Bytes>, recomputed: &[u128]) -> bool {
    let digests = ports.digests.keyspace_digests(span.partition, span.keyspace);
    let is_whole = |bucket: &u16| {
        let [start, end] = [*bucket, bucket + 1].map(|bucket| span.partition.bucket_start(bucket));
        span.start <= start && end <= rest.unwrap_or(&span.end)
    };
    let differs = |bucket: &u16| recomputed[usize::from(*bucket)] != digests[usize::from(*bucket)];
    !(0..BUCKETS as u16).filter(differs).any(|bucket| is_whole(&bucket))
}
