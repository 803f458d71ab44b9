//! The result of a run: its bounds, and its forms as text and as JSON.

use crate::cluster::MEMORY_LIMIT_MIB;
use crate::kind::Kind;
use crate::quiet::Quiet;
use serde::Serialize;

/// Up to this factor, a cluster must serve [`SERVED_PERCENT_MIN`] of its best rate.
const RATE_FACTOR_MAX: f64 = 2.0;
const SERVED_PERCENT_MIN: f64 = 80.0;
/// A run gets a note if the generator offered less than this share of its target, or was busy for more of the time.
const GENERATOR_PERCENT: f64 = 90.0;

pub(crate) const HEADER: &str = "\
kind                factor deadline offered/s served/s of best spread   BUSY/s timeout/s other/s anon MiB quiet: failed   p99 ms nodes after 2 s";

/// One run. The rates are requests per second within the measured window.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) kind: Kind,
    pub(crate) factor: f64,
    pub(crate) deadline_ms: u64,
    pub(crate) seconds: f64,
    pub(crate) cpu_percent: u32,
    /// The best rate before and after the run. A run without a bound on its rate has the first one twice.
    pub(crate) best_per_s: [f64; 2],
    #[serde(flatten)]
    pub(crate) rates: Rates,
    pub(crate) first_other_error: Option<String>,
    pub(crate) generator_percent: Option<f64>,
    #[serde(flatten)]
    pub(crate) health: Health,
    pub(crate) quiet: Quiet,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Rates {
    pub(crate) offered_per_s: f64,
    pub(crate) served_per_s: f64,
    pub(crate) busy_per_s: f64,
    pub(crate) timeouts_per_s: f64,
    /// The timeouts of requests that flow control kept out of their pipelined stream.
    pub(crate) unsent_per_s: f64,
    pub(crate) other_per_s: f64,
}

/// How the nodes came through a run.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Health {
    pub(crate) peak_anonymous_mib: u64,
    pub(crate) death: Option<String>,
    pub(crate) declared_down: bool,
    /// The request that failed two seconds after the load, if one did.
    pub(crate) failure_after: Option<String>,
}

impl Health {
    pub(crate) fn has_recovered(&self) -> bool {
        self.death.is_none() && !self.declared_down && self.failure_after.is_none()
    }
}

impl Row {
    fn served_percent(&self) -> f64 {
        100.0 * self.rates.served_per_s / self.best_per_s[0].midpoint(self.best_per_s[1])
    }

    /// How far the two measurements of the best rate are from their mean.
    fn spread_percent(&self) -> f64 {
        let [before, after] = self.best_per_s;
        100.0 * (before - after).abs() / (before + after)
    }

    pub(crate) fn has_rate_bound(&self) -> bool {
        self.factor <= RATE_FACTOR_MAX
    }

    /// The bounds that the run has missed.
    pub(crate) fn misses(&self) -> Vec<String> {
        let mut misses = Vec::new();
        let needed = SERVED_PERCENT_MIN * self.factor.min(1.0);
        // A difference within the spread of the best rate itself is no miss.
        if self.has_rate_bound() && self.served_percent() < needed * (1.0 - self.spread_percent() / 100.0) {
            misses.push(format!("served {:.1} % of the best rate, and not {needed:.0} %", self.served_percent()));
        }
        if self.health.peak_anonymous_mib >= MEMORY_LIMIT_MIB {
            misses.push(format!("a node took {} of {MEMORY_LIMIT_MIB} MiB", self.health.peak_anonymous_mib));
        }
        misses.extend(self.quiet.first_failure.iter().map(|failure| format!("the quiet client got {failure}")));
        misses.extend(self.health.death.clone());
        if self.health.declared_down {
            misses.push("a node was declared down".into());
        }
        misses.extend(self.health.failure_after.iter().map(|failure| format!("2 s after the load, {failure}")));
        misses
    }

    /// What a reader should know before trusting the run. A note is no missed bound.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let factor = self.rates.offered_per_s / self.best_per_s[0];
        if 100.0 * factor < GENERATOR_PERCENT * self.factor {
            notes.push(format!("the generator offered only {factor:.1} times the best rate"));
        }
        if let Some(percent) = self.generator_percent.filter(|percent| *percent > GENERATOR_PERCENT) {
            notes.push(format!("the generator was busy {percent:.0} % of the time; lower --cpu-percent"));
        }
        notes.extend(self.first_other_error.iter().map(|error| format!("the first other error was {error}")));
        notes
    }

    pub(crate) fn text(&self) -> String {
        let Rates { offered_per_s, served_per_s, busy_per_s, timeouts_per_s, other_per_s, .. } = self.rates;
        let nodes = match &self.health {
            Health { death: Some(_), .. } => "DIED",
            Health { declared_down: true, .. } => "DOWN",
            _ => "up",
        };
        format!(
            "{:<19} {:>6} {:>5} ms {offered_per_s:>9.0} {served_per_s:>8.0} {:>5.0} % {:>4.0} % {busy_per_s:>8.0} \
             {timeouts_per_s:>9.0} {other_per_s:>7.0} {:>8} {:>13} {:>8.0} {nodes:<5} {}{}",
            self.kind.name(),
            self.factor,
            self.deadline_ms,
            self.served_percent(),
            self.spread_percent(),
            self.health.peak_anonymous_mib,
            format!("{}/{}", self.quiet.failures, self.quiet.requests),
            self.quiet.p99_ms,
            if self.health.failure_after.is_none() { "normal" } else { "FAILS" },
            if self.misses().is_empty() { "" } else { "  MISSED" },
        )
    }

    pub(crate) fn json(&self) -> serde_json::Result<String> {
        let mut object = serde_json::to_value(self)?;
        object["served_percent"] = self.served_percent().into();
        object["misses"] = self.misses().into();
        object["notes"] = self.notes().into();
        Ok(object.to_string())
    }
}

/// Lists the notes and the missed bounds of all runs.
pub(crate) fn summary(rows: &[Row]) -> String {
    let line = |label: &str, row: &Row, text: String| {
        format!("{label}: {} x{}, {} ms: {text}\n", row.kind.name(), row.factor, row.deadline_ms)
    };
    let notes = rows.iter().flat_map(|row| row.notes().into_iter().map(move |note| line("note", row, note)));
    let misses = rows.iter().flat_map(|row| row.misses().into_iter().map(move |miss| line("missed", row, miss)));
    let held = rows.iter().filter(|row| row.misses().is_empty()).count();
    format!("\n{}{held} of {} runs hold all bounds", notes.chain(misses).collect::<String>(), rows.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(factor: f64, served_per_s: f64) -> Row {
        Row {
            kind: Kind::Puts,
            factor,
            deadline_ms: 250,
            seconds: 2.0,
            cpu_percent: 20,
            best_per_s: [1_000.0; 2],
            rates: Rates { offered_per_s: factor * 1_000.0, served_per_s, ..Rates::default() },
            first_other_error: None,
            generator_percent: None,
            health: Health::default(),
            quiet: Quiet::default(),
        }
    }

    #[test]
    fn the_rate_has_a_bound_only_up_to_twice_the_load() {
        let misses = |factor, served| row(factor, served).misses().len();
        assert_eq!([misses(2.0, 800.0), misses(2.0, 799.0), misses(10.0, 0.0), misses(0.5, 500.0)], [0, 1, 0, 0]);
    }

    #[test]
    fn the_lower_measurement_of_the_best_rate_sets_the_bound() {
        let misses = |served| Row { best_per_s: [1_100.0, 900.0], ..row(2.0, served) }.misses().len();
        assert_eq!([misses(721.0), misses(719.0)], [0, 1]);
    }

    #[test]
    fn memory_health_and_the_quiet_client_have_bounds_at_any_load() {
        let mut row = row(10.0, 1_000.0);
        row.health.peak_anonymous_mib = MEMORY_LIMIT_MIB - 1;
        assert!(row.misses().is_empty());
        let (death, failure_after) = (Some("ended".into()), Some("Busy".into()));
        row.health = Health { peak_anonymous_mib: MEMORY_LIMIT_MIB, death, declared_down: true, failure_after };
        row.quiet.first_failure = Some("Busy".into());
        assert_eq!(row.misses().len(), 5);
    }

    #[test]
    fn a_run_that_offered_too_little_says_so() {
        let mut row = row(10.0, 1_000.0);
        assert!(row.notes().is_empty());
        row.rates.offered_per_s = 4_000.0;
        assert_eq!(row.notes(), ["the generator offered only 4.0 times the best rate"]);
    }
}
