//! Checks whether it is safe to purge tombstones in a keyspace with a custom resolver.
//!
//! Once the GC watermark has passed a tombstone, only later writes can arrive. Purging is safe only if the resolver
//! would prefer every such write to the tombstone. This module checks that by running the resolver on sample conflicts
//! between a tombstone and a later write. The samples are fixed, so all nodes get the same result.

use crate::model::id::{Dot, Incarnation, NodeId};
use crate::model::time::Hlc;
use crate::port::{Columns, Resolve, ResolverHash, Verdict};
use alloc::vec::Vec;

/// The timestamp of the tombstone in each test conflict.
const DELETED: Hlc = Hlc::from_ms(1_800_000_000_000);
/// To check that a resolver prefers later writes to a tombstone, sample writes follow a tombstone by these delays: one
/// clock tick, a millisecond, a second, an hour and a year.
const DELAYS: [Hlc; 5] =
    [Hlc(1), Hlc::from_ms(1), Hlc::from_ms(1_000), Hlc::from_ms(3_600_000), Hlc::from_ms(31_536_000_000)];
/// The sample writes used to check that a resolver prefers later writes to a tombstone. Each is a value's size and
/// hash. `None` stands for a write that is itself a tombstone.
const VALUES: [Option<(u32, u64)>; 6] = [
    None,
    Some((0, 0x2D06_8005_38D3_94C2)),
    Some((1, 1)),
    Some((1, u64::MAX)),
    Some((4 << 20, 1)),
    Some((100, 1 << 63)),
];

/// Runs a metadata-only resolver on test conflicts between a tombstone and a later write. Returns whether the later
/// write always wins. Returns `None` if the resolver fails, is in quarantine, or is not on this node.
#[must_use]
pub fn yields_to_later_writes(resolve: &dyn Resolve, resolver: ResolverHash) -> Option<bool> {
    if resolver == ResolverHash::NONE {
        return None;
    }
    let dot = |node, counter| Dot { node: NodeId(node), incarnation: Incarnation(1), counter };
    let (tombstone, mut columns, mut expected) = (dot(2, 7), Columns::default(), Vec::new());
    for later in [dot(1, 9), dot(2, 8), dot(3, 1)] {
        for (delay, value) in DELAYS.into_iter().flat_map(|delay| VALUES.map(|value| (delay, value))) {
            let mut rows = [(tombstone, DELETED.0, None), (later, DELETED.0 + delay.0, value)];
            rows.sort_unstable();
            for (dot, written, value) in rows {
                let (size, digest) = value.unwrap_or_default();
                columns.row(dot, written, size, value.is_none(), digest);
            }
            columns.close();
            expected.push(Verdict::Keep(u32::from(later > tombstone)));
        }
    }
    let verdicts = resolve.resolve(resolver, &columns).ok()?;
    columns.fits(&verdicts).then(|| verdicts == expected)
}
