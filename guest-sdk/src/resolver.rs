//! Resolvers that use metadata to choose among concurrent versions of a key.
//!
//! A [`Resolver`] sees the coordinator, timestamp, size and hash of each version, but not its value. All replicas of a
//! key must reach the same verdict, so the verdict must depend only on the versions. It must not depend on their order,
//! on earlier calls, or on the iteration order of a `HashMap`.

use crate::bindings::resolver::exports::my_key_store::resolver::resolve::{Columns, Guest};
use crate::bindings::resolver::my_key_store::common::types::Info;
use core::marker::PhantomData;
use core::ops::Range;

/// The bit that marks a version as a tombstone, in the flags that the node passes to a resolver.
const TOMBSTONE: u8 = 1;
/// The code that a resolver's `by-metadata` export returns to keep all versions of a conflict.
const KEEP_ALL: u32 = 0xFFFF_FFFE;

/// The metadata of one version in a conflict. `node`, `incarnation` and `counter` form its dot, a unique id.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sibling {
    /// The id of the node that coordinated the write.
    pub node: u64,
    /// The coordinator's incarnation, which changes each time that node starts.
    pub incarnation: u64,
    /// The sequence number of the write at its coordinator. Each incarnation (start) of a node counts from 1.
    pub counter: u64,
    /// The timestamp of the write, from a hybrid logical clock: 48 bits of Unix milliseconds, then a 16-bit counter.
    pub written: u64,
    /// The size of the value in bytes, or 0 for a tombstone.
    pub size: u32,
    /// True if the version is a delete.
    pub tombstone: bool,
    /// The hash of the value. A resolver may treat values with equal digests as equal.
    pub digest: u64,
}

/// The resolution of a conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Keep only the version at this zero-based index in the conflict.
    Keep(usize),
    /// Keep all versions. Readers receive them as siblings.
    KeepAll,
}

/// The concurrent versions of one key, sorted by dot. No version supersedes another.
#[derive(Clone, Copy)]
pub struct Conflict<'a> {
    nodes: &'a [u64],
    incarnations: &'a [u64],
    counters: &'a [u64],
    written: &'a [u64],
    sizes: &'a [u32],
    marks: &'a [u8],
    digests: &'a [u64],
}

impl core::fmt::Debug for Conflict<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// Calls the closure `answer` for each conflict of a batch, and collects the encoded verdicts.
pub(crate) fn resolve_batch(batch: &Columns, mut answer: impl FnMut(Conflict<'_>) -> u32) -> Vec<u32> {
    let mut start = 0;
    let each = |&end: &u32| {
        let rows = start..end as usize;
        start = rows.end;
        answer(Conflict::new(batch, rows))
    };
    batch.ends.iter().map(each).collect()
}

/// Encodes a resolver's verdict as the number that the `by-metadata` export returns to the node.
pub(crate) fn encode_verdict(verdict: Verdict) -> u32 {
    match verdict {
        Verdict::Keep(index) => u32::try_from(index).expect("a position within a list of less than 2^32 rows"),
        Verdict::KeepAll => KEEP_ALL,
    }
}

impl<'a> Conflict<'a> {
    #[inline]
    fn new(columns: &'a Columns, rows: Range<usize>) -> Self {
        Self {
            nodes: &columns.nodes[rows.clone()],
            incarnations: &columns.incarnations[rows.clone()],
            counters: &columns.counters[rows.clone()],
            written: &columns.written[rows.clone()],
            sizes: &columns.sizes[rows.clone()],
            marks: &columns.marks[rows.clone()],
            digests: &columns.digests[rows],
        }
    }

    /// Returns the number of versions.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns true if the conflict has no versions. A node never passes an empty conflict.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the version at the zero-based `index`.
    ///
    /// # Panics
    /// If `index` is not less than [`Self::len`].
    #[must_use]
    #[inline]
    pub fn get(&self, index: usize) -> Sibling {
        Sibling {
            node: self.nodes[index],
            incarnation: self.incarnations[index],
            counter: self.counters[index],
            written: self.written[index],
            size: self.sizes[index],
            tombstone: self.marks[index] & TOMBSTONE != 0,
            digest: self.digests[index],
        }
    }

    /// Iterates over the versions in dot order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Sibling> + use<'a> {
        let conflict = *self;
        (0..self.len()).map(move |index| conflict.get(index))
    }

    /// Keeps the version for which `key` returns the greatest value. The higher dot wins a tie, so the verdict does not
    /// depend on the order of arrival.
    #[must_use]
    #[inline]
    pub fn keep_max_by_key<K: Ord>(&self, mut key: impl FnMut(&Sibling) -> K) -> Verdict {
        self.iter()
            .enumerate()
            .max_by_key(|(_, s)| (key(s), s.node, s.incarnation, s.counter))
            .map_or(Verdict::KeepAll, |(index, _)| Verdict::Keep(index))
    }

    /// Keeps the version for which `key` returns the smallest value. The higher dot wins a tie.
    #[must_use]
    #[inline]
    pub fn keep_min_by_key<K: Ord>(&self, mut key: impl FnMut(&Sibling) -> K) -> Verdict {
        self.keep_max_by_key(|s| core::cmp::Reverse(key(s)))
    }
}

/// A conflict resolution policy that uses only the metadata of the versions.
pub trait Resolver {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;

    /// Resolves a conflict of two or more versions. If this function panics, the node keeps all versions.
    fn settle(conflict: Conflict<'_>) -> Verdict;
}

/// Resolves a batch of conflicts natively, through the same entry point that a node calls. For use in a plugin's tests.
///
/// ```
/// # use mks_guest_sdk::resolver::{self, Conflict, Resolver, Sibling, Verdict};
/// struct Newest;
/// impl Resolver for Newest {
///     const NAME: &'static str = "newest";
///     const VERSION: &'static str = "1.0.0";
///     fn settle(conflict: Conflict<'_>) -> Verdict {
///         conflict.keep_max_by_key(|version| version.written)
///     }
/// }
///
/// let old = Sibling { node: 1, written: 10, ..Sibling::default() };
/// let new = Sibling { node: 2, written: 11, ..Sibling::default() };
/// assert_eq!(resolver::settle::<Newest>(&[&[old, new], &[new]]), [Verdict::Keep(1), Verdict::Keep(0)]);
/// ```
#[must_use]
pub fn settle<R: Resolver>(conflicts: &[&[Sibling]]) -> Vec<Verdict> {
    let columns = columns(conflicts);
    let answers = Exported::<R>::by_metadata(columns);
    answers.into_iter().map(|a| if a == KEEP_ALL { Verdict::KeepAll } else { Verdict::Keep(a as usize) }).collect()
}

fn columns(conflicts: &[&[Sibling]]) -> Columns {
    let all = || conflicts.iter().copied().flatten();
    let mut end = 0;
    let ends = conflicts.iter().map(|conflict| {
        end += conflict.len();
        u32::try_from(end).expect("a test has fewer than 2^32 versions")
    });
    Columns {
        ends: ends.collect(),
        nodes: all().map(|sibling| sibling.node).collect(),
        incarnations: all().map(|sibling| sibling.incarnation).collect(),
        counters: all().map(|sibling| sibling.counter).collect(),
        written: all().map(|sibling| sibling.written).collect(),
        sizes: all().map(|sibling| sibling.size).collect(),
        marks: all().map(|sibling| if sibling.tombstone { TOMBSTONE } else { 0 }).collect(),
        digests: all().map(|sibling| sibling.digest).collect(),
    }
}

/// Connects a [`Resolver`] to the component's exports, through the `Guest` trait that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<R>(PhantomData<R>);

impl<R: Resolver> Guest for Exported<R> {
    fn describe() -> Info {
        Info { name: R::NAME.into(), version: R::VERSION.into() }
    }

    fn by_metadata(batch: Columns) -> Vec<u32> {
        resolve_batch(&batch, |conflict| encode_verdict(R::settle(conflict)))
    }
}

/// Exports a type that implements [`resolver::Resolver`](crate::resolver::Resolver) as the component's resolver.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_resolver {
    ($resolver:ty) => {
        const _: () = {
            const fn fits<R: $crate::resolver::Resolver>() {}
            fits::<$resolver>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            $crate::install_arena!();
            type Exported = $crate::resolver::Exported<$resolver>;
            $crate::bindings::resolver::export!(Exported with_types_in $crate::bindings::resolver);
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Biggest;

    impl Resolver for Biggest {
        const NAME: &'static str = "biggest";
        const VERSION: &'static str = "0.0.1";

        fn settle(conflict: Conflict<'_>) -> Verdict {
            if conflict.iter().all(|s| s.size == 0) {
                return Verdict::KeepAll;
            }
            conflict.keep_max_by_key(|s| s.size)
        }
    }

    fn sized(node: u64, size: u32) -> Sibling {
        Sibling { node, size, ..Sibling::default() }
    }

    #[test]
    fn every_conflict_of_a_batch_gets_its_own_verdict() {
        let conflicts: [&[Sibling]; 3] = [&[sized(1, 5), sized(2, 9)], &[sized(1, 0), sized(2, 0)], &[sized(3, 1)]];
        assert_eq!(settle::<Biggest>(&conflicts), [Verdict::Keep(1), Verdict::KeepAll, Verdict::Keep(0)]);
    }

    #[test]
    fn ties_are_broken_by_dot_and_not_by_order() {
        let (a, b) = (sized(1, 7), sized(2, 7));
        assert_eq!(settle::<Biggest>(&[&[a, b], &[b, a]]), [Verdict::Keep(1), Verdict::Keep(0)]);
    }

    #[test]
    fn keep_min_by_key_keeps_the_smallest_key() {
        let columns = [sized(1, 7), sized(2, 3), sized(3, 3)];
        struct Smallest;
        impl Resolver for Smallest {
            const NAME: &'static str = "smallest";
            const VERSION: &'static str = "0.0.1";
            fn settle(conflict: Conflict<'_>) -> Verdict {
                conflict.keep_min_by_key(|s| s.size)
            }
        }
        let kept = settle::<Smallest>(&[&columns]);
        assert_eq!(kept, [Verdict::Keep(2)], "the higher dot wins a tie, whichever way the key is ordered");
    }

    #[test]
    fn an_empty_batch_has_no_verdicts_and_an_empty_conflict_keeps_all() {
        assert_eq!(settle::<Biggest>(&[]), []);
        assert_eq!(settle::<Biggest>(&[&[]]), [Verdict::KeepAll]);
    }
}
