//! Resolvers that read the values of concurrent versions, to choose among them or merge them.
//!
//! ```
//! use mks_guest_sdk::values::{Outcome, Siblings, ValueResolver};
//! use std::collections::BTreeSet;
//!
//! /// Values are lists of lines; the outcome has every line of every version once, in order.
//! struct Lines;
//!
//! impl ValueResolver for Lines {
//!     const NAME: &'static str = "lines";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!
//!     fn by_value(siblings: &Siblings<'_>) -> Outcome {
//!         let values: Vec<Vec<u8>> = (0..siblings.len()).map(|row| siblings.value(row)).collect();
//!         let lines: BTreeSet<&[u8]> = values.iter().flat_map(|value| value.split(|&byte| byte == b'\n')).collect();
//!         Outcome::Merged(lines.into_iter().collect::<Vec<_>>().join(&b'\n'))
//!     }
//! }
//!
//! mks_guest_sdk::export_value_resolver!(Lines);
//!
//! mks_guest_sdk::testing::assert_value_resolver::<Lines>();
//! ```

use crate::bindings::resolver::exports::my_key_store::resolver::resolve::{Columns, Guest as Resolve};
use crate::bindings::resolver::my_key_store::common::types::Info;
use crate::bindings::settling::exports::my_key_store::resolver::settle as wit;
use crate::bindings::settling::my_key_store::resolver::siblings as host;
use crate::resolver::{Conflict, Sibling, Verdict, encode_verdict, resolve_batch};
use core::marker::PhantomData;

/// The code that a resolver's `by-metadata` export returns if it needs the values. The node then calls `by-value`.
const ASK_BY_VALUE: u32 = 0xFFFF_FFFF;

/// Selects whether a node runs a [`ValueResolver`] on writes or on reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Moment {
    /// Each replica resolves a conflict as soon as it has concurrent versions, and stores the result. The result may
    /// later conflict with delayed copies of its own inputs. The resolver must therefore be commutative, associative
    /// and idempotent.
    #[default]
    AtWrite,
    /// The resolver runs on each read, and the client gets its result. Replicas keep all siblings, until a client
    /// writes that result back or overwrites it. The resolver only has to be deterministic.
    AtRead,
}

/// The resolution of a conflict by a [`ValueResolver`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Keep only the version at this zero-based index.
    Keep(usize),
    /// Keep the versions at these indexes. The list must be non-empty and strictly ascending.
    KeepSome(Vec<usize>),
    /// Keep all versions as siblings.
    KeepAll,
    /// The resolver's decision to replace all conflicting versions with this merged value. The value may be at most 64
    /// KiB larger than the conflicting values together.
    Merged(Vec<u8>),
}

/// Provides the key and the values of one conflict.
pub(crate) trait Source {
    fn key(&self) -> Vec<u8>;
    fn value(&self, row: u32) -> Vec<u8>;
    fn read(&self, row: u32, offset: u32, max_len: u32) -> Vec<u8>;
}

/// The source of a conflict's key and sibling values when the plugin runs as WebAssembly. It fetches them from the node
/// through the imported WIT interface `siblings`.
struct Host;

impl Source for Host {
    fn key(&self) -> Vec<u8> {
        host::key()
    }

    fn value(&self, row: u32) -> Vec<u8> {
        host::value(row)
    }

    fn read(&self, row: u32, offset: u32, max_len: u32) -> Vec<u8> {
        host::read(row, offset, max_len)
    }
}

/// A test double that gives a resolver the key and the sibling values of a conflict. It holds them in memory, so the
/// resolver can run natively without a node.
struct InMemory<'a> {
    key: &'a [u8],
    values: &'a [&'a [u8]],
}

impl Source for InMemory<'_> {
    fn key(&self) -> Vec<u8> {
        self.key.to_vec()
    }

    fn value(&self, row: u32) -> Vec<u8> {
        self.values[row as usize].to_vec()
    }

    fn read(&self, row: u32, offset: u32, max_len: u32) -> Vec<u8> {
        let value = self.values[row as usize];
        let start = value.len().min(offset as usize);
        value[start..value.len().min(start.saturating_add(max_len as usize))].to_vec()
    }
}

/// The concurrent versions of one key, sorted by dot, with access to their values.
#[derive(Clone, Copy)]
pub struct Siblings<'a> {
    versions: &'a [Sibling],
    source: &'a dyn Source,
}

impl core::fmt::Debug for Siblings<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_list().entries(self.versions).finish()
    }
}

impl<'a> Siblings<'a> {
    /// Returns the number of versions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.versions.len()
    }

    /// Returns true if there are no versions. A node never passes an empty conflict.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Returns the metadata of all versions.
    #[must_use]
    pub fn versions(&self) -> &'a [Sibling] {
        self.versions
    }

    /// Returns the key whose versions conflict, without its keyspace.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        self.source.key()
    }

    /// Returns the value of the version at the zero-based index `row`. The value of a tombstone is empty.
    ///
    /// Each call copies the value from the host, and counts against the resolver's read limit. The limit is four times
    /// the combined size of the values, plus 64 KiB.
    ///
    /// # Panics
    /// If `row` is out of range.
    #[must_use]
    pub fn value(&self, row: usize) -> Vec<u8> {
        self.source.value(position(row))
    }

    /// Returns up to `max_len` bytes of the value at index `row`, starting at `offset`. Use it to avoid copying a long
    /// value when a header is enough.
    ///
    /// # Panics
    /// If `row` is out of range.
    #[must_use]
    pub fn read(&self, row: usize, offset: u32, max_len: u32) -> Vec<u8> {
        self.source.read(position(row), offset, max_len)
    }
}

fn position(row: usize) -> u32 {
    u32::try_from(row).expect("a position within a list of less than 2^32 rows")
}

/// A conflict resolution policy that can read and merge values.
pub trait ValueResolver {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;
    /// Whether conflicts are resolved on write or on read.
    const WHEN: Moment = Moment::AtWrite;

    /// A fast path that resolves a conflict without reading values. The verdict must match the outcome of
    /// [`Self::by_value`]. Return `None` if the outcome depends on the values.
    fn by_metadata(conflict: Conflict<'_>) -> Option<Verdict> {
        let _ = conflict;
        None
    }

    /// Resolves a conflict of two or more versions. If this function panics, the node keeps all versions.
    ///
    /// The versions may include tombstones, whose value is empty. With [`Moment::AtWrite`], rank them against values
    /// consistently. If tombstones always win, a delete also removes concurrent writes with later timestamps. If they
    /// always lose, any concurrent write undoes a delete.
    fn by_value(siblings: &Siblings<'_>) -> Outcome;

    /// Generates a typical value for property-based tests, for example with [`crate::Random`]. The same seed must give
    /// the same value. If the result is `None`, the tests use short words and arbitrary bytes.
    fn sample(seed: u64) -> Option<Vec<u8>> {
        let _ = seed;
        None
    }
}

/// Resolves one conflict natively with [`ValueResolver::by_value`]. For use in a plugin's tests.
///
/// # Panics
/// If `versions` and `values` differ in length.
#[must_use]
pub fn settle<R: ValueResolver>(key: &[u8], versions: &[Sibling], values: &[&[u8]]) -> Outcome {
    assert_eq!(versions.len(), values.len(), "a value for each version");
    R::by_value(&Siblings { versions, source: &InMemory { key, values } })
}

/// Connects a [`ValueResolver`] to the component's exports, through the `Guest` traits that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<R>(PhantomData<R>);

impl<R: ValueResolver> Resolve for Exported<R> {
    fn describe() -> Info {
        Info { name: R::NAME.into(), version: R::VERSION.into() }
    }

    fn by_metadata(batch: Columns) -> Vec<u32> {
        resolve_batch(&batch, |conflict| R::by_metadata(conflict).map_or(ASK_BY_VALUE, encode_verdict))
    }
}

impl<R: ValueResolver> wit::Guest for Exported<R> {
    fn when() -> wit::Moment {
        match R::WHEN {
            Moment::AtWrite => wit::Moment::AtWrite,
            Moment::AtRead => wit::Moment::AtRead,
        }
    }

    fn by_value(versions: Vec<wit::Sibling>) -> wit::Verdict {
        let sibling = |version: &wit::Sibling| {
            let &wit::Sibling { node, incarnation, counter, written, size, tombstone, digest } = version;
            Sibling { node, incarnation, counter, written, size, tombstone, digest }
        };
        let versions: Vec<Sibling> = versions.iter().map(sibling).collect();
        match R::by_value(&Siblings { versions: &versions, source: &Host }) {
            Outcome::Keep(row) => wit::Verdict::Keep(position(row)),
            Outcome::KeepSome(rows) => wit::Verdict::KeepSome(rows.into_iter().map(position).collect()),
            Outcome::KeepAll => wit::Verdict::KeepAll,
            Outcome::Merged(value) => wit::Verdict::Merged(value),
        }
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        R::sample(seed)
    }
}

/// Exports a type that implements [`values::ValueResolver`](crate::values::ValueResolver) as the component's resolver.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_value_resolver {
    ($resolver:ty) => {
        const _: () = {
            const fn fits<R: $crate::values::ValueResolver>() {}
            fits::<$resolver>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            $crate::install_arena!();
            type Exported = $crate::values::Exported<$resolver>;
            $crate::bindings::resolver::export!(Exported with_types_in $crate::bindings::resolver);
            $crate::bindings::settling::export!(Exported with_types_in $crate::bindings::settling);
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FrontOf;

    impl ValueResolver for FrontOf {
        const NAME: &'static str = "front-of";
        const VERSION: &'static str = "0.0.1";

        fn by_value(siblings: &Siblings<'_>) -> Outcome {
            let front = |row: &usize| siblings.read(*row, 1, 2);
            Outcome::Keep((0..siblings.len()).max_by_key(front).expect("versions"))
        }
    }

    #[test]
    fn a_partial_read_stops_at_the_end_of_the_value() {
        let versions = [Sibling::default(); 3];
        assert_eq!(settle::<FrontOf>(b"k", &versions, &[b"xab", b"xb", b""]), Outcome::Keep(1));
        let given = InMemory { key: b"k", values: &[b"abc"] };
        assert_eq!(
            (given.key(), given.read(0, 2, u32::MAX), given.read(0, 9, 1)),
            (b"k".to_vec(), b"c".to_vec(), vec![])
        );
    }
}
