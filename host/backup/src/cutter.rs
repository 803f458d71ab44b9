//! Cuts the records of a range of buckets into runs and objects.
//!
//! A run ends at the first bucket boundary after [`Sizes::target`]. A run that an earlier backup had stays whole up to
//! [`Sizes::max`], so that a changed key costs one object. A bucket above that size gets several objects. Their
//! boundaries depend on the keys (content-defined chunking), so that an insert does not move all later ones.

use crate::codec::{Codec, OBJECT_BYTES_MAX};
use crate::manifest::{Object, StoredRun};
use crate::object::{Checker, RECORD_OVERHEAD_BYTES, append_record};
use bytes::Bytes;
use mks_logic::backup::record_digest;
use mks_logic::model::id::{KeyspaceId, PartitionId};
use mks_logic::model::record::DecodeError;
use mks_logic::model::time::Hlc;
use std::ops::Range;
use std::sync::Arc;

/// The sizes of the content of objects, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) target: usize,
    pub(crate) max: usize,
}

impl Sizes {
    pub(crate) const DEFAULT: Self = Self { target: 4 << 20, max: 16 << 20 };
}

#[derive(Debug)]
struct Item {
    key: Bytes,
    record: Bytes,
    digest: u128,
    bucket: u16,
    is_living: bool,
}

impl Item {
    fn bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.key.len() + self.record.len()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// The range is a known run, and stays one object if it can.
    Whole,
    /// Runs end at bucket boundaries.
    Buckets,
    /// This bucket is too large for one object.
    Within(u16),
}

#[derive(Debug)]
pub(crate) struct Cutter {
    codec: Arc<Codec>,
    sizes: Sizes,
    checker: Checker,
    mode: Mode,
    /// The records of the next object, and their size.
    items: Vec<Item>,
    bytes: usize,
    /// The run that is being filled. Its buckets reach to the end of the range.
    open: StoredRun,
    pub(crate) runs: Vec<StoredRun>,
    /// The objects that are ready to be uploaded, with their files.
    pub(crate) ready: Vec<(Object, Bytes)>,
    /// The latest timestamp of all records.
    pub(crate) clock: Hlc,
}

impl Cutter {
    pub(crate) fn new(
        (codec, sizes): (Arc<Codec>, Sizes),
        (keyspace, partition): (KeyspaceId, PartitionId),
        buckets: Range<u16>,
        is_known_run: bool,
    ) -> Self {
        Self {
            codec,
            sizes,
            checker: Checker::new(keyspace, partition, buckets.clone()),
            mode: if is_known_run { Mode::Whole } else { Mode::Buckets },
            items: Vec::new(),
            bytes: 0,
            open: StoredRun { partition: partition.0, buckets, digest: 0, objects: Vec::new() },
            runs: Vec::new(),
            ready: Vec::new(),
            clock: Hlc::ZERO,
        }
    }

    /// Checks and adds the next record.
    pub(crate) fn add(&mut self, key: Bytes, record: Bytes, now_ms: u64) -> Result<(), DecodeError> {
        let (bucket, decoded) = self.checker.check(&key, &record)?;
        self.clock = self.clock.max(decoded.latest().unwrap_or_default());
        let (digest, is_living) = (record_digest(&key, &decoded), !decoded.is_absent(now_ms));
        let item = Item { key, record, digest, bucket, is_living };
        if item.bytes() > OBJECT_BYTES_MAX - self.sizes.max {
            return Err(DecodeError::Malformed);
        }
        self.place(item);
        Ok(())
    }

    /// Ends the last run.
    pub(crate) fn finish(&mut self) {
        self.end_run(self.open.buckets.end);
    }

    fn place(&mut self, item: Item) {
        let begins_bucket = self.items.last().is_some_and(|last| last.bucket != item.bucket);
        match self.mode {
            Mode::Within(bucket) if bucket != item.bucket => {
                self.end_run(item.bucket);
                self.mode = Mode::Buckets;
            }
            Mode::Buckets if begins_bucket && self.bytes >= self.sizes.target => self.end_run(item.bucket),
            _ => {}
        }
        self.bytes += item.bytes();
        let is_full = self.bytes > self.sizes.max;
        let ends_object = matches!(self.mode, Mode::Within(_)) && (is_full || self.is_boundary(&item));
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
        let again = self.items.split_off(if self.mode == Mode::Whole { 0 } else { last_begins });
        self.bytes = self.items.iter().map(Item::bytes).sum();
        if self.mode == Mode::Whole {
            self.mode = Mode::Buckets;
        } else if self.items.is_empty() {
            self.mode = Mode::Within(last_bucket);
        } else {
            self.end_run(last_bucket);
        }
        again.into_iter().for_each(|item| self.place(item));
    }

    /// Whether an object ends after `item`. The chance grows with the size of the record. That size is rounded, so
    /// that a changed value rarely moves a boundary.
    fn is_boundary(&self, item: &Item) -> bool {
        let [a, b, c, d, ..] = self.codec.id_of(&item.key).0;
        let drawn = u32::from_le_bytes([a, b, c, d]) as usize % self.sizes.target;
        self.bytes >= self.sizes.target / 4 && drawn < item.bytes().next_power_of_two()
    }

    fn end_object(&mut self) {
        if self.items.is_empty() {
            return;
        }
        let mut content = Vec::with_capacity(std::mem::take(&mut self.bytes));
        let (records, mut living) = (self.items.len() as u32, 0);
        for item in self.items.drain(..) {
            append_record(&mut content, &item.key, &item.record);
            self.open.digest = self.open.digest.wrapping_add(item.digest);
            living += u32::from(item.is_living);
        }
        let (object, file) = encode_object(&self.codec, &content);
        let object = Object { records, living, ..object };
        self.open.objects.push(object);
        self.ready.push((object, file));
    }

    /// Ends the open run before the bucket `end`, and opens the next one there.
    fn end_run(&mut self, end: u16) {
        self.end_object();
        let next = StoredRun { buckets: end..self.open.buckets.end, digest: 0, objects: Vec::new(), ..self.open };
        let mut run = std::mem::replace(&mut self.open, next);
        run.buckets.end = end;
        if !run.objects.is_empty() {
            self.runs.push(run);
        }
    }
}

/// Encodes content of up to [`OBJECT_BYTES_MAX`] as an object without records, and returns it with its file.
pub(crate) fn encode_object(codec: &Codec, content: &[u8]) -> (Object, Bytes) {
    let id = codec.id_of(content);
    let file = codec.encode(&id.path(), content);
    (Object { id, records: 0, living: 0, bytes: content.len() as u32, stored_bytes: file.len() as u32 }, file)
}
