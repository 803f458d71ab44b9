//! What becomes of R and W when an operator changes N.
//!
//! The cluster does not record who set a quorum. One that is no majority counts as chosen.

use mks_format::fault::Fault;
use mks_logic::cluster::Copies;

/// The quorums for a new N. `before.n` and `width` count the owners among which a quorum forms, before and after.
///
/// Named quorums apply, chosen ones stay, and the others become majorities. Fails if a chosen one exceeds the owners,
/// or would let reads begin to miss writes.
pub(super) fn resized(before: Copies, width: u8, [r, w]: [Option<u8>; 2]) -> Result<(u8, u8), Fault> {
    let (default, majority) = (Copies::majority(before.n), Copies::majority(width));
    let kept_r = (r.is_none() && before.r != default.r).then_some(before.r);
    let kept_w = (w.is_none() && before.w != default.w).then_some(before.w);
    let (r, w) = (r.or(kept_r).unwrap_or(majority.r), w.or(kept_w).unwrap_or(majority.w));
    let problem = match kept_r.max(kept_w) {
        Some(kept) if kept > width => "a request could not reach its quorum",
        Some(_) if before.is_strict() && r.saturating_add(w) <= width => "a read could miss an acknowledged write",
        _ => return Ok((r, w)),
    };
    Err(Fault::invalid(format!(
        "the keyspace has the chosen quorums r = {} and w = {}. With r = {r} and w = {w} of {width} owners, {problem}. \
         Nothing was changed; name both quorums, such as the majorities --r {} --w {}",
        before.r, before.w, majority.r, majority.w
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_n_keeps_chosen_quorums_or_is_refused() {
        for ((r, w), width, named, expected) in [
            ((2, 2), 5, [None, None], Some((3, 3))),
            ((2, 2), 1, [None, None], Some((1, 1))),
            ((2, 2), 5, [Some(1), None], Some((1, 3))),
            ((1, 1), 5, [None, None], Some((1, 1))),
            ((2, 1), 5, [None, None], Some((3, 1))),
            ((2, 3), 4, [None, None], Some((3, 3))),
            ((2, 3), 2, [None, None], None),
            ((2, 3), 2, [None, Some(2)], Some((2, 2))),
            ((1, 3), 5, [None, None], None),
            ((1, 3), 5, [None, Some(5)], Some((1, 5))),
            ((1, 3), 5, [Some(1), Some(3)], Some((1, 3))),
        ] {
            assert_eq!(resized(Copies { n: 3, r, w }, width, named).ok(), expected, "{r} {w} {width} {named:?}");
        }
    }
}
