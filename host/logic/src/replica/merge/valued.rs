//! Conflicts that a resolver settles by looking at values.
//!
//! No dot is past here, and what was merged may come back: with a hint, a repair, or an owner that has not heard of the
//! rest. It meets what it is a part of then, and the resolver is asked once more. That this changes nothing, and that
//! it does not show what met first, are the laws by which a resolver is taken.

use super::{Candidate, Ports, Slot, siblings};
use crate::index::metadata::Row;
use crate::model::id::Key;
use crate::model::version::Version;
use crate::port::{Merged, ResolveError, ResolverHash};
use crate::protocol::message::Refused;
use crate::replica::shadow::Gathering;
use alloc::vec::Vec;

impl Slot {
    /// Leaves what the resolver makes of the versions that met. False where it gave no answer: all of them stay.
    pub(super) fn settle_by_value(
        &mut self,
        ports: Ports<'_>,
        engine_key: &[u8],
        key: &Key,
        gathering: &mut Gathering<'_>,
    ) -> bool {
        let resolver = self.policy.resolver;
        if resolver == ResolverHash::NOBODY {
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
            // The same write may succeed a moment later.
            Err(ResolveError::NoRoom(_)) => {
                self.failed = Some(Refused::Busy);
                return true;
            }
            _ => return false,
        };
        gathering.settled_by_value(key, resolver, &siblings, &merged);
        self.leave(match merged {
            Merged::Value(value) => alloc::vec![Version::merged(&versions, value)],
            Merged::Kept(rows) => rows.iter().filter_map(|row| versions.get(*row as usize).cloned()).collect(),
        });
        true
    }

    /// Puts these in the place of all that is here.
    fn leave(&mut self, versions: Vec<Version>) {
        let candidate = |version| Candidate { row: Row::of(&version), fresh: Some(version) };
        self.candidates = versions.into_iter().map(candidate).collect();
        // What came may have left everything as it was.
        self.changed = !self.candidates.iter().map(|candidate| &candidate.row).eq(&self.before);
    }
}
