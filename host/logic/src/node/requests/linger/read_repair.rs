//! Read repair: after the reply, the coordinator sends stale owners the versions that they lack.
//!
//! No client waits for a repair, so it needs no fsync. If a power cut loses it, the next read repairs the key again.
//! Repairs are also skipped if too many are in flight.

use super::Ending;
use crate::cluster::Keyspace;
use crate::coordinator::get::Repair;
use crate::model::id::{Key, NodeId};
use crate::model::time::MonoUs;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::stats::Cause;
use crate::node::{Node, Op, OpKind, Step};
use crate::port::Durability;
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Message, Tag};
use crate::protocol::write::{Write, WriteOrigin};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The size of the value in each read repair that is in flight.
    in_flight: BTreeMap<Tag, usize>,
    bytes: usize,
    /// The deadlines of the read repairs, earliest first. The entry of a finished repair stays until it reaches the
    /// front of the queue.
    until: VecDeque<(MonoUs, Tag)>,
}

impl Repairs {
    fn sent(&mut self, tag: Tag, bytes: usize, until: MonoUs) {
        self.bytes += bytes;
        self.in_flight.insert(tag, bytes);
        self.until.push_back((until, tag));
    }

    fn answered(&mut self, tag: Tag) {
        self.bytes -= self.in_flight.remove(&tag).unwrap_or_default();
        while self.until.front().is_some_and(|(_, tag)| !self.in_flight.contains_key(tag)) {
            self.until.pop_front();
        }
    }

    /// Stops tracking the read repairs that got no answer before their deadline.
    pub(crate) fn expire(&mut self, now_us: MonoUs) {
        while let Some((_, tag)) = self.until.front().copied().filter(|(at, _)| *at <= now_us) {
            self.answered(tag);
        }
    }

    pub(crate) fn next_wake(&self) -> Option<MonoUs> {
        self.until.front().map(|(at, _)| *at)
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight.len()
    }
}

impl Node {
    /// Performs read repair after a successful read: sends the merged record to the owners that answered with stale
    /// data. Repeated calls do not send the same record to an owner twice.
    pub(crate) fn read_repair(&mut self, step: &mut Step<'_>, tag: Tag, ending: Ending) {
        let Some(Op { kind: OpKind::Read(op), .. }) = self.ops.get_mut(&tag) else { return };
        if ending != Ending::Success {
            return;
        }
        let repairs = op.repairs(step.resolve);
        if repairs.is_empty() {
            return;
        }
        let key = op.key.clone();
        self.send_repairs(step, &key, repairs);
    }

    /// Sends each stale owner its missing versions of `key`.
    pub(crate) fn send_repairs(&mut self, step: &mut Step<'_>, key: &Key, repairs: Vec<Repair>) {
        let Ok(policy) = self.view.keyspace(key.keyspace).map(Keyspace::policy) else { return };
        let partition = key.place(self.view.state.partition_bits).partition;
        for Repair { owner, absent, mut versions, superseded } in repairs {
            // Skip versions older than the tombstone GC watermark, and leave them to anti-entropy. A read repair could
            // resurrect a deleted version whose tombstone is already purged.
            versions.retain(|version| !self.gc.is_closed(&self.view, partition, version, policy.kind.is_causal()));
            if versions.is_empty() {
                continue;
            }
            if !self.may_repair(owner) {
                self.stats.repairs_dropped += 1;
                continue;
            }
            let cause = if owner == self.view.me {
                Cause::OwnDisk
            } else if absent {
                Cause::Absent
            } else {
                Cause::Stale
            };
            self.stats.repairs[cause as usize] += 1;
            for version in versions {
                let tag = self.next_tag();
                let bytes = version.value_bytes();
                self.repairs.sent(tag, bytes, step.now.mono_us + self.view.limits.repair_after_ms * 1_000);
                let write = Write::new(key.clone(), version, superseded.clone(), WriteOrigin::Repair, Durability::Os);
                if owner == self.view.me {
                    let job = WriteJob::new(self.new_job(JobFor::Own(tag)), write, policy);
                    self.write_local(step, job);
                } else {
                    self.send(step, owner, Message::repair(tag, write));
                }
            }
        }
    }

    /// Whether another read repair may be sent to `owner`. The owner must be available. The number and the size of the
    /// repairs in flight must be below their limits, not counting the new repair.
    fn may_repair(&self, owner: NodeId) -> bool {
        let available = if owner == self.view.me { !self.disk_is_busy() } else { self.view.is_linked(owner) };
        let Repairs { in_flight, bytes, .. } = &self.repairs;
        available && in_flight.len() < self.view.limits.repairs_max && *bytes < self.view.limits.repairs_bytes_max
    }

    /// Stops tracking a read repair once the owner has answered, even with a refusal.
    pub(crate) fn repair_answered(&mut self, tag: Tag) {
        self.repairs.answered(tag);
    }
}
