//! The interface between the store and storage adapters that transform values, for example to compress or encrypt them.

use alloc::string::String;
use alloc::vec::Vec;

/// Values in a columnar layout, which is cheap to copy into and out of the sandbox. Row `i` of a byte column ends at
/// `ends[i]`, and begins where row `i - 1` ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// The identifiers of the values in this batch, concatenated. Each identifier (*name*) is a byte string that is
    /// unique within the store.
    pub names: Vec<u8>,
    /// For each value in this batch, the offset in `names` at which the value's identifier ends.
    pub name_ends: Vec<u32>,
    /// All values of this batch, concatenated into one buffer.
    pub values: Vec<u8>,
    /// The offset at which each value ends in the buffer of concatenated values.
    pub ends: Vec<u32>,
}

impl Rows {
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Appends a value and its unique identifier to this batch. The identifier is the concatenation of the slices in
    /// `name`.
    pub fn push(&mut self, name: &[&[u8]], value: &[u8]) {
        name.iter().for_each(|piece| self.names.extend_from_slice(piece));
        self.name_ends.push(end(&self.names));
        self.values.extend_from_slice(value);
        self.ends.push(end(&self.values));
    }

    /// Iterates over the values of all rows, in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        column(&self.values, &self.ends)
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        column(&self.names, &self.name_ends)
    }
}

fn column<'a>(bytes: &'a [u8], ends: &'a [u32]) -> impl Iterator<Item = &'a [u8]> {
    let mut start = 0;
    ends.iter().map(move |end| {
        let row = &bytes[start..*end as usize];
        start = *end as usize;
        row
    })
}

/// The length of a buffer as a 32-bit offset. Callers keep buffers far below 4 GiB, so the conversion never saturates.
fn end(column: &[u8]) -> u32 {
    u32::try_from(column.len()).unwrap_or(u32::MAX)
}

/// Transforms values on their way to and from the storage engine.
///
/// The store calls this trait and the sandbox implements it, so neither crate depends on the other. This crate only
/// defines the trait.
pub trait Adapt: Send + Sync {
    /// A one-line description of the stored format, including the adapter's name. Adapters with equal descriptions can
    /// read each other's values.
    fn form(&self) -> &str;

    /// Encodes the value of each row for the storage engine, for example by compressing or encrypting it.
    ///
    /// # Errors
    /// When the adapter fails. The caller must then discard the rows.
    fn pack(&self, rows: &mut Rows) -> Result<(), AdaptError>;

    /// Decodes each stored value in `rows` in place. A value that can't be decoded becomes empty.
    ///
    /// # Errors
    /// When the storage adapter fails. The caller must then discard `rows`.
    fn unpack(&self, rows: &mut Rows) -> Result<Vec<Unpacked>, AdaptError>;
}

/// Whether a storage adapter could decode one stored value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unpacked {
    /// Decoding succeeded: the storage adapter turned the stored bytes back into the original value.
    Intact,
    /// The stored bytes are corrupt, or belong to a different storage key.
    Damaged,
    /// The value was written with another encryption key or format. The store treats the value as corrupt, but counts
    /// this case separately.
    Foreign,
}

/// A storage adapter failed, or returned an invalid result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the storage adapter {adapter} failed: {reason}")]
pub struct AdaptError {
    pub adapter: String,
    pub reason: String,
}

/// Marks a value that an engine or an adapter failed to decode: this byte comes first, and any undecoded bytes follow.
/// No valid record begins with this byte, so readers treat the value as a damaged record.
pub const UNREADABLE: u8 = 0;
