//! A bounded queue of log lines, and the thread that writes them to stderr.
//!
//! The reader of stderr may have exited, be paused, or have a full disk. So a thread that logs only appends to the
//! queue. When the queue is full, lines are dropped, and their number is logged after the next successful write.

use super::form::LineFormat;
use super::repeats::{RepeatSummary, Repeats};
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The maximum total size of the log lines that wait to be written, in bytes.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The longest time that the log thread sleeps while the queue is empty.
const IDLE: Duration = Duration::from_secs(3_600);
/// The pause before a write to a non-blocking descriptor is retried.
const BUSY: Duration = Duration::from_millis(10);

/// The queue between the threads that log and the thread that writes to stderr.
pub(super) struct Sink {
    form: LineFormat,
    clock: Box<dyn Fn() -> Instant + Send + Sync>,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    repeats: Repeats,
    /// Whether the log thread has taken lines from the queue that it has not written yet.
    writing: bool,
    closed: bool,
}

/// The log lines that the log thread takes from the queue in one step.
struct Batch {
    lines: VecDeque<Vec<u8>>,
    /// The number of log lines that were dropped after these lines, because the queue was full.
    dropped: u64,
}

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sink").field("form", &self.form).finish_non_exhaustive()
    }
}

impl Queue {
    fn add(&mut self, line: Vec<u8>) {
        if self.bytes + line.len() > QUEUE_BYTES_MAX {
            self.dropped += 1;
        } else {
            self.bytes += line.len();
            self.lines.push_back(line);
        }
    }

    fn add_repeated(&mut self, form: LineFormat, repeated: Vec<RepeatSummary>) {
        for RepeatSummary { line, count, time } in repeated {
            self.add(form.repeated(line, count, time));
        }
    }
}

impl Sink {
    /// Creates an empty queue. `clock` is used only to deduplicate repeated lines.
    pub(super) fn new(form: LineFormat, clock: Box<dyn Fn() -> Instant + Send + Sync>) -> Self {
        Self { form, clock, queue: Mutex::default(), changed: Condvar::new() }
    }

    /// Queues a message directly, without `tracing` and without deduplication. Panics are logged this way.
    pub(super) fn log(&self, level: Level, message: &str) {
        self.queue.lock().add(self.form.line(level, message));
        self.changed.notify_all();
    }

    /// Queues a line. With `dedup`, a repetition of a recent line is only counted.
    fn add(&self, line: &[u8], dedup: bool) {
        let mut queue = self.queue.lock();
        if !dedup || queue.repeats.is_new((self.clock)(), self.form.without_time(line), line) {
            queue.add(line.to_vec());
            drop(queue);
            self.changed.notify_all();
        }
    }

    /// Writes the queued lines to `file` until the sink is closed.
    pub(super) fn write_to(&self, file: File) {
        let mut out = LogOutput { file, torn: false };
        while let Some(Batch { lines, mut dropped }) = self.next() {
            let mut written = true;
            for line in lines {
                written = out.write(&line).is_ok();
                dropped += u64::from(!written);
            }
            if dropped > 0 && written {
                let message = format!("{dropped} log lines are missing here, because stderr was blocked");
                if out.write(&self.form.line(Level::WARN, &message)).is_ok() {
                    dropped = 0;
                }
            }
            self.queue.lock().dropped += dropped;
        }
    }

    /// Waits for the next lines. Returns `None` when the sink is closed and all lines are written.
    fn next(&self) -> Option<Batch> {
        let mut queue = self.queue.lock();
        queue.writing = false;
        self.changed.notify_all();
        loop {
            let now = (self.clock)();
            let due = queue.repeats.take_due(now);
            queue.add_repeated(self.form, due);
            if !queue.lines.is_empty() {
                queue.writing = true;
                queue.bytes = 0;
                return Some(Batch { lines: mem::take(&mut queue.lines), dropped: mem::take(&mut queue.dropped) });
            }
            if queue.closed {
                return None;
            }
            let wait = queue.repeats.next_due().map_or(IDLE, |due| due.saturating_duration_since(now));
            self.changed.wait_for(&mut queue, wait);
        }
    }

    /// Closes the sink, and waits up to `timeout` for the remaining lines to be written.
    pub(super) fn close(&self, timeout: Duration) {
        let mut queue = self.queue.lock();
        let repeated = queue.repeats.take_all((self.clock)());
        queue.add_repeated(self.form, repeated);
        queue.closed = true;
        self.changed.notify_all();
        let is_left = |queue: &mut Queue| queue.writing || !queue.lines.is_empty();
        self.changed.wait_while_for(&mut queue, is_left, timeout);
    }
}

/// The file to which log lines are written, normally stderr.
struct LogOutput {
    file: File,
    /// Whether only a part of the last log line was written.
    torn: bool,
}

impl LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.torn {
            self.write_all(b"\n")?;
            self.torn = false;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.file.write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    self.torn = !bytes.is_empty();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The output is full and non-blocking, so wait and retry. Another process that shares the file
                // descriptor can set it to non-blocking mode.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(BUSY),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Creates a writer for each line of the `tracing` subscriber.
#[derive(Debug)]
pub(super) struct MakeLineWriter(pub(super) Arc<Sink>);

/// An `io::Write` that adds one log line to the log thread's queue.
#[derive(Debug)]
pub(super) struct LineWriter<'a> {
    sink: &'a Sink,
    dedup: bool,
}

impl<'a> MakeWriter<'a> for MakeLineWriter {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { sink: &self.0, dedup: false }
    }

    /// Lines at the levels `debug` and `trace` are not deduplicated, because operators who enable them want every line.
    fn make_writer_for(&'a self, about: &Metadata<'_>) -> LineWriter<'a> {
        LineWriter { sink: &self.0, dedup: *about.level() <= Level::INFO }
    }
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.sink.add(line, self.dedup);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader, Read as _, pipe};
    use std::os::fd::OwnedFd;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::thread;

    const TIMEOUT: Duration = Duration::from_secs(180);

    fn running(form: LineFormat) -> (Arc<Sink>, BufReader<io::PipeReader>, thread::JoinHandle<()>) {
        let (reader, writer) = pipe().unwrap();
        let sink = Arc::new(Sink::new(form, Box::new(Instant::now)));
        let thread = thread::spawn({
            let sink = Arc::clone(&sink);
            move || sink.write_to(OwnedFd::from(writer).into())
        });
        (sink, BufReader::new(reader), thread)
    }

    /// Runs `work` with a `tracing` subscriber that writes to `sink`, like the subscriber of a real node.
    fn logged(sink: &Arc<Sink>, work: impl FnOnce()) {
        let log = tracing_subscriber::fmt().with_writer(MakeLineWriter(Arc::clone(sink)));
        let log = log.with_ansi(false).with_max_level(Level::DEBUG);
        match sink.form {
            LineFormat::Text => tracing::subscriber::with_default(log.finish(), work),
            LineFormat::Json => tracing::subscriber::with_default(log.json().flatten_event(true).finish(), work),
        }
    }

    /// Returns the log lines that a Raft leader writes during a simulated day in which another node is down.
    fn day_with_a_dead_node(form: LineFormat) -> Vec<String> {
        let (start, milliseconds) = (Instant::now(), Arc::new(AtomicU64::new(0)));
        let clock = Arc::clone(&milliseconds);
        let sink = Sink::new(form, Box::new(move || start + Duration::from_millis(clock.load(Relaxed))));
        let (sink, mut lines) = (Arc::new(sink), Vec::new());
        logged(&sink, || {
            for call in 0..3 * 86_400_u64 {
                milliseconds.store(call * 1_000 / 3, Relaxed);
                tracing::error!(target: "openraft::replication", error = "connection refused", "RPCError");
                if call % 1_000 == 0 {
                    tracing::debug!("a detail that was asked for");
                    let written = sink.next().unwrap().lines;
                    lines.extend(written.into_iter().map(|line| String::from_utf8(line).unwrap()));
                }
            }
        });
        lines
    }

    #[test]
    fn a_dead_node_costs_its_leader_a_few_lines_an_hour() {
        let lines = day_with_a_dead_node(LineFormat::Text);
        let (details, rest): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.contains("a detail"));
        assert_eq!(details.len(), 3 * 86_400 / 1_000 + 1);
        let bytes: usize = rest.into_iter().map(String::len).sum();
        assert!(bytes < 30_000, "{bytes} bytes");
        assert!(
            lines[0].ends_with("ERROR openraft::replication: RPCError error=\"connection refused\"\n"),
            "{}",
            lines[0]
        );
        assert!(lines.iter().any(|line| line.contains("(repeated 2000 times in the last 11 min)")), "{lines:#?}");
    }

    #[test]
    fn repeat_counts_are_json_fields_in_the_json_format() {
        let lines = day_with_a_dead_node(LineFormat::Json);
        let parsed = lines.iter().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let repeated: Vec<_> = parsed.filter(|line| line["repeated"].is_u64()).collect();
        assert!(repeated.len() > 100, "{repeated:?}");
        assert!(repeated.iter().all(|line| line["message"] == "RPCError" && line["timestamp"].is_string()));
    }

    #[test]
    fn a_paused_reader_blocks_no_thread_and_gets_the_number_of_dropped_lines() {
        let (sink, mut reader, thread) = running(LineFormat::Text);
        let line = |number: usize| format!("{number} {}\n", "x".repeat(1_000)).into_bytes();
        let all = 4 * QUEUE_BYTES_MAX / 1_000;
        // Nothing reads from the log pipe yet, so it fills up. Logging must still not block.
        (0..all).for_each(|number| sink.add(&line(number), false));
        let (mut read, mut missing, mut text) = (0, 0, String::new());
        while read + missing < all {
            text.clear();
            reader.read_line(&mut text).unwrap();
            let note = text.split_once("mks_server::log: ").and_then(|(_, note)| note.split(' ').next());
            missing += note.map_or(0, |number| number.parse::<usize>().unwrap());
            read += usize::from(note.is_none());
        }
        assert!(read + missing == all && missing > 0, "{read} read, {missing} missing");
        sink.log(Level::ERROR, "the last words");
        sink.close(TIMEOUT);
        thread.join().unwrap();
        text.clear();
        reader.read_to_string(&mut text).unwrap();
        assert!(text.ends_with("ERROR mks_server::log: the last words\n"), "{text}");
    }

    #[test]
    fn a_closed_reader_only_causes_dropped_lines() {
        let (sink, reader, thread) = running(LineFormat::Json);
        drop(reader);
        logged(&sink, || (0..10).for_each(|number| tracing::info!(number, "no reader gets this")));
        sink.close(TIMEOUT);
        thread.join().unwrap();
        assert_eq!(sink.queue.lock().dropped, 10);
    }

    #[test]
    fn closing_waits_only_briefly_for_a_paused_reader() {
        let (sink, reader, _thread) = running(LineFormat::Text);
        (0..QUEUE_BYTES_MAX / 100).for_each(|number| sink.add(format!("{number:0>99}\n").as_bytes(), false));
        let begun = Instant::now();
        sink.close(Duration::from_millis(50));
        assert!(begun.elapsed() < TIMEOUT);
        drop(reader);
    }
}
