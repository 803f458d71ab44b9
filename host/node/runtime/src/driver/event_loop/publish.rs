//! Publishes what the node's state machine knows: the status for the APIs, the metrics, and findings for the log.

use super::EventLoop;
use crate::observe::trace::Steps;
use crate::service::status;
use crate::service::status::waits::transactions::STUCK_AFTER_US;
use crate::service::view::{NodeView, PeerView, ScrubView};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::job::HintCount;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

const FORKED: &str = "another node has other partition owners in the same epoch, so the two nodes refuse each other's \
                      requests. One of them has applied the epoch log incorrectly: it is the node that most other \
                      nodes name in this log message. Stop it, and replace it with a new node with an empty data \
                      directory (`mks node replace`)";

impl EventLoop {
    /// Logs what the logic has noticed since the previous call, such as peers going down.
    fn log_findings(&mut self) {
        for (node, alive) in self.parts.node.take_liveness_changes() {
            if alive {
                tracing::info!(%node, "a node answers gossip");
            } else {
                tracing::warn!(%node, "a node does not answer gossip; requests go to the other owners");
            }
        }
        let epoch = self.parts.state.load().epoch;
        for node in self.parts.node.take_forked() {
            if self.forked.insert(node, epoch) != Some(epoch) {
                tracing::error!(%node, %epoch, "{FORKED}");
            }
        }
        for key in self.parts.node.take_disputed_keys() {
            if let Some(warning) = status::disputed(&self.parts.state.load(), &key) {
                tracing::warn!("{warning}");
            }
        }
    }

    fn update_links(&self, now_us: u64) {
        for (peer, link) in &self.links {
            link.set_report(self.parts.node.speed_report());
            link.set_round_trip(self.parts.node.delay_of(now_us, *peer).round_trip_us.unwrap_or(0));
        }
    }

    /// Tells the logic how long the disk takes, publishes this node's status ([`NodeView`]), and updates the metrics.
    pub(super) fn publish(&mut self) {
        self.step(Input::DiskDelay(self.parts.disk.take_delay()));
        self.traced.iter_mut().for_each(Steps::expire);
        self.log_findings();
        self.parts.metrics.shed(self.parts.buffer_budget.take_refusals());
        let latest = self.parts.node.take_overload().map(|overload| (overload, Instant::now()));
        let overload = latest.or_else(|| self.parts.view.load().overload.clone());
        let node = &self.parts.node;
        let now = self.parts.links.clock.now();
        let pending: BTreeMap<NodeId, HintCount> = node.hints().collect();
        let needs_sync = node.needs_comparison();
        let peer = |(node, alive, linked, clock_offset_ms)| {
            let pending = pending.get(&node).copied().unwrap_or_default();
            let needs_sync = needs_sync.get(&node).copied().unwrap_or_default();
            PeerView {
                node,
                alive,
                linked,
                level: self.parts.node.level_of(node),
                clock_offset_ms,
                delay: self.parts.node.delay_of(now.mono_us, node),
                pending,
                needs_sync,
            }
        };
        self.parts.view.store(Arc::new(NodeView {
            incarnation: node.incarnation(),
            hears_clocks: node.can_check_clock(),
            clock_off_ms: node.clock_off(now),
            expired_ms: node.expired_ms(now),
            ahead_ms: node.clock().ms().saturating_sub(now.wall_ms),
            peers: node.peers().map(peer).collect(),
            own_delay: node.delay_of(now.mono_us, self.parts.me),
            speed: self.speed.view(),
            operations: node.operations() as u64,
            waiting: node.waiting() as u64,
            overload,
            yielded_percent: 100 - node.background_percent(),
            sync: node.sync_stats(),
            held: now.mono_us.checked_sub(STUCK_AFTER_US).map(|us| node.keys_held_since(us)).unwrap_or_default(),
            disputed: node.disputed_keys(now.mono_us),
            scrub: ScrubView {
                stats: node.scrub_stats(),
                faults: node.disk_faults().copied().collect(),
                wide_keys: node.wide_keys().cloned().collect(),
            },
            moves: node.moves(),
            gc: Some(node.gc_progress()),
            change: self.change,
        }));
        self.update_links(now.mono_us);
        self.parts.disk.set_background_percent(node.background_percent());
        let stats = self.parts.node.stats();
        self.parts.metrics.logic(self.last_stats, stats);
        self.last_stats = stats;
        let sync = self.parts.node.sync_stats();
        self.parts.metrics.sync(self.last_sync_stats, sync);
        self.last_sync_stats = sync;
        let scrub = self.parts.node.scrub_stats();
        self.parts.metrics.scrub(self.last_scrub_stats, scrub);
        self.last_scrub_stats = scrub;
        self.parts.metrics.gc(&self.parts.state.load(), &self.parts.node.gc_progress());
    }
}
