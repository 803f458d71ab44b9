//! Receives the signals that would end this process.
//!
//! The first process of a container needs handlers for them, because the kernel drops its signals that have none.

use libc::{c_int, pid_t};
use rustix::io::Errno;
use rustix::process::{Pid, kill_process, kill_process_group};
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals by which a user, a terminal or a supervisor stops a program.
pub(crate) const STOP_SIGNALS: [c_int; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];

/// All signals that end a process by default, except SIGKILL, SIGPIPE, and those that report a crash.
pub(crate) fn fatal_signals() -> impl Iterator<Item = c_int> {
    let timers = [libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF];
    #[cfg(target_os = "linux")]
    let others = [libc::SIGIO, libc::SIGPWR, libc::SIGSTKFLT].into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    #[cfg(not(target_os = "linux"))]
    let others = std::iter::empty();
    let limits = [libc::SIGXCPU, libc::SIGXFSZ];
    STOP_SIGNALS.into_iter().chain([libc::SIGUSR1, libc::SIGUSR2]).chain(timers).chain(limits).chain(others)
}

/// Sends a signal to a process, or to a process group if `target` is negative.
pub(crate) fn send(target: pid_t, signal: c_int) -> Result<(), Errno> {
    let id = Pid::from_raw(target.abs()).ok_or(Errno::SRCH)?;
    match rustix::process::Signal::from_named_raw(signal) {
        Some(signal) if target < 0 => kill_process_group(id, signal),
        Some(signal) => kill_process(id, signal),
        None => send_real_time(target, signal),
    }
}

#[expect(unsafe_code, reason = "rustix leaves real-time signals to libc")]
fn send_real_time(target: pid_t, signal: c_int) -> Result<(), Errno> {
    // SAFETY: the call takes no pointers.
    match unsafe { libc::kill(target, signal) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::INVAL)),
    }
}

/// Makes this process ignore a signal, or restores the signal's default action.
#[expect(unsafe_code, reason = "rustix leaves the actions of signals to libc")]
pub(crate) fn set_ignored(signal: c_int, is_ignored: bool) {
    // SAFETY: no handler is installed.
    unsafe { libc::signal(signal, if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL }) };
}

#[expect(unsafe_code, reason = "rustix leaves the actions of signals to libc")]
fn is_ignored(signal: c_int) -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Handlers for several signals. They stay installed until the process exits.
#[derive(Debug)]
pub(crate) struct Signals(Vec<(c_int, Signal)>);

impl Signals {
    /// Installs the handlers. A signal that is ignored, as under `nohup`, stays ignored, and children inherit that.
    pub(crate) fn listen(signals: impl IntoIterator<Item = c_int>) -> io::Result<Self> {
        let mut handlers = Vec::new();
        // While SIGCHLD is ignored, the kernel discards the exit status of children.
        for number in signals.into_iter().filter(|number| *number == libc::SIGCHLD || !is_ignored(*number)) {
            match signal(SignalKind::from_raw(number)) {
                Ok(handler) => handlers.push((number, handler)),
                // Emulators reserve some real-time signals.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self(handlers))
    }

    /// Waits for a signal. A cancelled wait loses none.
    pub(crate) async fn next(&mut self) -> c_int {
        std::future::poll_fn(|context| {
            let mut handlers = self.0.iter_mut();
            let arrived =
                handlers.find_map(|(number, handler)| handler.poll_recv(context).is_ready().then_some(*number));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Ends this process by a signal that it had handled. A shell or systemd can tell that from an exit code. The first
/// process of a container can't end that way, and exits with 128 plus the signal.
pub(crate) fn exit_by(signal: c_int) -> ! {
    set_ignored(signal, false);
    let _ = send(std::process::id().cast_signed(), signal);
    std::process::exit(128 + signal)
}

/// Lets the [`STOP_SIGNALS`] end this process even if it is the first one of a container.
pub(crate) fn allow_stop_as_first_process() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    // The main thread may be blocked by a reader of its output, so the handlers get a thread of their own.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { Signals::listen(STOP_SIGNALS) })?;
    std::thread::Builder::new().spawn(move || exit_by(runtime.block_on(signals.next()))).map(drop)
}
