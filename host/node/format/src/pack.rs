//! Converts a backup's requests for digests and records, and their answers, to and from their gRPC messages.

use mks_logic::model::id::{Epoch, KeyspaceId, PartitionId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::pack::{Pack, PackWant, Packed};
use mks_logic::protocol::page::Span;
use mks_proto::v1::{BucketDigest, PackRequest, PackResponse, StoredRecord};

#[must_use]
pub fn request_message(Pack { attempt, span, want, without_regions, snapshot }: Pack) -> PackRequest {
    let snapshot = snapshot.unwrap_or_default().0;
    let keyspace_id = span.keyspace.0;
    let partition = span.partition.0.into();
    let digests = want == PackWant::Digests;
    PackRequest {
        attempt,
        keyspace_id,
        partition,
        digests,
        start: span.start,
        end: span.end,
        without_regions,
        snapshot,
    }
}

/// Returns `None` if the number of the partition is out of range.
#[must_use]
pub fn request(message: PackRequest) -> Option<Pack> {
    let PackRequest { attempt, keyspace_id, partition, digests, start, end, without_regions, snapshot } = message;
    let snapshot = (snapshot > 0).then_some(Epoch(snapshot));
    let partition = PartitionId(partition.try_into().ok()?);
    let span = Span { keyspace: KeyspaceId(keyspace_id), partition, start, end, reverse: false };
    Some(Pack {
        attempt,
        span,
        want: if digests { PackWant::Digests } else { PackWant::Records },
        without_regions,
        snapshot,
    })
}

#[must_use]
pub fn answer_message(Packed { digests, records, rest, clock }: Packed) -> PackResponse {
    let digest = |(bucket, digest): (u16, u128)| BucketDigest {
        bucket: bucket.into(),
        high: (digest >> 64) as u64,
        low: digest as u64,
    };
    let records = records.into_iter().map(|(storage_key, record)| StoredRecord { storage_key, record }).collect();
    PackResponse { digests: digests.into_iter().map(digest).collect(), records, rest, clock: clock.0 }
}

/// Returns `None` if the number of a bucket is out of range.
#[must_use]
pub fn answer(PackResponse { digests, records, rest, clock }: PackResponse) -> Option<Packed> {
    let digest =
        |BucketDigest { bucket, high, low }| Some((bucket.try_into().ok()?, u128::from(high) << 64 | u128::from(low)));
    let records = records.into_iter().map(|stored| (stored.storage_key, stored.record)).collect();
    Some(Packed { digests: digests.into_iter().map(digest).collect::<Option<_>>()?, records, rest, clock: Hlc(clock) })
}
