//! The owner's part of deduplication: grants a claim, and looks for a receipt.

use crate::cluster::Keyspace;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, NodeId};
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version};
use crate::node::shared::jobs::JobFor;
use crate::node::{Node, Step};
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::WriteJob;
use crate::protocol::job::{Apply, ApplyAction, Job, ReceiptJob};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::write::{Write, WriteOrigin};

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

    /// Checks whether the local replica has already applied a retried write, and fences off attempts older
    /// than `claim`. The check uses the write queue, so it sees all earlier writes.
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
        self.bypass_slow_commits(step, origin, id);
        if self.disk_is_busy() {
            return Err(WriteOutcome::Refused(Refused::Busy));
        }
        // A node that does not know the keyspace yet cannot have applied the operation.
        let policy = self.view.state.keyspaces.get(&key.keyspace).map(Keyspace::policy);
        let policy = policy.ok_or(WriteOutcome::DedupAnswer(None))?;
        let dot = Dot::default();
        let epoch = self.view.state.epoch;
        let lineage = Lineage::NONE;
        let version =
            Version { dot, written: claim, epoch, expires_ms: 0, digest: 0, value: None, lineage, trail: None };
        let apply = Some(Apply::new(ApplyAction::Dedup));
        let write = Write::new(key, version, Context::default(), WriteOrigin::Repair, Durability::Os);
        let job = WriteJob::new(self.new_job(origin), Write { receipt: Some(id), ..write }, policy);
        self.write_local(step, WriteJob { apply, ..job });
        Ok(())
    }

    /// Looks for a receipt beside a slow write queue. That is safe if no queued write has the receipt, because the
    /// claim keeps earlier attempts out of the queue from now on.
    fn bypass_slow_commits(&mut self, step: &mut Step<'_>, origin: JobFor, id: ReceiptId) {
        let has_capacity = self.jobs.for_clients() < self.view.limits.disk_jobs_max + ReceiptJob::RESERVE;
        if self.view.has_slow_commits() && has_capacity && !self.jobs.may_store_receipt(id) {
            let job = self.new_job(origin);
            step.out.push(Effect::Disk(Job::Receipt(ReceiptJob { job, id })));
        }
    }
}
