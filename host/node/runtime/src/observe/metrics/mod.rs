//! Counters and histograms for Prometheus.
//!
//! Operations take no locks for metrics. All labels are known at startup, so counting is one relaxed atomic addition.
//! Statistics that other components keep are collected at each scrape.

mod format;
mod histogram;
mod labels;
mod paxos;
mod repair;
mod scrape;
mod scrub;
mod gc;
mod shadows;
mod sync;
mod tally;

pub use format::Format;
pub use labels::{Outcome, Surface};
pub use scrape::{Sample, SampleKind, plain, resident_bytes};
pub use scrub::disk_faults;
pub use shadows::shadow_samples;
pub use tally::{Latencies, Tally};

use crate::gossip::DropReason;
use crate::observe::traffic::Traffic;
use histogram::Histogram;
use labels::{Labels, each};
use mks_logic::cluster::State;
use mks_logic::cluster::access::Right;
use mks_logic::cluster::gossip::Dropped;
use mks_logic::node::{GcProgress, ScrubStats, Stats, SyncStats};
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::operation::OperationKind;
use mks_os::lifecycle::Lifecycle;
use parking_lot::Mutex;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use scrape::{Scrape, Scraper, process_samples, store_samples};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

/// The metrics of this process. Every method may be called from any thread.
pub struct Metrics {
    /// The traffic of each keyspace, which is not exported.
    pub traffic: Traffic,
    started: Instant,
    operations: [[Counter; Outcome::ALL.len()]; OperationKind::ALL.len()],
    latency: [Histogram; OperationKind::ALL.len()],
    malformed: [Counter; Surface::ALL.len()],
    gossip_dropped: [Counter; DropReason::ALL.len()],
    gossip_rejected: [Counter; Dropped::ALL.len()],
    gossip_sent: Counter,
    gossip_received: Counter,
    peer_frames_sent: Counter,
    peer_frames_received: Counter,
    peer_messages_sent: Counter,
    peer_messages_received: Counter,
    retimestamps: Counter,
    shed: Counter,
    last_shed: Mutex<Option<Instant>>,
    forwards: Counter,
    records_fetched: Counter,
    hedges: Counter,
    paxos: paxos::Counters,
    repair: repair::Counters,
    sync: sync::Counters,
    scrub: scrub::Counters,
    gc: gc::Counters,
    forks: Counter,
    peer_messages_dropped: Counter,
    commits: Histogram,
    discarded_states: Counter,
    connections: [Gauge<u64, AtomicU64>; Surface::ALL.len()],
    connections_refused: [Counter; Surface::ALL.len()],
    last_connection_refused: Mutex<[Option<Instant>; Surface::ALL.len()]>,
    sessions: Gauge<u64, AtomicU64>,
    registry: Mutex<Registry>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").field("started", &self.started).finish_non_exhaustive()
    }
}

impl Metrics {
    /// Registers all metrics, at zero.
    #[must_use]
    pub fn new() -> Arc<Self> {
        let mut registry = registry();
        let r = &mut registry;
        Arc::new(Self {
            traffic: Traffic::default(),
            started: Instant::now(),
            operations: operations(r),
            latency: latency(r),
            malformed: family(
                r,
                "malformed_inputs",
                "Requests, messages and datagrams that were refused as malformed",
                Surface::ALL,
                |s| s.labels(),
            ),
            gossip_dropped: family(r, "gossip_dropped", "Gossip datagrams dropped, by reason", DropReason::ALL, |d| {
                [("reason", d.name())]
            }),
            gossip_rejected: family(
                r,
                "gossip_disbelieved",
                "Authenticated gossip datagrams rejected: unknown sender or invalid content",
                Dropped::ALL,
                |d| [("reason", d.name())],
            ),
            discarded_states: counter(r, "discarded_states", "Values that a delete removed together with later writes"),
            gossip_sent: counter(r, "gossip_sent", "Gossip datagrams sent"),
            gossip_received: counter(r, "gossip_received", "Gossip datagrams received and authenticated"),
            peer_frames_sent: counter(r, "peer_frames_sent", "Frames sent to other nodes"),
            peer_frames_received: counter(r, "peer_frames_received", "Frames received from other nodes"),
            peer_messages_sent: counter(r, "peer_messages_sent", "Messages sent to other nodes"),
            peer_messages_received: counter(r, "peer_messages_received", "Messages received from other nodes"),
            retimestamps: counter(r, "restamps", "Writes sent again, because their key had a later timestamp"),
            shed: counter(r, "requests_shed", "Requests refused with BUSY, because the node was overloaded"),
            forwards: counter(r, "forwards", "Requests forwarded to an owner of their key"),
            records_fetched: counter(
                r,
                "records_fetched",
                "Whole records fetched from other owners because digests differed",
            ),
            hedges: counter(r, "hedges", "Reads that were sent to all owners because answers were late"),
            paxos: paxos::Counters::new(r),
            repair: repair::Counters::new(r),
            sync: sync::Counters::new(r),
            scrub: scrub::Counters::new(r),
            gc: gc::Counters::new(r),
            forks: counter(
                r,
                "peer_forks",
                "Requests of other nodes refused because they have other partition owners in the same epoch",
            ),
            peer_messages_dropped: counter(
                r,
                "peer_messages_dropped",
                "Messages to other nodes dropped because too many wait for the same node",
            ),
            commits: commits(r),
            connections: family(r, "connections", "Open connections", Surface::ALL, |s| s.labels()),
            connections_refused: family(
                r,
                "connections_refused",
                "Connections refused because too many were open",
                Surface::ALL,
                |s| s.labels(),
            ),
            last_connection_refused: Mutex::default(),
            last_shed: Mutex::default(),
            sessions: gauge(r, "sessions", "Open Kv.Session streams"),
            registry: Mutex::new(registry),
        })
    }

    /// The time since the process started, measured from the creation of the metrics.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records the outcome and latency of an operation that this node coordinated.
    pub fn operation(&self, kind: OperationKind, outcome: Outcome, latency_us: u64) {
        self.operations[kind as usize][outcome as usize].inc();
        self.latency[kind as usize].observe(latency_us);
    }

    /// Records the latency and outcome of an operation that this node coordinated. The outcome is derived from `reply`.
    pub fn reply(&self, kind: OperationKind, reply: &Reply, latency_us: u64) {
        self.operation(kind, Outcome::of(reply), latency_us);
    }

    /// The operations that this node has coordinated since it started.
    #[must_use]
    pub fn tally(&self) -> Tally {
        let mut tally = Tally::default();
        for kind in OperationKind::ALL {
            let latencies = if kind.right() == Right::Read { &mut tally.reads } else { &mut tally.writes };
            latencies.add(&self.latency[kind as usize].counts().collect());
            let errors = Outcome::ALL.into_iter().filter(|outcome| outcome.is_error());
            tally.errors += errors.map(|outcome| self.operations[kind as usize][outcome as usize].get()).sum::<u64>();
        }
        tally
    }

    /// Counts a malformed input that was rejected.
    pub fn malformed(&self, surface: Surface) {
        self.malformed[surface as usize].inc();
    }

    /// The number of malformed inputs that the node has received on one of its ports.
    #[must_use]
    pub fn malformed_count(&self, surface: Surface) -> u64 {
        self.malformed[surface as usize].get()
    }

    /// Counts a frame that was sent to a peer, and its messages.
    pub fn peer_sent(&self, messages: u64) {
        self.peer_frames_sent.inc();
        self.peer_messages_sent.inc_by(messages);
    }

    /// Counts a frame that was received from a peer, and its messages.
    pub fn peer_received(&self, messages: u64) {
        self.peer_frames_received.inc();
        self.peer_messages_received.inc_by(messages);
    }

    pub fn gossip_sent(&self) {
        self.gossip_sent.inc();
    }

    /// Counts a gossip datagram that was received and authenticated.
    pub fn gossip_received(&self) {
        self.gossip_received.inc();
    }

    /// Counts a dropped gossip datagram. Invalid ones also count as malformed input.
    pub fn gossip_dropped(&self, reason: DropReason) {
        self.gossip_dropped[reason as usize].inc();
        if matches!(reason, DropReason::TooShort | DropReason::TooLong | DropReason::Version | DropReason::Forged) {
            self.malformed(Surface::Gossip);
        }
    }

    /// Increments the request counters by the difference between two snapshots of the node's statistics.
    pub fn logic(&self, before: Stats, now: Stats) {
        self.retimestamps.inc_by(now.retimestamps - before.retimestamps);
        self.shed.inc_by(now.shed - before.shed);
        self.forwards.inc_by(now.forwards - before.forwards);
        self.records_fetched.inc_by(now.records_fetched - before.records_fetched);
        self.hedges.inc_by(now.hedges - before.hedges);
        self.malformed[Surface::Peer as usize].inc_by(now.invalid_messages - before.invalid_messages);
        self.forks.inc_by(now.forks - before.forks);
        add_deltas(&self.gossip_rejected, before.gossip_dropped, now.gossip_dropped);
        self.paxos.add(&before, &now);
        self.repair.add(before, now);
    }

    /// Updates the anti-entropy metrics with the change from `before` to `now`.
    pub fn sync(&self, before: SyncStats, now: SyncStats) {
        self.sync.add(before, now);
    }

    /// Updates the scrub metrics with the change from `before` to `now`.
    pub fn scrub(&self, before: ScrubStats, now: ScrubStats) {
        self.scrub.add(before, now);
    }

    /// Updates the tombstone GC metrics from the cluster state and this node's progress.
    pub fn gc(&self, state: &State, progress: &GcProgress) {
        self.gc.set(state, progress);
    }

    /// Counts a message that was dropped because the queue to its peer was full.
    pub fn peer_dropped(&self) {
        self.peer_messages_dropped.inc();
    }

    /// Records the number of operations in one commit of the store.
    pub fn commit(&self, operations: u64) {
        self.commits.observe(operations);
    }

    /// Counts a state or a merged value that a delete has removed, although it had later content.
    pub fn discarded_state(&self) {
        self.discarded_states.inc();
    }

    /// Counts a connection as open until the guard is dropped.
    pub(crate) fn connection(&self, surface: Surface) -> GaugeGuard {
        GaugeGuard::new(&self.connections[surface as usize])
    }

    /// Counts the requests that the server has refused for lack of room, without passing them to the event loop.
    pub(crate) fn shed(&self, requests: u64) {
        if requests > 0 {
            self.shed.inc_by(requests);
            *self.last_shed.lock() = Some(Instant::now());
        }
    }

    /// When [`Self::shed`] has last counted a request.
    pub(crate) fn last_shed(&self) -> Option<Instant> {
        *self.last_shed.lock()
    }

    /// Counts a connection that was refused because too many were open.
    pub fn connection_refused(&self, surface: Surface) {
        self.connections_refused[surface as usize].inc();
        let mut last = self.last_connection_refused.lock();
        last[surface as usize] = Some(Instant::now());
    }

    /// When a port has last refused a connection because too many were open.
    pub(crate) fn last_connection_refused(&self, surface: Surface) -> Option<Instant> {
        self.last_connection_refused.lock()[surface as usize]
    }

    /// Counts a `Kv.Session` stream as open until the guard is dropped.
    pub(crate) fn session(&self) -> GaugeGuard {
        GaugeGuard::new(&self.sessions)
    }

    /// The number of open `Kv.Session` streams.
    #[must_use]
    pub fn sessions_open(&self) -> u64 {
        self.sessions.get()
    }

    /// Registers a callback that returns more samples at each scrape, such as the sandbox's call counters.
    pub fn register(&self, scrape: Scrape) {
        self.registry.lock().register_collector(Box::new(Scraper::new(scrape)));
    }

    /// Exports the statistics of the store.
    pub fn register_store(&self, lifecycle: Arc<Lifecycle>) {
        self.register(Box::new(move || store_samples(&lifecycle.store_stats())));
    }

    /// Encodes all metrics in [`Format::OpenMetrics`].
    #[must_use]
    pub fn encode(&self) -> String {
        self.encode_with(Vec::new())
    }

    /// Encodes all registered metrics, plus `samples`. Use this for a metrics source that the registry must not keep
    /// alive.
    #[must_use]
    pub fn encode_with(&self, samples: Vec<Sample>) -> String {
        let mut more = Registry::with_prefix("mks");
        more.register_collector(Box::new(Scraper::new(Box::new(move || samples.clone()))));
        let mut out = String::with_capacity(16 << 10);
        // Writing to a `String` can't fail, so an error means that a metric could not be encoded. Still return the
        // metrics that were encoded before the error.
        if text::encode_registry(&mut out, &self.registry.lock()).and_then(|()| text::encode(&mut out, &more)).is_err()
        {
            tracing::error!("a metric could not be encoded; the rest of the page is missing");
        }
        out
    }
}

/// A guard that increments a gauge, and decrements it when dropped.
#[derive(Debug)]
pub(crate) struct GaugeGuard(Gauge<u64, AtomicU64>);

impl GaugeGuard {
    fn new(gauge: &Gauge<u64, AtomicU64>) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Creates a metrics registry that reports the build version and the memory usage of the process.
fn registry() -> Registry {
    let mut registry = Registry::with_prefix("mks");
    registry.register("build", "Version of this node", Info::new(vec![("version", env!("CARGO_PKG_VERSION"))]));
    registry.register_collector(Box::new(Scraper::new(Box::new(process_samples))));
    registry
}

fn counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    let counter = Counter::default();
    registry.register(name, help, counter.clone());
    counter
}

fn gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge<u64, AtomicU64> {
    let gauge = Gauge::default();
    registry.register(name, help, gauge.clone());
    gauge
}

/// Registers a labelled metric with one series for each label value in `all`. Returns the series in the order of `all`.
fn family<T: Copy, M, const N: usize>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    all: [T; N],
    labels: impl Fn(T) -> Labels<1>,
) -> [M; N]
where
    M: prometheus_client::encoding::EncodeMetric
        + prometheus_client::metrics::TypedMetric
        + Clone
        + Default
        + std::fmt::Debug
        + Send
        + Sync
        + 'static,
{
    let family = Family::<Labels<1>, M>::default();
    registry.register(name, help, family.clone());
    each(all, |value| family.get_or_create_owned(&labels(value)))
}

fn operations(registry: &mut Registry) -> [[Counter; Outcome::ALL.len()]; OperationKind::ALL.len()] {
    let family = Family::<Labels<2>, Counter>::default();
    registry.register("operations", "Operations that this node coordinated, by kind and outcome", family.clone());
    each(OperationKind::ALL, |kind| {
        each(Outcome::ALL, |outcome| {
            let [outcome] = outcome.labels();
            family.get_or_create_owned(&[("kind", kind.name()), outcome])
        })
    })
}

fn latency(registry: &mut Registry) -> [Histogram; OperationKind::ALL.len()] {
    let family = Family::<Labels<1>, Histogram, fn() -> Histogram>::new_with_constructor(Histogram::latency);
    registry.register(
        "operation_seconds",
        "Seconds from the arrival of an operation at its coordinator to the reply",
        family.clone(),
    );
    each(OperationKind::ALL, |kind| family.get_or_create_owned(&[("kind", kind.name())]))
}

fn commits(registry: &mut Registry) -> Histogram {
    let histogram = Histogram::powers_of_two();
    registry.register("commit_operations", "Operations per commit of the store", histogram.clone());
    histogram
}

/// Adds `now[i] - before[i]` to each `counters[i]`.
fn add_deltas<const N: usize>(counters: &[Counter; N], before: [u64; N], now: [u64; N]) {
    for (counter, (now, before)) in counters.iter().zip(now.into_iter().zip(before)) {
        counter.inc_by(now - before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::time::Hlc;
    use mks_logic::protocol::answer::Answer;
    use mks_logic::protocol::error::OpError;

    #[test]
    fn recorded_metrics_appear_on_the_page() {
        let metrics = Metrics::new();
        metrics.reply(
            OperationKind::Put,
            &Ok(Answer::Written {
                written: Hlc::ZERO,
                revision: None,
                acks: 2,
                hints: 0,
                context: None,
                is_overruled: false,
            }),
            150,
        );
        metrics.reply(
            OperationKind::Get,
            &Ok(Answer::Found { versions: Vec::new(), context: None, latest: mks_logic::model::time::Hlc::ZERO }),
            90,
        );
        metrics.reply(OperationKind::Get, &Err(OpError::NoOwner), 90);
        metrics.reply(OperationKind::Put, &Err(OpError::ConditionFailed { current: None }), 90);
        let paxos = mks_logic::node::PaxosStats { fast_reads: 1, prepares: 2, accepts: 3, offers: 1, retries: 4 };
        metrics.logic(Stats::default(), Stats { paxos, ..Stats::default() });
        metrics.peer_sent(5);
        metrics.commit(3);
        metrics.gossip_dropped(DropReason::Replayed);
        metrics.gossip_dropped(DropReason::Forged);
        let page = metrics.encode();
        for line in [
            r#"mks_operations_total{kind="put",outcome="ok"} 1"#,
            r#"mks_operations_total{kind="get",outcome="not_found"} 1"#,
            r#"mks_operations_total{kind="get",outcome="unavailable"} 1"#,
            r#"mks_malformed_inputs_total{surface="gossip"} 1"#,
            r#"mks_malformed_inputs_total{surface="grpc"} 0"#,
            r#"mks_gossip_dropped_total{reason="replayed"} 1"#,
            r#"mks_operations_total{kind="put",outcome="condition_failed"} 1"#,
            "mks_paxos_fast_reads_total 1",
            "mks_paxos_prepares_total 2",
            "mks_paxos_accepts_total 3",
            "mks_paxos_offers_total 1",
            "mks_paxos_retries_total 4",
            "mks_peer_messages_sent_total 5",
            "mks_commit_operations_sum 3.0",
            r#"mks_operation_seconds_count{kind="get"} 2"#,
        ] {
            assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
        }
        assert!(page.contains(concat!("version=\"", env!("CARGO_PKG_VERSION"), "\"")), "{page}");
        assert!(page.ends_with("# EOF\n"));
    }

    #[test]
    fn registered_callbacks_run_at_each_scrape() {
        let metrics = Metrics::new();
        let calls = Arc::new(AtomicU64::new(0));
        let seen = calls.clone();
        metrics.register(Box::new(move || {
            let value = seen.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1;
            let sample = |name: &str| Sample {
                name: "resolver_calls".into(),
                help: "Calls into resolvers".into(),
                kind: SampleKind::Counter,
                labels: vec![("resolver", name.to_owned())],
                value: value as f64,
            };
            vec![sample("lww"), sample("say \"hi\"")]
        }));
        let _ = metrics.encode();
        let page = metrics.encode();
        assert!(page.contains("mks_resolver_calls_total{resolver=\"lww\"} 2"), "{page}");
        assert!(page.contains(r#"mks_resolver_calls_total{resolver="say \"hi\""} 2"#), "{page}");
        assert_eq!(page.matches("# TYPE mks_resolver_calls counter").count(), 1, "{page}");
    }

    #[test]
    fn dropping_a_guard_decrements_its_gauge() {
        let metrics = Metrics::new();
        let (first, second) = (metrics.session(), metrics.session());
        assert_eq!(metrics.sessions_open(), 2);
        drop(first);
        drop(second);
        assert_eq!(metrics.sessions_open(), 0);
    }

    #[test]
    fn the_resident_size_of_the_process_is_reported() {
        let bytes = resident_bytes();
        assert!(bytes > 1 << 20, "a process of {bytes} bytes");
    }
}
