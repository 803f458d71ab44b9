//! Logs the damage that a scrub job has found or repaired.

use mks_logic::index::digest::key_hash;
use mks_logic::protocol::job::{ScrubOutcome, ScrubWork};

pub(super) fn log_findings(partition_bits: u8, work: &ScrubWork, outcome: &ScrubOutcome) {
    match (work, outcome) {
        (ScrubWork::Check { partition, bucket }, ScrubOutcome::Checked(checked)) => {
            for engine_key in &checked.damaged {
                tracing::error!(
                    partition = partition.0,
                    bucket,
                    key = format!("{:016x}", key_hash(engine_key)),
                    "the disk returned a corrupt record: this node does not serve it until other owners have replaced \
                     it. Check this disk"
                );
            }
            if !checked.differing.is_empty() && checked.damaged.is_empty() {
                tracing::error!(
                    partition = partition.0,
                    bucket,
                    "the disk does not hold the records that were written: this partition is now compared with its \
                     other owners. Check this disk"
                );
            }
        }
        (
            ScrubWork::Scan { partition, .. } | ScrubWork::Check { partition, .. },
            ScrubOutcome::Unreadable { bucket },
        ) => {
            tracing::error!(
                partition = partition.0,
                bucket,
                "the storage engine can't read these records, because one of its files is damaged. The store must \
                 be rebuilt; `mks doctor` says if that waits for anything"
            );
        }
        (ScrubWork::Restore { key, record }, ScrubOutcome::Restored) => {
            let key = format!("{:016x}", key_hash(&key.engine_key(partition_bits)));
            let versions = record.versions().len();
            tracing::info!(key, versions, "a damaged record was restored from other owners");
        }
        _ => {}
    }
}
