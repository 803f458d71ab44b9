//! Names the functions of `removals.wit`, for the checker and for the SDK.

/// A call of the interface `removals`, with its arguments beside the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Edit {
    /// Asks for what a delete at this time leaves.
    Clear(u64),
    /// Asks for the start of the next value, after a write at this time has found the state expired.
    Expire(u64),
    /// Asks for the same value as one update.
    Restate { node: u64, incarnation: u64, counter: u64, now: u64 },
    /// Asks for the state without its memory of the removals up to this time.
    Forget(u64),
}
