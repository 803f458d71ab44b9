//! Tells the kernel how to schedule the node's threads, which matters on machines with few cores.

use std::panic::resume_unwind;
use std::thread;

/// The `nice` increment that lowers the priority of background threads. A larger increment would starve partition moves
/// and compactions on a busy machine.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

/// Lowers the priority of the calling thread, and of the threads that it spawns afterwards.
#[cfg(target_os = "linux")]
pub fn lower() {
    // On Linux this affects only the calling thread, and a thread may always lower its priority.
    let _ = rustix::process::nice(NICE);
}

/// Does nothing. Outside Linux, `nice` would lower the priority of the whole process, not just of the calling thread.
#[cfg(not(target_os = "linux"))]
pub const fn lower() {}

/// Keeps the calling thread, and the threads that it spawns afterwards, from preempting others when they wake up. They
/// keep their share of the CPU, and find more work when they run. A policy that the operator has chosen stays.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library does not have these calls")]
pub fn run_in_batches() {
    // SAFETY: all zeros are a valid `sched_param`, and it outlives the call. The process id 0 means this thread.
    unsafe {
        if libc::sched_getscheduler(0) == libc::SCHED_OTHER {
            libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
        }
    }
}

/// Does nothing, because only Linux has this policy.
#[cfg(not(target_os = "linux"))]
pub const fn run_in_batches() {}

/// Runs `work` at low priority and waits for it. Threads that `work` spawns keep the low priority.
pub fn run_low<T: Send>(work: impl FnOnce() -> T + Send) -> T {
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
        stat_field(16)
    }

    /// A field of this thread's `stat`, counted from the one after its name.
    fn stat_field(index: usize) -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("Linux has it");
        let fields = stat.rsplit(')').next().expect("a name in parentheses");
        fields.split_whitespace().nth(index).and_then(|field| field.parse().ok()).expect("a number")
    }

    #[test]
    fn spawned_threads_inherit_the_low_priority_and_the_caller_keeps_its_own() {
        let before = nice();
        let started = run_low(|| thread::spawn(nice));
        assert_eq!(started.join().expect("it does not panic"), (before + NICE).min(19));
        assert_eq!(nice(), before);
    }

    #[test]
    fn spawned_threads_inherit_the_batch_policy() {
        let policy = || stat_field(38);
        let expected = if policy() == libc::SCHED_OTHER { libc::SCHED_BATCH } else { policy() };
        let started = thread::spawn(move || {
            run_in_batches();
            thread::spawn(policy).join()
        });
        assert_eq!(started.join().expect("it does not panic").ok(), Some(expected));
    }
}
