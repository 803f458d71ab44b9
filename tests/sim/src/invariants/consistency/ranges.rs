//! Checks that each result page of a range read or scan has every key once, in order, and within the requested range
//! and limit. The next page must start after this page's last key.

use crate::invariants::{Invariant, Replied, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use bytes::Bytes;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Listed, Listing};

#[derive(Debug, Default)]
pub(crate) struct Ranges;

impl Invariant for Ranges {
    fn name(&self) -> &'static str {
        "ranges"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let operation = replied.pending.map(|pending| &pending.request.operation);
        let (Some(Operation::List(listing)), Ok(Answer::Listed { found, count, rest, .. })) =
            (operation, replied.reply)
        else {
            return Ok(());
        };
        sim.count_checks(1);
        check_page(listing, found, *count, rest.as_ref())
    }
}

/// Checks the keys of one page, and the boundary `rest` at which the next page begins.
pub(crate) fn check_page(listing: &Listing, found: &[Listed], count: u64, rest: Option<&Bytes>) -> Verdict {
    let span = &listing.span;
    let read = rest.map_or_else(|| span.clone(), |rest| span.split(rest).0);
    let mut keys: Vec<_> = found.iter().map(|found| found.key.engine_key(PARTITION_BITS)).collect();
    if span.reverse {
        keys.reverse();
    }
    if !keys.is_sorted_by(|one, other| one < other) {
        return Err(format!("keys are out of order, or shown twice: {found:?}"));
    }
    if let Some(key) = keys.iter().find(|key| !read.contains(key)) {
        return Err(format!("{key:?} is not in {read:?}"));
    }
    if found.len() > listing.limit as usize || count != found.len() as u64 {
        return Err(format!("{} keys for a limit of {}, and a count of {count}", found.len(), listing.limit));
    }
    if read.is_empty() && !span.is_empty() {
        return Err(format!("the next page begins where this one did: {rest:?}"));
    }
    Ok(())
}
