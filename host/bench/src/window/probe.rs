//! `--probe`: measures fdatasync latency during the load, to distinguish a slow disk from a slow node.

use crate::args::BenchArgs;
use crate::load::{histogram, record};
use anyhow::{Context as _, anyhow};
use hdrhistogram::Histogram;
use std::fs::File;
use std::io::{self, Write as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The pause between two probes. It is short enough to catch every relevant stall, and adds little disk load.
const PAUSE: Duration = Duration::from_millis(10);
const APPENDED: [u8; 512] = [1; 512];

/// A thread that appends to a file of its own and syncs it, until this is stopped or dropped.
#[derive(Debug)]
pub(super) struct FsyncProbe {
    running: Sender<()>,
    thread: JoinHandle<io::Result<Histogram<u64>>>,
}

impl FsyncProbe {
    pub(super) fn start(args: &BenchArgs) -> anyhow::Result<Self> {
        let file = tempfile::tempfile_in(args.scratch()?.path()).context("can't create the file of --probe")?;
        let (running, stopped) = channel();
        Ok(Self { running, thread: thread::spawn(move || probe(file, &stopped)) })
    }

    /// Stops the thread, and returns the latencies of all probes in microseconds.
    pub(super) fn stop(self) -> anyhow::Result<Histogram<u64>> {
        drop(self.running);
        self.thread.join().map_err(|_| anyhow!("the thread of --probe panicked"))?.context("--probe can't write")
    }
}

fn probe(mut file: File, stopped: &Receiver<()>) -> io::Result<Histogram<u64>> {
    let mut times = histogram();
    while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        let begun = Instant::now();
        file.write_all(&APPENDED)?;
        file.sync_data()?;
        record(&mut times, begun.elapsed());
    }
    Ok(times)
}
