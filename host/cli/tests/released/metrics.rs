//! Lists the names, types and labels of the Prometheus metrics of every node. Metrics that need a running store are
//! covered by the recorded responses of a whole cluster.

use super::Lines;
use mks_runtime::observe::metrics::Metrics;

pub(super) fn lines() -> Lines {
    let page = Metrics::new().encode();
    page.lines().filter_map(promise).collect()
}

/// Extracts the stable part of a metrics line: a metric's type, or a sample without its value. Histogram bounds may
/// change, so they are skipped.
fn promise(line: &str) -> Option<String> {
    if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
        return Some(format!("{name} is of the type {kind}"));
    }
    if line.starts_with('#') {
        return None;
    }
    let (sample, _) = line.rsplit_once(' ')?;
    (!sample.contains("le=\"") && !sample.contains("version=\"")).then(|| sample.to_owned())
}
