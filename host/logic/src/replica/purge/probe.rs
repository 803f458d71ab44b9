//! Checks whether tombstones can be purged safely under a custom resolver.
//!
//! A purge is unsafe if the resolver could let a tombstone win against a later write. So this module tries the resolver
//! on samples of such conflicts. The samples are fixed, so all nodes get the same result.

use crate::model::id::{Dot, Incarnation, NodeId};
use crate::model::time::Hlc;
use crate::port::{Columns, Resolve, ResolverHash, Verdict};
use alloc::vec::Vec;

/// The timestamp of the tombstone in each test conflict.
const DELETED: Hlc = Hlc::from_ms(1_800_000_000_000);
/// How long after a tombstone the sample writes occur: one clock tick, a millisecond, a second, an hour and a year. The
/// resolver must let each write win.
const DELAYS: [Hlc; 5] =
    [Hlc(1), Hlc::from_ms(1), Hlc::from_ms(1_000), Hlc::from_ms(3_600_000), Hlc::from_ms(31_536_000_000)];
/// The size and hash of each sample value that must win against an earlier tombstone. `None` stands for a delete.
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
    let tombstone = dot(2, 7);
    let mut columns = Columns::default();
    let mut expected = Vec::new();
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
