//! Checks the optional function with which a data type takes puts.

use super::{Checker, DataType, Update, show_answer};
use crate::law::{Law, Life, Violation, ensure, failed, show};

impl<D: DataType> Checker<'_, D> {
    /// Checks that a put of the value of `source` gives that value, both to an absent key and in place of `target`.
    pub(super) fn check_replacement(&self, source: &[u8], target: &[u8], now: u64) -> Result<(), Violation> {
        let value_of = |state: &[u8]| self.data_type.query(Life::Fresh, state, b"").map_err(failed);
        let Ok(value) = value_of(source)? else { return Ok(()) };
        let Some(op) = self.data_type.replacement(&value) else { return Ok(()) };
        let refused =
            |reason| Violation { law: Law::Answer, reason: format!("a put of {} is refused: {reason}", show(&value)) };
        let op = op.map_err(failed)?.map_err(refused)?;
        for state in [None, Some(target)] {
            let update = Update { node: 1, incarnation: 2, counter: now, now, state, op: &op };
            let effect = self.data_type.update(Life::Fresh, &update).map_err(failed)?.map_err(refused)?;
            let got = value_of(&effect.state)?;
            let reason = || format!("after a put of {}, a get returns {}", show(&value), show_answer(&got));
            ensure(got.as_ref() == Ok(&value), Law::Answer, reason)?;
        }
        Ok(())
    }
}
