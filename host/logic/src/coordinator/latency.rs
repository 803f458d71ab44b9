//! Estimates the 99th percentile of recent latencies with a decaying logarithmic histogram of a few hundred bytes.

/// Number of buckets in the latency histogram: four for each power of two, up to 2^33 microseconds.
const BUCKETS: usize = 128;
/// When the latency histogram has this many samples, all its counts are halved, so that old samples fade.
const DECAY_AT: u32 = 2_048;
/// The 99th percentile of latency is estimated only once there are this many samples.
const SAMPLES_MIN: u32 = 200;
/// The 99th percentile of latency is recomputed each time this many new samples have arrived.
const REFRESH_EVERY: u32 = 32;

/// A histogram of recent latencies, in which older samples decay exponentially.
#[derive(Clone, Debug)]
pub struct Latencies {
    counts: [u16; BUCKETS],
    total: u32,
    fresh: u32,
    p99_us: Option<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], total: 0, fresh: 0, p99_us: None }
    }
}

/// The bucket of a latency, determined by its highest set bit and the next two bits.
fn bucket(us: u64) -> usize {
    let us = us.max(4);
    let high = us.ilog2() as usize;
    (4 * (high - 2) + (us >> (high - 2)) as usize - 4).min(BUCKETS - 1)
}

/// The exclusive upper bound of the latencies in a histogram bucket, in microseconds.
fn end(bucket: usize) -> u64 {
    (5 + bucket as u64 % 4) << (bucket / 4)
}

impl Latencies {
    /// Records a latency in microseconds.
    pub fn record(&mut self, us: u64) {
        self.counts[bucket(us)] += 1;
        self.total += 1;
        self.fresh += 1;
        if self.total >= DECAY_AT {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.total = self.counts.iter().map(|count| u32::from(*count)).sum();
        }
        if self.fresh >= REFRESH_EVERY && self.total >= SAMPLES_MIN {
            self.fresh = 0;
            self.p99_us = Some(self.quantile());
        }
    }

    /// The 99th percentile of recent latencies in microseconds, overestimated by at most 25%. `None`: too few samples.
    #[must_use]
    pub fn p99_us(&self) -> Option<u64> {
        self.p99_us
    }

    fn quantile(&self) -> u64 {
        let mut left = u64::from(self.total).div_ceil(100);
        // Find the histogram bucket of the 99th percentile: add up counts from the highest latency down, until they
        // reach 1% of all samples.
        for (i, count) in self.counts.iter().enumerate().rev() {
            let count = u64::from(*count);
            if count >= left {
                return end(i);
            }
            left -= count;
        }
        end(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_bucket_ends_at_most_a_quarter_above_its_latencies(us in 4u64..1 << 33) {
            let end = end(bucket(us));
            prop_assert!(us < end && end <= us + us / 4 + 1, "{us} {end}");
        }

        /// Compares the histogram's estimate of the 99th percentile with the exact value, computed by sorting the
        /// samples.
        #[test]
        fn the_estimate_is_at_most_a_quarter_too_high(mut times in prop::collection::vec(4u64..1 << 30, 256..1_024)) {
            let mut latencies = Latencies::default();
            times.truncate(times.len() / 32 * 32);
            times.iter().for_each(|us| latencies.record(*us));
            times.sort_unstable();
            let exact = times[times.len() - times.len().div_ceil(100)];
            let estimate = latencies.p99_us().unwrap();
            prop_assert!(exact < estimate && estimate <= exact + exact / 4 + 1, "{exact} {estimate}");
        }
    }

    #[test]
    fn the_estimate_needs_enough_samples_and_old_samples_decay() {
        let mut latencies = Latencies::default();
        (1..SAMPLES_MIN).for_each(|_| latencies.record(900));
        assert_eq!(latencies.p99_us(), None);
        (0..10_000).for_each(|_| latencies.record(9_000));
        assert!(latencies.p99_us().unwrap() > 9_000);
        (0..40_000).for_each(|_| latencies.record(900));
        assert!(latencies.p99_us().unwrap() < 1_200, "{latencies:?}");
    }
}
