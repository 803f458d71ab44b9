//! Read repair: after the reply, the coordinator sends stale owners the versions that they lack.
//!
//! No client waits for a repair, so it needs no fsync. If a power cut loses it, the next read repairs the key again.
//! Repairs are also skipped if too many are in flight.

use super::linger::After;
use crate::cluster::{Keyspace, TableDigest};
use crate::coordinator::get::Repair;
use crate::model::id::{Key, NodeId};
use crate::model::time::MonoUs;
use crate::node::owner::WriteAsked;
use crate::node::{Cause, JobFor, Kind, Node, Op, Step};
use crate::port::Durability;
use crate::protocol::message::{Message, Tag};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// The read repairs in flight.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The value size of each repair.
    under_way: BTreeMap<Tag, usize>,
    bytes: usize,
    /// The deadline of each repair, earliest first. The entry of an answered repair stays until it reaches the front.
    until: VecDeque<(MonoUs, Tag)>,
}

impl Repairs {
    fn sent(&mut self, tag: Tag, bytes: usize, until: MonoUs) {
        self.bytes += bytes;
        self.under_way.insert(tag, bytes);
        self.until.push_back((until, tag));
    }

    fn answered(&mut self, tag: Tag) {
        self.bytes -= self.under_way.remove(&tag).unwrap_or_default();
        while self.until.front().is_some_and(|(_, tag)| !self.under_way.contains_key(tag)) {
            self.until.pop_front();
        }
    }

    /// Forgets the repairs whose deadline has passed.
    pub(crate) fn expire(&mut self, now_us: MonoUs) {
        while let Some((_, tag)) = self.until.front().copied().filter(|(at, _)| *at <= now_us) {
            self.answered(tag);
        }
    }

    pub(crate) fn next_wake(&self) -> Option<MonoUs> {
        self.until.front().map(|(at, _)| *at)
    }

    pub(crate) fn len(&self) -> usize {
        self.under_way.len()
    }
}

impl Node {
    /// Repairs the stale owners that a successful read has found so far. An owner gets each merged record at most once.
    pub(crate) fn repair(&mut self, step: &mut Step<'_>, tag: Tag, after: After) {
        let Some(Op { kind: Kind::Read(op), .. }) = self.ops.get_mut(&tag) else { return };
        if after != After::Success {
            return;
        }
        let repairs = op.repairs(step.resolve);
        if repairs.is_empty() {
            return;
        }
        let key = op.key.clone();
        self.give(step, &key, repairs);
    }

    /// Sends owners the versions of `key` that they lack.
    pub(crate) fn give(&mut self, step: &mut Step<'_>, key: &Key, repairs: Vec<Repair>) {
        let Ok(policy) = self.keyspace(key.keyspace).map(Keyspace::policy) else { return };
        let partition = key.place(self.state.partition_bits).partition;
        for Repair { owner, absent, mut versions, past } in repairs {
            // Leave closed epochs to anti-entropy: the version may have been deleted since it was read.
            versions.retain(|version| !self.is_closed(partition, version, policy.causal));
            if versions.is_empty() {
                continue;
            }
            if !self.may_repair(owner) {
                self.figures.repairs_dropped += 1;
                continue;
            }
            let cause = if owner == self.me {
                Cause::OwnDisk
            } else if absent {
                Cause::Absent
            } else {
                Cause::Stale
            };
            self.figures.repairs[cause as usize] += 1;
            for version in versions {
                let tag = self.tag();
                let bytes = version.value_bytes();
                self.repairs.sent(tag, bytes, step.now.mono_us + self.limits.repair_after_ms * 1_000);
                let (key, past, fresh, durability) = (key.clone(), past.clone(), false, Durability::Os);
                if owner == self.me {
                    let asked = WriteAsked::plain(key, version, past, fresh, durability);
                    self.write_here(step, JobFor::Own(tag), asked, policy);
                } else {
                    let (ordered, table) = (false, TableDigest::default());
                    let message =
                        Message::Write { tag, key, version, past, fresh, ordered, table, durability, receipt: None };
                    self.send(step, owner, message);
                }
            }
        }
    }

    /// Whether a repair can go to `owner` now. The limits are checked before sending, so one record may exceed them.
    fn may_repair(&self, owner: NodeId) -> bool {
        let there = if owner == self.me { !self.disk_is_busy() } else { self.is_linked(owner) };
        let Repairs { under_way, bytes, .. } = &self.repairs;
        there && under_way.len() < self.limits.repairs_max && *bytes < self.limits.repairs_bytes_max
    }

    /// Ends a repair, whatever the owner answered.
    pub(crate) fn mended(&mut self, tag: Tag) {
        self.repairs.answered(tag);
    }
}
