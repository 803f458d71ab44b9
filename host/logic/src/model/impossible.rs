//! Marks the branches that the node's own invariants rule out.

/// The result of a branch that can't be reached, such as a missing operation that the caller has just looked up.
///
/// A build with debug assertions panics here, so the simulator and all tests check the claim. A released node skips the
/// step instead: one request then times out, whereas a panic could stop every owner of a key at once.
#[track_caller]
pub(crate) fn impossible<T: Default>() -> T {
    debug_assert!(false, "the node has reached a branch that its invariants rule out");
    T::default()
}
