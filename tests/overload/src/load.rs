//! The generator: sends the requests of one kind, in a closed or an open loop.

use crate::call::{self, Client};
use crate::kind::Kind;
use crate::meter::{Counts, Meter};
use crate::pipeline::{Pipeline, Ticket};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout_at};

const CONNECTIONS_PER_NODE: usize = 4;
/// The open loop sends all requests that have become due, and then pauses for this time.
const TICK: Duration = Duration::from_millis(1);
/// A generator that is further behind leaves requests out, so that it does not use up their deadlines itself.
const LAG_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Pace {
    /// A request begins when another one has ended.
    Closed { in_flight: usize },
    /// Requests begin on a schedule, whatever the nodes answer.
    Open { per_second: f64 },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) kind: Kind,
    pub(crate) pace: Pace,
    pub(crate) deadline: Duration,
    /// The time before the measured window.
    pub(crate) ramp: Duration,
    pub(crate) window: Duration,
}

#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) counts: Counts,
    /// The latency of each served request.
    pub(crate) latencies: Vec<Duration>,
    /// The share of the time in which the generator's thread ran or waited for a core. Near 100, the generator and not
    /// the cluster may have set the result.
    pub(crate) generator_percent: Option<f64>,
}

impl Load {
    /// Runs the load on new connections. In the end it closes them, and so cancels the requests in flight.
    pub(crate) fn run(self, nodes: &[SocketAddr]) -> std::io::Result<Measured> {
        let runtime = call::runtime()?;
        let (start, runnable_before) = (Instant::now(), runnable_time());
        let end = start + self.ramp + self.window;
        let meter = Arc::new(Meter::new(self.deadline, start + self.ramp..end));
        runtime.block_on(async {
            let mut generator = Generator::new(self.kind, nodes, meter.clone());
            match self.pace {
                Pace::Closed { in_flight } => generator.closed_loop(in_flight, end).await,
                Pace::Open { per_second } => generator.open_loop(Schedule { start, per_second }, end).await,
            }
        });
        let runnable = runnable_time().zip(runnable_before).map(|(after, before)| after - before);
        let generator_percent = runnable.map(|time| 100.0 * time.div_duration_f64(start.elapsed()));
        Ok(Measured { counts: meter.counts(), latencies: meter.take_latencies(), generator_percent })
    }
}

/// How long this thread has run or waited for a core, if the kernel counts that.
fn runnable_time() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split(' ').take(2).map(|field| field.parse().ok().map(Duration::from_nanos)).sum()
}

/// When the requests of an open loop are due.
struct Schedule {
    start: Instant,
    per_second: f64,
}

impl Schedule {
    fn due(&self, number: u64) -> Instant {
        self.start + Duration::from_secs_f64(number as f64 / self.per_second)
    }

    /// The numbers of the requests to send at the time `now`, if those below `next` have had their turn.
    fn ready(&self, next: u64, now: Instant) -> std::ops::Range<u64> {
        let count_before = |elapsed: Duration| (elapsed.as_secs_f64() * self.per_second).ceil() as u64;
        let elapsed = now - self.start;
        next.max(count_before(elapsed.saturating_sub(LAG_MAX)))..count_before(elapsed)
    }
}

enum Connection {
    Calls(Client),
    Pipelined(Pipeline),
}

struct Generator {
    kind: Kind,
    meter: Arc<Meter>,
    /// Each group has one connection to every node.
    groups: Vec<Vec<Connection>>,
    /// The group that gets the current burst of requests. A burst over all groups would make only tiny messages.
    group: usize,
}

impl Generator {
    fn new(kind: Kind, nodes: &[SocketAddr], meter: Arc<Meter>) -> Self {
        let connect = |node| match call::client(node) {
            client if kind.is_pipelined() => Connection::Pipelined(Pipeline::open(client, kind, meter.clone())),
            client => Connection::Calls(client),
        };
        let groups = (0..CONNECTIONS_PER_NODE).map(|_| nodes.iter().map(connect).collect()).collect();
        Self { kind, meter, groups, group: 0 }
    }

    async fn closed_loop(&mut self, in_flight: usize, end: Instant) {
        let permits = Arc::new(Semaphore::new(in_flight));
        let mut number = 0;
        while Instant::now() < end
            && let Ok(Ok(first)) = timeout_at(end.into(), permits.clone().acquire_owned()).await
        {
            let now = Instant::now();
            let further = std::iter::from_fn(|| permits.clone().try_acquire_owned().ok());
            for permit in std::iter::once(first).chain(further) {
                self.send(Ticket { number, due: now, _permit: permit }, now);
                number += 1;
            }
            self.group = (self.group + 1) % CONNECTIONS_PER_NODE;
        }
    }

    async fn open_loop(&mut self, schedule: Schedule, end: Instant) {
        let permits = Arc::new(Semaphore::new(self.kind.in_flight_max()));
        let mut next = 0;
        while let now = Instant::now()
            && now < end
        {
            let ready = schedule.ready(next, now);
            next = ready.end;
            if !ready.is_empty() {
                self.group = (self.group + 1) % CONNECTIONS_PER_NODE;
            }
            for number in ready {
                let Ok(permit) = permits.clone().try_acquire_owned() else { break };
                self.send(Ticket { number, due: schedule.due(number), _permit: permit }, now);
            }
            sleep(TICK).await;
        }
    }

    fn send(&self, ticket: Ticket, now: Instant) {
        self.meter.offer(now);
        let group = &self.groups[self.group];
        match &group[ticket.number as usize % group.len()] {
            Connection::Pipelined(pipeline) => pipeline.push(ticket),
            Connection::Calls(client) => {
                tokio::spawn(call_once(client.clone(), self.kind, ticket, self.meter.clone()));
            }
        }
    }
}

async fn call_once(client: Client, kind: Kind, ticket: Ticket, meter: Arc<Meter>) {
    let expires = ticket.due + meter.deadline;
    let request = kind.request(ticket.number, expires.saturating_duration_since(Instant::now()));
    let outcome = call::call(client, request, expires).await;
    meter.end(ticket.due, Instant::now(), outcome);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_generator_catches_up_only_on_recent_requests() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let schedule = Schedule { start, per_second: 64.0 };
        assert_eq!(schedule.due(32), at(500));
        assert_eq!(schedule.ready(0, at(50)), 0..4);
        assert!(schedule.ready(4, at(51)).is_empty());
        assert_eq!(schedule.ready(4, at(1_100)), 64..71);
    }
}
