//! The owner's part of deduplication: grants a claim, and looks for a receipt.

use crate::index::receipt::ReceiptId;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::time::Hlc;
use crate::node::shared::jobs::JobFor;
use crate::node::{Node, Step};
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, ReceiptJob};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};

/// What a coordinator asks a replica in a [`Message::Dedup`].
pub(crate) struct DedupAsk {
    pub(crate) key: Key,
    pub(crate) id: ReceiptId,
    pub(crate) claim: Hlc,
    pub(crate) epoch: Option<Epoch>,
}

impl Node {
    /// Serves a coordinator that asks whether this replica has applied an earlier attempt of a write.
    pub(crate) fn serve_dedup(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag, ask: DedupAsk) {
        if let Err(outcome) = self.dedup_local(step, JobFor::Peer { node: from, tag }, ask) {
            self.send(step, from, Message::Written { tag, outcome });
        }
    }

    /// Fences off the attempts of a write that are older than `claim`, and starts to look for the receipt of one.
    ///
    /// The lookup does not wait for the queue of writes. The claim keeps earlier attempts out of it from now on,
    /// and while one is still in it, the coordinator must ask again.
    pub(super) fn dedup_local(
        &mut self,
        step: &mut Step<'_>,
        origin: JobFor,
        DedupAsk { key, id, claim, epoch }: DedupAsk,
    ) -> Result<(), WriteOutcome> {
        // The coordinator may not have asked an owner of the later ring.
        if epoch.is_some_and(|epoch| epoch < self.claims.ring.first_epoch) {
            return Err(WriteOutcome::StaleEpoch { current: self.view.state.epoch });
        }
        let coordinator = if let JobFor::Peer { node, .. } = origin { node } else { self.view.me };
        self.claims.claim(id, claim, coordinator).map_err(|latest| WriteOutcome::StaleTimestamp { latest })?;
        let is_full = self.jobs.for_clients() >= self.view.limits.disk_jobs_max + ReceiptJob::RESERVE;
        if is_full || self.jobs.may_store_receipt(id) {
            return Err(WriteOutcome::Refused(Refused::Busy));
        }
        // A node that does not know the keyspace yet cannot have applied the operation.
        if !self.view.state.keyspaces.contains_key(&key.keyspace) {
            return Err(WriteOutcome::DedupAnswer(None));
        }
        let job = self.new_job(origin);
        step.out.push(Effect::Disk(Job::Receipt(ReceiptJob { job, key, id })));
        Ok(())
    }
}
