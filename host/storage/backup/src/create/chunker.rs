//! Cuts the records of a range of buckets into runs and objects.
//!
//! A run ends at the first bucket boundary after [`ObjectSizes::target`]. A run that an earlier backup had stays whole
//! up to [`ObjectSizes::max`], so that a changed key costs one object. A bucket above that size gets several objects,
//! which from format 3 on are runs of their own: its *sections*. Their boundaries depend on the keys (content-defined
//! chunking), so that an insert does not move all later ones.

use crate::format::codec::{Codec, OBJECT_BYTES_MAX, to_postcard};
use crate::format::manifest::{Object, Patching, StoredRun};
use crate::object::{RECORD_OVERHEAD_BYTES, RecordChecker, append_record};
use bytes::Bytes;
use mks_logic::backup::{IndexEntry, RecordId, RunIndex, record_digest};
use mks_logic::model::record::DecodeError;
use mks_logic::model::time::Hlc;
use std::ops::Range;
use std::sync::Arc;

/// The sizes of the content of objects, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectSizes {
    pub(crate) target: usize,
    pub(crate) max: usize,
    /// A smaller run gets no index, because a patch would save too little.
    pub(crate) indexed_min: usize,
    /// The most objects that the file of a manifest or of a claim names. It is a number, not a size.
    pub(crate) named_max: usize,
}

impl ObjectSizes {
    pub(crate) const DEFAULT: Self = Self { target: 4 << 20, max: 16 << 20, indexed_min: 8 << 10, named_max: 500_000 };
}

/// A checked record from the cluster.
#[derive(Debug)]
pub(crate) struct CheckedRecord {
    key: Bytes,
    record: Bytes,
    pub(crate) digest: u128,
    pub(crate) bucket: u16,
    is_living: bool,
    /// The latest timestamp of the record.
    pub(crate) clock: Hlc,
}

impl CheckedRecord {
    pub(crate) fn new(
        checker: &mut RecordChecker,
        key: Bytes,
        record: Bytes,
        now_ms: u64,
    ) -> Result<Self, DecodeError> {
        let (bucket, decoded) = checker.check(&key, &record)?;
        let digest = record_digest(&key, &decoded);
        let is_living = !decoded.is_absent(now_ms);
        let item = Self { key, record, digest, bucket, is_living, clock: decoded.latest().unwrap_or_default() };
        if item.bytes() <= OBJECT_BYTES_MAX { Ok(item) } else { Err(DecodeError::Malformed) }
    }

    pub(crate) fn bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.key.len() + self.record.len()
    }

    /// `None` for a record without versions. It changes no digest, and a restore needs nothing of it.
    pub(crate) fn index_entry(&self) -> Option<IndexEntry> {
        (self.digest != 0).then(|| IndexEntry { bytes: self.bytes() as u32, is_living: self.is_living })
    }
}

/// Takes the records that a backup reads, in the order of their keys.
pub(crate) trait RecordSink: Send + 'static {
    fn add(&mut self, item: CheckedRecord);

    /// Returns the objects that are ready to be uploaded, with their files.
    fn take_ready(&mut self) -> Vec<(Object, Bytes)> {
        Vec::new()
    }

    /// Whether further records would be of no use.
    fn has_given_up(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChunkMode {
    /// The range is a known run, and stays one object if it can.
    Whole,
    /// Runs end at bucket boundaries.
    Buckets,
    /// This bucket is too large for one object.
    Within(u16),
}

#[derive(Debug)]
pub(crate) struct Chunker {
    codec: Arc<Codec>,
    sizes: ObjectSizes,
    mode: ChunkMode,
    /// The records of the next object, and their size.
    items: Vec<CheckedRecord>,
    bytes: usize,
    /// The run that is being filled. Its buckets reach to the end of the range.
    open: StoredRun,
    /// The index of the latest object.
    index: RunIndex,
    pub(crate) runs: Vec<StoredRun>,
    ready: Vec<(Object, Bytes)>,
}

impl RecordSink for Chunker {
    fn add(&mut self, item: CheckedRecord) {
        self.place(item);
    }

    fn take_ready(&mut self) -> Vec<(Object, Bytes)> {
        std::mem::take(&mut self.ready)
    }
}

impl Chunker {
    pub(crate) fn new(
        codec: Arc<Codec>,
        sizes: ObjectSizes,
        partition: u16,
        buckets: Range<u16>,
        mode: ChunkMode,
    ) -> Self {
        Self {
            codec,
            sizes,
            mode,
            items: Vec::new(),
            bytes: 0,
            open: StoredRun::new(partition, buckets),
            index: RunIndex::new(),
            runs: Vec::new(),
            ready: Vec::new(),
        }
    }

    /// Ends the last run.
    pub(crate) fn finish(&mut self) {
        self.end_run(self.open.buckets.end);
    }

    fn place(&mut self, item: CheckedRecord) {
        let begins_bucket = self.items.last().is_some_and(|last| last.bucket != item.bucket);
        match self.mode {
            ChunkMode::Within(bucket) if bucket != item.bucket => {
                self.end_run(item.bucket);
                self.mode = ChunkMode::Buckets;
            }
            ChunkMode::Buckets if begins_bucket && self.bytes >= self.sizes.target => self.end_run(item.bucket),
            ChunkMode::Within(_) if self.bytes + item.bytes() > OBJECT_BYTES_MAX => self.end_object(),
            _ => {}
        }
        self.bytes += item.bytes();
        let is_full = self.bytes > self.sizes.max;
        let ends_object = matches!(self.mode, ChunkMode::Within(_)) && (is_full || self.is_boundary(&item));
        let bucket = item.bucket;
        self.items.push(item);
        if ends_object {
            self.end_object();
        } else if is_full {
            self.split(bucket);
        }
    }

    /// Places the waiting records again in a finer mode, as they are too large for one object.
    fn split(&mut self, last_bucket: u16) {
        let last_begins = self.items.partition_point(|item| item.bucket < last_bucket);
        let again = self.items.split_off(if self.mode == ChunkMode::Whole { 0 } else { last_begins });
        self.bytes = self.items.iter().map(CheckedRecord::bytes).sum();
        if self.mode == ChunkMode::Whole {
            self.mode = ChunkMode::Buckets;
        } else if self.items.is_empty() {
            self.mode = ChunkMode::Within(last_bucket);
        } else {
            self.end_run(last_bucket);
        }
        again.into_iter().for_each(|item| self.place(item));
    }

    /// Whether an object ends after `item`. The chance grows with the size of the record. That size is rounded, so
    /// that a changed value rarely moves a boundary.
    fn is_boundary(&self, item: &CheckedRecord) -> bool {
        let [a, b, c, d, ..] = self.codec.id_of(&item.key).0;
        let drawn = u32::from_le_bytes([a, b, c, d]) as usize % self.sizes.target;
        self.bytes >= self.sizes.target / 4 && drawn < item.bytes().next_power_of_two()
    }

    fn end_object(&mut self) {
        if self.items.is_empty() {
            return;
        }
        let items = std::mem::take(&mut self.items);
        let content = Vec::with_capacity(std::mem::take(&mut self.bytes));
        self.open.digest = items.iter().fold(self.open.digest, |sum, item| sum.wrapping_add(item.digest));
        let indexed = |item: &CheckedRecord| Some((RecordId::new(item.bucket, item.digest), item.index_entry()?));
        self.index = items.iter().filter_map(indexed).collect();
        let (object, file) = encode_records(&self.codec, content, &items);
        self.open.objects.push(object);
        self.ready.push((object, file));
        if let (ChunkMode::Within(bucket), Some(last)) = (self.mode, items.last()) {
            let section = self.take_run(self.open.buckets.start);
            let section_end = Some([&last.key[..], &[0]].concat());
            self.runs.push(StoredRun { buckets: bucket..bucket + 1, section_end, ..section });
        }
    }

    /// Ends the open run before the bucket `end`, and opens the next one there.
    fn end_run(&mut self, end: u16) {
        self.end_object();
        let run = self.take_run(end);
        if !run.objects.is_empty() {
            self.runs.push(run);
        }
    }

    fn take_run(&mut self, end: u16) -> StoredRun {
        let partition = self.open.partition;
        let buckets = end..self.open.buckets.end;
        let next = StoredRun::new(partition, buckets);
        let mut run = std::mem::replace(&mut self.open, next);
        run.buckets.end = end;
        if let [only] = run.objects[..]
            && (self.sizes.indexed_min..=self.sizes.max).contains(&(only.bytes as usize))
        {
            let (index, file) = encode_object(&self.codec, &to_postcard(&self.index));
            run.patching = Some(Patching { index, patched: None });
            self.ready.push((index, file));
        }
        run
    }
}

/// Appends `items` to `content`, and encodes the result as an object. Returns it with its file.
pub(crate) fn encode_records(codec: &Codec, mut content: Vec<u8>, items: &[CheckedRecord]) -> (Object, Bytes) {
    items.iter().for_each(|item| append_record(&mut content, &item.key, &item.record));
    let (object, file) = encode_object(codec, &content);
    let living = items.iter().filter(|item| item.is_living).count() as u32;
    (Object { records: items.len() as u32, living, ..object }, file)
}

/// Encodes content of up to [`OBJECT_BYTES_MAX`] as an object without records, and returns it with its file.
pub(crate) fn encode_object(codec: &Codec, content: &[u8]) -> (Object, Bytes) {
    let id = codec.id_of(content);
    let file = codec.encode(&id.path(), content);
    (Object { id, records: 0, living: 0, bytes: content.len() as u32, stored_bytes: file.len() as u32 }, file)
}
