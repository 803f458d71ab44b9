//! Checks the optional functions with which a data type keeps deletes, expiry and imports in its states.

use super::{Checker, DataType, Update, show_answer};
use crate::edit::Edit;
use crate::law::{Law, Life, Violation, ensure, failed, show};

/// The answer to the empty query, or its refusal.
type Value = Result<Vec<u8>, String>;

impl<D: DataType> Checker<'_, D> {
    fn edited(&self, state: &[u8], edit: Edit) -> Result<Vec<u8>, Violation> {
        let refused =
            |reason| Violation { law: Law::Validity, reason: format!("{edit:?} refuses {}: {reason}", show(state)) };
        let edited = self.data_type.edit(state, edit).map_err(failed)?.map_err(refused)?;
        self.check_valid("a result of `removals`", &edited).map(|()| edited)
    }

    fn value(&self, state: &[u8]) -> Result<Value, Violation> {
        self.data_type.query(Life::Fresh, state, b"").map_err(failed)
    }

    fn ensure_value(&self, what: &str, state: &[u8], expected: &Value) -> Result<(), Violation> {
        let value = self.value(state)?;
        let reason = || format!("{what} has the value {}, not {}", show_answer(&value), show_answer(expected));
        ensure(value == *expected, Law::Removal, reason)
    }

    /// Applies `op` under an actor that no history has. Returns `None` if it is refused.
    fn continued(&self, state: Option<&[u8]>, op: &[u8], now: u64) -> Result<Option<Vec<u8>>, Violation> {
        let update = Update { node: 1, incarnation: 2, counter: now, now, state, op };
        Ok(self.data_type.update(Life::Fresh, &update).map_err(failed)?.ok().map(|effect| effect.state))
    }

    /// Checks the four functions on `state`. `other` is any other state, `op` any operation, and `now` a time after all
    /// updates.
    pub(super) fn check_removals(&self, [state, other]: [&[u8]; 2], op: &[u8], now: u64) -> Result<(), Violation> {
        if !self.data_type.keeps_removals() {
            return Ok(());
        }
        let value = self.value(state)?;
        let empty = self.value(&self.edited(other, Edit::Expire(now))?)?;
        self.check_expiry(state, [&value, &empty], op, now)?;
        let deleted = if self.data_type.trims() {
            self.trimmed(state, now)?
        } else {
            self.check_clearing(state, [&value, &empty], op, now)?
        };
        let restate = |node, now| self.edited(state, Edit::Restate { node, incarnation: 3, counter: now, now });
        let restated = restate(1, now)?;
        self.ensure_value("a restated state", &restated, &value)?;
        self.ensure_value("an import after a delete", &self.join(&restated, &deleted)?, &value)?;
        self.ensure_value("the merge of two imports", &self.join(&restated, &restate(2, now + 1)?)?, &value)?;
        if self.data_type.trims() {
            self.ensure_value("an import that is trimmed at its own time", &self.trimmed(&restated, now)?, &value)?;
        }
        self.ensure_value("a state that has forgotten its removals", &self.edited(state, Edit::Forget(now))?, &value)
    }

    fn check_expiry(&self, state: &[u8], [value, empty]: [&Value; 2], op: &[u8], now: u64) -> Result<(), Violation> {
        let expired = self.edited(state, Edit::Expire(now))?;
        self.ensure_value("an expired state", &expired, empty)?;
        self.ensure_value("the merge of an expired state and its renewal", &self.join(&expired, state)?, value)?;
        let Some(next) = self.continued(Some(&expired), op, now + 1)? else { return Ok(()) };
        let Some(unexpired) = self.continued(Some(state), op, now + 1)? else { return Ok(()) };
        let expected = self.value(&unexpired)?;
        let is_removal = matches!((&expected, value), (Ok(after), Ok(before)) if after.len() < before.len());
        if !is_removal {
            return Ok(());
        }
        let next = self.edited(&next, Edit::Forget(now - 1))?;
        let what = format!("after {} on an expired state, the merge with its renewal", show(op));
        self.ensure_value(&what, &self.join(&next, state)?, &expected)
    }

    /// Returns the cleared state.
    fn check_clearing(
        &self,
        state: &[u8],
        [value, empty]: [&Value; 2],
        op: &[u8],
        now: u64,
    ) -> Result<Vec<u8>, Violation> {
        let cleared = self.edited(state, Edit::Clear(now))?;
        let remembered = self.edited(&cleared, Edit::Forget(now - 1))?;
        self.ensure_value("the merge of a state and its delete", &self.join(&remembered, state)?, empty)?;
        let late = self.edited(&self.edited(state, Edit::Expire(now))?, Edit::Clear(now + 1))?;
        self.ensure_value("the merge of a state and its delete after an expiry", &self.join(&late, state)?, empty)?;
        let Some((later, alone)) = self.continued(Some(state), op, now + 1)?.zip(self.continued(None, op, now + 1)?)
        else {
            return Ok(cleared);
        };
        let has_effect = self.value(&later)? != *value && self.value(&alone)? != *empty;
        let survives = self.value(&self.join(&cleared, &later)?)? != *empty;
        ensure(!has_effect || survives, Law::Removal, || format!("a delete removes the later operation {}", show(op)))?;
        Ok(cleared)
    }
}
