//! One acquisition of a lock. In a forked child it counts as ended, and sends no request.

use crate::arguments::seconds;
use crate::call::Call;
use crate::process::Local;
use crate::results::{Object, Request};
use mks_client::v1::Key;
use mks_client::{Client, Error, Lock, LockWatch, get_request};
use parking_lot::Mutex;
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::timeout;

/// An interrupted caller waits this long for its lock to be removed. The removal then continues in the background.
const ABANDON_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct State {
    client: Client,
    key: Key,
    /// The lock is stored here, and is no result of its call. So `abandon` finds it, whenever that call is cancelled.
    lock: Mutex<Option<Lock>>,
    watch: OnceLock<LockWatch>,
}

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Lease(Local<Arc<State>>);

impl Lease {
    pub(crate) fn new(client: &Client, key: Key) -> Self {
        let state = State { client: client.with_own_locks(), key, lock: Mutex::default(), watch: OnceLock::new() };
        Self(Local::new(Arc::new(state)))
    }

    /// A call that does `work`. In a forked child it returns the default at once.
    fn call<T, F>(&self, work: impl FnOnce(Arc<State>) -> F) -> Call
    where
        T: Default + Send + for<'py> IntoPyObject<'py> + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        fn convert<'py, T: IntoPyObject<'py>>(py: Python<'py>, result: T) -> Object<'py> {
            result.into_bound_py_any(py)
        }
        let work = self.0.get().cloned().map(work);
        let work = async { if let Some(work) = work { work.await } else { Ok(T::default()) } };
        Call::new(Request::change(), work, |py, result| convert(py, result))
    }
}

#[pymethods]
impl Lease {
    /// Ends with the fencing token, or with zero and the value of the lock that another client holds.
    fn acquire(&self, ttl: f64, wait: f64) -> Call {
        self.call(async move |state| {
            let Some(lock) = state.client.lock_within(state.key.clone(), seconds(ttl), seconds(wait)).await? else {
                let found = state.client.get(get_request(state.key.clone())).await.unwrap_or_default();
                return Ok((0, found.version.unwrap_or_default().value.to_vec()));
            };
            let fencing_token = lock.fencing_token();
            state.watch.get_or_init(|| lock.watch());
            *state.lock.lock() = Some(lock);
            Ok((fencing_token, Vec::new()))
        })
    }

    #[getter]
    fn remaining(&self) -> f64 {
        self.0.get().and_then(|state| state.watch.get()).map_or(0.0, |watch| watch.remaining().as_secs_f64())
    }

    /// Ends when the lock is lost or released, or after `limit`.
    fn wait_lost(&self, limit: f64) -> Call {
        self.call(async move |state| {
            if let Some(watch) = state.watch.get() {
                drop(timeout(seconds(limit), watch.expiring(Duration::ZERO)).await);
            }
            Ok(())
        })
    }

    fn release(&self) -> Call {
        self.call(async |state| {
            let lock = state.lock.lock().take();
            if let Some(lock) = lock { lock.release().await } else { Ok(()) }
        })
    }

    /// Releases what an interrupted call may have acquired, even if the returned call is interrupted too.
    fn abandon(&self) -> Call {
        if let Some(state) = self.0.get() {
            state.lock.lock().take();
        }
        self.call(async |state| {
            state.lock.lock().take();
            let _ = timeout(ABANDON_WAIT, state.client.wait_for_releases()).await;
            Ok(())
        })
    }
}
