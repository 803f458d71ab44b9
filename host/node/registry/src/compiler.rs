//! Runs the compilation and the check of uploaded plugins in the background.

use mks_os::priority;
use std::sync::Arc;
use tokio::sync::{Mutex, oneshot};

/// Runs one job at a time, at a low priority. Compiling a large component takes a core and hundreds of MiB.
#[derive(Debug, Default)]
pub(super) struct Compiler {
    turn: Arc<Mutex<()>>,
}

impl Compiler {
    /// Runs `job` after all earlier ones. Returns `None` if it panics, or if no thread can be started.
    pub(super) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let (done, result) = oneshot::channel();
        let work = move || {
            priority::lower();
            drop(done.send(job()));
            drop(turn);
        };
        // A thread of tokio's pool would keep the low priority, and a stopping node would wait for it.
        let started = std::thread::Builder::new().name("mks-compiler".into()).spawn(work);
        started.inspect_err(|error| tracing::warn!(%error, "can't start the thread that compiles plugins")).ok()?;
        result.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn a_job_keeps_its_turn_after_its_caller_has_left_and_frees_it_after_a_panic() {
        let compiler = Compiler::default();
        let (end, ended) = std::sync::mpsc::channel::<()>();
        assert_eq!(compiler.run(move || ended.recv().expect("this panic is intended")).now_or_never(), None);
        assert!(compiler.turn.try_lock().is_err());
        drop(end);
        assert_eq!(compiler.run(|| 7).await, Some(7));
    }
}
