//! An update between two of its requests, while Python calls the user's function.

use crate::arguments::data;
use crate::call::Call;
use crate::process::Local;
use crate::results::{Object, Request, record, written};
use bytes::Bytes;
use mks_client::v1::{Key, WriteOptions};
use parking_lot::Mutex;
use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Update {
    /// The record to change.
    #[pyo3(get)]
    current: Py<PyAny>,
    key: Key,
    options: WriteOptions,
    update: Local<Mutex<Option<mks_client::Update>>>,
}

impl Update {
    pub(crate) fn create(py: Python<'_>, key: Key, options: WriteOptions, update: mks_client::Update) -> Object<'_> {
        let current = record(py, &key, update.current())?.unbind();
        Self { current, key, options, update: Local::new(Mutex::new(Some(update))) }.into_bound_py_any(py)
    }

    fn take(&self) -> Option<mks_client::Update> {
        self.update.get()?.lock().take()
    }
}

#[pymethods]
impl Update {
    /// Ends with the `Written`, or with the next step if another client was faster.
    fn write(&self, value: &Bound<'_, PyAny>, ttl_ms: Option<u64>, keeps_ttl: bool) -> PyResult<Call> {
        let value = data(value, "the result of `change`")?;
        let mut update =
            self.take().ok_or_else(|| PyRuntimeError::new_err("the update belongs to the parent process"))?;
        let (key, options) = (self.key.clone(), self.options.clone());
        let with_ttl = WriteOptions { ttl_ms, ..options.clone() };
        let write = async move { Ok((update.write(value, with_ttl, keeps_ttl).await?, update)) };
        Ok(Call::new(Request::write(key.clone(), Bytes::new()), write, move |py, (response, update)| match response {
            Some(response) => written(py, &response),
            None => Self::create(py, key, options, update),
        }))
    }

    /// Lets the next update of the key have its turn.
    fn close(&self) {
        self.take();
    }
}
