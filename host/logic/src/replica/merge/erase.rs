//! Applies [erasing deletes](crate::model::erasure) to a working copy, before and after its resolver decides.

use super::Ports;
use super::reads::picked;
use super::working_copy::WorkingCopy;
use crate::model::erasure::{self, KnownDelete, Survivors};
use crate::model::id::Key;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Merged, ResolverHash, Role, kept, siblings};
use crate::protocol::job::WriteJob;
use crate::protocol::message::WriteOutcome;
use crate::protocol::write::Write;
use alloc::vec::Vec;
use core::mem::take;

impl WorkingCopy {
    /// Removes the deleted and expired versions, and leaves only the values for the resolver. Returns false if the
    /// resolver must not be asked, because the store has failed, or an old conflict has no verdict.
    pub(super) fn begin_erasing(&mut self, ports: Ports<'_>, key: &Key) -> bool {
        let mut survivors = match self.versions(ports, &self.key.clone()) {
            Ok(versions) => Survivors::of(versions),
            Err(refused) => {
                self.failed = Some(refused);
                return false;
            }
        };
        let is_resolved = survivors.resolve_old_conflict(|conflict| self.decide_alone(ports, key, conflict));
        self.discarded += survivors.discarded as usize;
        self.known_delete = survivors.known_delete();
        self.replace_all(take(&mut survivors.values));
        self.survivors = Some(survivors.into());
        is_resolved
    }

    fn decide_alone(&self, ports: Ports<'_>, key: &Key, conflict: &[Version]) -> Option<Vec<Version>> {
        let resolver = self.policy.resolver;
        if self.policy.role == Role::Resolver || resolver == ResolverHash::NONE {
            return picked(ports.resolve, resolver, conflict);
        }
        let merged = ports.resolve.merge(resolver, &siblings(key, conflict)).ok();
        Some(match merged.filter(|merged| merged.fits(conflict.len()))? {
            Merged::Value(value) => alloc::vec![erasure::merged(conflict, value)],
            Merged::Kept(rows) => kept(conflict, &rows),
        })
    }

    /// Puts the marker beside the values that the resolver has left.
    pub(super) fn finish_erasing(&mut self) {
        if let Some(mut survivors) = self.survivors.take() {
            survivors.values = self.live.drain(..).filter_map(|value| value.version).collect();
            self.replace_all(survivors.into_versions());
        }
    }

    /// Tells the coordinators which deletes their puts have met, and which of their deletes have lost.
    pub(super) fn refine_outcomes(&self, jobs: &[WriteJob], outcomes: &mut [WriteOutcome]) {
        for &i in &self.jobs {
            let Write { version: version @ Version { written, .. }, origin, .. } = &jobs[i].write;
            if outcomes[i] != WriteOutcome::Stored || self.policy.kind.is_causal() {
                continue;
            }
            // A later delete in this commit has removed the put, so the coordinator need not tell the other owners. An
            // old delete that the put has brought may have lost here.
            let earlier = Some(self.known_delete).filter(|delete| delete.at <= *written).unwrap_or_default();
            let known = earlier.max(KnownDelete::of(version));
            if version.is_tombstone() {
                let has_lost = self.live.iter().any(|other| !other.row.tombstone && other.row.written <= *written);
                if origin.is_new() && self.has_verdict && has_lost {
                    outcomes[i] = WriteOutcome::Overruled;
                }
            } else if known.at > Hlc::ZERO {
                outcomes[i] = WriteOutcome::StoredAfter(known);
            }
        }
    }
}
