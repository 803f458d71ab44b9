//! Measures two regions and a witness region that are 150 ms apart. `docs/development/benchmarks.md` has the command.

use super::conflicts::{self, KEYSPACES};
use super::keys::{fill, wait_readable};
use super::layout::{EU, Layout, US, WITNESS, cut_off_us, done, extend_to_us, restart, set_epoch_period};
use super::load::{self, INTERVAL, OpenLoop, Route, Samples, TABLE_HEAD, percentile_ms};
use mks_tests_cluster::{Cluster, Link, Pauses, SlowLinks, TextClient as _, WAIT_MAX};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

const ROUND_TRIP: Duration = Duration::from_millis(150);
/// The time that nodes and clients get to notice a stopped node.
const DETECTION_TIME: Duration = Duration::from_secs(5);
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The period of epochs from the cut on.
const SHORT_EPOCH_SECONDS: u32 = 10;

// `MKS_MEASURE_PERCENT` scales these.
const KEYS: u32 = 20_000;
const WINDOW_SECONDS: u32 = 60;
/// The time for the hints and comparisons of a step to end, so that they don't count for the next one.
const REST_SECONDS: u32 = 20;
const CUT_SECONDS: u32 = 120;
const COUNTED_PUTS: u32 = 1_000;
const TIMED_PUTS: u32 = 200;

fn scaled(full: u32) -> u32 {
    let parse = |text: String| text.parse::<NonZeroU32>().expect("MKS_MEASURE_PERCENT is a positive integer").get();
    (full * std::env::var("MKS_MEASURE_PERCENT").map_or(100, parse)).div_ceil(100)
}

/// A short run has few partitions, because copying each takes some round trips however small it is.
fn layout() -> Layout {
    Layout { epoch_period_s: None, has_default_partitions: scaled(KEYS) >= KEYS }
}

fn seconds(full: u32) -> Duration {
    Duration::from_secs(scaled(full).into())
}

/// All pairs of one host of `some` and one of `others`.
fn pairs(some: &[u64], others: &[u64]) -> Vec<(u8, u8)> {
    some.iter().flat_map(|one| others.iter().map(|other| (*one as u8, *other as u8))).collect()
}

struct Measurement {
    /// Dropped before the namespaces of the cluster.
    links: SlowLinks,
    cluster: Cluster,
    rows: Vec<String>,
    notes: Vec<String>,
    errors: Vec<String>,
    /// The acknowledged additions of all loads.
    additions: usize,
}

impl Measurement {
    /// Starts `eu` as a cluster without regions, and fills it.
    async fn start() -> Self {
        let mut cluster = Cluster::empty_on_hosts(WITNESS as u8).unwrap();
        let links = SlowLinks::new(cluster.hosts()).unwrap();
        for (one, other) in [pairs(&EU, &US), pairs(&EU, &[WITNESS]), pairs(&US, &[WITNESS])].concat() {
            links.set(one, other, Link::far(ROUND_TRIP));
        }
        layout().start_first_nodes(&mut cluster).await;
        for (name, flags) in KEYSPACES {
            done(&cluster, 1, &format!("keyspace create {name} {flags}"));
        }
        cluster.wait_same_epoch().await;
        fill(&cluster.node(1).client(), scaled(KEYS) as usize, &load::value()).await;
        Self { links, cluster, rows: Vec::new(), notes: Vec::new(), errors: Vec::new(), additions: 0 }
    }

    /// Puts the clients far from the nodes `far`, so that a request to one of these shows in the latency.
    fn set_far_from_clients(&self, far: &[u64]) {
        for id in 1..=WITNESS {
            let link = if far.contains(&id) { Link::far(ROUND_TRIP) } else { Link::default() };
            self.links.set_to_test(id as u8, link);
        }
    }

    fn node_route(&self, id: u64) -> Route {
        Route { name: "one node", client: self.cluster.node(id).client() }
    }

    /// Moves the clients into a region, and connects them.
    async fn routes(&self, region: [u64; 3]) -> [Route; 2] {
        self.set_far_from_clients(&Vec::from_iter((1..=WITNESS).filter(|id| !region.contains(id))));
        let node = self.node_route(region[0]);
        [Route { name: "Rust client", client: node.client.clone().discover().await.unwrap() }, node]
    }

    fn start_load(routes: &[Route]) -> OpenLoop {
        OpenLoop::start(routes, scaled(KEYS) as usize)
    }

    async fn record(&mut self, when: &str, load: OpenLoop) -> Samples {
        let samples = load.stop().await;
        self.additions += samples.additions();
        self.errors.extend(samples.errors().map(|error| format!("{when}: {error}")));
        self.rows.extend(samples.rows(when).into_iter().inspect(|row| eprintln!("{row}")));
        samples
    }

    fn note(&mut self, text: String) {
        eprintln!("{text}");
        self.notes.push(text);
    }

    async fn latency(&mut self, when: &str, routes: &[Route]) {
        let warm_up = Self::start_load(routes);
        sleep(DETECTION_TIME).await;
        self.additions += warm_up.stop().await.additions();
        let load = Self::start_load(routes);
        sleep(seconds(WINDOW_SECONDS)).await;
        self.record(when, load).await;
    }

    async fn healthy_latency(&mut self, name: &str, region: [u64; 3]) {
        let routes = self.routes(region).await;
        self.latency(name, &routes).await;
    }

    async fn latency_beside_stopped_node(&mut self, name: &str, region: [u64; 3]) {
        let routes = self.routes(region).await;
        let pause = Pauses::endless(self.cluster.node(region[2]).pid());
        self.latency(&format!("{name}, one node stopped"), &routes).await;
        drop(pause);
        self.cluster.wait_back(region[2]).await;
        sleep(seconds(REST_SECONDS)).await;
    }

    async fn add_us(&mut self) {
        let routes = self.routes(EU).await;
        let (in_eu, begun) = (Self::start_load(&routes), Instant::now());
        layout().add_regions(&mut self.cluster).await;
        self.set_far_from_clients(&[]);
        let in_us = Self::start_load(&[self.node_route(US[0])]);
        for (name, _) in KEYSPACES {
            done(&self.cluster, 1, &format!("keyspace alter {name} --regions 2"));
        }
        extend_to_us(&self.cluster, "default").await;
        self.note(format!("us has its copies of {} keys after {:.1?}", scaled(KEYS), begun.elapsed()));
        self.record("eu while us is added", in_eu).await;
        self.record("us while it reads from eu", in_us).await;
        sleep(seconds(REST_SECONDS)).await;
    }

    /// Measures the bytes between the regions for a put, less those of an idle cluster in the same time.
    async fn bytes_of_a_put(&mut self) {
        let bytes = || pairs(&EU, &US).into_iter().map(|(one, other)| self.links.bytes(one, other)).sum::<usize>();
        let (client, count) = (self.cluster.node(1).client(), scaled(COUNTED_PUTS));
        sleep(DETECTION_TIME).await;
        let (before, begun) = (bytes(), Instant::now());
        let (mut ticks, mut puts) = (tokio::time::interval(INTERVAL), JoinSet::new());
        for number in 0..count {
            ticks.tick().await;
            let client = client.clone();
            puts.spawn(async move { client.put_text(&format!("counted-{number}"), &load::value()).await.unwrap() });
        }
        puts.join_all().await;
        sleep(4 * ROUND_TRIP).await;
        let (between, time) = (bytes(), begun.elapsed());
        sleep(time).await;
        let (busy, idle) = ((between - before) as f64, (bytes() - between) as f64);
        let (each, idle_rate) = ((busy - idle) / f64::from(count), idle / time.as_secs_f64());
        self.note(format!("a put of 1 KiB sends {each:.0} bytes between the regions; idle: {idle_rate:.0} a second"));
    }

    async fn time_until_readable(&mut self) {
        let (eu, us) = (self.cluster.node(EU[0]).client(), self.cluster.node(US[0]).client());
        let mut times = Vec::new();
        for number in 0..scaled(TIMED_PUTS) {
            let name = format!("timed-{number}");
            eu.put_text(&name, &load::value()).await.unwrap();
            let acknowledged = Instant::now();
            while us.get_text(&name).await.unwrap().is_none() {
                assert!(acknowledged.elapsed() < WAIT_MAX, "{name} does not arrive in us");
                sleep(READ_PAUSE).await;
            }
            times.push(acknowledged.elapsed());
        }
        let [median, p99] = [50, 99].map(|percent| percentile_ms(times.clone(), percent));
        self.note(format!("us reads a put of eu {median:.0} ms after its acknowledgement; p99: {p99:.0} ms"));
    }

    /// Tombstone GC compares all owners in each epoch. With short ones, that fills two cores, so they come last.
    async fn shorten_epochs(&mut self) {
        for id in 1..=WITNESS {
            let node = self.cluster.node_mut(id);
            assert!(node.terminate().success(), "node {id} stops cleanly");
            set_epoch_period(node, SHORT_EPOCH_SECONDS);
            node.start();
            node.wait_ready();
            self.cluster.wait_back(id).await;
        }
    }

    async fn cut(&mut self) {
        conflicts::prepare(&self.cluster);
        let [in_eu, in_us] = [EU[0], US[0]].map(|id| Self::start_load(&[self.node_route(id)]));
        cut_off_us(&self.cluster);
        let end = Instant::now() + seconds(CUT_SECONDS);
        sleep(seconds(CUT_SECONDS) / 2).await;
        for (region, id) in [("eu", 2), ("us", 5)] {
            restart(&mut self.cluster, id).await;
            conflicts::change(&self.cluster, region, id).await;
        }
        tokio::time::sleep_until(end.into()).await;
        let from_eu = self.record("eu in a cut, with a restart", in_eu).await.puts();
        let from_us = self.record("us in a cut, with a restart", in_us).await.puts();

        self.cluster.hosts().heal();
        let (healed, cluster) = (Instant::now(), &self.cluster);
        conflicts::wait_merged(cluster).await;
        tokio::join!(wait_readable(cluster, US[0], from_eu), wait_readable(cluster, EU[0], from_us));
        let totals =
            async || [load::total(&cluster.node(1).client()).await, load::total(&cluster.node(4).client()).await];
        let are_complete = async |_: &Cluster| matches!(totals().await, [eu, us] if eu == us && eu >= self.additions);
        cluster.eventually("both regions count all additions", are_complete).await;
        let ([total, _], equal) = (totals().await, healed.elapsed());
        conflicts::wait_purged(cluster).await;
        let purged = healed.elapsed();
        self.note(format!("after the cut, the regions are equal within {equal:.1?}, and purged within {purged:.1?}"));
        self.note(format!("the counters have {total} of {} acknowledged additions", self.additions));
        if total != self.additions {
            self.errors.push("the counters are not exact".into());
        }
    }

    async fn remove_dead_us(&mut self) {
        let load = Self::start_load(&self.routes(EU).await);
        US.into_iter().for_each(|id| self.cluster.node_mut(id).kill());
        sleep(2 * DETECTION_TIME).await;
        let begun = Instant::now();
        done(&self.cluster, 1, "region remove us --force --yes --wait");
        done(&self.cluster, 1, "keyspace create later");
        self.note(format!("the dead region is removed in {:.1?}", begun.elapsed()));
        self.record("eu while us dies and is removed", load).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_a_second_region_costs() {
    let mut measurement = Measurement::start().await;
    measurement.healthy_latency("no regions", EU).await;
    measurement.add_us().await;
    measurement.healthy_latency("eu", EU).await;
    measurement.healthy_latency("us", US).await;
    measurement.set_far_from_clients(&[]);
    measurement.bytes_of_a_put().await;
    measurement.time_until_readable().await;
    measurement.latency_beside_stopped_node("eu", EU).await;
    measurement.latency_beside_stopped_node("us", US).await;
    measurement.set_far_from_clients(&[]);
    measurement.shorten_epochs().await;
    measurement.cut().await;
    measurement.remove_dead_us().await;
    let Measurement { rows, notes, errors, .. } = &measurement;
    println!("\n{TABLE_HEAD}\n{}\n\n{}", rows.join("\n"), notes.join("\n"));
    assert!(
        errors.is_empty(),
        "{} errors, of which the first are {:#?}",
        errors.len(),
        &errors[..errors.len().min(10)]
    );
}
