//! The clock of a plugin's time limits. It stands still while the thread waits for a core.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// The CPU time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_cpu_time_excludes_sleep() {
        let before = thread_cpu_time();
        std::thread::sleep(Duration::from_millis(30));
        assert!(thread_cpu_time() - before < Duration::from_millis(20));
    }
}
