//! Passes conflicting values to a resolver plugin, and limits how many bytes the plugin may read.

use bytes::Bytes;

/// The most bytes that a resolver plugin may read in one call, as a multiple of the total size of the conflicting
/// values.
const READS_MAX: u64 = 4;
/// Extra bytes that a resolver plugin is allowed, on top of two limits that depend on the size of the conflicting
/// values:
/// - How many bytes the plugin may read in one call.
/// - How large a merged value may be. The base limit is the combined size of the conflicting values.
pub(crate) const SLACK_BYTES: usize = 64 << 10;

/// A key and the values of its conflicting versions, sorted by the dots of the versions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Values {
    /// The key that has the conflict, without its keyspace.
    pub key: Bytes,
    /// One value per version; empty for a delete.
    pub values: Vec<Bytes>,
}

impl Values {
    pub(crate) fn bytes(&self) -> usize {
        self.values.iter().map(Bytes::len).sum()
    }
}

/// The conflicting values of one key, and the remaining budget in bytes for the resolver plugin's reads of them.
pub(crate) struct Siblings {
    pub(crate) values: Values,
    bytes_left: u64,
}

impl Siblings {
    pub(crate) fn new(values: Values) -> Self {
        let bytes_left = values.bytes() as u64 * READS_MAX + SLACK_BYTES as u64;
        Self { values, bytes_left }
    }

    /// Copies `bytes` for a resolver plugin, and deducts their length from the plugin's read budget. If the budget is
    /// exceeded, the plugin call is aborted.
    pub(crate) fn metered_copy(&mut self, bytes: &Bytes) -> wasmtime::Result<Vec<u8>> {
        self.bytes_left = self.bytes_left.checked_sub(bytes.len() as u64).ok_or_else(|| {
            let most = self.values.bytes() as u64 * READS_MAX + SLACK_BYTES as u64;
            wasmtime::format_err!("it read more than {most} bytes of keys and values: read each value once")
        })?;
        Ok(bytes.to_vec())
    }

    pub(crate) fn row(&self, row: u32) -> wasmtime::Result<Bytes> {
        let there = self.values.values.len();
        let value = self.values.values.get(row as usize);
        value.cloned().ok_or_else(|| wasmtime::format_err!("it reads row {row} of a conflict with {there} versions"))
    }
}
