//! The retry budget, which keeps a client from multiplying the load of an overloaded cluster.
//!
//! The TypeScript client has the same rule and the same constants in `budget.ts`.

use crate::error::Error;
use crate::message::request_id::random;
use mks_pacing::{Backoff, TokenBucket};
use mks_proto::v1::{ErrorCause, ErrorDetail};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// This many calls earn one retry.
pub(crate) const CALLS_PER_RETRY: u64 = 5;
/// The retries that time earns. One call needs at most four a second, once its pauses have grown.
pub(crate) const RETRIES_PER_SECOND: u64 = 10;
/// The number of retries in a full budget.
pub(crate) const RESERVE: u64 = 100;
/// For this time after a `BUSY`, a late answer counts as a sign of overload, and not as that of a failed node.
const OVERLOADED_FOR: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// How long a call without a deadline retries after `BUSY`. It is the default deadline of nodes.
pub(crate) const DEFAULT_PATIENCE: Duration = Duration::from_secs(5);
/// With less time left, a further attempt would only turn a clear error into an unknown outcome.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(100);

/// An end of an attempt that overload may have caused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Strain {
    Late,
    Busy,
}

impl Strain {
    pub(crate) fn of(detail: &ErrorDetail) -> Option<Self> {
        match detail.reason.as_str() {
            "BUSY" if detail.cause() != ErrorCause::Stopping => Some(Self::Busy),
            "TIMEOUT" => Some(Self::Late),
            _ => None,
        }
    }

    pub(crate) fn of_status(status: &Status) -> Option<Self> {
        Self::of(&mks_proto::detail_of(status)?)
    }
}

/// Whether no node has served a request, and one of them was overloaded. Nothing was changed.
fn is_turned_away(error: &Error) -> bool {
    let is_busy = |detail: &ErrorDetail| Strain::of(detail) == Some(Strain::Busy);
    match error {
        Error::Unreachable(tries) => tries.iter().filter_map(|attempt| attempt.detail.as_deref()).any(is_busy),
        error => error.detail().is_some_and(is_busy),
    }
}

/// The retries and hedges that the calls of one client may still send.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    created: Instant,
    tokens: Mutex<TokenBucket>,
    last_busy: Mutex<Option<Instant>>,
}

impl Default for RetryBudget {
    fn default() -> Self {
        let tokens = TokenBucket::new(Duration::from_secs(RESERVE / RETRIES_PER_SECOND));
        Self { created: Instant::now(), tokens: Mutex::new(tokens), last_busy: Mutex::default() }
    }
}

impl RetryBudget {
    /// Counts a call, which retries after `BUSY` for the time `patience`.
    pub(crate) fn begin_call(&self, patience: Option<Duration>) -> Retries<'_> {
        self.tokens.lock().refund(1, CALLS_PER_RETRY * RETRIES_PER_SECOND);
        let progress = Progress { backoff: BACKOFF, first_pause: None, has_given_up: false };
        let patience = patience.unwrap_or(DEFAULT_PATIENCE);
        Retries { budget: self, patience, end: None, progress: Mutex::new(progress) }
    }

    /// Pays for one retry or hedge. Returns false if the budget is used up.
    pub(crate) fn take(&self, now: Instant) -> bool {
        self.tokens.lock().try_spend(now - self.created, 1, RETRIES_PER_SECOND)
    }

    /// Whether another attempt may follow one that is late. Only an overloaded cluster charges for that, because one
    /// frozen node makes thousands of calls late at once.
    pub(crate) fn allows_after_late(&self, now: Instant) -> bool {
        let is_overloaded = self.last_busy.lock().is_some_and(|busy| now < busy + OVERLOADED_FOR);
        !is_overloaded || self.take(now)
    }

    /// Notes how an attempt has ended, whether or not a retry follows.
    pub(crate) fn note(&self, strain: Option<Strain>) {
        if strain == Some(Strain::Busy) {
            *self.last_busy.lock() = Some(Instant::now());
        }
    }
}

/// The retries of one call.
#[derive(Debug)]
pub(crate) struct Retries<'a> {
    budget: &'a RetryBudget,
    patience: Duration,
    /// When a call with a timeout must end. Until then, it retries after any transient error.
    pub(crate) end: Option<Instant>,
    progress: Mutex<Progress>,
}

#[derive(Debug)]
struct Progress {
    backoff: Backoff,
    first_pause: Option<Instant>,
    has_given_up: bool,
}

impl Retries<'_> {
    pub(crate) fn with_timeout(self, timeout: Option<Duration>) -> Self {
        let Some(timeout) = timeout else { return self };
        Self { patience: timeout, end: Some(Instant::now() + timeout), ..self }
    }

    /// Shortens a wait to the time that the call has left.
    pub(crate) fn limit(&self, wait: Duration) -> Duration {
        self.end.map_or(wait, |end| wait.min(end - Instant::now()))
    }

    /// The longest pause that still leaves time for an attempt.
    fn spare(&self, now: Instant) -> Duration {
        self.end.map_or(Duration::MAX, |end| (end - now).saturating_sub(ATTEMPT_TIME_MIN))
    }

    pub(crate) fn has_time(&self) -> bool {
        self.end.is_none() || !self.spare(Instant::now()).is_zero()
    }

    /// Pays for the retry after `strain`, and returns the pause before it. `None`: the call must not retry.
    pub(crate) fn pause_after(&self, strain: Strain, now: Instant) -> Option<Duration> {
        if strain == Strain::Late {
            return self.budget.allows_after_late(now).then_some(Duration::ZERO);
        }
        let mut progress = self.progress.lock();
        let left = self.patience.saturating_sub(now - *progress.first_pause.get_or_insert(now)).min(self.spare(now));
        progress.has_given_up = progress.has_given_up || left.is_zero() || !self.budget.take(now);
        (!progress.has_given_up).then(|| with_jitter(progress.backoff.next_pause()).min(left))
    }

    /// Waits until the retry after `strain` is due. Returns false at once if the call must not retry.
    pub(crate) async fn wait_after(&self, strain: Strain) -> bool {
        let Some(pause) = self.pause_after(strain, Instant::now()) else { return false };
        sleep(pause).await;
        true
    }

    /// Waits until a call that has failed with `error` may ask all nodes again. Returns false at once if it may not.
    pub(crate) async fn wait_for_next_round(&self, error: &Error) -> bool {
        if is_turned_away(error) {
            return self.wait_after(Strain::Busy).await;
        }
        let Some(pause) = self.pause_after_failure(error, Instant::now()) else { return false };
        sleep(pause).await;
        true
    }

    fn pause_after_failure(&self, error: &Error, now: Instant) -> Option<Duration> {
        self.end?;
        let mut progress = self.progress.lock();
        let pause = with_jitter(progress.backoff.next_pause());
        let is_late = error.detail().and_then(Strain::of) == Some(Strain::Late);
        let may_help = (error.is_transient() || error.reason() == "UNCONFIRMED") && !progress.has_given_up;
        (may_help && pause < self.spare(now) && (!is_late || self.budget.allows_after_late(now))).then_some(pause)
    }
}

/// A random time between half of `pause` and all of it.
pub(crate) fn with_jitter(pause: Duration) -> Duration {
    pause / 2 + pause * u32::from(random().to_le_bytes()[0]) / 512
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_earn_one_retry_in_five_beyond_the_reserve() {
        let budget = RetryBudget::default();
        let retries_of_call = |_| {
            let retries = budget.begin_call(None);
            std::iter::from_fn(|| retries.pause_after(Strain::Busy, budget.created)).count()
        };
        // The first call finds the budget full, and earns nothing.
        assert_eq!((0..=1_000).map(retries_of_call).sum::<usize>(), 100 + 200);
    }

    #[test]
    fn a_single_call_backs_off_and_retries_until_its_time_is_over() {
        let budget = RetryBudget::default();
        let patience = Duration::from_secs(3_600);
        let retries = budget.begin_call(Some(patience));
        let mut pauses = Vec::new();
        let mut now = budget.created;
        while let Some(pause) = retries.pause_after(Strain::Busy, now) {
            pauses.push(pause.as_millis());
            now += pause;
        }
        assert_eq!(now - budget.created, patience);
        for (pause, longest) in pauses.iter().zip([20, 40, 80, 160, 320, 500, 500]) {
            assert!((longest / 2..=longest).contains(pause), "{pause} of {longest} ms");
        }
        assert!(pauses[5..100].iter().any(|pause| *pause != pauses[5]), "the pauses have no jitter");
    }

    #[test]
    fn late_attempts_cost_retries_only_soon_after_a_busy() {
        let budget = RetryBudget::default();
        let allowed = |now| (0..1_000).filter(|_| budget.allows_after_late(now)).count();
        assert_eq!(allowed(budget.created), 1_000);
        budget.note(Some(Strain::Busy));
        assert_eq!(allowed(budget.created), 100);
        assert_eq!(allowed(Instant::now() + OVERLOADED_FOR), 1_000);
    }

    #[test]
    fn a_stopping_node_is_not_overloaded() {
        let busy = ErrorDetail { reason: "BUSY".into(), ..ErrorDetail::default() };
        assert_eq!(Strain::of(&busy), Some(Strain::Busy));
        assert_eq!(Strain::of(&ErrorDetail { cause: ErrorCause::Stopping.into(), ..busy }), None);
    }
}
