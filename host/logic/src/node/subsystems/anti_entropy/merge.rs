//! Stores the records that anti-entropy has received from another owner.

use super::{AntiEntropy, SyncNeighbors};
use crate::index::digest::{Age, Range};
use crate::model::id::Key;
use crate::model::record::Record;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::subsystems::local_store::{admit_key, submit_repairs};
use crate::port::Durability;
use crate::protocol::message::Tag;
use crate::protocol::write::{Write, WriteOrigin};
use alloc::vec::Vec;

impl AntiEntropy {
    /// Passes the records that anti-entropy received to the writer thread. Returns the number of writes submitted, and
    /// the number of versions skipped because this node is not allowed to store them.
    pub(super) fn merge_records(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        tag: Tag,
        range: Range,
        records: Vec<(Key, Record)>,
    ) -> (usize, usize) {
        let mut jobs = 0;
        let mut left_out = 0;
        for (key, record) in records {
            let place = key.place(cx.view.state.partition_bits);
            let durability = cx.view.state.keyspaces.get(&key.keyspace).map(|keyspace| keyspace.durability);
            let admitted =
                if place.partition == range.partition { admit_key(cx, neighbors.moves, &key).ok() } else { None };
            let Some((policy, durability)) = admitted.zip(durability) else {
                left_out += record.versions().len();
                continue;
            };
            // If anti-entropy keeps repairing the same record, the conflict resolver may be nondeterministic. Count
            // such repairs only for resolver plugins, because the built-in resolvers are tested with each release.
            if policy.role.resolves_on_write() && cx.view.state.plugins.contains_key(&policy.resolver) {
                let period_us = cx.view.limits.sync_period_ms * 1_000;
                self.disputes.note(cx.now.mono_us, period_us, &key, &record);
            }
            // Flush the records received for a partition move. The sender deletes its own copy once this node reports
            // that it has the partition.
            let durability = if range.age == Age::Any { Durability::Sync } else { durability };
            let all = record.versions().len();
            let mut writes = Write::repairs_of(cx.view.state.epoch, &key, record, durability);
            left_out += all - writes.len();
            jobs += writes.len();
            if neighbors.scrub.distrusts(place) {
                writes.iter_mut().for_each(|write| write.origin = WriteOrigin::Correction);
            }
            submit_repairs(cx, neighbors.acceptor, JobFor::Sync(tag), writes, policy);
        }
        (jobs, left_out)
    }
}
