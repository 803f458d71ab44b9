//! Begins a round as an *offer*, which writes a key in one round trip without a remembered promise.
//!
//! The proposer prepares only itself, and decides on its own version. With either of the two other owners it is a
//! majority, so each of them can complete the prepare alone. The proposer stores its version once one has accepted it.

use super::{Proposer, ProposerNeighbors, Round, RoundStage};
use crate::model::id::NodeId;
use crate::model::impossible::impossible;
use crate::model::time::Hlc;
use crate::node::shared::context::NodeContext;
use crate::node::shared::ranking::Work;
use crate::protocol::job::Command;
use crate::protocol::message::{OfferBase, Tag};
use alloc::boxed::Box;

/// An offer is safe only if the proposer and any other owner are a majority. With two owners, it would gain nothing.
const OWNERS: usize = 3;
const MAJORITY: u8 = 2;

impl Proposer {
    /// Whether an offer is safe for this round, and likely to be faster than a prepare.
    pub(super) fn should_offer(cx: &NodeContext<'_>, neighbors: &ProposerNeighbors<'_>, round: &Round) -> bool {
        let replicas = round.votes.replicas();
        let is_moving = replicas.owner_sets != [0; 2];
        let is_safe = replicas.owners.len() == OWNERS && replicas.owners.contains(&cx.view.me) && !is_moving;
        if !is_safe {
            return false;
        }
        let ranking = cx.view.rank(cx.now.mono_us, replicas.owners.iter().copied(), Work::Write);
        let is_fast = |owner: &NodeId| cx.view.is_reachable(*owner) && !ranking.is_slow(*owner, MAJORITY);
        let mut commands = round.requests.iter().filter_map(|tag| Self::command(neighbors.ops, *tag));
        // With a slow owner or a bound to raise, an offer would wait in turn for fsyncs that a prepare runs together.
        replicas.owners.iter().all(is_fast)
            && neighbors.acceptor.bound_covers(round.ballot)
            && commands.any(Command::writes)
    }

    /// Asks only this node for its promise and its version.
    pub(super) fn prepare_own(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        round: Box<Round>,
    ) {
        let until = cx.now.mono_us + cx.view.overload_latency_us().max(cx.view.limits.hedge_after_ms * 1_000);
        let tag = self.enter_step(cx, round, RoundStage::OwnPrepare { until });
        self.own_prepares.insert((until, tag));
        self.send_round(cx.view, neighbors, tag, None);
    }

    /// Sends the prepare to the other owners after all, because this node's own store is slow or has refused.
    pub(super) fn prepare_all(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, tag: Tag) {
        if let Some(round) = self.running.remove(&tag) {
            self.prepare_again(cx, neighbors, round);
        }
    }

    /// Decides a round on the version that this node has reported.
    pub(super) fn decide_offer(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, tag: Tag) {
        let Some(mut round) = self.running.remove(&tag) else { return impossible() };
        let promise = round.promise();
        let ballot = promise.base.as_ref().map_or(Hlc::ZERO, |base| base.written);
        round.offer = Some(OfferBase { ballot, purged: promise.purged });
        self.decide(cx, neighbors, round, promise, false);
    }
}
