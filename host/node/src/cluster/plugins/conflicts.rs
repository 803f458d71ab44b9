//! Samples each keyspace's write conflicts for the dashboard.
//!
//! Conflicts are recorded only for keyspaces that are testing a shadow resolver. So to take a sample, this module
//! names the active resolver as the shadow for one commit or read.

use crate::os::clock::wall_ms;
use mks_logic::cluster::{Shadow, Shadows as Settings};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::ResolverHash;
use mks_logic::replica::shadow::{Replay, Sample};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The dashboard shows examples of write conflicts. This is the minimum time between saving two examples from one
/// keyspace.
const PERIOD: Duration = Duration::from_millis(250);
const SAMPLES_PER_KEYSPACE: usize = 8;

/// Recent examples of each keyspace's write conflicts, which the dashboard displays.
#[derive(Debug, Default)]
pub struct Conflicts(Mutex<BTreeMap<KeyspaceId, RecentConflicts>>);

#[derive(Debug)]
struct RecentConflicts {
    taken: Instant,
    samples: VecDeque<(ResolverHash, Sample)>,
}

impl Conflicts {
    /// The sampled conflicts of all keyspaces, newest first, each with the resolver that decided it.
    #[must_use]
    pub fn latest(&self) -> Vec<(ResolverHash, Sample)> {
        let mut all: Vec<_> = self.0.lock().values().flat_map(|latest| latest.samples.iter().cloned()).collect();
        all.sort_by_key(|(_, sample)| Reverse(sample.at_ms));
        all
    }

    /// Turns on conflict recording in `settings` for each keyspace whose next dashboard example is due.
    ///
    /// Recording needs a shadow resolver. If the keyspace has none, its active resolver stands in.
    pub(super) fn request_samples(
        &self,
        settings: &mut Arc<Settings>,
        resolvers: impl Iterator<Item = (KeyspaceId, ResolverHash)>,
    ) {
        let all = self.0.lock();
        let now = Instant::now();
        let mut previous = None;
        for (keyspace, active) in resolvers.filter(|resolver| previous.replace(resolver.0) != Some(resolver.0)) {
            let is_due = all.get(&keyspace).is_none_or(|latest| now >= latest.taken + PERIOD);
            if is_due && !settings.get(&keyspace).is_some_and(|shadow| shadow.runs) {
                Arc::make_mut(settings).insert(keyspace, Shadow { active, plugin: active, runs: true });
            }
        }
    }

    /// Saves the last conflict in `replay` as an example for the dashboard, unless its keyspace has a recent example.
    pub(super) fn record(&self, replay: &Replay) {
        let mut all = self.0.lock();
        let now = Instant::now();
        if all.get(&replay.keyspace).is_some_and(|latest| now < latest.taken + PERIOD) {
            return;
        }
        let Some(sample) = replay.last_conflict() else { return };
        let latest =
            all.entry(replay.keyspace).or_insert_with(|| RecentConflicts { taken: now, samples: VecDeque::new() });
        latest.taken = now;
        latest.samples.push_front((replay.shadow.active, Sample { at_ms: wall_ms(), ..sample }));
        latest.samples.truncate(SAMPLES_PER_KEYSPACE);
    }

    /// Removes the conflict samples of dropped keyspaces.
    pub(super) fn retain(&self, exists: impl Fn(&KeyspaceId) -> bool) {
        self.0.lock().retain(|keyspace, _| exists(keyspace));
    }
}
