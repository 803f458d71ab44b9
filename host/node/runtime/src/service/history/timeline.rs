//! The load of the whole cluster in the last hour: the sum of all members' reports, second by second.

use super::point::{KEPT_SECONDS, RECENT_SECONDS, from_wire, point};
use super::source::ReportingMember;
use crate::observe::metrics::Tally;
use mks_logic::model::id::NodeId;
use mks_proto::v1::{HistoryResponse, KeyspaceTraffic, LoadPoint, LoadReport, LoadReportRequest, NodeLoad};
use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Range;

/// The most points in one answer.
const POINTS_MAX: u64 = 720;
/// The newest points wait this long for a member's seconds. After that, the member counts as missing.
const LATE_MS: u64 = 3_500;

/// A member of the cluster, as this node sees it.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    pub node: NodeId,
    /// Whether the member does not answer gossip.
    pub is_down: bool,
}

/// One second of the cluster.
#[derive(Debug, Default)]
struct ClusterSecond {
    tally: Tally,
    nodes: u32,
    /// When a member's operations were last added.
    changed_ms: u64,
}

/// The seconds of the last hour by this node's clock, and the members that they come from.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    slots: BTreeMap<u64, ClusterSecond>,
    sources: BTreeMap<NodeId, ReportingMember>,
    /// Until when requests ask for the traffic of the keyspaces.
    pub(super) keyspaces_until_ms: u64,
}

impl Timeline {
    pub(super) fn source(&mut self, node: NodeId) -> &mut ReportingMember {
        self.sources.entry(node).or_default()
    }

    /// The request for what this node lacks of the load of `node`.
    pub(super) fn request(&mut self, node: NodeId, now_ms: u64) -> LoadReportRequest {
        LoadReportRequest { with_keyspaces: now_ms < self.keyspaces_until_ms, ..self.source(node).request }
    }

    /// Adds a report that `node` made between `asked_ms` and `now_ms`. A second that was added before is skipped.
    pub(super) fn add(&mut self, node: NodeId, mut report: LoadReport, asked_ms: u64, now_ms: u64) {
        let source = self.sources.entry(node).or_default();
        let now = now_ms / 1_000;
        source.compare_clocks(&report, asked_ms, now_ms);
        for reported in take(&mut report.seconds) {
            if reported.second < source.request.from_second {
                continue;
            }
            source.request.from_second = reported.second.saturating_add(1);
            let second = source.local_second(reported.second).min(now);
            source.until = source.until.max(second + 1);
            source.record_disk(second, reported.disk_bytes);
            if second + KEPT_SECONDS >= now {
                let slot = self.slots.entry(second).or_default();
                slot.tally.add(&from_wire(&reported));
                slot.nodes += 1;
                slot.changed_ms = now_ms;
            }
        }
        source.latest = report;
    }

    /// Removes what is older than an hour, including the nodes that left the cluster before that.
    pub(super) fn expire(&mut self, now_ms: u64, members: &[Member]) {
        let oldest = (now_ms / 1_000).saturating_sub(KEPT_SECONDS);
        while let Some(slot) = self.slots.first_entry().filter(|slot| *slot.key() < oldest) {
            slot.remove();
        }
        self.sources.retain(|node, source| source.until > oldest || is_among(members, *node));
    }

    /// Answers with the points of `step` seconds that are new or have changed since `since_ms`.
    ///
    /// The points end where the first member that is not missing has no more seconds. So the newest rate does not dip.
    pub(super) fn history(&self, now_ms: u64, members: &[Member], since_ms: u64, step: u64) -> HistoryResponse {
        let current = || members.iter().filter_map(|member| self.current(now_ms, *member).ok());
        let end = current().map(|source| source.until).fold(now_ms / 1_000, u64::min);
        let first = end.div_ceil(step).saturating_sub(POINTS_MAX) * step;
        let changed = self.slots.range(first..end).filter(|(_, slot)| slot.changed_ms >= since_ms);
        let mut starts: Vec<_> = changed.map(|(second, _)| second - second % step).collect();
        starts.dedup();
        HistoryResponse {
            now_ms,
            next_since_ms: end * 1_000,
            points: starts.into_iter().filter_map(|start| self.point(start..end.min(start + step), members)).collect(),
            recent: self.point(end.saturating_sub(RECENT_SECONDS)..end, members),
            nodes: members.iter().map(|member| self.load_of(now_ms, *member, current())).collect(),
            ..HistoryResponse::default()
        }
    }

    /// The traffic that a member has reported. `None` if the member is missing, or its report lacks the traffic.
    pub(super) fn traffic(&self, now_ms: u64, member: Member) -> Option<&[KeyspaceTraffic]> {
        let latest = &self.current(now_ms, member).ok()?.latest;
        latest.has_keyspaces.then_some(&latest.keyspaces)
    }

    /// A member's reports if they are up to date, or else why they are not.
    fn current(&self, now_ms: u64, member: Member) -> Result<&ReportingMember, &str> {
        match self.sources.get(&member.node) {
            _ if member.is_down => Err("it is down"),
            Some(source) if source.until * 1_000 + LATE_MS >= now_ms => Ok(source),
            Some(ReportingMember { failure: Some(failure), .. }) => Err(failure),
            Some(source) if source.until > 0 => Err("its statistics are late"),
            _ => Err("it has not reported yet"),
        }
    }

    fn point(&self, seconds: Range<u64>, members: &[Member]) -> Option<LoadPoint> {
        let slots = self.slots.range(seconds.clone()).map(|(_, slot)| slot);
        let mut tally = Tally::default();
        let nodes = slots.clone().map(|slot| slot.nodes).min()?;
        slots.clone().for_each(|slot| tally.add(&slot.tally));
        // The disk of a member that is down still holds its data. That of a node that has left does not count.
        let disks =
            self.sources.iter().filter(|(node, source)| source.until >= seconds.end || is_among(members, **node));
        let disk_bytes = disks.map(|(_, source)| source.disk_before(seconds.end)).fold(0, u64::saturating_add);
        Some(LoadPoint { disk_bytes, ..point(seconds.start, slots.count() as u32, nodes, &tally) })
    }

    /// The load of one member, with what the `others` report about it.
    fn load_of<'a>(&self, now_ms: u64, member: Member, others: impl Iterator<Item = &'a ReportingMember>) -> NodeLoad {
        let mut hints_pending = 0;
        let mut down_since_ms = now_ms;
        for other in others {
            let Some(absent) = other.latest.absent.iter().find(|absent| absent.node == member.node.0) else { continue };
            hints_pending = absent.hints.saturating_add(hints_pending);
            down_since_ms = down_since_ms.min(absent.down_since_ms.map_or(now_ms, |ms| other.local_ms(ms)));
        }
        let source = self.sources.get(&member.node);
        let mut load = source.and_then(|source| source.latest.load.clone()).unwrap_or_default();
        match self.current(now_ms, member) {
            Ok(source) => load.recent.iter_mut().for_each(|recent| recent.at_ms = source.local_ms(recent.at_ms)),
            Err(reason) => {
                let missing = reason.to_owned();
                load = NodeLoad { missing, recent: None, cpu_cores: 0.0, resident_bytes: 0, hints_held: 0, ..load };
            }
        }
        let node = member.node.0;
        let until_ms = source.map_or(0, |source| source.until * 1_000);
        NodeLoad { node, until_ms, down_since_ms: member.is_down.then_some(down_since_ms), hints_pending, ..load }
    }
}

fn is_among(members: &[Member], node: NodeId) -> bool {
    members.iter().any(|member| member.node == node)
}
