//! Decides when a delay has lasted long enough for a warning, and logs the begin and the end of each.
//!
//! A slow node sees all its peers as slow, so no node blames a peer for a round trip. Each compares the round trip to
//! its own nearest peer with what the others report about theirs.

use super::advice;
use crate::service::view::{NodeView, PeerView, SlowCause, Slowness, SpeedView, VIEW_PERIOD};
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::timing::{STALLED_US, SpeedReport};
use std::collections::BTreeMap;
use std::time::Duration;

/// One long call stays in a node's report for three seconds, which must not be enough.
const STALL: Thresholds = Thresholds { raise: Duration::from_secs(6), clear: Duration::from_secs(1) };
/// Bursts of load and compactions make healthy nodes slow for some seconds.
const SLOW: Thresholds = Thresholds { raise: Duration::from_secs(15), clear: Duration::from_secs(5) };
/// A delay stands out above this multiple of the usual one, plus a margin.
const SLOW_FACTOR: u64 = 4;
/// The factor for this node's shortest round trip. It is lower, because the others report their longest ones.
const FAR_FACTOR: u64 = 2;
const LINK_MARGIN_US: u64 = 50_000;
const DISK_MARGIN_US: u64 = 100_000;
/// About this many readings make up the mean lateness of the event loop.
const LATENESS_READINGS: u32 = 16;
/// Pauses explain a round trip of up to this multiple of the mean lateness.
const LATENESS_FACTOR: u32 = 8;

#[derive(Clone, Copy)]
struct Thresholds {
    /// How much longer a condition must have been present than absent.
    raise: Duration,
    /// How long it must be absent without a break.
    clear: Duration,
}

/// Debounces a condition. Each reading counts as one period, so a long pause of the process raises no alarm.
#[derive(Debug, Default)]
struct Alarm {
    is_raised: bool,
    progress: Duration,
}

impl Alarm {
    /// Returns whether the alarm has changed.
    fn observe(&mut self, is_present: bool, thresholds: Thresholds) -> bool {
        self.progress = match (self.is_raised, is_present) {
            (false, true) | (true, false) => self.progress + VIEW_PERIOD,
            (false, false) => self.progress.saturating_sub(VIEW_PERIOD),
            (true, true) => Duration::ZERO,
        };
        let changes = self.progress >= if self.is_raised { thresholds.clear } else { thresholds.raise };
        if changes {
            *self = Self { is_raised: !self.is_raised, progress: Duration::ZERO };
        }
        changes
    }
}

/// Watches the disks of all nodes for stalls, and this node for slowness.
#[derive(Debug, Default)]
pub(crate) struct SpeedMonitor {
    stalls: BTreeMap<NodeId, Alarm>,
    slow: Alarm,
    latest_slowness: Option<Slowness>,
    mean_lateness: Duration,
    /// The shortest round trip to each peer since the start of the process, in microseconds.
    shortest_us: BTreeMap<NodeId, u64>,
}

impl SpeedMonitor {
    /// Takes the reading of one [`VIEW_PERIOD`]. `lateness` is how late the event loop's timer for it has fired.
    pub(crate) fn observe(&mut self, me: NodeId, state: &State, view: &NodeView, lateness: Duration) {
        let is_measured = |peer: &&PeerView| peer.is_reachable() && peer.delay.round_trip_us.is_some();
        let peers: Vec<_> = view.peers.iter().filter(is_measured).collect();
        let own = view.own_delay.report;
        self.observe_stalls(&peers.iter().map(|peer| (peer.node, peer.delay.report)).chain([(me, own)]).collect());
        self.mean_lateness = (self.mean_lateness * (LATENESS_READINGS - 1) + lateness) / LATENESS_READINGS;
        self.shortest_us.retain(|node, _| state.members.contains_key(node));
        for peer in &peers {
            let shortest_us = self.shortest_us.entry(peer.node).or_insert(u64::MAX);
            *shortest_us = round_trip_us(peer).min(*shortest_us);
        }

        let is_stalled = self.stalls[&me].is_raised;
        // A pause also lengthens the calls of the store, so the disk is the last suspect.
        let slowness =
            self.slow_link(me, state, &peers).or_else(|| if is_stalled { None } else { slow_disk(own, &peers) });
        self.latest_slowness = slowness.or(self.latest_slowness);
        if self.slow.observe(slowness.is_some(), SLOW) {
            match slowness {
                Some(slowness) => tracing::warn!("NODE_SLOW: {}", advice::node_slow(me, slowness).text),
                None => tracing::info!(node = %me, "NODE_SLOW has ended"),
            }
        }
    }

    pub(crate) fn view(&self) -> SpeedView {
        SpeedView {
            stalled: self.stalls.iter().filter(|(_, alarm)| alarm.is_raised).map(|(node, _)| *node).collect(),
            slowness: if self.slow.is_raised { self.latest_slowness } else { None },
        }
    }

    /// Peers log a stall too, because the log of the stalled node may be on that disk.
    fn observe_stalls(&mut self, reports: &BTreeMap<NodeId, SpeedReport>) {
        self.stalls.retain(|node, _| reports.contains_key(node));
        for (&node, &report) in reports {
            let alarm = self.stalls.entry(node).or_default();
            if alarm.observe(is_stall(report), STALL) {
                match alarm.is_raised {
                    true => tracing::error!("DISK_STALLED: {}", advice::disk_stalled(node).text),
                    false => tracing::info!(%node, "DISK_STALLED has ended"),
                }
            }
        }
    }

    fn slow_link(&self, me: NodeId, state: &State, peers: &[&PeerView]) -> Option<Slowness> {
        // Two nodes share their only link, so neither can be blamed for it.
        if peers.len() < 2 {
            return None;
        }
        let peak_us = peers.iter().map(|peer| peer.delay.peak_us).min()?;
        let usual_us = usual_nearest_us(peers.iter())?;
        let least_us = peers.iter().map(|peer| round_trip_us(peer)).min()?;
        let is_unsteady = stands_out(peak_us.saturating_sub(least_us), usual_us, LINK_MARGIN_US);
        let is_far = least_us.saturating_sub(LINK_MARGIN_US) / FAR_FACTOR > usual_us
            && !self.is_remote_site(me, state, peers, least_us);
        let pauses = self.mean_lateness * LATENESS_FACTOR >= Duration::from_micros(peak_us);
        let (cause, delay_us) = match (is_far, is_unsteady) {
            (false, false) => return None,
            _ if pauses => (SlowCause::Paused, peak_us),
            (true, _) => (SlowCause::Far, least_us),
            (false, true) => (SlowCause::Lossy, peak_us),
        };
        Some(Slowness { cause, delay_us, usual_us })
    }

    /// Whether the layout of the cluster explains that the nearest peer is `least_us` away.
    ///
    /// A node that is alone in its zone may be far on purpose. It is slow only if it was much nearer before, and other
    /// such nodes still are. In each region, the nodes without a zone count as one site.
    fn is_remote_site(&self, me: NodeId, state: &State, peers: &[&PeerView], least_us: u64) -> bool {
        let site = |node| (state.regions.of(node), state.members.get(&node).map(|member| &member.zone));
        // A peer that is even farther from all others is the slow one, and no neighbor to compare with.
        let is_farther = |peer: &PeerView| peer.delay.report.nearest_us > least_us + LINK_MARGIN_US;
        let is_alone =
            |node| peers.iter().all(|peer| peer.node == node || site(peer.node) != site(node) || is_farther(peer));
        let earlier_us = peers.iter().map(|peer| self.shortest_us[&peer.node]).min();
        let others_us = || usual_nearest_us(peers.iter().filter(|peer| is_alone(peer.node)));
        let exceeds = |usual_us: Option<u64>| usual_us.is_some_and(|us| stands_out(least_us, us, LINK_MARGIN_US));
        is_alone(me) && !(exceeds(earlier_us) && exceeds(others_us()))
    }
}

pub(super) fn is_stall(report: SpeedReport) -> bool {
    disk_us(report) >= STALLED_US
}

fn slow_disk(own: SpeedReport, peers: &[&PeerView]) -> Option<Slowness> {
    let delay_us = disk_us(own);
    let usual_us = median(peers.iter().map(|peer| disk_us(peer.delay.report)))?;
    stands_out(delay_us, usual_us, DISK_MARGIN_US).then_some(Slowness { cause: SlowCause::Disk, delay_us, usual_us })
}

fn disk_us(report: SpeedReport) -> u64 {
    report.disk.read_us.max(report.disk.write_us)
}

fn round_trip_us(peer: &PeerView) -> u64 {
    peer.delay.round_trip_us.unwrap_or(0)
}

/// How far `peers` usually are from their nearest peer. One that has not measured that reports zero.
fn usual_nearest_us<'a>(peers: impl Iterator<Item = &'a &'a PeerView>) -> Option<u64> {
    median(peers.map(|peer| peer.delay.report.nearest_us).filter(|us| *us > 0))
}

/// The upper median.
fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

const fn stands_out(delay_us: u64, usual_us: u64, margin_us: u64) -> bool {
    delay_us > usual_us.saturating_mul(SLOW_FACTOR).saturating_add(margin_us)
}

#[cfg(test)]
mod tests;
