//! Counts the requests of one load, and how they end.

use mks_proto::v1::ErrorDetail;
use parking_lot::Mutex;
use std::ops::Range;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// Why a request was not served.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Failure {
    Busy,
    Timeout,
    /// The deadline passed in the generator, because flow control did not let the request into its pipelined stream.
    Unsent,
    Other(String),
}

pub(crate) type Outcome = Result<(), Failure>;

impl From<ErrorDetail> for Failure {
    fn from(detail: ErrorDetail) -> Self {
        match detail.reason.as_str() {
            "BUSY" => Self::Busy,
            "TIMEOUT" => Self::Timeout,
            reason => Self::Other(format!("{reason}: {}", detail.message)),
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match (mks_proto::detail_of(&status), status.code()) {
            (Some(detail), _) => detail.into(),
            (None, Code::DeadlineExceeded) => Self::Timeout,
            // tonic reports the end of a gRPC deadline with this code and message.
            (None, Code::Cancelled) if status.message() == "Timeout expired" => Self::Timeout,
            (None, code) => Self::Other(format!("{code:?}: {}", status.message())),
        }
    }
}

/// What happened within the measured window.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counts {
    pub(crate) offered: u64,
    pub(crate) served: u64,
    pub(crate) busy: u64,
    /// Includes late successes, and the requests in `unsent`.
    pub(crate) timeouts: u64,
    pub(crate) unsent: u64,
    pub(crate) other: u64,
    pub(crate) first_other: Option<String>,
}

/// Counts each event at the time when it happens. If a success counted at the time when its request was due, a node
/// that only queues requests would seem to serve more than it can.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) deadline: Duration,
    window: Range<Instant>,
    counts: Mutex<Counts>,
    /// The latency of each served request.
    latencies: Mutex<Vec<Duration>>,
}

impl Meter {
    pub(crate) fn new(deadline: Duration, window: Range<Instant>) -> Self {
        Self { deadline, window, counts: Mutex::default(), latencies: Mutex::default() }
    }

    pub(crate) fn take_latencies(&self) -> Vec<Duration> {
        std::mem::take(&mut self.latencies.lock())
    }

    pub(crate) fn offer(&self, now: Instant) {
        if self.window.contains(&now) {
            self.counts.lock().offered += 1;
        }
    }

    pub(crate) fn end(&self, due: Instant, now: Instant, outcome: Outcome) {
        if !self.window.contains(&now) {
            return;
        }
        let mut counts = self.counts.lock();
        counts.unsent += u64::from(outcome == Err(Failure::Unsent));
        match outcome {
            _ if now > due + self.deadline => counts.timeouts += 1,
            Ok(()) => {
                counts.served += 1;
                self.latencies.lock().push(now.saturating_duration_since(due));
            }
            Err(Failure::Busy) => counts.busy += 1,
            Err(Failure::Timeout | Failure::Unsent) => counts.timeouts += 1,
            Err(Failure::Other(message)) => {
                counts.other += 1;
                counts.first_other.get_or_insert(message);
            }
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }
}

/// The smallest sample that at least `percent` of the samples do not exceed. Zero if there are none.
pub(crate) fn percentile(mut samples: Vec<Duration>, percent: usize) -> Duration {
    samples.sort();
    let rank = (samples.len() * percent).div_ceil(100);
    samples.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_success_within_its_deadline_and_the_window_is_served() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let meter = Meter::new(Duration::from_millis(250), at(1_000)..at(2_000));
        meter.end(at(800), at(900), Ok(()));
        meter.end(at(900), at(1_100), Ok(()));
        meter.end(at(900), at(1_200), Ok(()));
        meter.end(at(1_200), at(1_201), Err(Failure::Busy));
        meter.end(at(1_200), at(1_460), Err(Failure::Unsent));
        meter.end(at(1_900), at(2_000), Ok(()));
        assert_eq!(meter.counts(), Counts { served: 1, busy: 1, timeouts: 2, unsent: 1, ..Counts::default() });
    }

    #[test]
    fn a_percentile_is_the_sample_of_the_nearest_rank() {
        let of = |count, percent| percentile((1..=count).rev().map(Duration::from_secs).collect(), percent).as_secs();
        assert_eq!([of(200, 99), of(50, 99), of(5, 50), of(0, 99)], [198, 50, 3, 0]);
    }
}
