//! Completes the prepare of an *offer*: a proposal whose ballot only its coordinator has promised.
//!
//! The coordinator and this owner are a majority. So the proposal is valid if this owner promises the ballot too, and
//! its report would have told the coordinator nothing new. `docs/design/linearizable.md` has the proof.

use super::promises::KeyHash;
use super::{Acceptor, VoteRecipient, purged_of};
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::time::Hlc;
use crate::node::shared::context::NodeContext;
use crate::node::subsystems::tombstone_gc::TombstoneGc;
use crate::protocol::message::{OfferBase, PaxosAsk, Refused, Vote};
use alloc::vec::Vec;

/// An offer that waits until the stored bound covers its ballot. It is then served as if it had just arrived.
#[derive(Debug)]
pub(crate) struct HeldOffer {
    pub(crate) recipient: VoteRecipient,
    pub(crate) key: Key,
    pub(crate) epoch: Epoch,
    pub(crate) ask: PaxosAsk,
}

impl Acceptor {
    /// Promises the ballot of an offer, or returns the refusal. The write must still compare `base` with the record.
    pub(crate) fn promise_offer(
        &mut self,
        cx: &NodeContext<'_>,
        gc: &TombstoneGc,
        from: NodeId,
        key: &Key,
        ballot: Hlc,
        base: OfferBase,
    ) -> Result<(), Vote> {
        debug_assert!(self.bound_covers(ballot), "a repair may copy the version before its fsync");
        let hash = KeyHash::of(key, cx.view);
        self.check_ballot(cx, gc, from, hash, ballot, self.promises.ballot(hash).next())?;
        let (_, purged) = purged_of(cx.view, gc, hash.partition);
        let has_purged_more = purged.written > base.purged.written || purged.expired_ms > base.purged.expired_ms;
        if has_purged_more || self.highest_unsynced(hash) > base.ballot || base.ballot >= ballot {
            return Err(Vote::Outbid { ballot });
        }
        self.promises.promise(hash, ballot, cx.view.state.epoch);
        Ok(())
    }

    /// Starts to raise the stored bound above `ballot`, and keeps the offer until then. Or returns the refusal.
    pub(crate) fn hold_offer(
        &mut self,
        cx: &mut NodeContext<'_>,
        gc: &TombstoneGc,
        ballot: Hlc,
        offer: HeldOffer,
    ) -> Result<(), Vote> {
        self.check_ballot(cx, gc, offer.recipient.node, KeyHash::of(&offer.key, cx.view), ballot, Hlc::ZERO)?;
        let limits = &cx.view.limits;
        if self.held_offers.len() >= limits.disk_jobs_max || self.held_bytes >= limits.operations_bytes_max {
            return Err(Vote::Refused(Refused::Busy));
        }
        self.held_bytes += offer.ask.bytes();
        self.held_offers.push(offer);
        self.raise_bound(cx, ballot);
        Ok(())
    }

    /// Removes the offers that wait for the bound, oldest first.
    pub(crate) fn take_held_offers(&mut self) -> Vec<HeldOffer> {
        self.held_bytes = 0;
        core::mem::take(&mut self.held_offers)
    }
}
