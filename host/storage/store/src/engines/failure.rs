//! Records the first error or panic of an engine's background threads.
//!
//! After a failed write or fsync the state of the engine's files is unknown, so the error is fatal for the store.

use mks_logic::port::StoreError;
use std::fmt::Display;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};

/// The first failure of any background thread. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackgroundFailure(Arc<OnceLock<String>>);

impl BackgroundFailure {
    /// Starts a thread whose error or panic stops the store.
    pub(crate) fn spawn<E: Display>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> Result<(), E> + Send + 'static,
    ) -> io::Result<JoinHandle<()>> {
        let failure = self.clone();
        thread::Builder::new().name(name.to_owned()).spawn(move || match catch_unwind(AssertUnwindSafe(work)) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => failure.set(format!("the thread `{name}` of the engine failed: {error}")),
            Err(_) => failure.set(format!("the thread `{name}` of the engine panicked")),
        })
    }

    pub(crate) fn set(&self, why: String) {
        self.0.get_or_init(|| why);
    }

    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.0.get().map_or(Ok(()), |why| Err(StoreError::Fatal(why.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_or_a_panic_of_a_thread_is_fatal() {
        let outcome = |work: fn() -> Result<(), &'static str>| {
            let failure = BackgroundFailure::default();
            failure.spawn("test", work).unwrap().join().unwrap();
            failure.check()
        };
        assert_eq!(outcome(|| Ok(())), Ok(()));
        assert!(matches!(outcome(|| Err("no fsync")), Err(StoreError::Fatal(why)) if why.ends_with("no fsync")));
        assert!(matches!(outcome(|| panic!("a bug")), Err(StoreError::Fatal(why)) if why.ends_with("panicked")));
    }
}
