//! Decides which writes may repeat an earlier attempt, and which nodes may have applied that attempt.

use crate::cluster::Owners;
use crate::coordinator::retry::{LastAttempt, made_ms, plausible_made_ms};
use crate::index::receipt::{KEPT_MS, ReceiptId};
use crate::model::id::{Key, NodeId};
use crate::model::time::{Hlc, MonoUs};
use crate::model::trail::CLIENT_CLOCK_ERROR_MS;
use crate::node::{Node, Step};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use alloc::collections::BTreeSet;

impl Node {
    /// Returns the id of the receipt of a causal write, if an earlier attempt may have left one. `input` is what the
    /// id depends on, and `begun` when this node has got the request.
    pub(crate) fn receipt_to_find(
        &self,
        step: &Step<'_>,
        request: &Request,
        key: &Key,
        input: &[u8],
        begun: MonoUs,
    ) -> Option<ReceiptId> {
        let request_id = request.request_id?;
        let id = ReceiptId::of(request_id, key, input);
        let is_typed = self.is_crdt(key);
        let is_known = match self.attempts.last(Some(request_id)) {
            LastAttempt::Done(_) => true,
            LastAttempt::Unknown(identity) => is_typed && identity.dot.counter != 0,
            LastAttempt::Running { .. } | LastAttempt::SentTo(_) | LastAttempt::Refused => false,
        };
        // An operation needs no such check: its quorum read fails on a node that is cut off.
        let is_cut_off = || !is_typed && self.hears_too_few(step.now.mono_us, key, request);
        let may_be_skipped = made_ms(request_id).is_some() && (self.may_have_seemed_dead(step, begun) || is_cut_off());
        (!is_known && (request.retried || may_be_skipped || self.may_be_fenced(request, id))).then_some(id)
    }

    /// Whether a retry may have fenced off this attempt, perhaps with a claim that the table no longer has.
    pub(super) fn may_be_fenced(&self, request: &Request, id: ReceiptId) -> bool {
        let evicted_ms = self.claims.evicted.ms();
        let made_ms = request.request_id.and_then(|id| plausible_made_ms(id, evicted_ms));
        !self.claims.allows(id, Hlc::ZERO) || made_ms.is_some_and(|ms| ms <= evicted_ms + CLIENT_CLOCK_ERROR_MS)
    }

    /// The fewest `owners` that can apply a write while they reach no other one.
    pub(super) fn owners_to_apply(&self, key: &Key, request: &Request, owners: Owners<'_>) -> usize {
        if self.is_crdt(key) {
            return usize::from(owners.r);
        }
        let w = if request.sloppy { 1 } else { request.quorum.unwrap_or(owners.w[0]) };
        usize::from(w).min(owners.old.len().div_ceil(2))
    }

    fn hears_too_few(&self, now_us: MonoUs, key: &Key, request: &Request) -> bool {
        let owners = self.view.owners(self.view.place_of(key), request.reach);
        let heard = owners.all().into_iter().filter(|owner| self.view.hears(now_us, *owner));
        heard.count() < self.owners_to_apply(key, request, owners)
    }

    /// Whether the id of `request` proves that it was made in the last `age_ms` milliseconds.
    pub(super) fn is_younger(&self, step: &Step<'_>, request: &Request, age_ms: u64) -> bool {
        let latest_ms = self.view.cluster_time(step.now).unix_ms() + CLIENT_CLOCK_ERROR_MS;
        let made_ms = request.request_id.and_then(made_ms).filter(|made_ms| *made_ms <= latest_ms);
        made_ms.is_some_and(|made_ms| latest_ms.saturating_sub(age_ms) < made_ms)
    }

    /// The nodes that may have applied the write `request` on `key`.
    pub(super) fn may_have_applied(&self, step: &Step<'_>, key: &Key, request: &Request) -> BTreeSet<NodeId> {
        let state = &self.view.state;
        let place @ (keyspace, partition) = self.view.place_of(key);
        let was_made_after = |since_us: MonoUs| self.is_younger(step, request, (step.now.mono_us - since_us) / 1_000);
        let has_new_ring = step.now.mono_us < self.claims.ring.since_us + KEPT_MS * 1_000;
        // Before a change of the ring, the named region may have used the owners of another one.
        let is_local =
            matches!(request.reach, Reach::Named(_)) && (!has_new_ring || was_made_after(self.claims.ring.since_us));
        let owners =
            if is_local { self.view.owners(place, request.reach) } else { state.owners_of(partition, keyspace) };
        let owners = owners.all();
        let mut nodes: BTreeSet<NodeId> = owners.iter().copied().collect();
        let is_near = |node: &&NodeId| {
            let region = state.regions.of(**node);
            request.reach == Reach::Named(region) || owners.iter().any(|owner| state.regions.of(*owner) == region)
        };
        if has_new_ring {
            nodes.extend(state.members.keys().filter(|node| !is_local || is_near(node)));
        }
        nodes.extend(self.claims.absent.keys().filter(|node| !self.view.state.members.contains_key(node)));
        // A replica that failed before the client created the operation can't have applied it.
        let was_absent = |node: &NodeId| self.claims.absent.get(node).copied().is_some_and(was_made_after);
        // Owners that are only cut off may be enough among themselves.
        let is_cut_off = |node: &NodeId| self.claims.absent.contains_key(node) && state.has_living(*node);
        let have_quorum = state.regions.homes().any(|home| {
            let there = state.owners_in(partition, keyspace, home);
            let cut_off = there.all().into_iter().filter(|node| owners.contains(node) && is_cut_off(node));
            cut_off.count() >= self.owners_to_apply(key, request, there)
        });
        nodes.retain(|node| !was_absent(node) || have_quorum && is_cut_off(node));
        nodes
    }
}
