//! Hands out operations to the workers at the requested rate, and records their latencies and errors.

pub(crate) mod workload;
pub(crate) mod revisions;
pub(crate) mod cleanup;

use crate::args::BenchArgs;
use bytes::Bytes;
use hdrhistogram::Histogram;
use revisions::Revisions;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use workload::{Op, OpKind, Workload, WorkloadPlan};

/// The highest latency that is recorded: 10 minutes, in microseconds. Higher latencies are clamped to it.
const LATENCY_US_MAX: u64 = 600_000_000;

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Results are discarded.
    Warmup,
    /// Results are recorded.
    Measure,
    /// No new operations are sent, but the latencies of late responses are still recorded.
    Drain,
}

/// What a worker should do now.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is matched at once; a box would allocate per operation")]
pub(super) enum WorkerAction {
    /// Send this operation, and pass the ticket to [`Load::done`].
    Send(Op, PendingOp),
    /// Nothing is due before this moment.
    Wait(Instant),
    /// No more operations will be due.
    Stop,
}

/// An operation in flight.
#[derive(Clone, Debug)]
pub(super) struct PendingOp {
    kind: OpKind,
    /// The moment from which the latency counts.
    due: Instant,
    /// The key, if the run keeps track of revisions.
    key: Option<Bytes>,
}

/// One run, shared by all workers of one thread. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Load(Rc<LoadState>);

#[derive(Debug)]
struct LoadState {
    workload: RefCell<Workload>,
    is_conditional: bool,
    revisions: RefCell<Revisions>,
    recorder: RefCell<LatencyRecorder>,
    pace: RefCell<SendSchedule>,
    phase: Cell<Phase>,
    sent: Cell<u64>,
    exhausted: Cell<bool>,
    in_flight: Cell<u64>,
}

impl Load {
    pub(super) fn new(args: &BenchArgs, plan: WorkloadPlan, revisions: Revisions) -> Self {
        let rate = if plan == WorkloadPlan::Fill { None } else { args.rate };
        Self(Rc::new(LoadState {
            workload: RefCell::new(Workload::new(args, plan)),
            is_conditional: args.conditional,
            revisions: RefCell::new(revisions),
            recorder: RefCell::new(LatencyRecorder::new()),
            pace: RefCell::new(SendSchedule::new(rate, Instant::now())),
            phase: Cell::new(Phase::Warmup),
            sent: Cell::new(0),
            exhausted: Cell::new(false),
            in_flight: Cell::new(0),
        }))
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        if phase == Phase::Measure {
            *self.recorder() = LatencyRecorder::new();
        }
        self.0.phase.set(phase);
    }

    pub(super) fn recorder(&self) -> RefMut<'_, LatencyRecorder> {
        self.0.recorder.borrow_mut()
    }

    /// Takes the revisions that this run has seen, for the next run.
    pub(super) fn take_revisions(&self) -> Revisions {
        self.0.revisions.take()
    }

    /// The number of successful operations since the measurement began.
    pub(super) fn completed(&self) -> u64 {
        self.0.recorder.borrow().completed()
    }

    /// The number of operations that were sent and have not completed.
    pub(super) fn in_flight(&self) -> u64 {
        self.0.in_flight.get()
    }

    /// Whether the run has stopped sending operations.
    pub(super) fn is_over(&self) -> bool {
        self.0.exhausted.get() || self.0.phase.get() == Phase::Drain || self.0.workload.borrow().is_closed()
    }

    /// Whether this run is the initial `--fill`.
    pub(super) fn is_fill(&self) -> bool {
        self.0.workload.borrow().is_fill()
    }

    /// Bytes of each value.
    pub(super) fn value_size(&self) -> usize {
        self.0.workload.borrow().value_size()
    }

    /// Returns the next operation for a worker with a free slot. `idle_since` is the time since which that slot has
    /// been free.
    pub(super) fn next(&self, idle_since: Option<Instant>) -> WorkerAction {
        let shared = &*self.0;
        if self.is_over() {
            return WorkerAction::Stop;
        }
        let due = match shared.pace.borrow_mut().take(Instant::now(), idle_since) {
            Ok(due) => due,
            Err(later) => return WorkerAction::Wait(later),
        };
        let Some(op) = shared.workload.borrow_mut().next(shared.sent.get()) else {
            shared.exhausted.set(true);
            return WorkerAction::Stop;
        };
        shared.sent.set(shared.sent.get() + 1);
        shared.in_flight.set(shared.in_flight.get() + 1);
        let ticket = PendingOp { kind: op.kind(), due, key: shared.is_conditional.then(|| op.key()) };
        if shared.is_conditional && !self.is_fill() {
            return WorkerAction::Send(shared.revisions.borrow().make_conditional(op), ticket);
        }
        WorkerAction::Send(op, ticket)
    }

    /// Records the outcome of an operation from [`Self::next`].
    pub(super) fn done(&self, PendingOp { kind, due, key }: PendingOp, outcome: Outcome) {
        if let (Some(key), Outcome::Written(revision) | Outcome::Conflict(revision)) = (key, &outcome) {
            self.0.revisions.borrow_mut().learn(key, *revision);
        }
        self.0.in_flight.set(self.0.in_flight.get().saturating_sub(1));
        self.recorder().add(kind, due.elapsed(), outcome);
    }
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// A put succeeded and gave the key this revision. It is 0 where values have no revisions.
    Written(u64),
    /// The condition of a put did not hold. The key has this revision, or 0 if it is absent.
    Conflict(u64),
    /// A get succeeded and found no value.
    Absent,
    /// The operation failed for this reason, such as `TIMEOUT`.
    Failed(String),
}

/// Schedules operations: immediately, or at fixed intervals for `--rate`.
#[derive(Debug)]
struct SendSchedule {
    interval: Option<Duration>,
    next: Instant,
}

impl SendSchedule {
    fn new(rate: Option<f64>, now: Instant) -> Self {
        Self { interval: rate.map(|rate| Duration::from_secs_f64(1.0 / rate)), next: now }
    }

    /// Returns `Ok` with the start time for the latency of the next operation, or `Err` with the time at which it will
    /// be due.
    ///
    /// Latency counts from the due time, which avoids coordinated omission. If the worker was idle at that time, only
    /// the timer (1 ms resolution) caused the delay, so latency counts from `now`.
    fn take(&mut self, now: Instant, idle_since: Option<Instant>) -> Result<Instant, Instant> {
        let Some(interval) = self.interval else { return Ok(now) };
        let due = self.next;
        if due > now {
            return Err(due);
        }
        self.next += interval;
        Ok(if idle_since.is_some_and(|since| since <= due) { now } else { due })
    }
}

/// An empty histogram of microseconds.
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("1 to 600,000,000 at 3 digits is a valid histogram")
}

/// Records a latency in a histogram from [`histogram`].
pub(super) fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1));
}

/// Latencies and errors of one phase.
#[derive(Debug)]
pub(super) struct LatencyRecorder {
    /// The latencies of successful puts, in microseconds.
    pub(super) puts: Histogram<u64>,
    /// The latencies of successful gets, in microseconds.
    pub(super) gets: Histogram<u64>,
    /// The number of gets that found no value. They are included in `gets`.
    pub(super) absent: u64,
    /// The number of puts whose condition did not hold. They are not included in `puts`.
    pub(super) conflicts: u64,
    /// Operations that failed, by reason.
    pub(super) errors: BTreeMap<String, u64>,
}

impl LatencyRecorder {
    pub(super) fn new() -> Self {
        Self { puts: histogram(), gets: histogram(), absent: 0, conflicts: 0, errors: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, kind: OpKind, latency: Duration, outcome: Outcome) {
        match outcome {
            Outcome::Failed(reason) => return self.fail(&reason),
            Outcome::Absent => self.absent += 1,
            Outcome::Conflict(_) => {
                self.conflicts += 1;
                return;
            }
            Outcome::Done | Outcome::Written(_) => {}
        }
        let histogram = match kind {
            OpKind::Put => &mut self.puts,
            OpKind::Get => &mut self.gets,
        };
        record(histogram, latency);
    }

    /// Counts an error with this reason, such as `TIMEOUT`.
    pub(super) fn fail(&mut self, reason: &str) {
        match self.errors.get_mut(reason) {
            Some(count) => *count += 1,
            None => {
                self.errors.insert(reason.to_owned(), 1);
            }
        }
    }

    /// Counts operations that were still unanswered at the end of the drain phase.
    pub(super) fn unanswered(&mut self, count: u64) {
        if count > 0 {
            *self.errors.entry("UNANSWERED".to_owned()).or_default() += count;
        }
    }

    fn completed(&self) -> u64 {
        self.puts.len() + self.gets.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paced_operation_counts_from_when_it_was_due() {
        let start = Instant::now();
        let mut pace = SendSchedule::new(Some(1_000.0), start);
        let ms = Duration::from_millis;
        assert_eq!(pace.take(start, None), Ok(start));
        assert_eq!(pace.take(start, None), Err(start + ms(1)));
        // After a stall, the operations that were due meanwhile keep their due times.
        assert_eq!(pace.take(start + ms(50), None), Ok(start + ms(1)));
        assert_eq!(pace.take(start + ms(50), Some(start + ms(3))), Ok(start + ms(2)));
        // If the worker was idle and only the timer was late, latency counts from now.
        assert_eq!(pace.take(start + ms(50), Some(start + ms(3))), Ok(start + ms(50)));
        assert_eq!(SendSchedule::new(None, start).take(start + ms(9), None), Ok(start + ms(9)));
    }

    #[test]
    fn failures_are_counted_by_reason_and_record_no_latency() {
        let mut recorder = LatencyRecorder::new();
        let ms = Duration::from_millis;
        recorder.add(OpKind::Put, ms(2), Outcome::Done);
        recorder.add(OpKind::Get, ms(1), Outcome::Absent);
        recorder.add(OpKind::Get, ms(9), Outcome::Failed("TIMEOUT".to_owned()));
        recorder.add(OpKind::Put, ms(3), Outcome::Conflict(7));
        recorder.unanswered(3);
        recorder.unanswered(0);
        assert_eq!((recorder.completed(), recorder.absent, recorder.conflicts), (2, 1, 1));
        assert_eq!(recorder.errors, BTreeMap::from([("TIMEOUT".to_owned(), 1), ("UNANSWERED".to_owned(), 3)]));
        assert_eq!(recorder.gets.max(), 1_000);
        recorder.add(OpKind::Put, Duration::MAX, Outcome::Done);
        assert!(recorder.puts.max() >= LATENCY_US_MAX, "an endless operation is not lost");
    }
}
