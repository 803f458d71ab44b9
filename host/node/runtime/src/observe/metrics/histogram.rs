//! A lock-free histogram of integers with fixed buckets. An observation costs two relaxed atomic additions.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// A lock-free histogram. Clones share the counts.
#[derive(Clone, Debug)]
pub(super) struct Histogram(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The inclusive upper bounds of the buckets, ascending.
    bounds: Vec<u64>,
    /// The number of observations in each bucket. An extra last bucket counts the values above the highest bound.
    counts: Vec<AtomicU64>,
    sum: AtomicU64,
    /// Observed values are divided by this factor for export. For example, 1e6 converts microseconds to seconds.
    scale: f64,
}

/// The latency buckets start at 32 us, with two buckets per doubling. With fewer, the median could double unnoticed.
const LATENCY_OCTAVES: std::ops::Range<u32> = 5..23;
const COMMIT_OCTAVES: std::ops::Range<u32> = 0..13;

/// The inclusive upper bounds of the latency buckets, in microseconds. `LoadSecond` in peer.proto depends on them.
pub(super) fn latency_bounds() -> &'static [u64] {
    static BOUNDS: LazyLock<Vec<u64>> =
        LazyLock::new(|| LATENCY_OCTAVES.flat_map(|octave| [1 << octave, 3 << (octave - 1)]).collect());
    &BOUNDS
}

impl Histogram {
    fn new(bounds: Vec<u64>, scale: f64) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self(Arc::new(Inner { bounds, counts, sum: AtomicU64::new(0), scale }))
    }

    /// Creates a latency histogram with buckets from 32 us to 6 s. Latencies are recorded in microseconds and exported
    /// in seconds.
    pub(super) fn latency() -> Self {
        Self::new(latency_bounds().to_vec(), 1e6)
    }

    /// A histogram of counts, with the bounds 1, 2, 4 ... 4,096.
    pub(super) fn powers_of_two() -> Self {
        Self::new(COMMIT_OCTAVES.map(|octave| 1 << octave).collect(), 1.0)
    }

    /// The number of observations in each bucket.
    pub(super) fn counts(&self) -> impl Iterator<Item = u64> {
        self.0.counts.iter().map(|count| count.load(Ordering::Relaxed))
    }

    pub(super) fn observe(&self, value: u64) {
        let Inner { bounds, counts, sum, .. } = &*self.0;
        let bucket = bounds.partition_point(|bound| *bound < value);
        counts[bucket].fetch_add(1, Ordering::Relaxed);
        sum.fetch_add(value, Ordering::Relaxed);
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Inner { bounds, counts, sum, scale } = &*self.0;
        let shown = bounds.iter().map(|bound| *bound as f64 / scale).chain([f64::INFINITY]);
        let buckets: Vec<_> = shown.zip(counts.iter().map(|count| count.load(Ordering::Relaxed))).collect();
        // Sum the buckets, so that the count equals the +Inf bucket despite concurrent observations.
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = sum.load(Ordering::Relaxed) as f64 / scale;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    fn page(histogram: &Histogram) -> String {
        let mut registry = Registry::default();
        registry.register("h", "help", histogram.clone());
        let mut page = String::new();
        text::encode(&mut page, &registry).unwrap();
        page
    }

    #[test]
    fn a_value_falls_into_the_first_bucket_that_holds_it() {
        let histogram = Histogram::powers_of_two();
        for value in [1, 2, 3, 4, 5_000] {
            histogram.observe(value);
        }
        let page = page(&histogram);
        for line in [
            r#"h_bucket{le="1.0"} 1"#,
            r#"h_bucket{le="2.0"} 2"#,
            r#"h_bucket{le="4.0"} 4"#,
            r#"h_bucket{le="4096.0"} 4"#,
            r#"h_bucket{le="+Inf"} 5"#,
            "h_sum 5010.0",
            "h_count 5",
        ] {
            assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
        }
    }

    #[test]
    fn latency_is_shown_in_seconds() {
        let histogram = Histogram::latency();
        histogram.observe(250);
        let page = page(&histogram);
        assert!(page.contains(r#"h_bucket{le="0.000192"} 0"#), "{page}");
        assert!(page.contains(r#"h_bucket{le="0.000256"} 1"#), "{page}");
        assert!(page.contains("h_sum 0.00025"), "{page}");
    }
}
