//! Applies [erasing deletes](crate::model::erasure) to a working copy, before and after its resolver decides.

use super::Ports;
use super::reads::{kept, picked, siblings};
use super::working_copy::WorkingCopy;
use crate::model::erasure::{self, Survivors};
use crate::model::id::Key;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Merged, ResolverHash, Role};
use crate::protocol::job::WriteJob;
use crate::protocol::message::WriteOutcome;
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
        self.cutoff = survivors.marker.cutoff;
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
            survivors.values = self.live.drain(..).filter_map(|value| value.fresh).collect();
            self.replace_all(survivors.into_versions());
        }
    }

    /// Tells the coordinators which deletes their puts have met, and which of their deletes have lost.
    pub(super) fn refine_outcomes(&self, jobs: &[WriteJob], outcomes: &mut [WriteOutcome]) {
        for &i in self.jobs.iter().filter(|_| self.has_verdict || self.cutoff > Hlc::ZERO) {
            let WriteJob { version: version @ Version { written, .. }, fresh, .. } = &jobs[i];
            if outcomes[i] != WriteOutcome::Stored {
                continue;
            }
            if version.is_tombstone() {
                let has_lost = self.live.iter().any(|other| !other.row.tombstone && other.row.written <= *written);
                if *fresh && has_lost && !self.policy.causal {
                    outcomes[i] = WriteOutcome::Overruled;
                }
            } else if *fresh && self.cutoff > *written {
                outcomes[i] = WriteOutcome::StaleTimestamp { latest: self.cutoff };
            } else if self.cutoff > Hlc::ZERO {
                outcomes[i] = WriteOutcome::StoredAfter { cutoff: self.cutoff.min(*written) };
            }
        }
    }
}
