//! Resolves conflicts at write time with a resolver that merges the siblings' values.
//!
//! A sibling may be merged twice, for example if a hint delivers it again. That is harmless, because a resolver must be
//! idempotent, commutative and associative.

use super::Ports;
use super::working_copy::{LiveVersion, WorkingCopy};
use crate::index::metadata::Row;
use crate::model::erasure;
use crate::model::id::Key;
use crate::model::version::Version;
use crate::port::{Merged, ResolveError, ResolverHash, kept, siblings};
use crate::protocol::message::Refused;
use crate::replica::shadow::ShadowCollector;
use alloc::vec::Vec;

impl WorkingCopy {
    /// Replaces the record's conflicting versions with the resolver's result. Returns false if the resolver gave no
    /// valid result, so that all siblings are kept.
    pub(super) fn resolve_by_value(
        &mut self,
        ports: Ports<'_>,
        engine_key: &[u8],
        key: &Key,
        collector: &mut ShadowCollector<'_>,
    ) -> bool {
        let resolver = self.policy.resolver;
        if resolver == ResolverHash::NONE {
            return false;
        }
        let versions = match self.versions(ports, engine_key) {
            Ok(versions) => versions,
            Err(refused) => {
                self.failed = Some(refused);
                return true;
            }
        };
        let siblings = siblings(key, &versions);
        let merged = match ports.resolve.merge(resolver, &siblings) {
            Ok(merged) if merged.fits(versions.len()) => merged,
            // A retry of the write may succeed.
            Err(ResolveError::NoSpace(_)) => {
                self.failed = Some(Refused::Busy);
                return true;
            }
            _ => return false,
        };
        collector.add_by_value(key, resolver, &siblings, &merged);
        self.replace_all(match merged {
            Merged::Value(value) if self.survivors.is_some() => alloc::vec![erasure::merged(&versions, value)],
            Merged::Value(value) => alloc::vec![Version::merged(&versions, value)],
            Merged::Kept(rows) => kept(&versions, &rows),
        });
        true
    }

    /// Replaces all versions of the record with `versions`.
    pub(super) fn replace_all(&mut self, versions: Vec<Version>) {
        let sibling = |version| LiveVersion { row: Row::of(&version), version: Some(version) };
        self.live = versions.into_iter().map(sibling).collect();
        // Skip the disk write if the resolved versions equal the versions that are already stored.
        self.changed = !self.live.iter().map(|sibling| &sibling.row).eq(&self.before);
    }
}
