//! What a node keeps in memory to deduplicate retries: claims, absent members, and its own pauses.

use crate::cluster::{RingDigest, State};
use crate::index::receipt::{KEPT_MS, ReceiptId};
use crate::model::id::{Epoch, NodeId};
use crate::model::time::{Hlc, MonoUs};
use crate::node::{Node, Step};
use crate::protocol::message::WriteOutcome;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;

/// If two timer ticks are further apart than this limit, the process was paused. The limit is shorter than the time
/// that gossip takes to declare a node dead.
const PAUSE_US: MonoUs = 1_500_000;
/// After a process pause, the node treats all causal writes as possible retries for this long. An operation may have
/// waited in a socket buffer during the pause.
const AFTER_PAUSE_US: MonoUs = 10_000_000;

/// The current ring, and when this process first saw it. A process start counts as a ring change, because the ring may
/// have changed just before the start.
#[derive(Debug, Default)]
pub(super) struct CurrentRing {
    digest: RingDigest,
    pub(super) since_us: MonoUs,
    pub(super) first_epoch: Epoch,
}

/// This node's state for deduplicating the retries of causal writes.
///
/// It holds each retry's latest timestamp (*claim*), to reject earlier attempts. A full table evicts the oldest claim.
///
/// It also tracks ring and membership changes, to know which nodes to ask about earlier attempts.
#[derive(Debug)]
pub(crate) struct Claims {
    max: usize,
    /// The latest claim of each operation, and its coordinator.
    latest: BTreeMap<ReceiptId, (Hlc, NodeId)>,
    order: VecDeque<ReceiptId>,
    /// The highest claim that was evicted.
    pub(super) evicted: Hlc,
    pub(super) ring: CurrentRing,
    /// Members that are unreachable or were removed recently, and since when.
    pub(super) absent: BTreeMap<NodeId, MonoUs>,
    /// The time of the last timer tick, to detect a pause of this process.
    last_tick: MonoUs,
    /// Until this time, the node checks every write for duplicates. It is set after this process was paused,
    /// because a client may have retried the operation on another node during the pause.
    dedup_until: MonoUs,
    /// When this node last connected to any peer.
    linked: MonoUs,
    /// Set if this node may have lost receipts that retries still need: when this process began to store them.
    receipts_since: Option<MonoUs>,
    /// Whether the store may lack receipts that an earlier process had not synced.
    may_lack_unsynced: bool,
}

impl Claims {
    /// Creates an empty table that tracks the latest attempt of up to `max` retried writes. A `max` of zero is
    /// treated as one.
    pub(crate) fn new(max: usize, may_lack_unsynced: bool) -> Self {
        let latest = BTreeMap::new();
        let order = VecDeque::new();
        let absent = BTreeMap::new();
        Self {
            max: max.max(1),
            latest,
            order,
            evicted: Hlc::ZERO,
            ring: CurrentRing::default(),
            absent,
            last_tick: 0,
            dedup_until: 0,
            linked: 0,
            receipts_since: None,
            may_lack_unsynced,
        }
    }

    /// Records `claim` as the timestamp of the latest attempt of the write `id`. Attempts with earlier
    /// timestamps are then rejected. The error is a later claim, or an equal one of another coordinator.
    pub(super) fn claim(&mut self, id: ReceiptId, claim: Hlc, coordinator: NodeId) -> Result<(), Hlc> {
        match self.latest.insert(id, (claim, coordinator)) {
            Some((latest, holder)) if latest > claim || latest == claim && holder != coordinator => {
                self.latest.insert(id, (latest, holder));
                return Err(latest);
            }
            Some(_) => {}
            None => self.order.push_back(id),
        }
        if self.order.len() > self.max
            && let Some(oldest) = self.order.pop_front()
        {
            self.evicted = self.evicted.max(self.latest.remove(&oldest).map_or(Hlc::ZERO, |(claim, _)| claim));
        }
        Ok(())
    }

    /// Whether this replica may still apply an attempt of an operation. False once a later attempt has fenced it off.
    pub(crate) fn allows(&self, id: ReceiptId, claim: Hlc) -> bool {
        self.latest.get(&id).is_none_or(|(latest, _)| *latest <= claim)
    }
}

impl Node {
    /// Tracks member removals and ring changes. A former owner may have applied an operation that a client now retries.
    pub(crate) fn dedup_on_state_change(&mut self, step: &Step<'_>, before: &Arc<State>) {
        // Remember removed members, which may have applied an operation that a client will retry. At startup, skip
        // those that left before the deduplication window (`KEPT_MS`).
        let starts = before.cluster == 0;
        let now = step.now;
        let now_ms = self.view.time_passed(step.now).unix_ms();
        let is_old = |node| self.view.state.left_by_ms(node).is_some_and(|left| now_ms.saturating_sub(left) > KEPT_MS);
        let gone = self.view.state.removed.keys().filter(|node| !before.removed.contains_key(node));
        for node in gone.filter(|node| !starts || !is_old(**node)) {
            self.claims.absent.entry(*node).or_insert(now.mono_us);
        }
        if starts && let Some(rebuild) = self.view.state.rebuilds.latest.get(&self.view.me) {
            let is_recent = !rebuild.waits.is_empty() || now_ms.abs_diff(rebuild.receipts_lost_ms) <= 2 * KEPT_MS;
            self.claims.receipts_since = (rebuild.receipts_lost_ms != 0 && is_recent).then_some(now.mono_us);
        }
        let State { epoch, changes, .. } = *self.view.state;
        let digest = self.view.ring_digests.of(epoch);
        // A node that catches up skips states, in which the ring may have changed and changed back.
        let has_skipped_ring = changes > before.changes + 1;
        if self.claims.ring.digest != digest || has_skipped_ring {
            self.claims.ring = CurrentRing { digest, since_us: now.mono_us, first_epoch: epoch };
            self.claimed_ids.note_former_ring(before, now.mono_us);
        }
    }

    /// Detects a pause of this process, and tracks since when each member is unreachable.
    pub(crate) fn dedup_tick(&mut self, step: &Step<'_>) {
        let now = step.now.mono_us;
        let last_tick = self.claims.last_tick;
        self.claims.last_tick = now;
        if last_tick != 0 && now > last_tick + PAUSE_US {
            self.claims.dedup_until = now + AFTER_PAUSE_US;
        }
        let is_absent =
            |node: &NodeId| *node != self.view.me && !self.view.is_alive(*node) && !self.view.is_linked(*node);
        let absent: BTreeSet<NodeId> = self.view.state.members.keys().copied().filter(is_absent).collect();
        let left = |node: &NodeId| !self.view.state.members.contains_key(node);
        self.claims.absent.retain(|node, since| absent.contains(node) || left(node) && now < *since + KEPT_MS * 1_000);
        for node in absent {
            self.claims.absent.entry(node).or_insert(now);
        }
    }

    /// Records when a peer reconnected. Operations that started earlier need a duplicate check, because their
    /// clients may have retried on another node while this one was cut off.
    pub(crate) fn dedup_link(&mut self, step: &Step<'_>) {
        self.claims.linked = step.now.mono_us;
    }

    /// Whether a process pause or a lost connection may have made this node look dead to its peers since `begun`.
    pub(super) fn may_have_seemed_dead(&self, step: &Step<'_>, begun: MonoUs) -> bool {
        self.was_just_paused(step) || begun < self.claims.linked
    }

    /// Whether requests may have waited for this process in the buffers of its sockets.
    pub(crate) fn was_just_paused(&self, step: &Step<'_>) -> bool {
        let Claims { last_tick, dedup_until, .. } = self.claims;
        last_tick != 0 && step.now.mono_us > last_tick + PAUSE_US || step.now.mono_us < dedup_until
    }

    /// Limits the store's answer that it has no receipt to the time since this node may have lost receipts.
    ///
    /// A power cut loses those that were not synced, although a repair may have copied their versions to other owners.
    pub(crate) fn limit_dedup_answer(&self, now: MonoUs, outcome: WriteOutcome) -> WriteOutcome {
        if !matches!(outcome, WriteOutcome::DedupAnswer(None)) {
            return outcome;
        }
        let Claims { receipts_since, may_lack_unsynced, .. } = self.claims;
        let unsynced_since = may_lack_unsynced.then(|| self.view.started_us.unwrap_or(now));
        let age_ms = |since: MonoUs| (now - since) / 1_000;
        match (receipts_since.map(age_ms), unsynced_since.map(age_ms)) {
            (Some(known_ms @ ..KEPT_MS), _) => WriteOutcome::DedupUnknown { known_ms, has_synced: false },
            (_, Some(known_ms @ ..KEPT_MS)) => WriteOutcome::DedupUnknown { known_ms, has_synced: true },
            _ => outcome,
        }
    }
}
