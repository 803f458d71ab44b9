//! Calls the optional export with which a data type keeps deletes, expiry and imports in its states.

use super::{DataType, DataTypeError, Instance};
use crate::runtime::bindings::removable::removals::Context;
use bytes::Bytes;
use mks_logic::port::{Edit, TypeError};

impl DataType {
    /// Whether the data type exports `removals`.
    #[must_use]
    pub fn keeps_removals(&self) -> bool {
        self.removals.is_some()
    }

    pub(crate) fn edit(&self, state: &[u8], edit: Edit) -> Result<Bytes, TypeError> {
        let edit = match edit {
            Edit::Clear(now) => mks_laws::Edit::Clear(now.0),
            Edit::Expire(now) => mks_laws::Edit::Expire(now.0),
            Edit::Restate(dot, now) => {
                let (node, incarnation) = (dot.node.0, dot.incarnation.0);
                mks_laws::Edit::Restate { node, incarnation, counter: dot.counter, now: now.0 }
            }
            Edit::Forget(stable) => mks_laws::Edit::Forget(stable.0),
        };
        Ok(self.call_fresh(state.len(), |instance| self.edit_in(instance, state, edit))?.into())
    }

    pub(crate) fn edit_in(
        &self,
        instance: &mut Instance,
        state: &[u8],
        edit: mks_laws::Edit,
    ) -> Result<Vec<u8>, DataTypeError> {
        let edited = self.call(instance, state.len(), |Instance { store, removals, .. }| {
            let removals = removals.as_ref().ok_or_else(|| wasmtime::format_err!("it keeps no removals"))?;
            match edit {
                mks_laws::Edit::Clear(now) => removals.call_clear(store, state, now),
                mks_laws::Edit::Expire(now) => removals.call_expire(store, state, now),
                mks_laws::Edit::Restate { node, incarnation, counter, now } => {
                    removals.call_restate(store, state, Context { node, incarnation, counter, now })
                }
                mks_laws::Edit::Forget(stable) => removals.call_forget(store, state, stable),
            }
        })?;
        self.check_output("a result of `removals`", edited.len(), state.len()).map(|()| edited)
    }
}
