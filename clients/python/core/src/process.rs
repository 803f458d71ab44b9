//! Values that belong to one process.
//!
//! A forked child has copies of its parent's runtime and connections, but not the thread that serves them. It must
//! neither use nor drop them: their mutexes may be locked for ever, and their sockets are the parent's.

use parking_lot::Mutex;
use pyo3::Python;
use std::sync::Arc;

/// A value that only the process that has created it can reach, or drop.
#[derive(Debug)]
pub(crate) struct Local<T> {
    process: u32,
    value: Option<T>,
}

impl<T> Local<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: std::process::id(), value: Some(value) }
    }

    /// `None` in a forked child.
    pub(crate) fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.process == std::process::id())
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.get().is_none() {
            std::mem::forget(self.value.take());
        }
    }
}

/// A value that each process creates on its first use.
#[derive(Debug)]
pub(crate) struct PerProcess<T>(Mutex<Option<Local<Arc<T>>>>);

impl<T> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    pub(crate) fn get(&self, _: Python<'_>) -> Option<Arc<T>> {
        self.0.lock().as_ref()?.get().cloned()
    }

    /// `create` gets the value of the parent process, if that had one. It must not release the GIL.
    pub(crate) fn get_or_create<E>(
        &self,
        _: Python<'_>,
        create: impl FnOnce(Option<&T>) -> Result<Arc<T>, E>,
    ) -> Result<Arc<T>, E> {
        let mut slot = self.0.lock();
        if let Some(value) = slot.as_ref().and_then(Local::get) {
            return Ok(Arc::clone(value));
        }
        let value = create(slot.as_ref().and_then(|inherited| inherited.value.as_deref()))?;
        *slot = Some(Local::new(Arc::clone(&value)));
        Ok(value)
    }
}
