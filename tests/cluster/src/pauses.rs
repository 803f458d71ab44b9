//! Simulates a starved or frozen machine, with `SIGSTOP` and `SIGCONT`.

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

/// Pauses a process. Dropping the value lets the process run again.
#[derive(Debug)]
#[must_use = "the pauses end when this value is dropped"]
pub struct Pauses {
    /// The thread that sends the signals ends when this channel closes.
    _open: Sender<()>,
}

impl Pauses {
    /// Stops the process for `pause`, lets it run for `runs`, and repeats that.
    ///
    /// # Panics
    /// If there is no such process.
    pub fn repeated(pid: u32, runs: Duration, pause: Duration) -> Self {
        let pid = Pid::from_raw(pid.cast_signed()).expect("a process id is not zero");
        // Unlike its id, the descriptor of a process that has ended never refers to another one.
        let process = pidfd_open(pid, PidfdFlags::empty()).expect("the process exists");
        let send = move |signal| pidfd_send_signal(&process, signal).is_ok();
        assert!(send(Signal::STOP), "process {pid:?} can't be stopped");
        let (open, closed) = mpsc::channel();
        std::thread::spawn(move || {
            let lasts = |time| closed.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            while lasts(pause) && send(Signal::CONT) && lasts(runs) {
                send(Signal::STOP);
            }
            send(Signal::CONT);
        });
        Self { _open: open }
    }

    /// Stops the process until the value is dropped.
    pub fn endless(pid: u32) -> Self {
        Self::repeated(pid, Duration::ZERO, Duration::MAX)
    }
}
