//! Threads that take what others leave of the processors: clients would wait for them where cores are few.

use std::panic::resume_unwind;
use std::thread;

/// How much they step back. Beyond that, moves and compactions would starve on a busy machine.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

/// The calling thread, and those that it starts, take what others leave.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library does not have this call")]
pub(crate) fn step_back() {
    // SAFETY: it takes a number. Every thread has its own on Linux, and may always wish for less.
    let _ = unsafe { libc::nice(NICE) };
}

/// Elsewhere priorities are those of the whole process.
#[cfg(not(target_os = "linux"))]
pub(crate) const fn step_back() {}

/// Does `work`; threads that it starts take what others leave, long after it.
pub(crate) fn behind<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let work = || {
        step_back();
        work()
    };
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn nice() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("Linux has it");
        let fields = stat.rsplit(')').next().expect("a name in parentheses");
        fields.split_whitespace().nth(16).and_then(|nice| nice.parse().ok()).expect("a number")
    }

    #[test]
    fn what_is_started_behind_stays_behind_and_the_caller_where_it_was() {
        let before = nice();
        let started = behind(|| thread::spawn(nice));
        assert_eq!(started.join().expect("it does not panic"), (before + NICE).min(19));
        assert_eq!(nice(), before);
    }
}
