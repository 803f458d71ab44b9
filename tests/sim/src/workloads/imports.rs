//! Tells imports from other additions to a counter or set. The history has each as a write of its value.

use super::Workload;

/// Marks the value of an import that replaces the key's value.
pub(crate) const REPLACES_BIT: u64 = 1 << 40;
/// Marks the value of an import that requires the key to be absent.
pub(crate) const FILLS_BIT: u64 = 1 << 41;

pub(crate) const fn replaces(value: u64) -> bool {
    value & REPLACES_BIT != 0
}

pub(crate) const fn fills(value: u64) -> bool {
    value & FILLS_BIT != 0
}

/// Whether an import of `imported` may take the place of `value`. Of two imports of a counter, only the later counts.
pub(crate) const fn may_replace(imported: u64, value: u64, workload: Workload) -> bool {
    let are_rivals = matches!(workload, Workload::Counts) && fills(imported) && (fills(value) || replaces(value));
    imported != value && (replaces(imported) || are_rivals)
}
