//! Simulates a slow or hung disk by holding back the fsyncs of a process. Reads and buffered writes are not delayed.
//!
//! The kernel reports each fsync to the test, and runs it when the test allows. Unlike `LD_PRELOAD`, that also works
//! for programs that bypass libc, such as etcd. It needs no privileges. Calls on directories are only counted.

mod seccomp;

use parking_lot::Mutex;
use seccomp::{Event, Listener};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::process::{Child, Command};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// How often waiting fsyncs are checked. A delay can be longer by this time.
const POLL: Duration = Duration::from_millis(5);

/// The disk of one or more processes. Clones control the same disk.
#[derive(Clone, Debug)]
pub struct Disk {
    fsync_delay: Arc<Mutex<Duration>>,
    calls_by_thread: Arc<Mutex<BTreeMap<u32, u64>>>,
}

impl Disk {
    /// A healthy disk.
    ///
    /// # Errors
    /// If the kernel or the container does not allow seccomp notifications.
    pub fn new() -> Result<Self, String> {
        let disk = Self { fsync_delay: Arc::default(), calls_by_thread: Arc::default() };
        let probe = disk.spawn(&mut Command::new("true")).and_then(|mut child| child.wait());
        probe.map(|_| disk).map_err(|error| format!("seccomp can't hold back fsyncs here: {error}"))
    }

    /// Adds `delay` to each fsync, including those that wait already.
    pub fn delay_fsyncs(&self, delay: Duration) {
        *self.fsync_delay.lock() = delay;
    }

    /// Lets no fsync return.
    pub fn hang(&self) {
        self.delay_fsyncs(Duration::MAX);
    }

    /// Ends a delay or a hang.
    pub fn heal(&self) {
        self.delay_fsyncs(Duration::ZERO);
    }

    /// How often a thread has synced a file, listed a directory, or deleted a file.
    #[must_use]
    pub fn calls_of(&self, thread: u32) -> u64 {
        self.calls_by_thread.lock().get(&thread).copied().unwrap_or(0)
    }

    /// Starts a process on this disk.
    ///
    /// # Errors
    /// If the filter can't be installed, or the program can't be started.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        // A filter can't be removed. So a thread of its own installs it, passes it on to the child, and ends.
        let start = || io::Result::Ok((Listener::for_this_thread()?, command.spawn()?));
        let (listener, child) = thread::scope(|scope| scope.spawn(start).join().expect("`start` does not panic"))?;
        let disk = self.clone();
        thread::spawn(move || disk.serve(&listener));
        Ok(child)
    }

    fn serve(&self, listener: &Listener) {
        let mut waiting = VecDeque::new();
        loop {
            match listener.next((!waiting.is_empty()).then_some(POLL)) {
                Some(Event::Call(call)) => {
                    *self.calls_by_thread.lock().entry(call.thread).or_default() += 1;
                    if call.is_fsync { waiting.push_back((Instant::now(), call)) } else { listener.allow(call) }
                }
                Some(Event::Exited) => return,
                None => {}
            }
            let delay = *self.fsync_delay.lock();
            let due = waiting.partition_point(|(begun, _)| begun.elapsed() >= delay);
            waiting.drain(..due).for_each(|(_, call)| listener.allow(call));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_fsync_waits_for_its_delay_or_until_the_disk_heals() {
        const DELAY: Duration = Duration::from_millis(200);
        let disk = match Disk::new() {
            Ok(disk) => disk,
            Err(reason) => return crate::skipped("an_fsync_waits_for_its_delay_or_until_the_disk_heals", &reason),
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        disk.delay_fsyncs(DELAY);
        let begun = Instant::now();
        assert!(disk.spawn(Command::new("sync").arg(file.path())).unwrap().wait().unwrap().success());
        assert!(begun.elapsed() >= DELAY);

        disk.hang();
        let mut hung = disk.spawn(Command::new("sync").arg("--data").arg(file.path())).unwrap();
        thread::sleep(2 * DELAY);
        assert_eq!(hung.try_wait().unwrap(), None);
        disk.heal();
        assert!(hung.wait().unwrap().success());
    }
}
