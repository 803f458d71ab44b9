//! The tokio runtime of a process, and who drives it.
//!
//! A blocking call drives the runtime on its own thread, because a handover to another thread would double its cost. Of
//! several callers, tokio lets one drive. When calls pause, or an event loop has some running, the thread `mks-client`
//! drives. So locks are renewed even while other code holds the GIL.

use crate::process::PerProcess;
use pyo3::Python;
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

/// Blocking calls drive the runtime themselves while they begin within this time of each other.
const GAP_MAX: Duration = Duration::from_millis(5);

static DRIVER: PerProcess<Driver> = PerProcess::new();

#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) runtime: Runtime,
    created: Instant,
    /// When the latest blocking call began, in microseconds after `created`.
    last_call_us: AtomicU64,
    /// The number of [`Demand`]s.
    demands: AtomicUsize,
    thread: OnceLock<Thread>,
    thread_drives: AtomicBool,
    step_down: Notify,
}

/// Keeps the background thread driving until it is dropped.
#[derive(Debug)]
pub(crate) struct Demand(Arc<Driver>);

impl Drop for Demand {
    fn drop(&mut self) {
        self.0.demands.fetch_sub(1, SeqCst);
    }
}

impl Driver {
    pub(crate) fn of_process(py: Python<'_>) -> io::Result<Arc<Self>> {
        DRIVER.get_or_create(py, |_| {
            let driver = Arc::new(Self {
                runtime: Builder::new_current_thread().enable_io().enable_time().thread_name("mks-dns").build()?,
                created: Instant::now(),
                last_call_us: AtomicU64::new(0),
                demands: AtomicUsize::new(0),
                thread: OnceLock::new(),
                thread_drives: AtomicBool::new(false),
                step_down: Notify::new(),
            });
            let shared = Arc::clone(&driver);
            let thread = thread::Builder::new().name("mks-client".to_owned()).spawn(move || shared.drive())?;
            driver.thread.get_or_init(|| thread.thread().clone());
            Ok(driver)
        })
    }

    /// Notes that a blocking call begins.
    pub(crate) fn note_call(&self) {
        let now_us = self.now_us();
        let is_series = Self::is_soon(now_us, self.last_call_us.swap(now_us, SeqCst));
        if is_series && self.demands.load(SeqCst) == 0 && self.thread_drives.swap(false, SeqCst) {
            self.step_down.notify_one();
        }
    }

    /// For a call that no thread waits for.
    pub(crate) fn demand(self: &Arc<Self>) -> Demand {
        if self.demands.fetch_add(1, SeqCst) == 0 {
            self.thread.get().into_iter().for_each(Thread::unpark);
        }
        Demand(Arc::clone(self))
    }

    fn drive(&self) {
        loop {
            self.thread_drives.store(true, SeqCst);
            self.runtime.block_on(self.step_down.notified());
            while self.demands.load(SeqCst) == 0 && Self::is_soon(self.now_us(), self.last_call_us.load(SeqCst)) {
                thread::park_timeout(GAP_MAX);
                // A call that ends at once runs no other task, and a series of them would stop the renewal of locks.
                self.runtime.block_on(tokio::task::yield_now());
            }
        }
    }

    fn now_us(&self) -> u64 {
        self.created.elapsed().as_micros() as u64
    }

    fn is_soon(now_us: u64, before_us: u64) -> bool {
        Duration::from_micros(now_us.saturating_sub(before_us)) < GAP_MAX
    }
}
