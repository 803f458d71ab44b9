//! The on-disk format of a log entry. Integers are little-endian. The columns below are offset, field, size and
//! meaning.
//!
//! ```text
//!  0  head    4  checksum of the bytes from offset 4 to the end of the key
//!  4  body    4  checksum of the value
//!  8  value   4  length of the value
//! 12  key     2  length of the key
//! 14  table   1
//! 15  kind    1  kind of entry, with the flags LAST and DAMAGED
//! 16  the key, then the value
//! ```
//!
//! The value has a separate checksum, so that startup can skip long values. It also keeps a corrupt value detectable
//! after compaction copies it. Such a copy has the `DAMAGED` flag. Otherwise, recovery would mistake it for a torn
//! write in the last segment and discard all later entries.

use mks_guest_sdk::engine::Change;
use xxhash_rust::xxh3::xxh3_64;

/// The size of the header that precedes the key.
pub(crate) const HEAD_BYTES: usize = 16;

/// Flag in the last header byte: this entry is the last of its batch.
const LAST: u8 = 0x80;

/// Flag in the last header byte: the value was already corrupt when compaction copied it.
const DAMAGED: u8 = 0x40;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Put,
    Delete,
    /// Deletes all keys from the entry's key (inclusive) to the entry's value (exclusive).
    DeleteRange,
    /// Marks the end of a closed segment.
    End,
}

/// The decoded header of an entry, without its checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) table: u8,
    pub(crate) is_last: bool,
    pub(crate) is_damaged: bool,
    pub(crate) key_bytes: usize,
    pub(crate) value_bytes: u32,
}

impl Head {
    /// Parses a header without verifying its checksum, so the lengths are untrusted. Returns `None` for an unknown
    /// kind.
    pub(crate) fn read(bytes: &[u8; HEAD_BYTES]) -> Option<Self> {
        let [_, _, _, _, _, _, _, _, v0, v1, v2, v3, k0, k1, table, marks] = *bytes;
        let kind = match marks & !(LAST | DAMAGED) {
            0 => Kind::Put,
            1 => Kind::Delete,
            2 => Kind::DeleteRange,
            3 => Kind::End,
            _ => return None,
        };
        let key_bytes = usize::from(u16::from_le_bytes([k0, k1]));
        let value_bytes = u32::from_le_bytes([v0, v1, v2, v3]);
        let (is_last, is_damaged) = (marks & LAST != 0, marks & DAMAGED != 0);
        Some(Self { kind, table, is_last, is_damaged, key_bytes, value_bytes })
    }

    /// Returns the offset of the value within the entry.
    pub(crate) fn value_at(&self) -> usize {
        HEAD_BYTES + self.key_bytes
    }

    /// Returns the size of the whole entry.
    pub(crate) fn entry_bytes(&self) -> u64 {
        self.value_at() as u64 + u64::from(self.value_bytes)
    }
}

/// Returns the low 32 bits of XXH3 as a checksum. It misses about one in four billion corruptions.
fn hash(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}

/// Verifies the checksum of the header and key. Returns false if `bytes` ends before the key does.
pub(crate) fn is_head_valid(bytes: &[u8], head: &Head) -> bool {
    bytes.get(4..head.value_at()).is_some_and(|rest| hash(rest) == bytes[..4])
}

/// Returns the value of a complete entry, or `None` if the value's checksum does not match.
pub(crate) fn value<'a>(bytes: &'a [u8], head: &Head) -> Option<&'a [u8]> {
    let value = &bytes[head.value_at()..];
    (hash(value) == bytes[4..8]).then_some(value)
}

/// Appends the entry for a change to `out`.
pub(crate) fn push(out: &mut Vec<u8>, change: &Change<'_>, is_last: bool) {
    let (kind, table, key, value) = match *change {
        Change::Put { table, key, value } => (0, table, key, value),
        Change::Delete { table, key } => (1, table, key, &[][..]),
        Change::DeleteRange { table, start, end } => (2, table, start, end),
    };
    push_raw(out, (kind, is_last), table, key, value);
}

/// Appends the end-of-segment marker to `out`.
pub(crate) fn push_end(out: &mut Vec<u8>) {
    push_raw(out, (3, true), 0, &[], &[]);
}

fn push_raw(out: &mut Vec<u8>, (kind, is_last): (u8, bool), table: u8, key: &[u8], value: &[u8]) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&hash(value));
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(&[table, kind | if is_last { LAST } else { 0 }]);
    out.extend_from_slice(key);
    set_head_checksum(&mut out[start..]);
    out.extend_from_slice(value);
}

/// Appends a copy of a complete entry to `out`, as a batch of its own. Sets `DAMAGED` if the value is corrupt.
pub(crate) fn push_copy(out: &mut Vec<u8>, entry: &[u8], head: &Head) {
    let start = out.len();
    out.extend_from_slice(entry);
    out[start + HEAD_BYTES - 1] |= if value(entry, head).is_some() { LAST } else { LAST | DAMAGED };
    set_head_checksum(&mut out[start..start + head.value_at()]);
}

fn set_head_checksum(head_and_key: &mut [u8]) {
    let head = hash(&head_and_key[4..]);
    head_and_key[..4].copy_from_slice(&head);
}
