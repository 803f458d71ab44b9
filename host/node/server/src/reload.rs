//! Reloads the configuration on SIGHUP.

use crate::log::SetLevel;
use mks_os::lifecycle::Lifecycle;
use mks_settings::{Config, Sources};

/// The configuration's sources and the callback for the log level, which a running node needs for a reload.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it has a closure")]
pub struct Reload {
    /// The sources from which the node loaded its configuration. A reload reads these sources again.
    pub sources: Sources,
    /// Applies a new `log.level`.
    pub set_level: SetLevel,
}

impl Reload {
    /// Applies `log.level` and the rates, and logs which other changes need a restart. Blocks the calling thread.
    pub(super) fn apply(&self, running: &Config, lifecycle: &Lifecycle) {
        let mut new = match Config::load(&self.sources) {
            Ok(new) => new,
            Err(error) => {
                let problems: Vec<_> = error.problems.iter().map(ToString::to_string).collect();
                return tracing::warn!("SIGHUP: the previous configuration stays in use: {}", problems.join("; "));
            }
        };
        lifecycle.new_rates.store(Some(new.limits.rates().into()));
        new.limits.set_rates(running.limits.rates());
        match (self.set_level)(&new.log.level) {
            Ok(()) => tracing::info!(
                level = new.log.level,
                "SIGHUP: applied log.level, certificates and block file, and the rates"
            ),
            Err(error) => tracing::warn!(%error, "SIGHUP: the previous log.level stays in use"),
        }
        let changed = changed_sections(running, &new);
        if !changed.is_empty() {
            tracing::warn!("SIGHUP: restart the node to apply the changes in [{}]", changed.join("], ["));
        }
    }
}

fn changed_sections(old: &Config, new: &Config) -> Vec<&'static str> {
    let Config { node, listen, cluster, tls, security, audit, storage, limits, gossip, log, metrics, traces, backup } =
        new;
    let sections = [
        ("node", *node != old.node),
        ("listen", *listen != old.listen),
        ("cluster", *cluster != old.cluster),
        ("tls", *tls != old.tls),
        ("security", *security != old.security),
        ("audit", *audit != old.audit),
        ("storage", *storage != old.storage),
        ("limits", *limits != old.limits),
        ("gossip", *gossip != old.gossip),
        ("log", log.format != old.log.format),
        ("metrics", *metrics != old.metrics),
        ("traces", *traces != old.traces),
        ("backup", *backup != old.backup),
    ];
    sections.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect()
}
