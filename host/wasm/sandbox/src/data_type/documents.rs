//! Calls the optional export with which a data type turns a put into an operation.

use super::{DOCUMENTS, DataType, DataTypeError, Instance};
use crate::loader::sections;
use bytes::Bytes;
use mks_logic::port::TypeError;

/// Whether the component of a data type takes puts and gets. This needs no compilation.
#[must_use]
pub fn exports_documents(component: &[u8]) -> bool {
    sections::exports(component).is_ok_and(|exports| exports.iter().any(|export| DOCUMENTS.is_of_same_name(export)))
}

impl DataType {
    /// Whether the data type takes puts and gets.
    #[must_use]
    pub fn has_documents(&self) -> bool {
        self.documents.is_some()
    }

    /// Returns the operation that replaces the whole value by `value`.
    pub(crate) fn replacement(&self, value: &[u8]) -> Result<Bytes, TypeError> {
        if !self.has_documents() {
            return Err(TypeError::lacks_documents());
        }
        Ok(self.call_fresh(value.len(), |instance| self.replacement_in(instance, value))?.into())
    }

    pub(crate) fn replacement_in(&self, instance: &mut Instance, value: &[u8]) -> Result<Vec<u8>, DataTypeError> {
        let operation = self.call(instance, value.len(), |Instance { store, documents, .. }| {
            let documents = documents.as_ref().ok_or_else(|| wasmtime::format_err!("it takes no puts"))?;
            documents.call_replacement(store, value)
        })?;
        self.check_output("an operation", operation.len(), value.len()).map(|()| operation)
    }
}
