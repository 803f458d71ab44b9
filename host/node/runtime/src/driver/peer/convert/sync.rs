//! Converts anti-entropy messages to protobuf and back. Decoding validates every number that this node later uses as an
//! index.

use super::{Malformed, key_from_wire, key_to_wire};
use bytes::Bytes;
use mks_logic::cluster::RingDigest;
use mks_logic::cluster::ring::RING_WIDTH_MAX;
use mks_logic::index::digest::{Age, Range};
use mks_logic::model::id::{BUCKETS, Epoch, Key, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::protocol::exchange::{List, Prints, SLICE_BITS_MAX, Section, Sketch, SyncAnswer, SyncAsk, SyncRefused};
use mks_proto::v1 as wire;
use mks_proto::v1::sync_answer::Answer;
use mks_proto::v1::sync_ask::Ask;

/// The longest partition key or sort key that any configuration allows.
const KEY_BYTES_MAX: usize = 16 << 10;
/// The maximum length of a key in the storage engine. Such a key holds a record's escaped partition key and its sort
/// key.
const ENGINE_KEY_BYTES_MAX: usize = 64 << 10;

pub(super) fn ask_to_wire(ring_digest: RingDigest, ask: SyncAsk) -> wire::SyncAsk {
    let range = Some(range_to_wire(ask.range()));
    let ask = match ask {
        SyncAsk::Root { plugin, root, .. } => {
            Ask::Root(wire::SyncRoot { code: plugin, root_high: (root >> 64) as u64, root_low: root as u64 })
        }
        SyncAsk::Sketches { nonce, sketches, .. } => {
            let sketch = |Sketch { section, bits, digests }| {
                let (bucket, bounds) = section_to_wire(section);
                wire::SyncSketch { bucket, bits: bits.into(), digests, bounds }
            };
            Ask::Sketches(wire::SyncSketches { nonce, sketches: sketches.into_iter().map(sketch).collect() })
        }
        SyncAsk::Repair { nonce, records, wants, after, .. } => {
            let want = |Prints { section, prints, has_all }| {
                let (bucket, bounds) = section_to_wire(section);
                wire::SyncPrints { bucket, prints, bounds, has_all }
            };
            let records = records_to_wire(records);
            let wants = wants.into_iter().map(want).collect();
            Ask::Repair(wire::SyncRepair { nonce, records, wants, after })
        }
        SyncAsk::Pull { buckets, after, .. } => {
            Ask::Pull(wire::SyncPull { buckets: buckets.into_iter().map(u32::from).collect(), after })
        }
    };
    wire::SyncAsk { range, ask: Some(ask), ring_digest: ring_digest.0 }
}

pub(super) fn ask_from_wire(asked: wire::SyncAsk) -> Result<SyncAsk, Malformed> {
    let range = range_from_wire(asked.range.ok_or(Malformed("a comparison without its range"))?)?;
    match asked.ask.ok_or(Malformed("a comparison of an unknown kind"))? {
        Ask::Root(wire::SyncRoot { code: plugin, root_high, root_low }) => {
            Ok(SyncAsk::Root { range, plugin, root: u128::from(root_high) << 64 | u128::from(root_low) })
        }
        Ask::Sketches(wire::SyncSketches { nonce, sketches }) => {
            let sketches = sketches.into_iter().map(sketch_from_wire).collect::<Result<_, _>>()?;
            Ok(SyncAsk::Sketches { range, nonce, sketches })
        }
        Ask::Repair(wire::SyncRepair { nonce, records, wants, after }) => {
            let wants = wants.into_iter().map(prints_from_wire).collect::<Result<_, _>>()?;
            let records = records_from_wire(records)?;
            let after = engine_key(after)?;
            Ok(SyncAsk::Repair { range, nonce, records, wants, after })
        }
        Ask::Pull(wire::SyncPull { buckets, after }) => {
            if !buckets.is_sorted_by(|a, b| a < b) {
                return Err(Malformed("buckets out of order"));
            }
            let buckets = buckets.into_iter().map(bucket_from_wire).collect::<Result<_, _>>()?;
            Ok(SyncAsk::Pull { range, buckets, after: engine_key(after)? })
        }
    }
}

pub(super) fn answer_to_wire(answer: SyncAnswer) -> wire::SyncAnswer {
    let answer = match answer {
        SyncAnswer::Same => Answer::Same(true),
        SyncAnswer::Drift => Answer::Drift(true),
        SyncAnswer::Digests(digests) => Answer::Digests(wire::SyncDigests { digests }),
        SyncAnswer::Lists { lists, covered } => {
            let list = |List { section, bits, slices, prints, more }| {
                let (bucket, bounds) = section_to_wire(section);
                let slices = slices.into_iter().map(u32::from).collect();
                wire::SyncList { bucket, bits: bits.into(), slices, prints, more, bounds }
            };
            Answer::Lists(wire::SyncLists { lists: lists.into_iter().map(list).collect(), covered })
        }
        SyncAnswer::Records { records, more, next, refused } => {
            Answer::Records(wire::SyncRecords { records: records_to_wire(records), more, next, refused })
        }
        SyncAnswer::Refused(refused) => Answer::Refused(refusal_to_wire(refused)),
    };
    wire::SyncAnswer { promised: 0, answer: Some(answer) }
}

pub(super) fn answer_from_wire(answer: wire::SyncAnswer) -> Result<SyncAnswer, Malformed> {
    match answer.answer.ok_or(Malformed("an answer to a comparison of an unknown kind"))? {
        Answer::Same(_) => Ok(SyncAnswer::Same),
        Answer::Drift(_) => Ok(SyncAnswer::Drift),
        Answer::Digests(wire::SyncDigests { digests }) if digests.len() == BUCKETS as usize => {
            Ok(SyncAnswer::Digests(digests))
        }
        Answer::Digests(_) => Err(Malformed("not one digest for each bucket")),
        Answer::Lists(wire::SyncLists { lists, covered }) => {
            let lists = lists.into_iter().map(list_from_wire).collect::<Result<_, _>>()?;
            Ok(SyncAnswer::Lists { lists, covered })
        }
        Answer::Records(wire::SyncRecords { records, more, next, refused }) => {
            Ok(SyncAnswer::Records { records: records_from_wire(records)?, more, next: engine_key(next)?, refused })
        }
        Answer::Refused(refused) => Ok(SyncAnswer::Refused(refusal_from_wire(refused)?)),
    }
}

/// The wire encoding of each [`Age`], which selects the epochs that an anti-entropy digest covers. The numbers must
/// never change.
const AGES: [(Age, u32); 4] = [(Age::Closed, 1), (Age::Previous, 2), (Age::Open, 3), (Age::Any, 4)];

fn range_to_wire(range: Range) -> wire::SyncRange {
    let Range { partition, copies_min, epoch, age, purged, closed } = range;
    let age = AGES.iter().find(|(known, _)| *known == age).map_or(0, |(_, number)| *number);
    let partition = partition.0.into();
    let copies_min = copies_min.into();
    wire::SyncRange { partition, copies_min, epoch: epoch.0, age, purged: purged.0, closed: closed.0 }
}

fn range_from_wire(range: wire::SyncRange) -> Result<Range, Malformed> {
    let wire::SyncRange { partition, copies_min, epoch, age, purged, closed } = range;
    let partition = u16::try_from(partition).map_err(|_| Malformed("a partition that can't be"))?;
    let copies = u8::try_from(copies_min).ok().filter(|copies| (1..=RING_WIDTH_MAX).contains(copies));
    let copies_min = copies.ok_or(Malformed("more copies than there can be"))?;
    let age = AGES.iter().find(|(_, number)| *number == age).ok_or(Malformed("an unknown age of records"))?.0;
    let [epoch, purged, closed] = [epoch, purged, closed].map(Epoch);
    Ok(Range { partition: PartitionId(partition), copies_min, epoch, age, purged, closed })
}

fn bucket_from_wire(bucket: u32) -> Result<u16, Malformed> {
    let bucket = u16::try_from(bucket).ok().filter(|bucket| u32::from(*bucket) < BUCKETS);
    bucket.ok_or(Malformed("a bucket that can't be"))
}

fn section_to_wire(section: Section) -> (u32, Option<wire::SyncBounds>) {
    let is_part = !section.is_whole();
    (section.bucket.into(), is_part.then_some(wire::SyncBounds { after: section.after, upto: section.upto }))
}

fn section_from_wire(bucket: u32, bounds: Option<wire::SyncBounds>) -> Result<Section, Malformed> {
    let wire::SyncBounds { after, upto } = bounds.unwrap_or_default();
    Ok(Section { bucket: bucket_from_wire(bucket)?, after: engine_key(after)?, upto: engine_key(upto)? })
}

fn bits_from_wire(bits: u32) -> Result<u8, Malformed> {
    let bits = u8::try_from(bits).ok().filter(|bits| *bits <= SLICE_BITS_MAX);
    bits.ok_or(Malformed("more slices than there can be"))
}

fn sketch_from_wire(sketch: wire::SyncSketch) -> Result<Sketch, Malformed> {
    let wire::SyncSketch { bucket, bits, digests, bounds } = sketch;
    let section = section_from_wire(bucket, bounds)?;
    let bits = bits_from_wire(bits)?;
    if digests.len() != 1 << bits {
        return Err(Malformed("not one digest for each slice"));
    }
    Ok(Sketch { section, bits, digests })
}

fn list_from_wire(list: wire::SyncList) -> Result<List, Malformed> {
    let wire::SyncList { bucket, bits, slices, prints, more, bounds } = list;
    let section = section_from_wire(bucket, bounds)?;
    let bits = bits_from_wire(bits)?;
    if !slices.is_sorted_by(|a, b| a < b) || slices.last().is_some_and(|slice| *slice >> bits != 0) {
        return Err(Malformed("slices out of order or of range"));
    }
    let slices = slices.into_iter().map(|slice| slice as u16).collect();
    Ok(List { section, bits, slices, prints: in_order(prints)?, more })
}

fn prints_from_wire(prints: wire::SyncPrints) -> Result<Prints, Malformed> {
    let wire::SyncPrints { bucket, prints, bounds, has_all } = prints;
    Ok(Prints { section: section_from_wire(bucket, bounds)?, prints: in_order(prints)?, has_all })
}

fn in_order(prints: Vec<u64>) -> Result<Vec<u64>, Malformed> {
    if prints.is_sorted() { Ok(prints) } else { Err(Malformed("prints out of order")) }
}

fn engine_key(key: Bytes) -> Result<Bytes, Malformed> {
    if key.len() <= ENGINE_KEY_BYTES_MAX { Ok(key) } else { Err(Malformed("a key that is too long")) }
}

fn records_to_wire(records: Vec<(Key, Record)>) -> Vec<wire::SyncRecord> {
    let record =
        |(key, record): (Key, Record)| wire::SyncRecord { key: Some(key_to_wire(key)), record: record.encode() };
    records.into_iter().map(record).collect()
}

fn records_from_wire(records: Vec<wire::SyncRecord>) -> Result<Vec<(Key, Record)>, Malformed> {
    let record = |wire::SyncRecord { key, record }| {
        let key = key_from_wire(key)?;
        if key.partition_key.len().max(key.sort_key.len()) > KEY_BYTES_MAX {
            return Err(Malformed("a key that is too long"));
        }
        Ok((key, Record::decode(&record).map_err(|_| Malformed("a damaged record"))?))
    };
    records.into_iter().map(record).collect()
}

fn refusal_to_wire(refused: SyncRefused) -> wire::SyncRefusal {
    let (reason, epoch) = match refused {
        SyncRefused::OtherEpoch(epoch) => (1, epoch.0),
        SyncRefused::Busy => (2, 0),
        SyncRefused::Unready => (3, 0),
        SyncRefused::NotOwner => (4, 0),
        SyncRefused::Store => (5, 0),
        SyncRefused::RingMismatch => (6, 0),
    };
    wire::SyncRefusal { reason, epoch }
}

fn refusal_from_wire(refused: wire::SyncRefusal) -> Result<SyncRefused, Malformed> {
    match refused.reason {
        1 => Ok(SyncRefused::OtherEpoch(Epoch(refused.epoch))),
        2 => Ok(SyncRefused::Busy),
        3 => Ok(SyncRefused::Unready),
        4 => Ok(SyncRefused::NotOwner),
        5 => Ok(SyncRefused::Store),
        6 => Ok(SyncRefused::RingMismatch),
        _ => Err(Malformed("an unknown refusal")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{Dot, Incarnation, KeyspaceId, NodeId};
    use mks_logic::model::time::Hlc;
    use mks_logic::model::version::{Lineage, Version, value_digest};

    const RANGE: Range = Range {
        partition: PartitionId(u16::MAX),
        copies_min: 3,
        epoch: Epoch(7),
        age: Age::Previous,
        purged: Epoch(4),
        closed: Epoch(5),
    };

    fn records() -> Vec<(Key, Record)> {
        let version = Version {
            dot: Dot { node: NodeId(1), incarnation: Incarnation(2), counter: 3 },
            written: Hlc(4),
            epoch: Epoch(5),
            expires_ms: 6,
            digest: value_digest(Some(b"value")),
            value: Some("value".into()),
            lineage: Lineage::NONE,
            trail: None,
        };
        let key = Key { keyspace: KeyspaceId(9), partition_key: "p".into(), sort_key: "s".into() };
        vec![(key, Record::of(version))]
    }

    fn asks() -> Vec<SyncAsk> {
        let section = Section { bucket: 0, after: "a".into(), upto: "b".into() };
        let sketch = Sketch { section: Section::whole(1_023), bits: 1, digests: vec![u64::MAX, 0] };
        let wants = vec![Prints { section, prints: vec![1, 1, u64::MAX], has_all: true }];
        let with = |age| Range { age, ..RANGE };
        vec![
            SyncAsk::Root { range: with(Age::Closed), plugin: u64::MAX, root: u128::MAX - 1 },
            SyncAsk::Sketches { range: with(Age::Open), nonce: 1, sketches: vec![sketch] },
            SyncAsk::Repair {
                range: RANGE,
                nonce: 2,
                records: records(),
                wants,
                after: Bytes::from_static(&[0, 3, 1]),
            },
            SyncAsk::Pull { range: RANGE, buckets: vec![5, 6, 9], after: "after".into() },
        ]
    }

    fn answers() -> Vec<SyncAnswer> {
        let section = Section { upto: "b".into(), ..Section::whole(3) };
        let list = List { section, bits: 12, slices: vec![0, 4_095], prints: vec![2, 3], more: true };
        let refusals = [
            SyncRefused::OtherEpoch(Epoch(9)),
            SyncRefused::Busy,
            SyncRefused::Unready,
            SyncRefused::NotOwner,
            SyncRefused::Store,
            SyncRefused::RingMismatch,
        ];
        let mut answers = vec![
            SyncAnswer::Same,
            SyncAnswer::Drift,
            SyncAnswer::Digests(vec![u64::MAX; BUCKETS as usize]),
            SyncAnswer::Lists { lists: vec![list], covered: 1 },
            SyncAnswer::Records { records: records(), more: true, next: "next".into(), refused: 3 },
        ];
        answers.extend(refusals.map(SyncAnswer::Refused));
        answers
    }

    #[test]
    fn every_anti_entropy_message_round_trips() {
        for ask in asks() {
            assert_eq!(ask_from_wire(ask_to_wire(RingDigest(8), ask.clone())), Ok(ask));
        }
        for answer in answers() {
            assert_eq!(answer_from_wire(answer_to_wire(answer.clone())), Ok(answer));
        }
    }

    #[test]
    fn an_anti_entropy_message_with_invalid_fields_is_rejected() {
        let good = range_to_wire(RANGE);
        for range in [
            wire::SyncRange { partition: 1 << 16, ..good },
            wire::SyncRange { copies_min: 0, ..good },
            wire::SyncRange { copies_min: 16, ..good },
            wire::SyncRange { age: 0, ..good },
            wire::SyncRange { age: 5, ..good },
        ] {
            assert!(range_from_wire(range).is_err(), "{range:?}");
        }
        let sketch = |bucket, bits, digests| wire::SyncSketch { bucket, bits, digests, bounds: None };
        for sketch in [sketch(1_024, 0, vec![0]), sketch(0, 13, vec![0; 1 << 13]), sketch(0, 1, vec![0])] {
            assert!(sketch_from_wire(sketch).is_err());
        }
        let list = |bits, slices, prints| wire::SyncList { bucket: 0, bits, slices, prints, more: false, bounds: None };
        for list in [list(1, vec![2], vec![]), list(2, vec![1, 1], vec![]), list(2, vec![0], vec![2, 1])] {
            assert!(list_from_wire(list).is_err());
        }
        let key =
            Key { keyspace: KeyspaceId(1), partition_key: vec![0; KEY_BYTES_MAX + 1].into(), sort_key: Bytes::new() };
        let record = wire::SyncRecord { key: Some(key_to_wire(key)), record: Bytes::new() };
        assert!(records_from_wire(vec![record]).is_err());
        assert!(records_from_wire(vec![wire::SyncRecord { key: None, record: Bytes::new() }]).is_err());
        assert!(engine_key(vec![0; ENGINE_KEY_BYTES_MAX + 1].into()).is_err());
        let digests =
            wire::SyncAnswer { promised: 0, answer: Some(Answer::Digests(wire::SyncDigests { digests: vec![0; 3] })) };
        assert!(answer_from_wire(digests).is_err());
        assert!(ask_from_wire(wire::SyncAsk { range: Some(good), ask: None, ring_digest: 0 }).is_err());
        assert!(refusal_from_wire(wire::SyncRefusal { reason: 7, epoch: 0 }).is_err());
    }
}
