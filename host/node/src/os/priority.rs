//! Lowers the CPU priority of background threads, so that they don't delay client requests on machines with few cores.

use std::panic::resume_unwind;
use std::thread;

/// The `nice` increment that lowers the priority of background threads. A larger increment would starve partition moves
/// and compactions on a busy machine.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

/// Lowers the priority of the calling thread, and of the threads that it spawns afterwards.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library does not have this call")]
pub(crate) fn lower() {
    // SAFETY: `nice` takes no pointers. On Linux it affects only this thread, and a thread may always lower its
    // priority.
    let _ = unsafe { libc::nice(NICE) };
}

/// Does nothing. Outside Linux, `nice` would lower the priority of the whole process, not just of the calling thread.
#[cfg(not(target_os = "linux"))]
pub(crate) const fn lower() {}

/// Runs `work` at low priority and waits for it. Threads that `work` spawns keep the low priority.
pub(crate) fn run_low<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let work = || {
        lower();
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
    fn spawned_threads_inherit_the_low_priority_and_the_caller_keeps_its_own() {
        let before = nice();
        let started = run_low(|| thread::spawn(nice));
        assert_eq!(started.join().expect("it does not panic"), (before + NICE).min(19));
        assert_eq!(nice(), before);
    }
}
