//! Calls the optional export with which a data type drops the content that a delete has removed.

use super::{DataType, DataTypeError, Instance};
use bytes::Bytes;
use mks_logic::model::time::Hlc;
use mks_logic::port::TypeError;

impl DataType {
    /// Whether the data type can tell old content from new.
    #[must_use]
    pub fn trims(&self) -> bool {
        self.trimming.is_some()
    }

    /// Returns a stored state without its content from before `cutoff`. A type that does not trim keeps all of it.
    pub(crate) fn drop_before(&self, state: &Bytes, cutoff: Hlc) -> Result<Bytes, TypeError> {
        if !self.trims() {
            return Ok(state.clone());
        }
        let trimmed = self.call_fresh(state.len(), |instance| self.drop_before_in(instance, state, cutoff.0));
        trimmed.map(Bytes::from).map_err(|error| self.failed_on_stored(error))
    }

    pub(crate) fn drop_before_in(
        &self,
        instance: &mut Instance,
        state: &[u8],
        cutoff: u64,
    ) -> Result<Vec<u8>, DataTypeError> {
        let trimmed = self.call(instance, state.len(), |Instance { store, trimming, .. }| {
            let trimming = trimming.as_ref().ok_or_else(|| wasmtime::format_err!("it does not trim"))?;
            trimming.call_drop_before(store, state, cutoff)
        })?;
        self.check_output("a trimmed state", trimmed.len(), state.len()).map(|()| trimmed)
    }
}
