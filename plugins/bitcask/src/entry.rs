//! The on-disk format of a log entry. Integers are little-endian. The columns below are offset, field, size and
//! meaning.
//!
//! ```text
//!  0  head    4  checksum of the bytes from offset 4 to the end of the key, seeded by the entry's place
//!  4  body    4  checksum of the value
//!  8  value   4  length of the value
//! 12  key     2  length of the key
//! 14  table   1
//! 15  kind    1  kind of entry, with the flags LAST and DAMAGED
//! 16  the key, then the value
//! ```
//!
//! The value has a separate checksum, so that a damaged value still has a key, and a copy of it is still damaged.

use mks_guest_sdk::engine::Change;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The size of the header that precedes the key.
pub(crate) const HEAD_BYTES: usize = 16;
/// The size of an entry of [`Kind::Synced`].
pub(crate) const SYNCED_BYTES: usize = HEAD_BYTES + 8;
/// [`correct`] looks at this many bytes. Its time, and its chance of a false match, grow with them.
const CORRECTED_BYTES_MAX: usize = 2 << 10;

const LAST: u8 = 0x80;
const DAMAGED: u8 = 0x40;

/// A place in the log. Later places are greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Position {
    /// The number of the segment.
    pub(crate) segment: u32,
    /// The offset in the segment.
    pub(crate) at: u32,
}

impl Position {
    pub(crate) fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.segment) << 32 | u64::from(self.at)).to_le_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; 8]) -> Self {
        let number = u64::from_le_bytes(bytes);
        Self { segment: (number >> 32) as u32, at: number as u32 }
    }
}

/// What the index knows of a value: enough to read and verify it without its entry's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Pointer {
    /// The position of the value's first byte.
    pub(crate) position: Position,
    pub(crate) length: u32,
    pub(crate) checksum: u32,
}

impl Pointer {
    pub(crate) const BYTES: usize = 16;

    /// Returns the size of the entry that holds the value.
    pub(crate) fn entry_bytes(self, key_bytes: usize) -> u64 {
        (HEAD_BYTES + key_bytes) as u64 + u64::from(self.length)
    }

    pub(crate) fn push(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.position.to_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    pub(crate) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let position = Position::from_bytes(take(bytes)?);
        Some(Self { position, length: u32::from_le_bytes(take(bytes)?), checksum: u32::from_le_bytes(take(bytes)?) })
    }
}

/// A number that differs for each segment. It makes a header valid only in the place for which it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Salt(pub(crate) u64);

impl Salt {
    /// The salt of the segments of format 1, whose checksums have no seed.
    pub(crate) const NONE: Self = Self(0);

    /// Returns the seed for the checksum of a header at offset `at`.
    pub(crate) fn seed(self, at: u32) -> u64 {
        if self == Self::NONE { 0 } else { self.0.wrapping_add(at.into()) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Put = 0,
    Delete = 1,
    /// Deletes all keys from the entry's key (inclusive) to the entry's value (exclusive).
    DeleteRange = 2,
    /// Marks the end of a closed segment.
    End = 3,
    /// A sync mark. Its key is a [`Position`] up to which the log was durable when the entry was written.
    Synced = 4,
}

/// The decoded header of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) table: u8,
    /// Whether the entry is the last of its batch.
    pub(crate) is_last: bool,
    /// Whether the value was already damaged when it was copied here. Recovery must not take it for a torn write.
    pub(crate) is_damaged: bool,
    pub(crate) key_bytes: u16,
    pub(crate) value_bytes: u32,
    /// The checksum of the value.
    pub(crate) checksum: u32,
}

impl Head {
    /// Parses the header at the start of `bytes` without verifying it, so the lengths are untrusted.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes.get(4..HEAD_BYTES)?;
        let checksum = u32::from_le_bytes(take(bytes)?);
        let value_bytes = u32::from_le_bytes(take(bytes)?);
        let key_bytes = u16::from_le_bytes(take(bytes)?);
        let [table, flags] = take(bytes)?;
        let kinds = [Kind::Put, Kind::Delete, Kind::DeleteRange, Kind::End, Kind::Synced];
        let kind = *kinds.get(usize::from(flags & !(LAST | DAMAGED)))?;
        let (is_last, is_damaged) = (flags & LAST != 0, flags & DAMAGED != 0);
        Some(Self { kind, table, is_last, is_damaged, key_bytes, value_bytes, checksum })
    }

    /// Parses the header at the start of `bytes`, if it and the key match their checksum.
    pub(crate) fn verified(bytes: &[u8], seed: u64) -> Option<Self> {
        let head = Self::parse(bytes)?;
        (head_checksum(bytes.get(..head.value_at())?, seed) == bytes[..4]).then_some(head)
    }

    /// Returns the offset of the value within the entry.
    pub(crate) fn value_at(&self) -> usize {
        HEAD_BYTES + usize::from(self.key_bytes)
    }

    /// Returns the pointer to the value of an entry that starts at `start`.
    pub(crate) fn pointer(&self, start: Position) -> Pointer {
        let position = Position { at: start.at + self.value_at() as u32, ..start };
        Pointer { position, length: self.value_bytes, checksum: self.checksum }
    }
}

/// An entry with its key and value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) head: Head,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Creates an entry that is a batch of its own.
    pub(crate) fn new(kind: Kind, table: u8, key: &'a [u8], value: &'a [u8]) -> Self {
        let (key_bytes, value_bytes) = (key.len() as u16, value.len() as u32);
        let checksum = checksum(value);
        let head = Head { kind, table, is_last: true, is_damaged: false, key_bytes, value_bytes, checksum };
        Self { head, key, value }
    }

    /// Creates the entry that closes a segment.
    pub(crate) fn end() -> Self {
        Self::new(Kind::End, 0, &[], &[])
    }

    /// Creates the entry for a change, as a batch of its own.
    pub(crate) fn of(change: Change<'a>) -> Self {
        match change {
            Change::Put { table, key, value } => Self::new(Kind::Put, table, key, value),
            Change::Delete { table, key } => Self::new(Kind::Delete, table, key, &[]),
            Change::DeleteRange { table, start, end } => Self::new(Kind::DeleteRange, table, start, end),
        }
    }

    /// Creates a copy of a put. It keeps the `checksum` that the value was first written with.
    pub(crate) fn copy(table: u8, key: &'a [u8], value: &'a [u8], checksum: u32) -> Self {
        let entry = Self::new(Kind::Put, table, key, value);
        Self { head: Head { is_damaged: entry.head.checksum != checksum, checksum, ..entry.head }, ..entry }
    }

    /// Returns the change that the entry makes to the tables, if any.
    pub(crate) fn change(self) -> Option<Change<'a>> {
        let Self { head: Head { kind, table, .. }, key, value } = self;
        match kind {
            Kind::Put => Some(Change::Put { table, key, value }),
            Kind::Delete => Some(Change::Delete { table, key }),
            Kind::DeleteRange => Some(Change::DeleteRange { table, start: key, end: value }),
            Kind::End | Kind::Synced => None,
        }
    }

    /// Appends the header and the key to `out`. The value must follow.
    pub(crate) fn push_head(&self, out: &mut Vec<u8>, seed: u64) {
        let (head, start) = (&self.head, out.len());
        let flags = if head.is_last { LAST } else { 0 } | if head.is_damaged { DAMAGED } else { 0 };
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&head.checksum.to_le_bytes());
        out.extend_from_slice(&head.value_bytes.to_le_bytes());
        out.extend_from_slice(&head.key_bytes.to_le_bytes());
        out.extend_from_slice(&[head.table, head.kind as u8 | flags]);
        out.extend_from_slice(self.key);
        let checksum = head_checksum(&out[start..], seed);
        out[start..start + 4].copy_from_slice(&checksum);
    }
}

/// Returns the table of a change, and the first key that it affects.
pub(crate) fn target(change: Change<'_>) -> (u8, &[u8]) {
    let (Change::Put { table, key, .. }
    | Change::Delete { table, key }
    | Change::DeleteRange { table, start: key, .. }) = change;
    (table, key)
}

/// Removes the first `N` bytes from `bytes` and returns them.
pub(crate) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Returns the low 32 bits of XXH3 as a checksum. It misses about one in four billion corruptions.
pub(crate) fn checksum(value: &[u8]) -> u32 {
    xxh3_64(value) as u32
}

fn head_checksum(head_and_key: &[u8], seed: u64) -> [u8; 4] {
    (xxh3_64_with_seed(&head_and_key[4..], seed) as u32).to_le_bytes()
}

/// Returns the position that a sync mark names, if `bytes` are such an entry.
pub(crate) fn synced_position(bytes: &[u8], seed: u64) -> Option<Position> {
    if bytes.get(8..HEAD_BYTES)? != [0, 0, 0, 0, 8, 0, 0, Kind::Synced as u8 | LAST] {
        return None;
    }
    Head::verified(bytes, seed)?;
    take(&mut &bytes[HEAD_BYTES..]).map(Position::from_bytes)
}

/// Corrects one damaged byte among the first `suspects`, by trying every value of each until `is_valid` holds. Returns
/// false, and leaves `bytes` unchanged, if no such byte exists.
pub(crate) fn correct(bytes: &mut [u8], suspects: usize, is_valid: impl Fn(&[u8]) -> bool) -> bool {
    // Among long keys, the search would take seconds.
    let suspects = if suspects > CORRECTED_BYTES_MAX { HEAD_BYTES } else { suspects };
    for at in 0..suspects.min(bytes.len()) {
        for flipped in 1..=u8::MAX {
            bytes[at] ^= flipped;
            if is_valid(bytes) {
                return true;
            }
            bytes[at] ^= flipped;
        }
    }
    false
}
