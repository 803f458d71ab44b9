//! Runs the calls of one event loop in the background, and collects their outcomes.
//!
//! Calls start together, and end together, so that many share each wake-up of the other thread.

use crate::call::{Call, Outcome};
use crate::driver::Driver;
use crate::process::Local;
use futures_util::FutureExt as _;
use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use parking_lot::{Condvar, Mutex};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
#[cfg(unix)]
use std::{io::Read as _, io::Write as _, os::fd::AsRawFd as _, os::unix::net::UnixStream};

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Inbox(Local<Owned>);

/// The side of the event loop.
struct Owned {
    driver: Arc<Driver>,
    calls: Mutex<Calls>,
    ended: Arc<Ended>,
}

#[derive(Default)]
struct Calls {
    last_number: u64,
    staged: Vec<(u64, Abortable<BoxFuture<'static, Outcome>>)>,
    running: HashMap<u64, AbortHandle>,
}

/// The outcomes that the event loop has not taken yet.
struct Ended {
    outcomes: Mutex<Vec<(u64, Outcome)>>,
    filled: Condvar,
    /// The event loop reads the first socket, which gets a byte when there are outcomes.
    #[cfg(unix)]
    bell: (UnixStream, UnixStream),
}

impl Ended {
    fn push(self: Arc<Self>, number: u64, outcome: Outcome) {
        let mut outcomes = self.outcomes.lock();
        outcomes.push((number, outcome));
        let is_first = outcomes.len() == 1;
        drop(outcomes);
        if is_first {
            // This task runs after all calls that the same message of a node has ended.
            tokio::spawn(async move {
                self.filled.notify_one();
                #[cfg(unix)]
                drop((&self.bell.1).write(&[0]));
            });
        }
    }
}

impl Inbox {
    fn owned(&self) -> PyResult<&Owned> {
        self.0.get().ok_or_else(|| PyRuntimeError::new_err("this event loop belongs to the parent process"))
    }
}

#[pymethods]
impl Inbox {
    #[new]
    fn new(py: Python<'_>) -> PyResult<Self> {
        let ended = Ended {
            outcomes: Mutex::default(),
            filled: Condvar::new(),
            #[cfg(unix)]
            bell: UnixStream::pair()?,
        };
        #[cfg(unix)]
        ended.bell.0.set_nonblocking(true).and(ended.bell.1.set_nonblocking(true))?;
        Ok(Self(Local::new(Owned { driver: Driver::of_process(py)?, calls: Mutex::default(), ended: Arc::new(ended) })))
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.0.get().is_none()
    }

    #[cfg(unix)]
    fn fileno(&self) -> PyResult<i32> {
        Ok(self.owned()?.ended.bell.0.as_raw_fd())
    }

    /// Waits until there are outcomes, for an event loop that can't watch a socket. Returns false after a second.
    fn wait(&self, py: Python<'_>) -> PyResult<bool> {
        let ended = &self.owned()?.ended;
        Ok(py.detach(|| {
            let mut outcomes = ended.outcomes.lock();
            !ended
                .filled
                .wait_while_for(&mut outcomes, |outcomes| outcomes.is_empty(), Duration::from_secs(1))
                .timed_out()
        }))
    }

    /// Returns the number of the call, and whether it is the first one since the last flush.
    fn stage(&self, call: &Call) -> PyResult<(u64, bool)> {
        let (operation, handle) = abortable(call.take()?);
        let mut calls = self.owned()?.calls.lock();
        calls.last_number += 1;
        let number = calls.last_number;
        calls.running.insert(number, handle);
        calls.staged.push((number, operation));
        Ok((number, calls.staged.len() == 1))
    }

    /// Starts the staged calls.
    fn flush(&self) {
        let Some(Owned { driver, calls, ended }) = self.0.get() else { return };
        let (staged, ended) = (std::mem::take(&mut calls.lock().staged), Arc::clone(ended));
        let demand = Arc::new(driver.demand());
        driver.runtime.spawn(async move {
            for (number, operation) in staged {
                let (ended, demand) = (Arc::clone(&ended), Arc::clone(&demand));
                tokio::spawn(async move {
                    match AssertUnwindSafe(operation).catch_unwind().await {
                        Ok(Ok(outcome)) => ended.push(number, outcome),
                        Ok(Err(_aborted)) => {}
                        Err(_panic) => ended.push(number, Box::new(|_| Err(bug()))),
                    }
                    drop(demand);
                });
            }
        });
    }

    fn cancel(&self, number: u64) {
        if let Some(handle) = self.0.get().and_then(|owned| owned.calls.lock().running.remove(&number)) {
            handle.abort();
        }
    }

    /// Takes the calls that have ended: the number of each, whether it has succeeded, and its result or its exception.
    fn drain<'py>(&self, py: Python<'py>) -> PyResult<Vec<(u64, bool, Bound<'py, PyAny>)>> {
        let Owned { calls, ended, .. } = self.owned()?;
        #[cfg(unix)]
        drop((&ended.bell.0).read(&mut [0; 64]));
        let mut outcomes = std::mem::take(&mut *ended.outcomes.lock());
        outcomes.retain(|(number, _)| calls.lock().running.remove(number).is_some());
        let convert = |(number, outcome): (u64, Outcome)| match outcome(py) {
            Ok(result) => (number, true, result),
            Err(error) => (number, false, error.into_value(py).into_bound(py).into_any()),
        };
        Ok(outcomes.into_iter().map(convert).collect())
    }
}

fn bug() -> PyErr {
    PyRuntimeError::new_err("the call has panicked, which is a bug in mks_client; see the standard error output")
}
