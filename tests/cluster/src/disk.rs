//! Simulates a slow or hung disk by holding back the fsyncs of a process. Reads and buffered writes are not delayed.
//! A worn disk also fails the reads of a sector.
//!
//! The kernel reports each fsync to the test, and runs it when the test allows. Unlike `LD_PRELOAD`, that also works
//! for programs that bypass libc, such as etcd. It needs no privileges. Calls on directories are only counted.

mod seccomp;

use parking_lot::Mutex;
use seccomp::{Call, Event, Listener, Read};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// How often waiting fsyncs are checked. A delay can be longer by this time.
const POLL: Duration = Duration::from_millis(5);

/// The disk of one or more processes. Clones control the same disk.
#[derive(Clone, Debug)]
pub struct Disk {
    fsync_delay: Arc<Mutex<Duration>>,
    calls_by_thread: Arc<Mutex<BTreeMap<u32, u64>>>,
    /// `None` unless the disk is [worn](Self::worn).
    bad_sector: Option<Arc<Mutex<Option<BadSector>>>>,
}

const SECTOR_BYTES: u64 = 4 << 10;

#[derive(Debug)]
struct BadSector {
    /// While it is open, no other file gets its inode.
    file: File,
    start: u64,
    /// The time of the file's last change, if the sector is all that it has. Writing the file anew heals that.
    modified: Option<SystemTime>,
}

impl BadSector {
    /// Whether `read` of `thread` touches the sector. `None` if the descriptor is gone.
    fn is_hit(&self, thread: u32, Read { descriptor, bytes, offset }: Read) -> Option<bool> {
        let (own, read) = (self.file.metadata().ok()?, fs::metadata(format!("/proc/{thread}/fd/{descriptor}")).ok()?);
        if (own.dev(), own.ino()) != (read.dev(), read.ino())
            || self.modified.is_some_and(|at| own.modified().ok() != Some(at))
        {
            return Some(false);
        }
        let position = || {
            let about = fs::read_to_string(format!("/proc/{thread}/fdinfo/{descriptor}")).ok()?;
            about.split_whitespace().nth(1)?.parse().ok()
        };
        let start = offset.or_else(position)?;
        Some(start < own.len().min(self.start + SECTOR_BYTES) && start + bytes > self.start)
    }
}

impl Disk {
    /// A healthy disk.
    ///
    /// # Errors
    /// If the kernel or the container does not allow seccomp notifications.
    pub fn new() -> Result<Self, String> {
        let disk = Self { fsync_delay: Arc::default(), calls_by_thread: Arc::default(), bad_sector: None };
        let probe = disk.spawn(&mut Command::new("true")).and_then(|mut child| child.wait());
        probe.map(|_| disk).map_err(|error| format!("seccomp can't hold back fsyncs here: {error}"))
    }

    /// A disk on which a sector can become unreadable. All reads on it are slow.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn worn() -> Result<Self, String> {
        Ok(Self { bad_sector: Some(Arc::default()), ..Self::new()? })
    }

    /// Fails each read of the sector at `offset` of a file, in place of any earlier sector.
    ///
    /// # Panics
    /// If the disk is not [worn](Self::worn), or the file is missing.
    pub fn make_unreadable(&self, path: &Path, offset: u64) {
        let (file, start) = (File::open(path).expect("the file exists"), offset - offset % SECTOR_BYTES);
        let is_small = |about: &fs::Metadata| about.len() <= SECTOR_BYTES;
        let modified = file.metadata().ok().filter(is_small).and_then(|about| about.modified().ok());
        *self.bad_sector.as_ref().expect("the disk is worn").lock() = Some(BadSector { file, start, modified });
    }

    /// Makes all sectors readable again, as a drive does that remaps one.
    pub fn remap(&self) {
        self.bad_sector.iter().for_each(|sector| *sector.lock() = None);
    }

    fn is_unreadable(&self, thread: u32, read: Read) -> bool {
        let is_hit = |sector: &BadSector| sector.is_hit(thread, read) == Some(true);
        self.bad_sector.as_ref().is_some_and(|sector| sector.lock().as_ref().is_some_and(is_hit))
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
        let start = || io::Result::Ok((Listener::for_this_thread(self.bad_sector.is_some())?, command.spawn()?));
        let (listener, child) = thread::scope(|scope| scope.spawn(start).join().expect("`start` does not panic"))?;
        let disk = self.clone();
        thread::spawn(move || disk.serve(&listener));
        Ok(child)
    }

    fn serve(&self, listener: &Listener) {
        let mut waiting = VecDeque::new();
        loop {
            match listener.next((!waiting.is_empty()).then_some(POLL)) {
                Some(Event::Call(call @ Call { read: Some(read), thread, .. })) => {
                    match self.is_unreadable(thread, read) {
                        true => listener.fail(call),
                        false => listener.allow(call),
                    }
                }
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
