//! Estimates how soon a node will answer, from probes and from unanswered calls.
//!
//! The latency of requests is no input, because it depends on their keys, values and plugins. The TypeScript client
//! has the same rules in `speed.ts`.

use mks_proto::CUT_OFF_DELAY;
use std::time::Duration;
use tokio::time::Instant;

/// Delays that differ by less than this are the jitter of a loaded machine.
const JITTER: Duration = Duration::from_millis(15);
/// A node that leaves a probe unanswered for this time is down.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(1);
/// A probe says nothing about its node after this time.
const STALE_AFTER: Duration = Duration::from_millis(1_500);
/// The most that a node's delay to its peers counts. That delay grows without end if they are all down.
const PEER_DELAY_MAX: Duration = Duration::from_millis(500);
/// The time in which a peak falls to its half. A node that was 200 ms late is avoided for about 8 s.
const PEAK_HALF_LIFE: Duration = Duration::from_secs(2);
/// How long a node is avoided after it could not serve a request.
const FAILING_FOR: Duration = Duration::from_secs(2);
/// For this time after a large message, probes are taken to wait behind such messages.
const BULK_FOR: Duration = Duration::from_secs(1);
/// The lowest round trip of this many probes is the length of the link.
const DISTANCE_PROBES: u32 = 8;

/// The highest delay that is as good as `delay`.
pub(crate) fn tolerated(delay: Duration) -> Duration {
    delay + delay / 2 + JITTER
}

/// A node's answer to a probe.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeAnswer {
    pub(crate) is_ready: bool,
    /// The round trip from the node to its nearest peer.
    pub(crate) peer_delay: Duration,
}

/// Whether a node can serve requests. The best state comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum State {
    Up,
    /// The node's first probe is late.
    Connecting,
    /// The node is not ready, or could not serve a recent request.
    Failing,
    Down,
}

/// What the client expects of a node at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    pub(crate) state: State,
    /// The round trip to the node, plus that to its nearest peer.
    pub(crate) delay: Duration,
    /// The highest recent delay. It shows a node that is slow only at times.
    pub(crate) peak: Duration,
    /// The round trip without any queue or pause. `None` until enough probes were answered.
    pub(crate) distance: Option<Duration>,
    /// Whether the node may have frozen: it has answered no recent probe, or nothing since a call that is now late.
    pub(crate) is_suspected: bool,
    /// Whether the node says that it reaches few other nodes.
    pub(crate) is_cut_off: bool,
    /// The time since the last probe ended. `None` while a probe runs.
    pub(crate) unprobed_for: Option<Duration>,
}

/// What probes and calls have shown about one node.
#[derive(Debug, Default)]
pub(crate) struct Speed {
    probe_began: Option<Instant>,
    probe_ended: Option<Instant>,
    /// `None` if the last probe has failed, or none has ended.
    answer: Option<ProbeAnswer>,
    answered_probes: u32,
    round_trip: Duration,
    least: Duration,
    peak: Duration,
    /// When the first call or probe after the node's last answer was sent.
    silent_since: Option<Instant>,
    failing_until: Option<Instant>,
    bulk_until: Option<Instant>,
}

impl Speed {
    pub(crate) fn sent(&mut self, now: Instant) {
        self.silent_since.get_or_insert(now);
    }

    pub(crate) const fn answered(&mut self) {
        self.silent_since = None;
    }

    pub(crate) fn failed(&mut self, now: Instant) {
        self.failing_until = Some(now + FAILING_FOR);
    }

    /// Notes a large request or answer on the node's connection.
    pub(crate) fn carries_bulk(&mut self, now: Instant) {
        self.bulk_until = Some(now + BULK_FOR);
    }

    /// Returns false if a probe is running already.
    pub(crate) fn begin_probe(&mut self, now: Instant) -> bool {
        if self.probe_began.is_some() {
            return false;
        }
        self.probe_began = Some(now);
        self.sent(now);
        true
    }

    pub(crate) fn end_probe(&mut self, now: Instant, answer: Option<ProbeAnswer>) {
        let Some(began) = self.probe_began.take() else { return };
        let since_last = self.probe_ended.replace(now).map_or(Duration::ZERO, |ended| now - ended);
        self.peak = self.peak.mul_f64(0.5_f64.powf(since_last.div_duration_f64(PEAK_HALF_LIFE)));
        let was_connected = std::mem::replace(&mut self.answer, answer).is_some();
        if answer.is_none() {
            return;
        }
        let took = now - began;
        self.round_trip = if was_connected && self.is_bulky(now) { took.min(self.round_trip) } else { took };
        self.least = if self.answered_probes == 0 { took } else { took.min(self.least) };
        self.answered_probes = self.answered_probes.saturating_add(1);
        // The first probe of a connection includes its handshakes.
        if was_connected {
            self.peak = self.peak.max(self.round_trip + self.peer_delay()).min(DOWN_AFTER);
        }
        self.answered();
    }

    pub(crate) fn estimate(&self, now: Instant) -> Estimate {
        let waited = self.probe_began.map_or(Duration::ZERO, |began| now - began);
        let age = self.probe_ended.map_or(Duration::MAX, |ended| now - ended);
        let round_trip = if self.is_bulky(now) { self.round_trip } else { self.round_trip.max(waited) };
        let is_silent = self.silent_since.is_some_and(|since| now - since > tolerated(self.round_trip));
        Estimate {
            state: self.state(now, waited),
            delay: round_trip + self.peer_delay(),
            peak: self.peak,
            distance: (self.answered_probes >= DISTANCE_PROBES).then_some(self.least),
            is_suspected: is_silent || age > STALE_AFTER,
            is_cut_off: self.answer.is_some_and(|answer| answer.peer_delay >= CUT_OFF_DELAY),
            unprobed_for: self.probe_began.is_none().then_some(age),
        }
    }

    fn state(&self, now: Instant, waited: Duration) -> State {
        match self.answer {
            _ if waited >= DOWN_AFTER => State::Down,
            None if self.probe_ended.is_some() => State::Down,
            None if waited > JITTER => State::Connecting,
            Some(answer) if !answer.is_ready => State::Failing,
            _ if self.failing_until.is_some_and(|until| now < until) => State::Failing,
            _ => State::Up,
        }
    }

    fn peer_delay(&self) -> Duration {
        self.answer.unwrap_or_default().peer_delay.min(PEER_DELAY_MAX)
    }

    fn is_bulky(&self, now: Instant) -> bool {
        self.bulk_until.is_some_and(|until| now < until)
    }
}
