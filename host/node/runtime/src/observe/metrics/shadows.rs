//! Metrics of shadow plugins, which run beside the active plugin of a keyspace.

use super::scrape::{Sample, SampleKind};
use mks_logic::cluster::State;
use mks_logic::replica::shadow::ReplayStats;
use mks_registry::Shadows;

/// The name and help text of a counter, and the function that reads its value.
type CounterSpec = (&'static str, &'static str, fn(&ReplayStats) -> u64);

const COUNTERS: [CounterSpec; 4] = [
    ("shadow_conflicts", "Conflicts that were also sent to the shadow", |f| f.conflicts),
    ("shadow_differs", "Conflicts that the shadow resolved differently", |f| f.differs),
    ("shadow_failures", "Conflicts on which the shadow failed", |f| f.failures),
    ("shadow_dropped", "Conflicts that were not sent to the shadow", |f| f.dropped),
];

/// Returns the counters of each keyspace's shadow plugin, which runs beside the active plugin.
pub fn shadow_samples(shadows: &Shadows, state: &State) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (keyspace, shadow) in shadows.settings().iter() {
        let (Some(page), Some(named)) = (shadows.report(*keyspace), state.keyspaces.get(keyspace)) else { continue };
        let plugin = state.plugins.get(&shadow.plugin).map_or_else(String::new, mks_logic::cluster::Plugin::full_name);
        samples.extend(COUNTERS.map(|(name, help, of)| Sample {
            name: name.into(),
            help: help.into(),
            kind: SampleKind::Counter,
            labels: vec![("keyspace", named.name.clone()), ("plugin", plugin.clone())],
            value: of(&page.stats) as f64,
        }));
    }
    samples
}
