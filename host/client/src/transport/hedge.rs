//! Sends a late read to a second node, within a budget.

use super::budget::RetryBudget;
use super::link::Link;
use super::speed::{DOWN_AFTER, State};
use crate::error::Error;
use parking_lot::Mutex;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

/// A read is late after twice the usual time plus this margin.
const LATE_MARGIN: Duration = Duration::from_millis(10);
/// This many reads pay for one hedge.
const READS_PER_HEDGE: u32 = 20;
/// The number of hedges that a client may send before reads have paid for them.
const BURST: u32 = 10;

/// The hedged reads of a client.
#[derive(Debug, Default)]
pub(crate) struct Hedging(Mutex<Budget>);

#[derive(Debug, Default)]
struct Budget {
    /// The moving average of the latency of reads.
    usual: Duration,
    /// The number of reads that have yet to pay for past hedges.
    spent: u32,
}

impl Budget {
    fn late_after(&self) -> Duration {
        2 * self.usual + LATE_MARGIN
    }

    fn record_read(&mut self, took: Duration) {
        // The limit keeps a few very late reads from delaying the next hedges.
        self.usual = (15 * self.usual + took.min(self.late_after())) / 16;
        self.spent = self.spent.saturating_sub(1);
    }

    const fn take_hedge(&mut self) -> bool {
        let is_allowed = self.spent + READS_PER_HEDGE <= BURST * READS_PER_HEDGE;
        if is_allowed {
            self.spent += READS_PER_HEDGE;
        }
        is_allowed
    }
}

impl Hedging {
    /// Waits for `attempts`, which send a read to `first` and fail over. If they are late, also runs `ask_second`. Only
    /// its success counts, so a hedge never fails a read.
    pub(crate) async fn read<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        budget: &RetryBudget,
        [first, second]: [&Link; 2],
        mut attempts: Pin<&mut impl Future<Output = Result<T, Error>>>,
        ask_second: impl FnOnce() -> F,
    ) -> Result<T, Error> {
        let began = Instant::now();
        // A hedge to another site can't win before its own round trip has passed.
        let least = second.estimate(began).delay.min(DOWN_AFTER) + LATE_MARGIN;
        let late_after = self.0.lock().late_after().max(least);
        let result = match timeout(late_after, &mut attempts).await {
            Ok(result) => result,
            Err(_) => tokio::select! {
                biased;
                result = attempts => result,
                Ok(answer) = Box::pin(async {
                    self.wait_to_hedge(budget, first, second).await;
                    ask_second().await
                }) => Ok(answer.into_inner()),
            },
        };
        self.0.lock().record_read(began.elapsed());
        result
    }

    async fn wait_to_hedge(&self, budget: &RetryBudget, first: &Link, second: &Link) {
        loop {
            let now = Instant::now();
            let estimate = first.estimate(now);
            if estimate.is_suspected {
                first.probe(now);
            }
            // Leaving a node that answers nothing at all is a failover, and needs no budget.
            let is_frozen = estimate.state == State::Down && estimate.is_suspected;
            let pay = || self.0.lock().take_hedge() && budget.take(now);
            if second.estimate(now).state != State::Down && (is_frozen || pay()) {
                return;
            }
            sleep(DOWN_AFTER).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_in_twenty_reads_is_hedged_if_all_are_late() {
        let mut budget = Budget::default();
        let mut hedged = 0;
        for _ in 0..2_000 {
            budget.record_read(Duration::from_secs(1));
            if budget.take_hedge() {
                hedged += 1;
            }
        }
        assert_eq!(hedged, 109);
    }

    #[test]
    fn only_lasting_slowness_delays_hedges() {
        let mut budget = Budget::default();
        budget.record_read(Duration::from_secs(60));
        assert!(budget.late_after() < Duration::from_millis(12));
        (0..100).for_each(|_| budget.record_read(Duration::from_millis(100)));
        assert!(budget.late_after() > Duration::from_millis(150));
    }
}
