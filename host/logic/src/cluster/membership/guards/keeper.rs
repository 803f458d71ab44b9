//! Recognizes a process that runs on an old copy of a data directory, before it counts in any quorum.
//!
//! Each store counts its batches, and each frame tells the peers how many of them are durable: the *disk mark*. A peer
//! that remembers this mark is a *mark keeper*. A starting process shows how far each earlier run got on its disk. A
//! mark keeper that has seen a higher mark refuses all its calls.
//!
//! The marks are compared for each run. So a copy can't catch up by writing other batches.

use crate::cluster::State;
use crate::model::id::NodeId;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// How long a starting process waits for a silent peer, in milliseconds. TCP, TLS, the greeting and the call take a
/// round trip each, and the longest supported link has 500 ms. A member that is down delays each start by this time.
/// One whose port accepts connections is asked again.
pub const KEEPER_WAIT_MS: u64 = 3_000;

/// The most earlier runs that a data directory lists.
const RUNS_MAX: usize = 16;

impl State {
    /// Whether the starting node `me` may stop waiting for a hung mark keeper. That is so if one of the two nodes was
    /// declared dead or removed.
    #[must_use]
    pub fn ends_wait_for_keeper(&self, me: NodeId, keeper: NodeId) -> bool {
        [me, keeper].into_iter().any(|node| self.is_declared_dead(node) || self.removed.contains_key(&node))
    }
}

/// How far one run of a node has got on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskMark {
    pub boot_id: u128,
    /// The number of batches that the store has made durable, in all runs together.
    pub batches: u64,
}

/// What a process has found on its disk. It shows this to its peers with each call.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskHistory {
    /// The random id of the data directory, which its copies share.
    pub directory: u128,
    pub boot_id: u128,
    /// The mark at which each earlier run has ended, oldest first.
    runs: Vec<DiskMark>,
}

impl DiskHistory {
    /// The history of the next process. `self` is the one that the previous process has stored, and the disk holds
    /// `batches` batches.
    #[must_use]
    pub fn next(&self, directory: u128, boot_id: u128, batches: u64) -> Self {
        let kept = &self.runs[self.runs.len().saturating_sub(RUNS_MAX - 1)..];
        Self { directory, boot_id, runs: [kept, &[DiskMark { boot_id: self.boot_id, batches }]].concat() }
    }

    /// A history that no mark keeper refuses, for an operator who has set all nodes back.
    #[must_use]
    pub fn accepted(&self) -> Self {
        Self { runs: alloc::vec![DiskMark { boot_id: 0, batches: u64::MAX }], ..*self }
    }

    /// Whether the disk lacks batches that were durable at `seen`.
    fn lacks(&self, seen: DiskMark) -> bool {
        // A run that is not listed is either very old, or later than the copy. The latest mark tells which.
        let run = self.runs.iter().find(|run| run.boot_id == seen.boot_id).or(self.runs.last());
        seen.boot_id != self.boot_id && run.map_or(0, |run| run.batches) < seen.batches
    }
}

/// The latest disk mark of each member that this node has seen, with the id of the member's data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MarkKeeper(BTreeMap<NodeId, (u128, DiskMark)>);

impl MarkKeeper {
    /// Remembers the mark in a frame of `node`. Returns true if it is new.
    ///
    /// Only the process that the cluster has admitted counts. Otherwise a clone could make the original look old.
    pub fn observe(&mut self, state: &State, node: NodeId, mark: DiskMark) -> bool {
        let Some(member) = state.members.get(&node).filter(|member| member.boot_id == mark.boot_id) else {
            return false;
        };
        match self.0.get_mut(&node) {
            Some((_, seen)) if seen.boot_id == mark.boot_id => {
                let is_new = mark.batches > seen.batches;
                seen.batches = seen.batches.max(mark.batches);
                is_new
            }
            _ => {
                self.0.retain(|known, _| state.members.contains_key(known));
                self.0.insert(node, (member.directory, mark));
                true
            }
        }
    }

    /// Whether the process that calls as `node` runs on an old copy of that member's data directory.
    #[must_use]
    pub fn is_old_copy(&self, node: NodeId, history: &DiskHistory) -> bool {
        self.0.get(&node).is_some_and(|(directory, seen)| *directory == history.directory && history.lacks(*seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::formed;

    const NODE: NodeId = NodeId(2);

    /// A mark keeper that has seen the admitted process of [`NODE`] at 100 batches, and the history of that process.
    fn observed() -> (State, MarkKeeper, DiskHistory) {
        let (state, mut keeper) = (formed(3, (3, 2, 2)), MarkKeeper::default());
        let (directory, boot_id) = (state.members[&NODE].directory, state.members[&NODE].boot_id);
        assert!(keeper.observe(&state, NODE, DiskMark { boot_id, batches: 100 }));
        assert!(!keeper.observe(&state, NODE, DiskMark { boot_id, batches: 99 }));
        (state, keeper, DiskHistory::default().next(directory, boot_id, 10))
    }

    fn restarted(history: &DiskHistory, batches: u64) -> DiskHistory {
        history.next(history.directory, history.boot_id + 1_000, batches)
    }

    #[test]
    fn a_restart_is_refused_only_if_the_disk_lacks_a_batch_that_the_mark_keeper_has_seen() {
        let (_, keeper, running) = observed();
        assert!(!keeper.is_old_copy(NODE, &running));
        let refused = [99, 100, 101].map(|batches| keeper.is_old_copy(NODE, &restarted(&running, batches)));
        assert_eq!(refused, [true, false, false]);
        assert!(!keeper.is_old_copy(NODE, &restarted(&running, 99).accepted()));
    }

    #[test]
    fn a_copy_stays_old_whatever_it_writes_without_a_mark_keeper() {
        let (_, keeper, running) = observed();
        assert!(keeper.is_old_copy(NODE, &restarted(&restarted(&running, 99), 500)));
    }

    #[test]
    fn a_copy_from_before_the_observed_run_is_old() {
        let (_, keeper, running) = observed();
        assert!(keeper.is_old_copy(NODE, &DiskHistory::default().next(running.directory, 7_000, 0)));
    }

    #[test]
    fn a_mark_keeper_that_was_away_for_many_restarts_accepts_the_member() {
        let (_, keeper, running) = observed();
        let history = (100..200).fold(running, |history, batches| restarted(&history, batches));
        assert!(history.runs.len() == RUNS_MAX && !keeper.is_old_copy(NODE, &history));
    }

    #[test]
    fn neither_a_clone_nor_another_directory_is_confused_with_the_member() {
        let (state, mut keeper, running) = observed();
        assert!(!keeper.observe(&state, NODE, DiskMark { boot_id: 7_000, batches: 900 }));
        assert!(!keeper.is_old_copy(NODE, &restarted(&running, 100)));
        assert!(!keeper.is_old_copy(NODE, &DiskHistory::default().next(running.directory + 1, 7_000, 0)));
    }
}
