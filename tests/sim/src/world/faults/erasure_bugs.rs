//! Injects the deliberate bugs of erasing deletes, and of the deletes and lifetimes of data types.

use crate::mutation::Mutation;
use crate::world::World;
use mks_logic::model::erasure;
use mks_logic::model::kind::KeyspaceKind;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version};
use mks_logic::protocol::job::WriteJob;
use mks_logic::protocol::message::WriteOutcome;
use mks_logic::protocol::write::WriteOrigin;

impl World {
    /// Returns false if the owner acknowledges the write without storing it.
    pub(crate) fn mutate_erasure(&self, job: &mut WriteJob) -> bool {
        let version = &mut job.write.version;
        match self.sim.plan.mutation {
            Some(Mutation::DeleteUnordered) if version.is_tombstone() => job.write.origin = WriteOrigin::Repair,
            Some(Mutation::BirthLost) => version.lineage.born = Hlc::ZERO,
            Some(Mutation::MarkerUnrepaired) => return !Version::is_marker(version.dot),
            Some(Mutation::ExpiredCompetes) => version.lineage.expired_by = Hlc::from_ms(1),
            Some(Mutation::ResolverSeesDeletes) => {
                version.lineage = Lineage::NONE;
                if job.policy.kind == KeyspaceKind::ErasingResolver {
                    job.policy.kind = KeyspaceKind::MetadataResolver;
                }
            }
            Some(Mutation::OldDeleteErases)
                if version.is_tombstone() && job.policy.kind != KeyspaceKind::ErasingResolver =>
            {
                version.lineage = erasure::lineage_of_write(version.written.ms(), Hlc::ZERO);
            }
            Some(Mutation::ExpiryCutsOff) if version.lineage.expired_by > version.lineage.cutoff => {
                version.lineage = Lineage { cutoff: version.lineage.expired_by, trims: false, ..version.lineage };
            }
            _ => {}
        }
        true
    }

    pub(crate) fn mutate_outcome(&self, outcome: &mut WriteOutcome) {
        let WriteOutcome::StoredAfter(delete) = outcome else { return };
        let bug = if delete.erases { Mutation::CutoffUnreported } else { Mutation::OldDeleteUnreported };
        if self.sim.plan.mutation == Some(bug) {
            *outcome = WriteOutcome::Stored;
        }
    }
}
