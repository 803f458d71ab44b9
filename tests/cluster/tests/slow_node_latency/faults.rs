//! The faults of the measurement, and the server that gets them.

use mks_tests_cluster::{Cluster, Disk, Link, Pauses, SlowLinks};
use std::fmt;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Healthy,
    Far,
    Loss,
    SlowDisk,
    HungDisk,
    Starved,
    Stopped,
}

impl Fault {
    pub(super) const NAMED: [(&str, Self); 6] = [
        ("far", Self::Far),
        ("loss", Self::Loss),
        ("slow-disk", Self::SlowDisk),
        ("hung-disk", Self::HungDisk),
        ("starved", Self::Starved),
        ("stopped", Self::Stopped),
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Healthy => "healthy",
            Self::Far => "200 ms away",
            Self::Loss => "5 % loss",
            Self::SlowDisk => "fsync 500 ms",
            Self::HungDisk => "hung fsync",
            Self::Starved => "runs 10 %",
            Self::Stopped => "`SIGSTOP`",
        })
    }
}

/// The server that gets the fault.
pub(super) struct Victim {
    host: u8,
    pid: u32,
    disk: Disk,
    links: SlowLinks,
}

impl Victim {
    pub(super) fn new(cluster: &Cluster, id: u64, pid: u32, disk: Disk) -> Self {
        Self { host: id.try_into().unwrap(), pid, disk, links: SlowLinks::new(cluster.hosts()).unwrap() }
    }

    /// Begins the fault. The caller keeps the result while the fault lasts.
    pub(super) fn inject(&self, fault: Fault) -> Option<Pauses> {
        let ms = Duration::from_millis;
        match fault {
            Fault::Healthy => {}
            Fault::Far => self.links.set_all_of(self.host, Link::far(ms(200))),
            Fault::Loss => self.links.set_all_of(self.host, Link { loss_percent: 5, ..Link::default() }),
            Fault::SlowDisk => self.disk.delay_fsyncs(ms(500)),
            Fault::HungDisk => self.disk.hang(),
            Fault::Starved => return Some(Pauses::repeated(self.pid, ms(20), ms(180))),
            Fault::Stopped => return Some(Pauses::endless(self.pid)),
        }
        None
    }
}
