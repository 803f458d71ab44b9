//! Hands out operations to the workers at the requested rate, and records their latencies and errors.

pub(crate) mod op;
mod ycsb;
pub(crate) mod workload;
pub(crate) mod revisions;
pub(crate) mod cleanup;

use crate::args::BenchArgs;
use bytes::Bytes;
use hdrhistogram::Histogram;
use mks_proto::v1::RangeRequest;
use op::{Op, OpKind, Outcome};
use revisions::Revisions;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use workload::{Rest, Task, Workload, WorkloadPlan};

/// The highest latency that is recorded: 10 minutes, in microseconds. Higher latencies are clamped to it.
const LATENCY_US_MAX: u64 = 600_000_000;
/// How often an idle worker of a fill looks for a failed put to repeat.
const FILL_POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    /// Send this operation, and pass the ticket to [`Load::answer`].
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
    number: u64,
    rest: Option<Box<Rest>>,
    /// The moment from which the latency counts.
    due: Instant,
    /// The key, if the run keeps track of revisions.
    key: Option<Bytes>,
}

/// The load of one store, shared by all workers of one thread. Cheap to clone.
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
    /// The idle worker that holds this lock waits for the next due time. Otherwise all would wake for each operation.
    timer: Mutex<()>,
    in_flight: Cell<u64>,
}

impl Load {
    pub(super) fn new(args: &BenchArgs, plan: WorkloadPlan, revisions: Revisions) -> Self {
        let rate = if plan == WorkloadPlan::Fill { None } else { args.rate };
        Self(Rc::new(LoadState {
            workload: RefCell::new(Workload::new(args, plan)),
            is_conditional: args.conditional,
            revisions: RefCell::new(revisions),
            recorder: RefCell::default(),
            pace: RefCell::new(SendSchedule::new(rate, Instant::now())),
            phase: Cell::new(Phase::Warmup),
            timer: Mutex::new(()),
            in_flight: Cell::new(0),
        }))
    }

    /// Begins the warm-up of a window. The sequence of operations continues, but none was due during the pause.
    pub(super) fn resume(&self) {
        self.0.pace.borrow_mut().next = Instant::now();
        self.0.workload.borrow_mut().abandon();
        self.0.in_flight.set(0);
        self.set_phase(Phase::Warmup);
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        if phase == Phase::Measure {
            *self.recorder() = LatencyRecorder::default();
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
        self.0.phase.get() == Phase::Drain || self.0.workload.borrow().is_over()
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
        let Some(Task { kind, number, op, rest }) = shared.workload.borrow_mut().next() else {
            // A put in flight may still fail, and its node may be gone by then.
            return WorkerAction::Wait(Instant::now() + FILL_POLL_INTERVAL);
        };
        shared.in_flight.set(shared.in_flight.get() + 1);
        let ticket = PendingOp { kind, number, rest, due, key: shared.is_conditional.then(|| op.key()) };
        if shared.is_conditional && !self.is_fill() {
            return WorkerAction::Send(shared.revisions.borrow().make_conditional(op), ticket);
        }
        WorkerAction::Send(op, ticket)
    }

    /// Waits until the next operation is due. `None` if the load is over.
    pub(super) async fn next_due(&self, idle_since: Instant) -> Option<(Op, PendingOp)> {
        let _timer = self.0.timer.lock().await;
        loop {
            let until = match self.next(Some(idle_since)) {
                WorkerAction::Send(op, ticket) => return Some((op, ticket)),
                WorkerAction::Wait(until) => until,
                WorkerAction::Stop => return None,
            };
            tokio::time::sleep_until(until.into()).await;
        }
    }

    /// Takes the outcome of a request. Returns the next request of its operation, or records that the operation ended.
    #[must_use]
    pub(super) fn answer(&self, mut ticket: PendingOp, outcome: Outcome) -> Option<(Op, PendingOp)> {
        match (ticket.rest.take().map(|rest| *rest), outcome) {
            (_, Outcome::Absent) if self.0.workload.borrow().needs_all_keys() => self.fail(ticket, "NOT_FOUND"),
            (Some(Rest::Put(put)), Outcome::Done) => return Some((Op::Put(put), ticket)),
            (Some(Rest::Pages { range, found, expected }), Outcome::Page { records, next }) => {
                let found = found + records;
                if found < range.limit() && !next.is_empty() {
                    let page = RangeRequest { limit: Some(range.limit() - found), next, ..range.clone() };
                    ticket.rest = Some(Box::new(Rest::Pages { range, found, expected }));
                    return Some((Op::Range(page), ticket));
                }
                if found < expected {
                    self.fail(ticket, "SHORT_SCAN");
                } else {
                    self.end(ticket, Outcome::Page { records: found, next });
                }
            }
            (_, outcome) => self.end(ticket, outcome),
        }
        None
    }

    /// Records that an operation has failed for this reason.
    pub(super) fn fail(&self, ticket: PendingOp, reason: &str) {
        self.end(ticket, Outcome::Failed(reason.to_owned()));
    }

    fn end(&self, PendingOp { kind, number, due, key, .. }: PendingOp, outcome: Outcome) {
        if let (Some(key), Outcome::Written(revision) | Outcome::Conflict(revision)) = (key, &outcome) {
            self.0.revisions.borrow_mut().learn(key, *revision);
        }
        self.0.workload.borrow_mut().end(kind, number, matches!(outcome, Outcome::Failed(_)));
        if matches!(&outcome, Outcome::Failed(reason) if reason == "TOO_LARGE") {
            self.0.workload.borrow_mut().give_up();
        }
        self.0.in_flight.set(self.0.in_flight.get().saturating_sub(1));
        self.recorder().add(kind, due.elapsed(), outcome);
    }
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
#[derive(Debug, Default)]
pub(super) struct LatencyRecorder {
    /// The latencies of successful operations, in microseconds.
    pub(super) latencies: BTreeMap<OpKind, Histogram<u64>>,
    /// The number of records that successful scans have returned.
    pub(super) scanned: u64,
    /// The number of gets that found no value. They are included in `latencies`.
    pub(super) absent: u64,
    /// The number of puts whose condition did not hold. They are not included in `latencies`.
    pub(super) conflicts: u64,
    /// Operations that failed, by reason.
    pub(super) errors: BTreeMap<String, u64>,
}

impl LatencyRecorder {
    pub(super) fn add(&mut self, kind: OpKind, latency: Duration, outcome: Outcome) {
        match outcome {
            Outcome::Failed(reason) => return self.fail(&reason),
            Outcome::Absent => self.absent += 1,
            Outcome::Page { records, .. } => self.scanned += u64::from(records),
            Outcome::Conflict(_) => {
                self.conflicts += 1;
                return;
            }
            Outcome::Done | Outcome::Written(_) => {}
        }
        record(self.latencies.entry(kind).or_insert_with(histogram), latency);
    }

    /// Adds the results of another window.
    pub(super) fn merge(&mut self, other: Self) {
        for (kind, latencies) in other.latencies {
            *self.latencies.entry(kind).or_insert_with(histogram) += latencies;
        }
        for (reason, count) in other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
        self.scanned += other.scanned;
        self.absent += other.absent;
        self.conflicts += other.conflicts;
    }

    /// The latencies of all kinds of operations together.
    pub(super) fn all(&self) -> Histogram<u64> {
        self.latencies.values().fold(histogram(), |all, latencies| all + latencies)
    }

    /// The number of successful operations that have written a key.
    pub(super) fn writes(&self) -> u64 {
        let kinds = [OpKind::Put, OpKind::Insert, OpKind::ReadModifyWrite];
        kinds.iter().filter_map(|kind| self.latencies.get(kind)).map(Histogram::len).sum()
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
        self.latencies.values().map(Histogram::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::args;

    fn load(line: &str) -> Load {
        Load::new(&args(line), WorkloadPlan::Mixed, Revisions::default())
    }

    /// Skips operations until one has a `rest` that matches.
    fn next_with(load: &Load, matches: impl Fn(&Rest) -> bool) -> (Op, PendingOp) {
        loop {
            let WorkerAction::Send(op, ticket) = load.next(None) else { panic!("the load has no rate and no end") };
            if ticket.rest.as_deref().is_some_and(&matches) {
                return (op, ticket);
            }
        }
    }

    #[test]
    fn a_read_modify_write_is_one_operation_and_fails_without_its_record() {
        let load = load("bench --workload f --keys 100");
        let (get, ticket) = next_with(&load, |_| true);
        let (put, second) = load.answer(ticket.clone(), Outcome::Done).unwrap();
        assert!(matches!((&get, &put), (Op::Get(_), Op::Put(_))));
        assert_eq!((put.key(), second.due, load.completed()), (get.key(), ticket.due, 0));
        assert!(load.answer(second, Outcome::Done).is_none());
        assert!(load.answer(ticket, Outcome::Absent).is_none());
        assert_eq!(load.completed(), 1);
        assert_eq!(load.recorder().errors, BTreeMap::from([("NOT_FOUND".to_owned(), 1)]));
    }

    #[test]
    fn a_scan_follows_its_pages_and_fails_if_a_record_is_missing() {
        let load = load("bench --workload e --keys 1000");
        let page = |records, next: &'static str| Outcome::Page { records, next: next.into() };
        let (_, ticket) = next_with(&load, |rest| matches!(rest, Rest::Pages { expected: 100, .. }));
        let Some((Op::Range(second), ticket)) = load.answer(ticket, page(30, "token")) else { panic!("no range") };
        assert_eq!((second.limit(), &second.next[..]), (70, &b"token"[..]));
        assert!(load.answer(ticket.clone(), page(70, "more")).is_none());
        assert!(load.answer(ticket, page(69, "")).is_none());
        assert_eq!(load.completed(), 1);
        assert_eq!(load.recorder().scanned, 100);
        assert_eq!(load.recorder().errors, BTreeMap::from([("SHORT_SCAN".to_owned(), 1)]));
    }

    #[test]
    fn the_pause_between_windows_is_no_latency() {
        let load = load("bench --rate 1000");
        std::thread::sleep(Duration::from_millis(2));
        let resumed = Instant::now();
        load.resume();
        assert!(matches!(load.next(None), WorkerAction::Send(_, ticket) if ticket.due >= resumed));
    }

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
        let mut recorder = LatencyRecorder::default();
        let ms = Duration::from_millis;
        recorder.add(OpKind::Put, ms(2), Outcome::Done);
        recorder.add(OpKind::Get, ms(1), Outcome::Absent);
        recorder.add(OpKind::Get, ms(9), Outcome::Failed("TIMEOUT".to_owned()));
        recorder.add(OpKind::Put, ms(3), Outcome::Conflict(7));
        recorder.unanswered(3);
        recorder.unanswered(0);
        assert_eq!((recorder.completed(), recorder.absent, recorder.conflicts), (2, 1, 1));
        assert_eq!(recorder.errors, BTreeMap::from([("TIMEOUT".to_owned(), 1), ("UNANSWERED".to_owned(), 3)]));
        assert_eq!(recorder.latencies[&OpKind::Get].max(), 1_000);
        recorder.add(OpKind::Put, Duration::MAX, Outcome::Done);
        assert!(recorder.latencies[&OpKind::Put].max() >= LATENCY_US_MAX, "an endless operation is not lost");
    }
}
