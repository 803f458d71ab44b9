//! Fuzzes the record decoder. Bytes from a disk or a peer are rejected, or decode to a valid record that is no larger
//! than the input.

use super::{register, sample_context, version};
use bytes::Bytes;
use mks_logic::index::metadata::RecordMeta;
use mks_logic::model::record::{FORMAT, FORMAT_CAUSAL, FORMAT_LINEAGE, FORMAT_TRAIL, Record};
use xxhash_rust::xxh3::xxh3_64;

pub fn run(input: &[u8]) {
    check(input);
    // The checksum rejects almost all inputs, so try again with a correct checksum. The first byte is the offset of the
    // values.
    let Some((&split, body)) = input.split_first() else { return };
    let (meta, values) = body.split_at(usize::from(split).min(body.len()).min(127));
    for format in [FORMAT, FORMAT_CAUSAL, FORMAT_LINEAGE, FORMAT_TRAIL] {
        let mut whole = vec![format, meta.len() as u8];
        whole.extend_from_slice(meta);
        whole.extend_from_slice(&(xxh3_64(meta) as u32).to_le_bytes());
        whole.extend_from_slice(values);
        check(&whole);
    }
}

fn check(bytes: &[u8]) {
    let Ok(record) = Record::decode(&Bytes::copy_from_slice(bytes)) else { return };
    assert!(record.versions().iter().all(|version| version.is_intact()), "a corrupt value was accepted");
    let superseded = record.superseded();
    assert!(record.versions().iter().all(|version| !superseded.covers(version.dot)), "a superseded version was kept");
    assert!(record.versions().is_sorted_by(|a, b| a.dot < b.dot), "versions are ordered by their dots");
    let written = record.encode();
    assert!(written.len() <= bytes.len() || bytes.is_empty(), "the encoding grew");
    assert_eq!(Record::decode(&written).as_ref(), Ok(&record));
    assert_eq!(RecordMeta::of(&record).digest, record.digest());
}

#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut siblings = Record::of(version(1, 300, Some(b"a value")));
    siblings.insert(version(2, 1, None));
    siblings.insert(version(3, u64::MAX, Some(b"")));
    let causal = Record::of(version(3, 9, Some(b"of a writer who saw others"))).with_superseded(&sample_context());
    let agreed = Record::of(register(Some(b"agreed")));
    let records =
        [Record::of(version(1, 1, Some(b"value"))), Record::of(version(1, 1, None)), causal, siblings, agreed];
    let complete = records.iter().map(|record| record.encode().to_vec());
    // The same records as `run` splits them: the metadata length, the metadata and the values, without a checksum.
    let bare = records.iter().map(|record| {
        let bytes = record.encode();
        let meta = usize::from(bytes[1]);
        [&[bytes[1]], &bytes[2..2 + meta], &bytes[6 + meta..]].concat()
    });
    complete.chain(bare).collect()
}
