//! Metrics of the Paxos rounds and the transactions in linearizable keyspaces.

use super::counter;
use mks_logic::node::Stats;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

pub(super) struct Counters {
    fast_reads: Counter,
    prepares: Counter,
    accepts: Counter,
    offers: Counter,
    retries: Counter,
    conflicts: Counter,
    waits: Counter,
    settlements: Counter,
}

impl Counters {
    pub(super) fn new(r: &mut Registry) -> Self {
        Self {
            fast_reads: counter(r, "paxos_fast_reads", "Linearizable reads answered without a Paxos round"),
            prepares: counter(r, "paxos_prepares", "Paxos rounds that first asked the owners for a promise"),
            accepts: counter(r, "paxos_accepts", "Paxos rounds that proposed a version"),
            offers: counter(r, "paxos_offers", "Paxos rounds that sent their prepare and accept as one request"),
            retries: counter(r, "paxos_retries", "Paxos rounds that were abandoned and started again"),
            conflicts: counter(
                r,
                "transaction_conflicts",
                "Attempts of transactions that others aborted, and that were begun again",
            ),
            waits: counter(r, "transaction_waits", "Requests that waited because a transaction held their key"),
            settlements: counter(
                r,
                "transaction_settlements",
                "Attempts that this node aborted or finished for their coordinator",
            ),
        }
    }

    pub(super) fn add(&self, before: &Stats, now: &Stats) {
        self.conflicts.inc_by(now.transactions.conflicts - before.transactions.conflicts);
        self.waits.inc_by(now.transactions.waits - before.transactions.waits);
        self.settlements.inc_by(now.transactions.settlements - before.transactions.settlements);
        let (before, now) = (before.paxos, now.paxos);
        self.fast_reads.inc_by(now.fast_reads - before.fast_reads);
        self.prepares.inc_by(now.prepares - before.prepares);
        self.accepts.inc_by(now.accepts - before.accepts);
        self.offers.inc_by(now.offers - before.offers);
        self.retries.inc_by(now.retries - before.retries);
    }
}
