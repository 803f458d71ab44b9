//! The plans of runs with backups.

use super::{Plan, part};
use crate::rng::Rng;

/// Share of the runs with backups that have a linearizable keyspace.
const LINEARIZABLE_PERCENT: u64 = 25;

impl Plan {
    /// Derives a run with backups from a seed. Some of these runs have a linearizable keyspace.
    #[must_use]
    pub fn backups(seed: u64) -> Self {
        let is_linearizable = Rng::new(seed, part::BACKUPS).chance(LINEARIZABLE_PERCENT);
        if is_linearizable { Self::linearizable(seed) } else { Self::draw(seed) }.with_backups()
    }

    /// Adds backups and a restore to a run.
    #[must_use]
    pub fn with_backups(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::BACKUPS + (1 << 32));
        self.backups = true;
        self.keys = self.keys.max(rng.between(2, 14));
        self.limits.page_bytes_max = rng.pick(&[1, 200, self.limits.page_bytes_max]);
        self
    }
}
