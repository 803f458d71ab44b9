use super::*;
use crate::model::holds::{Age, AttemptId, Content, Intent, Note, SavedValue};
use crate::model::id::{Key, KeyspaceId};
use crate::model::trail::{Attempt, TRAIL_MAX, TrailEntry};
use crate::model::version::value_digest;
use proptest::prelude::*;

pub(crate) fn version() -> impl Strategy<Value = Version> {
    let dot = (any::<u64>(), any::<u64>(), any::<u64>());
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..300));
    let lineage = (any::<u64>(), any::<u64>(), any::<bool>(), prop::array::uniform2(prop::option::of(any::<u64>())));
    let lineage = prop::option::weighted(
        0.2,
        lineage.prop_map(|(born, cutoff, trims, [expired_by, changed])| Lineage {
            born: Hlc(born),
            cutoff: Hlc(cutoff),
            trims,
            expired_by: Hlc(expired_by.unwrap_or(0)),
            changed: Hlc(changed.unwrap_or(0)),
        }),
    );
    let fields = (dot, any::<u64>(), any::<u64>(), any::<u64>(), value, lineage);
    fields.prop_map(|(d, written, epoch, expires_ms, value, lineage)| Version {
        dot: Dot { node: NodeId(d.0), incarnation: Incarnation(d.1), counter: d.2 },
        written: Hlc(written),
        epoch: Epoch(epoch),
        expires_ms,
        digest: value_digest(value.as_deref()),
        value: value.map(Bytes::from),
        lineage: lineage.unwrap_or_default(),
        trail: None,
    })
}

fn record() -> impl Strategy<Value = Record> {
    let superseded = prop::option::of(prop::collection::vec((any::<u64>(), any::<u64>(), any::<u64>()), 1..5));
    (prop::collection::vec(version(), 0..5), superseded).prop_map(|(versions, superseded)| {
        let mut record = Record::default();
        for version in versions {
            record.insert(version);
        }
        let dot = |(n, i, counter)| Dot { node: NodeId(n), incarnation: Incarnation(i), counter };
        record.with_superseded(&superseded.unwrap_or_default().into_iter().map(dot).collect())
    })
}

/// Builds one record for each write of a key. `seen[i]` selects the earlier writes that write `i` supersedes.
fn causal(seen: &[Vec<prop::sample::Index>]) -> Vec<Record> {
    let version = |i: u64| Version {
        dot: Dot { node: NodeId(1 + i % 3), incarnation: Incarnation(1), counter: 10 + i },
        written: Hlc(i),
        epoch: Epoch(1),
        expires_ms: 0,
        digest: value_digest(None),
        value: None,
        lineage: Lineage::NONE,
        trail: None,
    };
    let mut contexts: Vec<Context> = Vec::new();
    let mut records = Vec::new();
    for (i, seen) in seen.iter().enumerate() {
        let mut superseded = Context::default();
        if i > 0 {
            seen.iter().for_each(|at| _ = superseded.unite(&contexts[at.index(i)]));
        }
        let record = Record::of(version(i as u64)).with_superseded(&superseded);
        contexts.push(record.context());
        records.push(record);
    }
    records
}

proptest! {
    #[test]
    fn a_record_round_trips(record in record()) {
        prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn decoding_detects_every_flipped_bit(record in record(), at: prop::sample::Index, bit in 0u8..8) {
        let mut bytes = record.encode().to_vec();
        let i = at.index(bytes.len());
        bytes[i] ^= 1 << bit;
        prop_assert!(Record::decode(&bytes.into()).is_err());
    }

    #[test]
    fn a_corrupt_format_byte_is_not_mistaken_for_a_future_format(record in record(), format: u8) {
        prop_assume!(!FORMATS.contains(&format));
        let mut bytes = record.encode().to_vec();
        bytes[0] = format;
        prop_assert_eq!(Record::decode(&bytes.into()), Err(DecodeError::Damaged));
    }

    #[test]
    fn decoding_detects_truncation(record in record(), at: prop::sample::Index) {
        let bytes = record.encode();
        let cut = 1 + at.index(bytes.len() - 1);
        prop_assume!(cut < bytes.len());
        prop_assert!(Record::decode(&bytes.slice(..cut)).is_err());
    }

    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
        let _ = Record::decode(&bytes.into());
    }

    /// Merging the writes of a causal keyspace always gives the same record. Order, grouping and duplicates don't
    /// matter. Neither does merging versions one at a time. Exactly the versions that no write superseded remain.
    #[test]
    fn merging_is_a_join_and_keeps_exactly_the_concurrent_versions(
        seen in prop::collection::vec(prop::collection::vec(any::<prop::sample::Index>(), 0..3), 1..10),
        order in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>()), 0..30),
    ) {
        let writes = causal(&seen);
        let mut whole = Record::default();
        writes.iter().for_each(|write| whole.merge(write.clone()));
        let lives = |v: &&Version| !writes.iter().any(|write| write.superseded().covers(v.dot));
        let expected: Vec<Version> = writes.iter().flat_map(Record::versions).filter(lives).cloned().collect();
        let mut left = whole.versions().to_vec();
        left.sort_by_key(|v| v.written);
        prop_assert_eq!(left, expected);
        let mut places = writes.clone();
        for (from, to) in order {
            let (from, to) = (from.index(places.len()), to.index(places.len()));
            let given = places[from].clone();
            // Copy the record from one simulated owner to another, as read repair and anti-entropy do. Each version
            // travels separately, with the dots of all versions that the record has overwritten.
            for version in given.versions() {
                places[to].merge(Record::of(version.clone()).with_superseded(given.superseded()));
            }
        }
        for place in places.into_iter().rev() {
            whole.merge(place.clone());
            prop_assert!(whole.context().includes(&place.context()));
        }
        let mut again = Record::default();
        writes.iter().rev().for_each(|write| again.merge(write.clone()));
        prop_assert_eq!(again.encode(), whole.encode());
    }

    #[test]
    fn equal_digests_mean_equal_records(a in record(), b in record()) {
        prop_assert_eq!(a.digest() == b.digest(), a == b);
    }
}

/// A record that the first release wrote. Every later release must decode it.
const V1: &[u8] = include_bytes!("../../../fixtures/record_v1.bin");

fn v1() -> Record {
    let version = |counter, value: Option<&'static [u8]>| Version {
        dot: Dot { node: NodeId(3), incarnation: Incarnation(2), counter },
        written: Hlc(0x0192_5D3A_7F00_0001),
        epoch: Epoch(7),
        expires_ms: 1_800_000_000_000,
        digest: value_digest(value),
        value: value.map(Bytes::from_static),
        lineage: Lineage::NONE,
        trail: None,
    };
    let mut record = Record::of(version(300, Some(b"a value")));
    record.insert(version(301, None));
    record
}

#[test]
fn format_1_stays_compatible() {
    assert_eq!(Record::decode(&Bytes::from_static(V1)), Ok(v1()));
    assert_eq!(v1().encode(), V1);
}

/// A test fixture: the bytes of a record in storage format 2, which also lists the dots of overwritten versions.
const V2: &[u8] = include_bytes!("../../../fixtures/record_v2.bin");

#[test]
fn format_2_stays_compatible() {
    let dots = [(3, 2, 280), (3, 2, 281), (3, 2, 299), (4, 1, 7)];
    let dot = |(n, i, counter)| Dot { node: NodeId(n), incarnation: Incarnation(i), counter };
    let record = v1().with_superseded(&dots.map(dot).into_iter().collect());
    assert_eq!(record.encode(), V2);
    assert_eq!(Record::decode(&Bytes::from_static(V2)), Ok(record));
}

/// A record in format 3, the first format that supports deleting CRDT values.
const V3: &[u8] = include_bytes!("../../../fixtures/record_v3.bin");

#[test]
fn format_3_stays_compatible() {
    let mut record = Record::decode(&Bytes::from_static(V2)).unwrap();
    record.versions[0].lineage = Lineage { born: Hlc(0x0192_5D3A_7E00_0002), ..Lineage::NONE };
    record.versions[1].lineage = Lineage { cutoff: Hlc(0x0192_5D3A_7F00_0001), ..Lineage::NONE };
    assert_eq!(record.encode(), V3);
    assert_eq!(Record::decode(&Bytes::from_static(V3)), Ok(record));
}

/// A record in format 4, the first format for linearizable keyspaces.
const V4: &[u8] = include_bytes!("../../../fixtures/record_v4.bin");

#[test]
fn format_4_stays_compatible() {
    let (revision, arrived_ms) = (Hlc(0x0192_5D3A_7EFF_FFC1), 0x0192_5D3A_7EF0);
    let mut trail = Trail::forgetting(Hlc(0x0192_5D3A_7000_0040));
    trail.push(TrailEntry { id: 7, revision, arrived_ms, is_applied: true, ..TrailEntry::default() }, TRAIL_MAX);
    let rejected = TrailEntry { id: u64::MAX, revision: revision.next(), ..TrailEntry::default() };
    trail.push(TrailEntry { arrived_ms: arrived_ms + 99, ..rejected }, TRAIL_MAX);
    let version = Version { dot: Version::REGISTER_DOT, trail: Some(Arc::new(trail)), ..v1().versions[0].clone() };
    assert_eq!(version.revision(), Some(revision));
    assert_eq!(Record::of(version.clone()).encode(), V4);
    assert_eq!(Record::decode(&Bytes::from_static(V4)), Ok(Record::of(version)));
}

/// A record in format 5, whose trail has listed and forgotten attempts of each kind.
const V5: &[u8] = include_bytes!("../../../fixtures/record_v5.bin");

#[test]
fn format_5_stays_compatible() {
    let mut trail = Trail::default();
    for (id, attempt) in (1..).zip([Attempt::First, Attempt::TakenOver, Attempt::Retried].repeat(3)) {
        let (revision, arrived_ms) = (Hlc(0x0192_5D3A_7EFF_FFC0 + id), 0x0192_5D3A_7EF0 + id);
        let entry = TrailEntry { id, revision, attempt, arrived_ms, ahead_ms: id * 20_000, is_applied: true };
        trail.push(entry, if attempt == Attempt::First { 2 } else { 1 });
    }
    let version = Version { dot: Version::REGISTER_DOT, trail: Some(Arc::new(trail)), ..v1().versions[0].clone() };
    assert_eq!(Record::of(version.clone()).encode(), V5);
    assert_eq!(Record::decode(&Bytes::from_static(V5)), Ok(Record::of(version)));
}

/// The record of [`V5`] in format 6. Two of its writes have answers, of which one is empty.
const V6: &[u8] = include_bytes!("../../../fixtures/record_v6.bin");

#[test]
fn format_6_stays_compatible() {
    let mut version = Record::decode(&Bytes::from_static(V5)).unwrap().versions.remove(0);
    let trail = Arc::make_mut(version.trail.as_mut().unwrap());
    trail.keep_answer(7, "-42".into());
    trail.keep_answer(9, Bytes::new());
    assert_eq!(Record::of(version.clone()).encode(), V6);
    assert_eq!(Record::decode(&Bytes::from_static(V6)), Ok(Record::of(version)));
}

/// The record of [`V3`] in format 7. Its state has seen a value expire, and its cutoff trims.
const V7: &[u8] = include_bytes!("../../../fixtures/record_v7.bin");

#[test]
fn format_7_stays_compatible() {
    let mut record = Record::decode(&Bytes::from_static(V3)).unwrap();
    record.versions[0].lineage.expired_by = Hlc(0x0192_5D3A_7D00_0000);
    record.versions[1].lineage.trims = true;
    assert_eq!(record.encode(), V7);
    assert_eq!(Record::decode(&Bytes::from_static(V7)), Ok(record));
}

/// The record of [`V4`] in format 8, with an intent, a note and two saved values.
const V8: &[u8] = include_bytes!("../../../fixtures/record_v8.bin");

#[test]
fn format_8_stays_compatible() {
    let mut version = Record::decode(&Bytes::from_static(V4)).unwrap().versions.remove(0);
    let key = Key { keyspace: KeyspaceId(5), partition_key: "ada".into(), sort_key: "2027".into() };
    let (number, snapshot) = (Hlc(0x0192_5D3A_7F00_0041), Epoch(9));
    let content = Content { value: Some("next".into()), expires_ms: 1_900_000_000_000 };
    let (attempt, age) = (AttemptId { pivot: key.clone(), number: number.next() }, Age { began_ms: 77, id: u64::MAX });
    Arc::make_mut(version.trail.as_mut().unwrap()).replace_holds(Holds {
        intent: Some(Intent { attempt, number, age, patience_ms: 1_012, snapshot, write: Some(content.clone()) }),
        notes: vec![Note { number: number.previous(), id: 7, snapshot, others: vec![(key, Hlc(64))] }],
        saved: [(Epoch(4), Content::default()), (snapshot, content)]
            .map(|(snapshot, content)| SavedValue { snapshot, revision: Hlc(snapshot.0), content })
            .into(),
    });
    assert_eq!(Record::of(version.clone()).encode(), V8);
    assert_eq!(Record::decode(&Bytes::from_static(V8)), Ok(Record::of(version)));
}

/// The record of [`V3`] after a touch.
const V7_TOUCHED: &[u8] = include_bytes!("../../../fixtures/record_v7_touched.bin");

#[test]
fn a_touched_state_stays_compatible() {
    let mut record = Record::decode(&Bytes::from_static(V3)).unwrap();
    record.versions[0].lineage.changed = Hlc(0x0192_5D3A_7D00_0000);
    assert_eq!(record.encode(), V7_TOUCHED);
    assert_eq!(Record::decode(&Bytes::from_static(V7_TOUCHED)), Ok(record));
}

#[test]
fn the_dot_of_a_retry_stays_compatible() {
    let version = v1().versions[0].clone().backdated(&crate::testing::key("k"), Hlc(7));
    let stored = Dot { incarnation: Incarnation(0x2000_0192_5D3A_7D00), ..version.dot };
    assert_eq!(version.clone().retried(&crate::testing::key("k"), 0x0192_5D3A_7D00).dot, stored);
    assert_eq!(Version { dot: stored, ..version }.written_until(), Hlc::from_ms(0x0192_5D3A_7D00));
}

#[test]
fn a_record_that_supersedes_its_own_version_is_malformed() {
    let mut record = v1();
    record.superseded.add(record.versions[0].dot);
    assert_eq!(Record::decode(&record.encode()), Err(DecodeError::Malformed));
}

#[test]
fn of_two_versions_with_one_dot_the_later_timestamp_wins() {
    let (old, new) = (v1().versions[0].clone(), Version { written: Hlc(u64::MAX), ..v1().versions[0].clone() });
    let mut record = Record::of(old.clone());
    record.insert(new.clone());
    record.insert(old.clone());
    assert!(record.holds(&new) && !record.holds(&old) && record.versions().len() == 1);
}

#[test]
fn of_two_versions_with_one_dot_and_timestamp_the_later_epoch_wins() {
    let old = v1().versions[0].clone();
    let new = Version { epoch: Epoch(old.epoch.0 + 1), ..old.clone() };
    for versions in [[old.clone(), new.clone()], [new.clone(), old.clone()]] {
        let record = Record::of_all(versions.into());
        assert!(record.holds(&new) && !record.holds(&old));
    }
}

#[test]
fn an_unknown_format_is_reported_as_a_future_format() {
    assert_eq!(Record::decode(&Bytes::from_static(&[9, 0])), Err(DecodeError::FutureFormat(9)));
}
