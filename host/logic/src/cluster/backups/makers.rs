//! Tells the scheduled backups of this cluster from those of a clone, which has the same id and the same schedules.
//!
//! The epoch log numbers each scheduled backup before it begins. The backup's id has that number, and a mark of the
//! process that makes it. From the moment of the copy on, neither log learns of the other one's backups.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The first 32 bits of each numbered id. The ids of earlier releases, and of backups by hand, are random.
const NUMBERED: u128 = 0x6d6b_7362;
/// The size of the mark, and of the number.
const FIELD_BITS: u32 = 48;
const FIELD_MASK: u64 = (1 << FIELD_BITS) - 1;
const MAKERS_MAX: usize = 256;

/// The processes that have begun scheduled backups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupMakers {
    /// The mark of each process, with the number of its latest backup. These numbers ascend.
    latest: VecDeque<(u64, u64)>,
    /// The makers of the backups up to this number may be forgotten.
    forgotten: u64,
    /// For the target of a schedule, the names of the backups that a clone has made there, in one line.
    pub clones: BTreeMap<String, String>,
}

impl BackupMakers {
    pub(super) fn begin(&mut self, mark: u64) {
        let (mark, number) = (mark & FIELD_MASK, self.latest.back().map_or(0, |(_, number)| *number) + 1);
        self.latest.retain(|(other, _)| *other != mark);
        self.latest.push_back((mark, number));
        if self.latest.len() > MAKERS_MAX {
            self.forgotten = self.latest.pop_front().map_or(0, |(_, number)| number);
        }
    }

    /// The id of the latest backup that the process with this mark has begun.
    #[must_use]
    pub fn id_of(&self, mark: u64) -> Option<u128> {
        let (mark, number) = self.latest.iter().find(|(other, _)| *other == mark & FIELD_MASK)?;
        Some((NUMBERED << FIELD_BITS | u128::from(*mark)) << FIELD_BITS | u128::from(*number))
    }

    /// Whether another log has numbered the backup with this id.
    #[must_use]
    pub fn is_of_clone(&self, id: u128) -> bool {
        let is_own = self.id_of((id >> FIELD_BITS) as u64).is_some_and(|latest| id <= latest);
        id >> (2 * FIELD_BITS) == NUMBERED && id as u64 & FIELD_MASK > self.forgotten && !is_own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(makers: &mut BackupMakers, mark: u64) -> u128 {
        makers.begin(mark);
        makers.id_of(mark).unwrap()
    }

    #[test]
    fn the_original_and_its_clone_each_know_the_backups_of_the_other() {
        let mut original = BackupMakers::default();
        let shared = backup(&mut original, u64::MAX);
        let mut clone = original.clone();
        let ids = [u128::MAX, shared, backup(&mut original, u64::MAX), backup(&mut clone, 2)];
        assert_eq!(ids.map(|id| original.is_of_clone(id)), [false, false, false, true]);
        assert_eq!(ids.map(|id| clone.is_of_clone(id)), [false, false, true, false]);
    }

    #[test]
    fn the_backups_of_forgotten_processes_stay_own() {
        let mut makers = BackupMakers::default();
        let ids: alloc::vec::Vec<_> = (0..2 * MAKERS_MAX as u64).map(|mark| backup(&mut makers, mark)).collect();
        assert!(makers.latest.len() == MAKERS_MAX && !ids.iter().any(|id| makers.is_of_clone(*id)));
    }

    /// Later releases must still read these bytes, and these ids.
    #[test]
    fn the_stored_forms_stay_the_same() {
        let makers: BackupMakers = postcard::from_bytes(&[1, 5, 9, 2, 1, 1, b'a', 1, b'b']).unwrap();
        assert_eq!((makers.id_of(5), makers.forgotten), (Some(0x6d6b_7362_0000_0000_0005_0000_0000_0009), 2));
        assert_eq!(makers.clones["a"], "b");
    }
}
