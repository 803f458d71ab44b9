//! An operation that has not started, and the blocking way to run it.

use crate::driver::Driver;
use crate::results::{Object, Request};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use mks_client::Error;
use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::time::Duration;
use tokio::time::timeout;

/// A waiting call lets Python run its signal handlers this often.
const SIGNAL_PERIOD: Duration = Duration::from_millis(50);

/// The end of an operation. It becomes a result or an exception once a thread has the GIL.
pub(crate) type Outcome = Box<dyn for<'py> FnOnce(Python<'py>) -> Object<'py> + Send>;

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Call(Mutex<Option<BoxFuture<'static, Outcome>>>);

impl Call {
    pub(crate) fn new<T: Send + 'static>(
        request: Request,
        operation: impl Future<Output = Result<T, Error>> + Send + 'static,
        convert: impl for<'py> FnOnce(Python<'py>, T) -> Object<'py> + Send + 'static,
    ) -> Self {
        let outcome = move |result: Result<T, Error>| -> Outcome {
            Box::new(move |py| convert(py, result.map_err(|error| request.raise(py, &error))?))
        };
        Self(Mutex::new(Some(operation.map(outcome).boxed())))
    }

    pub(crate) fn take(&self) -> PyResult<BoxFuture<'static, Outcome>> {
        self.0.lock().take().ok_or_else(|| PyRuntimeError::new_err("a call runs only once"))
    }
}

#[pymethods]
impl Call {
    /// Blocks this thread until the operation has ended, or a signal handler has raised an exception.
    fn wait<'py>(&self, py: Python<'py>) -> Object<'py> {
        let (driver, mut operation) = (Driver::of_process(py)?, self.take()?);
        driver.note_call();
        loop {
            let slice = py.detach(|| driver.runtime.block_on(async { timeout(SIGNAL_PERIOD, &mut operation).await }));
            let process = slice.is_err().then(std::process::id);
            let checked = if slice.is_err() { py.check_signals() } else { Ok(()) };
            if process.is_some_and(|process| process != std::process::id()) {
                std::mem::forget(operation);
                let message = "a signal handler has forked during this call, which continues only in the parent";
                return checked.and(Err(PyRuntimeError::new_err(message)));
            }
            if let Err(interruption) = checked {
                // An acquisition of a lock that is dropped spawns a task to undo its write.
                let _context = driver.runtime.enter();
                drop(operation);
                return Err(interruption);
            }
            if let Ok(outcome) = slice {
                return outcome(py);
            }
        }
    }
}
