//! The load of the cluster in the last hour, in bounded memory.
//!
//! Each node records its own load once a second. It also copies the seconds of all other members, and adds them up. So
//! any node answers from its own memory, and the last hour of a node stays visible after that node has died.

mod point;
mod recorder;
mod source;
mod timeline;

pub use recorder::Reading;
pub use timeline::Member;

use crate::observe::traffic::busiest;
use mks_logic::model::id::NodeId;
use mks_os::clock::{cpu_time, wall_ms};
use mks_proto::v1::{HistoryResponse, KeyspaceTraffic, LoadReport, LoadReportRequest, TrafficResponse};
use parking_lot::Mutex;
use recorder::Recorder;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;
use timeline::Timeline;
use tokio::time::Instant;

/// The number of busiest keys that clients get for each keyspace.
const BUSIEST_MAX: usize = 10;
/// How long reports include the traffic of the keyspaces after a client has wanted it.
const KEYSPACES_WANTED_MS: u64 = 5_000;

/// A request for another member's report, which [`History::begin_fetch`] has allowed.
#[derive(Clone, Copy, Debug)]
pub struct Fetch {
    pub request: LoadReportRequest,
    /// Whether the previous request to this member failed.
    pub has_failed: bool,
}

/// This node's recording, and its sum of the recordings of all members.
#[derive(Debug)]
pub struct History {
    run: u64,
    /// The start of the process by the monotonic clock and by the wall clock.
    began: (Instant, u64),
    recorder: Mutex<Recorder>,
    timeline: Mutex<Timeline>,
}

impl Default for History {
    fn default() -> Self {
        let began = (Instant::now(), wall_ms());
        let run = RandomState::new().hash_one(began.1);
        Self { run, began, recorder: Mutex::new(Recorder::new(run, began.1, cpu_time())), timeline: Mutex::default() }
    }
}

impl History {
    /// The Unix time in milliseconds, counted from the start of the process. It ignores jumps of the wall clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.began.1 + self.began.0.elapsed().as_millis() as u64
    }

    /// Discards the recording so far, so that the startup does not count as load.
    pub fn begin_recording(&self) {
        *self.recorder.lock() = Recorder::new(self.run, self.now_ms(), cpu_time());
    }

    /// Waits until the current second has ended.
    pub async fn next_second(&self) {
        tokio::time::sleep(Duration::from_millis(1_000 - self.now_ms() % 1_000)).await;
    }

    /// Records the state of this node, whose id is `me`, at the end of a second.
    pub fn record(&self, me: NodeId, reading: Reading, members: &[Member]) {
        let now_ms = self.now_ms();
        self.recorder.lock().record(now_ms, reading);
        self.add_own_report(me);
        self.timeline.lock().expire(now_ms, members);
    }

    /// Makes the next reports of all members include the traffic of the keyspaces. `me` is the id of this node.
    pub fn want_keyspaces(&self, me: NodeId) {
        self.timeline.lock().keyspaces_until_ms = self.now_ms() + KEYSPACES_WANTED_MS;
        self.add_own_report(me);
    }

    fn add_own_report(&self, me: NodeId) {
        let mut timeline = self.timeline.lock();
        let now_ms = self.now_ms();
        let report = self.recorder.lock().report(now_ms, timeline.request(me, now_ms));
        timeline.add(me, report, now_ms, now_ms);
    }

    /// Answers another node's request for this node's load.
    #[must_use]
    pub fn report(&self, request: LoadReportRequest) -> LoadReport {
        self.recorder.lock().report(self.now_ms(), request)
    }

    /// Allows a request to `node`, unless one is in progress or the last one is younger than `age` and asked for
    /// enough. [`Self::end_fetch`] must follow.
    pub fn begin_fetch(&self, node: NodeId, age: Duration) -> Option<Fetch> {
        let mut timeline = self.timeline.lock();
        let now_ms = self.now_ms();
        let request = timeline.request(node, now_ms);
        let source = timeline.source(node);
        let lacks_keyspaces = request.with_keyspaces && !source.latest.has_keyspaces && source.failure.is_none();
        if source.is_being_asked || (now_ms < source.asked_ms + age.as_millis() as u64 && !lacks_keyspaces) {
            return None;
        }
        source.is_being_asked = true;
        source.asked_ms = now_ms;
        Some(Fetch { request, has_failed: source.failure.is_some() })
    }

    /// Adds the report of `node`, or notes why there is none.
    pub fn end_fetch(&self, node: NodeId, answer: Result<LoadReport, String>) {
        let mut timeline = self.timeline.lock();
        let source = timeline.source(node);
        source.is_being_asked = false;
        source.failure = answer.as_ref().err().cloned();
        let asked_ms = source.asked_ms;
        if let Ok(report) = answer {
            timeline.add(node, report, asked_ms, self.now_ms());
        }
    }

    /// The points of `step_seconds` that are new or have changed since `since_ms`, and the load of each member.
    #[must_use]
    pub fn points(&self, members: &[Member], since_ms: u64, step_seconds: u32) -> HistoryResponse {
        let timeline = self.timeline.lock();
        let history = timeline.history(self.now_ms(), members, since_ms, step_seconds.into());
        HistoryResponse { run: self.run, step_ms: step_seconds * 1_000, ..history }
    }

    /// Adds the traffic of all members to `keyspaces`, which are sorted by id. One with `keys_hidden` gets no keys.
    #[must_use]
    pub fn traffic(&self, members: &[Member], mut keyspaces: Vec<KeyspaceTraffic>) -> TrafficResponse {
        let timeline = self.timeline.lock();
        let now_ms = self.now_ms();
        let mut missing = Vec::new();
        for member in members {
            let Some(reported) = timeline.traffic(now_ms, *member) else {
                missing.push(member.node.0);
                continue;
            };
            for more in reported {
                if let Ok(at) = keyspaces.binary_search_by_key(&more.id, |sum| sum.id) {
                    add_traffic(&mut keyspaces[at], more);
                }
            }
        }
        for keyspace in &mut keyspaces {
            keyspace.busiest = busiest(std::mem::take(&mut keyspace.busiest), BUSIEST_MAX);
        }
        TrafficResponse { keyspaces, missing }
    }
}

fn add_traffic(sum: &mut KeyspaceTraffic, more: &KeyspaceTraffic) {
    sum.reads_per_second += more.reads_per_second;
    sum.writes_per_second += more.writes_per_second;
    sum.conflicts_per_second += more.conflicts_per_second;
    sum.plugin_ms_per_second += more.plugin_ms_per_second;
    sum.conflicts = sum.conflicts.saturating_add(more.conflicts);
    sum.concurrent_writes_per_second += more.concurrent_writes_per_second;
    sum.concurrent_writes = sum.concurrent_writes.saturating_add(more.concurrent_writes);
    sum.plugin_ms += more.plugin_ms;
    if !sum.keys_hidden {
        sum.busiest.extend_from_slice(&more.busiest);
    }
}

#[cfg(test)]
mod tests;
