//! Injects deliberate bugs, by changing the inputs and effects of nodes.

use crate::mocks::log::KEYSPACE;
use crate::mutation::Mutation;
use crate::world::World;
use bytes::Bytes;
use mks_logic::cluster::ring::Ring;
use mks_logic::cluster::{Copies, State};
use mks_logic::index::digest::{Digests, difference};
use mks_logic::index::metadata::{RecordMeta, Rows};
use mks_logic::model::context::Context;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Lineage;
use mks_logic::port::{Durability, Finding, Merged, Store};
use mks_logic::protocol::job::{ApplyAction, JobId, PluginInput, PluginJob, PluginOutput, WriteJob};
use mks_logic::protocol::write::WriteOrigin;
use std::collections::BTreeMap;
use std::sync::Arc;

impl World {
    /// Applies the deliberate bugs that change the input of a plugin call.
    pub(crate) fn mutate_plugin_input(&self, job: &mut PluginJob) {
        match (&mut job.input, self.sim.plan.mutation) {
            (PluginInput::View { states, .. }, Some(Mutation::ViewUnjoined)) => states.intact.truncate(1),
            (PluginInput::Merge(siblings), Some(Mutation::MergeOne)) => siblings.values.truncate(1),
            _ => {}
        }
    }

    /// Applies the deliberate bugs that change the output of a plugin call.
    pub(crate) fn mutate_plugin_output(&self, output: PluginOutput) -> PluginOutput {
        match (output, self.sim.plan.mutation) {
            (PluginOutput::Merge(Err(_)), Some(Mutation::MergeNothing)) => {
                PluginOutput::Merge(Ok(Merged::Value(Bytes::new())))
            }
            (PluginOutput::Merge(Err(_)), Some(Mutation::VerdictGuessed)) => {
                PluginOutput::Merge(Ok(Merged::Kept(vec![0])))
            }
            (PluginOutput::Many(mut outputs), Some(Mutation::BatchUnvalidated)) => {
                outputs[1..].fill(PluginOutput::Inspect(Ok(vec![Finding::Keep])));
                PluginOutput::Many(outputs)
            }
            (output, _) => output,
        }
    }

    /// Returns the version metadata of each record that the writes in `group` are about to change. Only the injected
    /// bug [`Mutation::NothingSubtracted`] needs this metadata, so the result is empty in other runs.
    pub(crate) fn rows_before(&self, id: NodeId, group: &[WriteJob]) -> BTreeMap<Vec<u8>, Rows> {
        if self.sim.plan.mutation != Some(Mutation::NothingSubtracted) {
            return BTreeMap::new();
        }
        let machine = self.sim.machine(id);
        let keys = group.iter().map(|job| job.write.key.engine_key(machine.state.partition_bits));
        keys.map(|key| (key.clone(), RecordMeta::of(&machine.disk.record(&key)).rows)).collect()
    }

    /// Injects the bug [`Mutation::NothingSubtracted`], in which overwritten versions stay in the anti-entropy hashes.
    /// The real commit code has already subtracted those versions, so this function adds them back.
    pub(crate) fn add_again(&self, id: NodeId, before: BTreeMap<Vec<u8>, Rows>) {
        if before.is_empty() {
            return;
        }
        let machine = self.sim.machine(id);
        let mut deltas = Vec::new();
        for (key, mut rows) in before {
            let after = RecordMeta::of(&machine.disk.record(&key)).rows;
            rows.retain(|row| !after.contains(row));
            difference(&key, KEYSPACE, &[], &rows, &mut deltas);
        }
        let done = machine.disk.apply(machine.digests.stage(deltas), Durability::Os);
        machine.digests.finish(done.is_ok());
    }

    /// Injects the bug [`Mutation::CopiesAtOnce`]: makes a pending change of N, R and W take effect immediately in a
    /// node's cluster state.
    pub(crate) fn copy_at_once(&self, state: &mut Arc<State>) {
        let begun = state.change.iter().flat_map(|change| change.copies.clone()).collect::<Vec<_>>();
        if !matches!(self.sim.plan.mutation, Some(Mutation::CopiesAtOnce | Mutation::RegionsAtOnce)) || begun.is_empty()
        {
            return;
        }
        let keyspaces = &mut Arc::make_mut(state).keyspaces;
        for (id, Copies { n, r, w }) in begun {
            if let Some(keyspace) = keyspaces.get_mut(&id) {
                keyspace.n = n;
                keyspace.r = r;
                keyspace.w = w;
            }
        }
    }

    /// For [`Mutation::ForkedTable`]: gives node 1 a different ring than the other nodes.
    pub(crate) fn fork(&self, id: NodeId, state: &mut Arc<State>) {
        let Some(ring) = &state.ring else { return };
        if id != NodeId(1) || self.sim.plan.mutation != Some(Mutation::ForkedTable) {
            return;
        }
        let mut candidates = state.candidates();
        candidates.iter_mut().for_each(|candidate| candidate.weight *= candidate.node.0 as u32);
        let other = Ring::solve(state.partition_bits, ring.width(), &candidates, None);
        Arc::make_mut(state).ring = other.ok();
    }

    /// Alters a disk write to simulate the bug that this mutation-testing run injects. Does nothing if that bug does
    /// not affect disk writes.
    pub(crate) fn mutate_write(&mut self, id: NodeId, job: &mut WriteJob) {
        let joined = self.sim.plan.workload.is_joined();
        if joined && self.sim.plan.mutation == Some(Mutation::JoinNewTimestamp) {
            let now_us = self.sim.now_us;
            job.write.version.written = Hlc::from_ms(self.machine(id).now(now_us).wall_ms);
        }
        // These injected bugs apply a causal write twice, which deduplication would prevent. Disable deduplication by
        // removing the operation's id (`receipt`) from the disk write.
        let twice = [Mutation::NoReceipts, Mutation::NoPutReceipts, Mutation::ApplyTwice, Mutation::ApplyAgain];
        if self.sim.plan.mutation.is_some_and(|mutation| twice.contains(&mutation)) {
            job.write.receipt = None;
        }
        job.write.restores &= self.sim.plan.mutation != Some(Mutation::RestoreLimited);
        if self.sim.plan.mutation == Some(Mutation::CutoffLost) && job.write.version.is_tombstone() {
            job.write.version.lineage = Lineage::NONE;
        }
        match (self.sim.plan.mutation, job.write.version.touched_at()) {
            (Some(Mutation::TouchByClock), Some(at)) => {
                job.write.version.written = at;
                job.write.version.dot.node = NodeId(0);
            }
            (Some(Mutation::TouchLost), Some(_)) => job.write.version.dot.incarnation.0 = 0,
            _ => {}
        }
        let Some(apply) = &mut job.apply else { return };
        match self.sim.plan.mutation {
            Some(Mutation::ApplyTwice) => {
                let clock_ms = job.allocate_dot.map(|clock| clock + 1);
                // This injected bug stores a CRDT operation twice. The replica would reject the second copy, whose
                // timestamp is not newer. So mark both as repairs, which skip that check.
                job.write.origin = WriteOrigin::Repair;
                job.allocate_dot = clock_ms;
                let twin =
                    WriteJob { job: JobId(u64::MAX), allocate_dot: clock_ms.map(|clock| clock - 1), ..job.clone() };
                self.machine(id).waiting.push(twin);
            }
            Some(Mutation::ApplyBlind) => {
                let machine = self.machine(id);
                let held = machine.disk.record(&job.write.key.engine_key(machine.state.partition_bits));
                job.write.superseded.unite(&held.context());
            }
            Some(Mutation::CounterCutOff | Mutation::DeleteUntrimmed) => {
                apply.keeps_removals &= apply.action != ApplyAction::Delete
            }
            Some(Mutation::ImportCutsOff) => apply.keeps_removals &= !matches!(apply.action, ApplyAction::Replace(_)),
            Some(Mutation::ForgetsEarly) => apply.stable = job.write.version.written,
            Some(Mutation::ApplyUnread) => {
                apply.seen.clear();
                job.write.superseded = Context::default();
            }
            Some(Mutation::ApplyAgain) => {
                // Injected bug: a retry applies a CRDT operation again. The retry does not carry the operation, so use
                // the last one that this node ran.
                let done = &mut self.machine(id).operations;
                match &apply.action {
                    ApplyAction::Operate(operation) => done.push(operation.clone()),
                    ApplyAction::Delete | ApplyAction::Replace(_) | ApplyAction::Fill(_) => {}
                    ApplyAction::Put(_) | ApplyAction::Touch => {}
                    ApplyAction::Rewrite(_) => {
                        apply.action = done.last().cloned().map_or(apply.action.clone(), ApplyAction::Operate)
                    }
                }
            }
            _ => {}
        }
    }
}
