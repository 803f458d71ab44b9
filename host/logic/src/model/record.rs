//! Defines records and their checksummed storage format. A record holds the versions of one key, and the dots of the
//! key's overwritten (superseded) versions.
//!
//! ```text
//! format | varint meta length | meta | xxh3-32 of meta | value of version 0 | value of version 1 | ...
//! meta = varint count, then per version, ordered by dot:
//!        varint node, incarnation, counter | u64 written | varint epoch, expires_ms | u8 flags | u64 digest |
//!        varint size | if the flags have `FLAG_LINEAGE`: u64 born | varint cutoff |
//!        if they have `FLAG_EXPIRED_BY`: varint expired_by | if they have `FLAG_CHANGED`: varint changed |
//!        if the flags have `FLAG_TRAIL`: an encoded `Trail`, with its attempts if they have `FLAG_ATTEMPTS`,
//!        and with its answers if they have `FLAG_ANSWERS`, and in format 8 with its `Holds`
//!        and then the superseded dots, if there are any, as an encoded `Context`
//! ```
//!
//! [`Lineage`] explains `born`, `cutoff`, `expired_by` and `changed`. Its field `trims` is a flag.
//!
//! The checksum covers the meta part, and the digests in the meta part cover the values. A typical record (one version,
//! no superseded dots) has format 1 and takes about 45 bytes in addition to its value.
//!
//! # Superseded dots
//!
//! A record of a causal keyspace stores the dots of the versions that were superseded, on this owner or on another. Its
//! causal context, which a reader gets, consists of these dots and the dots of its versions.
//!
//! A merge of two records takes the union of their versions and the union of their superseded dots. It then drops every
//! version whose dot is superseded. This is the rule of observed-remove sets (OR-sets), in a form that is clearly
//! commutative, associative and idempotent. Unlike a whole context, the superseded dots can be sent with a single
//! version without deleting that version's siblings.

use crate::model::context::{Context, MalformedContext, get_varint, put_varint};
use crate::model::holds::Holds;
use crate::model::id::{Dot, Epoch, Incarnation, NodeId};
use crate::model::lineage;
use crate::model::time::Hlc;
use crate::model::trail::Trail;
use crate::model::version::{Lineage, Version};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

/// The format byte of a record without superseded dots.
pub const FORMAT: u8 = 1;
/// The format byte of a record that also lists the dots of its overwritten (superseded) versions.
pub const FORMAT_CAUSAL: u8 = 2;
/// The format byte of a record that includes the creation or deletion time of a CRDT value ([`Lineage`]).
pub const FORMAT_LINEAGE: u8 = 3;
/// The format byte of a record in a linearizable keyspace, which includes a revision ([`Trail`]).
pub const FORMAT_TRAIL: u8 = 4;
/// The format byte of a record whose [`Trail`] tells first attempts, take-overs and retries apart.
pub const FORMAT_ATTEMPTS: u8 = 5;
/// The format byte of a record whose [`Trail`] keeps answers for retries.
pub const FORMAT_ANSWERS: u8 = 6;
/// The format byte of a record whose [`Lineage`] trims, or has a time of expiry or of change.
pub const FORMAT_ERASURE: u8 = 7;
/// The format byte of a record on which transactions keep something ([`Holds`]).
pub const FORMAT_HOLDS: u8 = 8;

const FORMATS: core::ops::RangeInclusive<u8> = FORMAT..=FORMAT_HOLDS;

/// The longest metadata of a version without a trail: nine varints, three words and the flags.
const VERSION_BYTES_MAX: usize = 9 * 10 + 3 * 8 + 1;

const FLAG_TOMBSTONE: u8 = 1;
const FLAG_LINEAGE: u8 = 2;
const FLAG_TRAIL: u8 = 4;
const FLAG_ATTEMPTS: u8 = 8;
const FLAG_ANSWERS: u8 = 16;
const FLAG_TRIMS: u8 = 32;
const FLAG_EXPIRED_BY: u8 = 64;
const FLAG_CHANGED: u8 = 128;

/// All versions of a key that are not superseded. There is usually one, and none if the key was never written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// The record's versions, sorted by dot. No two versions have the same dot.
    versions: Vec<Version>,
    /// The dots of superseded versions. Disjoint from the dots of `versions`, and empty outside causal keyspaces.
    superseded: Context,
}

impl From<MalformedContext> for DecodeError {
    fn from(_: MalformedContext) -> Self {
        Self::Malformed
    }
}

/// Why stored bytes can't be decoded as a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// A later release wrote the record.
    #[error("record format {0} is newer than this release understands; upgrade the node")]
    FutureFormat(u8),
    /// The encoded record is truncated, or one of its fields is out of range.
    #[error("the record is truncated or malformed")]
    Malformed,
    /// The record's bytes do not match their checksum.
    #[error("the record's checksum does not match: the bytes are damaged")]
    Damaged,
}

impl Record {
    /// Creates a record with a single version.
    #[must_use]
    pub fn of(version: Version) -> Self {
        Self { versions: alloc::vec![version], superseded: Context::default() }
    }

    /// Creates a record of `versions`, as if each was [inserted](Self::insert).
    #[must_use]
    pub fn of_all(versions: Vec<Version>) -> Self {
        if versions.is_sorted_by(|left, right| left.dot < right.dot) {
            return Self { versions, superseded: Context::default() };
        }
        let mut record = Self::default();
        versions.into_iter().for_each(|version| record.insert(version));
        record
    }

    /// Adds dots to the record's superseded set, and drops the versions with those dots.
    #[must_use]
    pub fn with_superseded(mut self, superseded: &Context) -> Self {
        if self.superseded.unite(superseded) {
            self.versions.retain(|version| !self.superseded.covers(version.dot));
        }
        self
    }

    /// The dots of the versions that were superseded.
    #[must_use]
    pub fn superseded(&self) -> &Context {
        &self.superseded
    }

    /// The causal context of a read of this record: the superseded dots and the dots of the versions.
    #[must_use]
    pub fn context(&self) -> Context {
        let mut context: Context = self.versions.iter().map(|version| version.dot).collect();
        context.unite(&self.superseded);
        context
    }

    /// Merges another record of the same key: unites the versions and the superseded dots, and drops superseded
    /// versions.
    pub fn merge(&mut self, other: Self) {
        other.versions.into_iter().for_each(|version| self.insert(version));
        self.superseded.unite(&other.superseded);
        self.versions.retain(|version| !self.superseded.covers(version.dot));
    }

    /// The versions, ordered by dot.
    #[must_use]
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    #[must_use]
    pub fn into_versions(self) -> Vec<Version> {
        self.versions
    }

    /// Splits the record into its versions and its superseded dots.
    #[must_use]
    pub fn into_parts(self) -> (Vec<Version>, Context) {
        (self.versions, self.superseded)
    }

    /// Whether the key was never written, or was purged completely.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.superseded.is_empty()
    }

    /// Whether any version is not a tombstone. That version may have expired.
    #[must_use]
    pub fn has_value(&self) -> bool {
        !self.versions().iter().all(Version::is_tombstone)
    }

    /// Whether the key has no value at `wall_ms`: every version is a tombstone, a deleted CRDT state, or expired.
    #[must_use]
    pub fn is_absent(&self, wall_ms: u64) -> bool {
        lineage::alive(&self.versions, wall_ms).next().is_none()
    }

    /// Whether transactions keep something on the key.
    #[must_use]
    pub fn has_holds(&self) -> bool {
        self.versions.iter().any(|version| !version.holds().is_empty())
    }

    /// The earliest storage format that can hold the record.
    fn format(&self) -> u8 {
        let is_recent = |lineage: Lineage| lineage.trims || lineage.expired_by.max(lineage.changed) != Hlc::ZERO;
        if self.has_holds() {
            FORMAT_HOLDS
        } else if self.versions.iter().any(|version| is_recent(version.lineage)) {
            FORMAT_ERASURE
        } else if self.versions.iter().any(has_answers) {
            FORMAT_ANSWERS
        } else if self.versions.iter().any(has_attempts) {
            FORMAT_ATTEMPTS
        } else if self.versions.iter().any(|version| version.trail.is_some()) {
            FORMAT_TRAIL
        } else if self.versions.iter().any(|version| version.lineage != Lineage::NONE) {
            FORMAT_LINEAGE
        } else if self.superseded.is_empty() {
            FORMAT
        } else {
            FORMAT_CAUSAL
        }
    }

    /// Whether the record has a version with the dot, the timestamp and the epoch of `version`.
    #[must_use]
    pub fn holds(&self, version: &Version) -> bool {
        self.versions.iter().any(|v| (v.dot, v.written, v.epoch) == (version.dot, version.written, version.epoch))
    }

    /// The latest timestamp of the record's versions.
    #[must_use]
    pub fn latest(&self) -> Option<Hlc> {
        self.versions.iter().map(|v| v.written).max()
    }

    /// The version that wins under last-write-wins.
    #[must_use]
    pub fn last_write(&self) -> Option<&Version> {
        self.versions.iter().max_by_key(|version| version.timestamp())
    }

    /// Adds a version as a sibling. If the record already has a version with the same dot, the one with the later
    /// timestamp stays. This happens when a coordinator retries a write with a new timestamp. Two coordinators
    /// may choose the same one, and the later epoch then decides.
    pub fn insert(&mut self, version: Version) {
        match self.versions.binary_search_by_key(&version.dot, |v| v.dot) {
            Err(at) => self.versions.insert(at, version),
            Ok(at) if (self.versions[at].written, self.versions[at].epoch) < (version.written, version.epoch) => {
                self.versions[at] = version;
            }
            Ok(_) => {}
        }
    }

    /// Removes all versions except the one at index `row`. If `causal` is true, marks their dots as superseded.
    pub fn keep(&mut self, row: usize, causal: bool) {
        self.versions.swap(0, row);
        let dropped = self.versions.drain(1..);
        if causal {
            dropped.for_each(|version| self.superseded.add(version.dot));
        }
    }

    /// A hash of the record's metadata, which includes the digests of the values. Equal records have equal digests.
    #[must_use]
    pub fn digest(&self) -> u64 {
        if self.is_empty() { 0 } else { self.with_meta(xxh3_64) }
    }

    /// Encodes the meta part, and passes it to `read`. A typical record needs no allocation for that.
    fn with_meta<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        if let [only @ Version { trail: None, .. }] = &self.versions[..]
            && self.superseded.is_empty()
        {
            let mut buffer = [0; 1 + VERSION_BYTES_MAX];
            let mut rest = &mut buffer[..];
            put_varint(&mut rest, 1);
            encode_version(only, &mut rest);
            let unused = rest.len();
            return read(&buffer[..buffer.len() - unused]);
        }
        let mut out = Vec::with_capacity(4 + 56 * self.versions.len() + self.superseded.bytes());
        put_varint(&mut out, self.versions.len() as u64);
        for version in &self.versions {
            encode_version(version, &mut out);
            if let Some(trail) = &version.trail {
                trail.encode(&mut out);
                if self.has_holds() {
                    trail.holds().encode(&mut out);
                }
            }
        }
        if !self.superseded.is_empty() {
            self.superseded.encode(&mut out);
        }
        read(&out)
    }

    /// Encodes the record in the storage format.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.with_meta(|meta| {
            // With the exact capacity, `Bytes` takes the buffer without another allocation.
            let length_bytes = meta.len().ilog2() as usize / 7 + 1;
            let mut out = Vec::with_capacity(1 + length_bytes + meta.len() + 4 + self.value_bytes());
            out.put_u8(self.format());
            put_varint(&mut out, meta.len() as u64);
            out.put_slice(meta);
            out.put_u32_le(checksum(meta));
            for value in self.versions.iter().filter_map(|v| v.value.as_ref()) {
                out.put_slice(value);
            }
            out.into()
        })
    }

    /// The size of the values of all versions.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.versions.iter().map(Version::value_bytes).sum()
    }

    /// Decodes a stored record without copying its values. Empty bytes decode to the empty record.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid record. Decoding never panics, and never allocates more than the
    /// size of the input.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let mut at = bytes.clone();
        let format = at.get_u8();
        let body = |format| Self::decode_body(at.clone(), format);
        match format {
            _ if FORMATS.contains(&format) => body(format),
            // If the rest decodes in a known format, the format byte is corrupt, and not from a newer release.
            _ if FORMATS.into_iter().any(|known| body(known).is_ok()) => Err(DecodeError::Damaged),
            0 => Err(DecodeError::Malformed),
            later => Err(DecodeError::FutureFormat(later)),
        }
    }

    fn decode_body(mut at: Bytes, format: u8) -> Result<Self, DecodeError> {
        let meta_len = usize::try_from(get_varint(&mut at)?).map_err(|_| DecodeError::Malformed)?;
        if at.remaining() < meta_len.saturating_add(4) {
            return Err(DecodeError::Malformed);
        }
        let mut meta = at.split_to(meta_len);
        if at.get_u32_le() != checksum(&meta) {
            return Err(DecodeError::Damaged);
        }
        let count = get_varint(&mut meta)?;
        let mut versions: Vec<Version> = Vec::with_capacity(usize::from(count > 0));
        for _ in 0..count {
            let version = decode_version(&mut meta, &mut at, format)?;
            if versions.last().is_some_and(|last| last.dot >= version.dot) {
                return Err(DecodeError::Malformed);
            }
            versions.push(version);
        }
        let has_superseded = meta.has_remaining();
        let superseded = if has_superseded { Context::decode(&mut meta)? } else { Context::default() };
        let contradicts = superseded.is_empty() == has_superseded || versions.iter().any(|v| superseded.covers(v.dot));
        let record = Self { versions, superseded };
        if contradicts || record.format() != format || meta.has_remaining() || at.has_remaining() {
            return Err(DecodeError::Malformed);
        }
        Ok(record)
    }
}

fn has_answers(version: &Version) -> bool {
    version.trail.as_deref().is_some_and(Trail::has_answers)
}

fn has_attempts(version: &Version) -> bool {
    version.trail.as_deref().is_some_and(Trail::has_attempts)
}

/// Encodes the metadata of a version, up to its trail.
fn encode_version(version: &Version, out: &mut impl BufMut) {
    put_varint(out, version.dot.node.0);
    put_varint(out, version.dot.incarnation.0);
    put_varint(out, version.dot.counter);
    out.put_u64_le(version.written.0);
    put_varint(out, version.epoch.0);
    put_varint(out, version.expires_ms);
    let has_lineage = version.lineage != Lineage::NONE;
    let has_trail = version.trail.is_some();
    let flags = [
        (version.is_tombstone(), FLAG_TOMBSTONE),
        (has_lineage, FLAG_LINEAGE),
        (has_trail, FLAG_TRAIL),
        (has_attempts(version), FLAG_ATTEMPTS),
        (has_answers(version), FLAG_ANSWERS),
        (version.lineage.trims, FLAG_TRIMS),
        (version.lineage.expired_by != Hlc::ZERO, FLAG_EXPIRED_BY),
        (version.lineage.changed != Hlc::ZERO, FLAG_CHANGED),
    ];
    out.put_u8(flags.into_iter().map(|(is_set, flag)| u8::from(is_set) * flag).sum());
    out.put_u64_le(version.digest);
    put_varint(out, version.value_bytes() as u64);
    if has_lineage {
        out.put_u64_le(version.lineage.born.0);
        put_varint(out, version.lineage.cutoff.0);
    }
    for time in [version.lineage.expired_by, version.lineage.changed].into_iter().filter(|time| *time != Hlc::ZERO) {
        put_varint(out, time.0);
    }
}

fn decode_version(meta: &mut Bytes, values: &mut Bytes, format: u8) -> Result<Version, DecodeError> {
    let dot = Dot {
        node: NodeId(get_varint(meta)?),
        incarnation: Incarnation(get_varint(meta)?),
        counter: get_varint(meta)?,
    };
    let written = Hlc(get_u64(meta)?);
    let epoch = Epoch(get_varint(meta)?);
    let expires_ms = get_varint(meta)?;
    let flags = meta.try_get_u8().map_err(|_| DecodeError::Malformed)?;
    let digest = get_u64(meta)?;
    let size = usize::try_from(get_varint(meta)?).map_err(|_| DecodeError::Malformed)?;
    let (lineage, flags) = match flags & FLAG_LINEAGE {
        0 => (Lineage::NONE, flags),
        _ => (decode_lineage(meta, flags)?, flags & !(FLAG_LINEAGE | FLAG_TRIMS | FLAG_EXPIRED_BY | FLAG_CHANGED)),
    };
    let mut trail = match (flags & FLAG_TRAIL != 0, flags & FLAG_ATTEMPTS != 0, flags & FLAG_ANSWERS != 0) {
        (true, has_attempts, false) => Some(Trail::decode(meta, has_attempts)?),
        (true, has_attempts, true) => Some(Trail::decode(meta, has_attempts)?.decode_answers(meta)?),
        (false, false, false) => None,
        (false, ..) => return Err(DecodeError::Malformed),
    };
    if let Some(trail) = trail.as_mut().filter(|_| format == FORMAT_HOLDS) {
        trail.replace_holds(Holds::decode(meta)?);
    }
    let value = match flags & !(FLAG_TRAIL | FLAG_ATTEMPTS | FLAG_ANSWERS) {
        0 if size <= values.remaining() => Some(values.split_to(size)),
        FLAG_TOMBSTONE if size == 0 => None,
        _ => return Err(DecodeError::Malformed),
    };
    let version = Version { dot, written, epoch, expires_ms, digest, value, lineage, trail: trail.map(Arc::new) };
    if version.is_intact() { Ok(version) } else { Err(DecodeError::Damaged) }
}

fn decode_lineage(meta: &mut Bytes, flags: u8) -> Result<Lineage, DecodeError> {
    let (born, cutoff) = (Hlc(get_u64(meta)?), Hlc(get_varint(meta)?));
    let mut time = |flag: u8| match flags & flag {
        0 => Ok(Hlc::ZERO),
        _ => Some(Hlc(get_varint(meta)?)).filter(|time| *time != Hlc::ZERO).ok_or(DecodeError::Malformed),
    };
    let (expired_by, changed) = (time(FLAG_EXPIRED_BY)?, time(FLAG_CHANGED)?);
    let lineage = Lineage { born, cutoff, trims: flags & FLAG_TRIMS != 0, expired_by, changed };
    if lineage == Lineage::NONE { Err(DecodeError::Malformed) } else { Ok(lineage) }
}

/// The low 32 bits of XXH3, which suffice to detect corruption.
fn checksum(meta: &[u8]) -> u32 {
    xxh3_64(meta) as u32
}

fn get_u64(bytes: &mut Bytes) -> Result<u64, DecodeError> {
    bytes.try_get_u64_le().map_err(|_| DecodeError::Malformed)
}

#[cfg(test)]
mod tests;
