//! Checks that the queues and tables of a node stay within their limits.

use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use crate::workloads::Workload;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::ReceiptJob;
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::request::Request;
use mks_logic::replica::SIBLINGS_MAX;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Bounds {
    /// The operations that the request may take with which each node has ceased to be idle.
    first_requests: BTreeMap<NodeId, usize>,
    /// The operations that the request of the current step may take.
    arriving: usize,
    /// The unanswered steps that peers have forwarded to each node to free a key. No limit refuses them.
    settling: BTreeMap<NodeId, BTreeSet<(NodeId, Tag)>>,
}

impl Invariant for Bounds {
    fn name(&self) -> &'static str {
        "bounds"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        let Some(process) = &sim.machine(node).node else { return Ok(()) };
        // Each item of a retry reads its key before it writes.
        let of_retry = |request: &Request| if request.retried { 2 * request.operation.count() } else { 0 };
        self.arriving = if let Input::Client { request, .. } = input { of_retry(request) } else { 0 };
        if process.operations() + process.waiting() == 0 {
            self.first_requests.insert(node, self.arriving);
            self.settling.remove(&node);
        }
        if let Input::Peer { from, message: Message::Forward { tag, request, .. }, .. } = input
            && request.operation.settles()
        {
            self.settling.entry(node).or_default().insert((*from, *tag));
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let Some(process) = &sim.machine(node).node else { return Ok(()) };
        sim.count_checks(1);
        let load = process.load();
        if load.waiting > 0 {
            // A request that waits may start as soon as the node is idle.
            self.first_requests.entry(node).and_modify(|first| *first = self.arriving.max(*first));
        }
        let limits = &sim.plan.limits;
        // A node may legitimately exceed its load limits in four cases:
        // - Repairing a local record may queue one extra disk task for each sibling.
        // - An idle node accepts one batch or transaction even if its items alone exceed the limit on operations.
        // - The last request that a node admits may take one further operation: the batch that collects its items, or
        //   the read before a plugin call. So may each request of a backup: the read that confirms a linearizable key.
        // - Nothing refuses the steps that free a key for the requests that wait for it.
        let settling = self.settling.entry(node).or_default();
        for effect in effects {
            if let Effect::Send { to, message: Message::Forwarded { tag, reply } } = effect
                && *reply != Ok(Answer::Waiting)
            {
                settling.remove(&(*to, *tag));
            }
        }
        let items = match sim.plan.workload {
            // One item may be in the temporary keyspace.
            _ if sim.plan.has_transactions() => sim.keys.len() + 1,
            Workload::Batches | Workload::Sets => sim.keys.len(),
            _ => 1,
        };
        let steps = settling.len() + load.settlements * items;
        let further = if sim.plan.backups { limits.operations_max } else { 1 };
        let first_request = self.first_requests.get(&node).copied().unwrap_or(0);
        let operations = limits.operations_max.max(items).max(first_request) + further + steps;
        let is_opening = effects.iter().any(|effect| matches!(effect, Effect::Opened(_)));
        let has_open_call = is_opening || sim.machine(node).calls.values().any(|call| call.is_open);
        let fits = load.operations <= operations
            && load.jobs <= limits.disk_jobs_max + SIBLINGS_MAX + ReceiptJob::RESERVE
            && load.waiting <= limits.operations_max
            && (load.operations > 0 || has_open_call || load.reserved_bytes == 0)
            && load.early <= limits.early_messages_max;
        // A write lingers beyond the limit for as long as its disk job allocates its dot.
        let fits = fits && load.lingering <= limits.lingering_max + load.jobs;
        let fits = fits && load.hint_jobs <= limits.disk_jobs_max + 64;
        let fits = fits && load.repairs <= limits.repairs_max + SIBLINGS_MAX;
        let fits = fits && load.deadlines == load.operations + load.lingering && load.awaiting_epoch <= load.operations;
        if fits { Ok(()) } else { Err(format!("{node} holds {load:?}")) }
    }
}
