//! Checks the optional function with which a data type drops the content that a delete has removed.

use super::{Checker, DataType, show_answer};
use crate::history::CLOCK_START;
use crate::law::{Law, Life, Violation, ensure, failed, show};

/// A time after all updates of a history.
const END: u64 = u64::MAX / 2;

impl<D: DataType> Checker<'_, D> {
    pub(super) fn trimmed(&self, state: &[u8], cutoff: u64) -> Result<Vec<u8>, Violation> {
        let refused =
            |reason| Violation { law: Law::Validity, reason: format!("drop-before refuses {}: {reason}", show(state)) };
        let trimmed = self.data_type.drop_before(Life::Fresh, state, cutoff).map_err(failed)?.map_err(refused)?;
        self.check_valid("a trimmed state", &trimmed).map(|()| trimmed)
    }

    /// Checks that it makes no difference whether a node trims two states before or after it has `joined` them.
    pub(super) fn check_trimming_commutes(
        &self,
        [a, b]: [&[u8]; 2],
        joined: &[u8],
        cutoff: u64,
    ) -> Result<(), Violation> {
        if !self.data_type.trims() {
            return Ok(());
        }
        let before = self.merge("trimmed states", &[&self.trimmed(a, cutoff)?, &self.trimmed(b, cutoff)?])?;
        let after = self.trimmed(joined, cutoff)?;
        self.ensure_same([&before, &after], Law::Grouping, || {
            let (before, after) = (show(&before), show(&after));
            format!("drop-before({cutoff}) gives {before} if it runs before the merge, and {after} if it runs after it")
        })
    }

    /// Checks that a cutoff before all updates removes nothing from `state`, and that one after them leaves the same
    /// value of `state` as of `other`.
    pub(super) fn check_trimming_of_all(&self, state: &[u8], other: &[u8]) -> Result<(), Violation> {
        if !self.data_type.trims() {
            return Ok(());
        }
        let kept = self.trimmed(state, CLOCK_START)?;
        let reason = || format!("drop-before makes {} of {}, although no update was earlier", show(&kept), show(state));
        self.ensure_same([state, &kept], Law::Answer, reason)?;
        let rest = |state| self.data_type.query(Life::Fresh, &self.trimmed(state, END)?, b"").map_err(failed);
        let (one, other) = (rest(state)?, rest(other)?);
        ensure(one == other, Law::Answer, || {
            let (one, other) = (show_answer(&one), show_answer(&other));
            format!("drop-before leaves {one} of one state and {other} of another, although all updates were earlier")
        })
    }
}
