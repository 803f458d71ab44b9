//! What a cluster can do for one kind without overload: its best rate, and its normal latency.

use crate::cluster::Cluster;
use crate::kind::Kind;
use crate::load::{Load, Measured, Pace};
use crate::meter::percentile;
use crate::options::LONG_DEADLINE;
use crate::{interrupt, quiet};
use anyhow::{Context, Result, anyhow, ensure};
use std::thread;
use std::time::{Duration, Instant};

/// The short deadline is this multiple of the normal latency, so it follows the kind and the speed of the machine.
const SHORT_DEADLINE_LATENCIES: u32 = 8;
/// A capped node stands still for tens of milliseconds at a time.
const SHORT_DEADLINE_MIN: Duration = Duration::from_millis(250);
const RAMP: Duration = Duration::from_millis(500);
/// The window of each closed loop that looks for the best number of requests in flight.
const SEARCH_WINDOW: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Baseline {
    kind: Kind,
    /// The number of requests in flight that gives the best rate.
    in_flight: usize,
    pub(crate) short_deadline: Duration,
}

impl Baseline {
    pub(crate) fn find(cluster: &Cluster, kind: Kind) -> Result<Self> {
        let mut loops = Vec::new();
        for in_flight in kind.concurrencies() {
            let Measured { counts, latencies, .. } = closed_loop(cluster, kind, *in_flight, SEARCH_WINDOW)?;
            loops.push((counts.served, *in_flight, percentile(latencies, 50)));
        }
        let details = Vec::from_iter(loops.iter().map(|(served, in_flight, latency)| {
            format!(
                "{:.0}/s and {latency:.0?} with {in_flight} in flight",
                *served as f64 / SEARCH_WINDOW.as_secs_f64()
            )
        }));
        eprintln!("# {}: {}", kind.name(), details.join("; "));
        let ((_, _, normal_latency), (_, in_flight, _)) =
            loops.first().zip(loops.iter().max()).context("a kind has no closed loop")?;
        Ok(Self { kind, in_flight: *in_flight, short_deadline: short_deadline(*normal_latency) })
    }

    /// Measures the best rate now.
    pub(crate) fn best_per_s(&self, cluster: &Cluster, window: Duration) -> Result<f64> {
        let served = closed_loop(cluster, self.kind, self.in_flight, window)?.counts.served;
        ensure!(served > 0, "the closed loop got no answer in its window; raise --seconds or --cpu-percent");
        Ok(served as f64 / window.as_secs_f64())
    }
}

/// The quiet client runs here too, because it takes a few percent of a capped node's CPU.
fn closed_loop(cluster: &Cluster, kind: Kind, in_flight: usize, window: Duration) -> Result<Measured> {
    cluster.await_idle()?;
    let load = Load { kind, pace: Pace::Closed { in_flight }, deadline: LONG_DEADLINE, ramp: RAMP, window };
    let (nodes, start) = (&cluster.addresses, Instant::now());
    let end = start + RAMP + window;
    let measured = thread::scope(|scope| {
        let quiet = scope.spawn(|| quiet::run(nodes, kind, start..end, end));
        let measured = load.run(nodes)?;
        quiet.join().map_err(|_| anyhow!("the quiet client has panicked"))??;
        anyhow::Ok(measured)
    })?;
    interrupt::check()?;
    Ok(measured)
}

fn short_deadline(normal_latency: Duration) -> Duration {
    (normal_latency * SHORT_DEADLINE_LATENCIES).clamp(SHORT_DEADLINE_MIN, LONG_DEADLINE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_deadline_follows_the_normal_latency_within_limits() {
        let of = |ms| short_deadline(Duration::from_millis(ms)).as_millis();
        assert_eq!([of(2), of(100), of(3_000)], [250, 800, 5_000]);
    }
}
