//! The operation counters of `/metrics` as plain numbers, which can be subtracted over time and added over nodes.

use super::histogram::latency_bounds;

/// A number of answered operations, with their latencies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub reads: Latencies,
    pub writes: Latencies,
    /// The reads and writes that failed.
    pub errors: u64,
    /// The keys that the operations have read and written, as the traffic of the keyspaces counts them.
    pub keys_read: u64,
    pub keys_written: u64,
}

impl Tally {
    pub fn add(&mut self, other: &Self) {
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
        self.errors = self.errors.saturating_add(other.errors);
        self.keys_read = self.keys_read.saturating_add(other.keys_read);
        self.keys_written = self.keys_written.saturating_add(other.keys_written);
    }

    /// One of `parts` equal shares of the operations that were counted after `earlier`, rounded down.
    #[must_use]
    pub fn share_since(&self, earlier: &Self, parts: u64) -> Self {
        Self {
            reads: self.reads.share_since(&earlier.reads, parts),
            writes: self.writes.share_since(&earlier.writes, parts),
            errors: self.errors.saturating_sub(earlier.errors) / parts,
            keys_read: self.keys_read.saturating_sub(earlier.keys_read) / parts,
            keys_written: self.keys_written.saturating_sub(earlier.keys_written) / parts,
        }
    }
}

/// The number of operations in each bucket of the latency histogram, without trailing zeros.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies(Vec<u64>);

impl FromIterator<u64> for Latencies {
    /// Ignores counts beyond the last bucket.
    fn from_iter<I: IntoIterator<Item = u64>>(counts: I) -> Self {
        let mut counts: Vec<_> = counts.into_iter().take(latency_bounds().len() + 1).collect();
        counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
        Self(counts)
    }
}

impl Latencies {
    #[must_use]
    pub fn buckets(&self) -> &[u64] {
        &self.0
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    pub fn add(&mut self, other: &Self) {
        if let Some(more) = other.0.len().checked_sub(self.0.len()) {
            self.0.reserve_exact(more);
            self.0.resize(other.0.len(), 0);
        }
        for (count, more) in self.0.iter_mut().zip(&other.0) {
            *count += more;
        }
    }

    fn share_since(&self, earlier: &Self, parts: u64) -> Self {
        let earlier = earlier.0.iter().chain(std::iter::repeat(&0));
        self.0.iter().zip(earlier).map(|(now, earlier)| now.saturating_sub(*earlier) / parts).collect()
    }

    /// The latency that the fraction `quantile` of the operations did not exceed. `None` without operations.
    ///
    /// It interpolates within a bucket as Prometheus' `histogram_quantile` does, so that both give equal results.
    #[must_use]
    pub fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let bounds = latency_bounds();
        let mut rank = quantile * self.count() as f64;
        for (bucket, count) in self.0.iter().map(|count| *count as f64).enumerate() {
            if count > 0.0 && rank <= count {
                let lower = bucket.checked_sub(1).map_or(0, |below| bounds[below]);
                let width = bounds.get(bucket).map_or(0, |upper| upper - lower);
                return Some((lower as f64 + width as f64 * rank / count) / 1e3);
            }
            rank -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `count` operations in the bucket that ends at `bound_us`.
    fn latencies(bound_us: u64, count: u64) -> Latencies {
        latency_bounds().iter().map(|bound| if *bound == bound_us { count } else { 0 }).collect()
    }

    #[test]
    fn a_percentile_of_two_nodes_comes_from_the_sum_of_their_histograms() {
        let (mut all, slow) = (latencies(128, 995), latencies(65_536, 5));
        all.add(&slow);
        assert!(slow.quantile_ms(0.99).unwrap() > 49.0);
        assert!((0.096..=0.128).contains(&all.quantile_ms(0.99).unwrap()));
        assert!(all.quantile_ms(0.999).unwrap() > 49.0);
    }

    #[test]
    fn a_percentile_is_interpolated_within_its_bucket() {
        assert_eq!(latencies(1_024, 10).quantile_ms(0.5), Some(0.896));
        assert_eq!(latencies(32, 10).quantile_ms(0.5), Some(0.016));
        assert_eq!(Latencies::default().quantile_ms(0.5), None);
    }

    #[test]
    fn a_latency_above_all_bounds_is_reported_as_the_highest_bound() {
        let beyond: Latencies = latency_bounds().iter().map(|_| 0).chain([3, 4]).collect();
        assert_eq!((beyond.count(), beyond.quantile_ms(0.5)), (3, Some(6_291.456)));
    }
}
