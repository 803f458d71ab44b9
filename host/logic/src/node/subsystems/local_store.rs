//! Admits requests to this node's store, and starts its writes: those of clients, hints and repairs alike.

use super::acceptor::Acceptor;
use super::moves::Moves;
use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::port::{Durability, Policy};
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, WriteJob};
use crate::protocol::message::Refused;
use crate::protocol::write::Write;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

/// Checks that this node owns `key` and can start a disk job for it. Returns the conflict policy of the keyspace.
pub(crate) fn admit_key(cx: &mut NodeContext<'_>, moves: &Moves, key: &Key) -> Result<Policy, Refused> {
    if key.partition_key.len().max(key.sort_key.len()) > cx.view.limits.key_bytes_max {
        cx.stats.invalid_messages += 1;
        return Err(Refused::Damaged);
    }
    let (keyspace, partition) = cx.view.place_of(key);
    admit_partition(cx, moves, keyspace, partition)
}

/// Checks that this node owns a partition of the keyspace `id`, and can start a disk job for it.
pub(crate) fn admit_partition(
    cx: &NodeContext<'_>,
    moves: &Moves,
    id: KeyspaceId,
    partition: PartitionId,
) -> Result<Policy, Refused> {
    if cx.jobs.for_clients() >= cx.view.limits.disk_jobs_max {
        return Err(Refused::Busy);
    }
    let keyspace = cx.view.state.keyspaces.get(&id).ok_or(Refused::UnknownKeyspace)?;
    let copies = cx.view.state.copies_max(id);
    if !cx.view.state.holds(cx.view.me, partition, copies) {
        return Err(Refused::NotOwner);
    }
    if moves.is_dropping(partition, copies) { Err(Refused::Busy) } else { Ok(keyspace.policy()) }
}

/// Starts a write job on the local store. The caller has already checked the write.
pub(crate) fn submit_write(cx: &mut NodeContext<'_>, acceptor: &mut Acceptor, mut job: WriteJob) {
    let Write { key, version, origin, durability, receipt, .. } = &mut job.write;
    // The store needs a unique timestamp to allocate a dot, and gets the one that was just issued for this write.
    if origin.is_new() && version.dot.counter == 0 {
        job.allocate_dot = Some(cx.clock.latest().0);
        // The new state of a data type contains the earlier ones, so it must not leave this node before their fsync.
        if *durability == Durability::Sync || job.apply.is_some() && cx.jobs.unsynced.has_write_of(key) {
            *durability = Durability::Sync;
            cx.jobs.unsynced.begin(job.job, key, version.written);
        }
    }
    cx.jobs.note_bytes(job.job, version.bytes());
    if let Some(id) = *receipt {
        cx.jobs.note_receipt(job.job, id);
    }
    // A stored version of a linearizable key counts as a Paxos vote, so even a repair must be fsynced.
    if version.trail.is_some() {
        *durability = Durability::Sync;
        acceptor.note_write(cx.view, job.job, key, version, !origin.is_new());
    }
    cx.out.push(Effect::Disk(Job::Write(Box::new(job))));
}

/// Starts the jobs for the [repairs of one record](Write::repairs_of). The store takes the repair with the superseded
/// dots only if it has taken the others.
pub(crate) fn submit_repairs(
    cx: &mut NodeContext<'_>,
    acceptor: &mut Acceptor,
    job_for: JobFor,
    repairs: Vec<Write>,
    policy: Policy,
) {
    let mut earlier_dots = Vec::new();
    for write in repairs {
        let required_dots = if write.superseded.is_empty() { Vec::new() } else { take(&mut earlier_dots) };
        earlier_dots.push(write.version.dot);
        let job = WriteJob { required_dots, ..WriteJob::new(cx.new_job(job_for), write, policy) };
        submit_write(cx, acceptor, job);
    }
}
