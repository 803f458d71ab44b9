//! Metrics of the Paxos rounds in linearizable keyspaces.

use super::counter;
use mks_logic::node::PaxosStats;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

pub(super) struct Counters {
    fast_reads: Counter,
    prepares: Counter,
    accepts: Counter,
    offers: Counter,
    retries: Counter,
}

impl Counters {
    pub(super) fn new(r: &mut Registry) -> Self {
        Self {
            fast_reads: counter(r, "paxos_fast_reads", "Linearizable reads answered without a Paxos round"),
            prepares: counter(r, "paxos_prepares", "Paxos rounds that first asked the owners for a promise"),
            accepts: counter(r, "paxos_accepts", "Paxos rounds that proposed a version"),
            offers: counter(r, "paxos_offers", "Paxos rounds that sent their prepare and accept as one request"),
            retries: counter(r, "paxos_retries", "Paxos rounds that were abandoned and started again"),
        }
    }

    pub(super) fn add(&self, before: PaxosStats, now: PaxosStats) {
        self.fast_reads.inc_by(now.fast_reads - before.fast_reads);
        self.prepares.inc_by(now.prepares - before.prepares);
        self.accepts.inc_by(now.accepts - before.accepts);
        self.offers.inc_by(now.offers - before.offers);
        self.retries.inc_by(now.retries - before.retries);
    }
}
