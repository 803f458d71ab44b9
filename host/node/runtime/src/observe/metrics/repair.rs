//! Metrics of read repair and hinted handoff.

use super::{add_deltas, counter, family};
use mks_logic::node::{Cause, HintDropped, Stats};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

pub(super) struct Counters {
    repairs: [Counter; Cause::ALL.len()],
    repairs_dropped: Counter,
    hints_kept: Counter,
    hints_counted: Counter,
    fallbacks: Counter,
    hints_replayed: Counter,
    hints_dropped: [Counter; HintDropped::ALL.len()],
}

impl Counters {
    pub(super) fn new(r: &mut Registry) -> Self {
        let repairs = "Records sent to owners that lacked them, by cause";
        let repairs_dropped = "Read repairs skipped because too many were in progress";
        Self {
            repairs: family(r, "repairs", repairs, Cause::ALL, |c| [("cause", c.name())]),
            repairs_dropped: counter(r, "repairs_dropped", repairs_dropped),
            hints_kept: counter(r, "hints_kept", "Hints stored: writes kept for owners that did not store them"),
            hints_counted: counter(r, "hints_counted", "Hints that counted towards a sloppy quorum"),
            fallbacks: counter(r, "stand_ins", "Fallback nodes asked to store a write of a sloppy quorum"),
            hints_replayed: counter(r, "hints_replayed", "Hints delivered to their owner"),
            hints_dropped: family(
                r,
                "hints_dropped",
                "Hints dropped before they were delivered, by reason",
                HintDropped::ALL,
                |d| [("reason", d.name())],
            ),
        }
    }

    /// Increments the read repair and hint counters by the difference between two snapshots of the statistics.
    pub(super) fn add(&self, before: Stats, now: Stats) {
        add_deltas(&self.repairs, before.repairs, now.repairs);
        self.repairs_dropped.inc_by(now.repairs_dropped - before.repairs_dropped);
        self.hints_kept.inc_by(now.hints_kept - before.hints_kept);
        self.hints_counted.inc_by(now.hints_counted - before.hints_counted);
        self.fallbacks.inc_by(now.fallbacks - before.fallbacks);
        self.hints_replayed.inc_by(now.hints_replayed - before.hints_replayed);
        add_deltas(&self.hints_dropped, before.hints_dropped, now.hints_dropped);
    }
}
