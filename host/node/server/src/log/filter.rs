//! Turns `log.level` into a filter.

use mks_epoch_log::OPENRAFT_DIRECTIVES;
use tracing_subscriber::EnvFilter;

pub(super) fn filter_of(level: &str) -> anyhow::Result<EnvFilter> {
    Ok(EnvFilter::builder().parse(directives(level))?)
}

/// This module of fjall reports two expected events as faults: a declined merge of busy files, and a merge that a
/// shutdown aborts. Its callers, the store and fjall's workers, log the real failures.
const FJALL_DIRECTIVES: &str = "lsm_tree::compaction::worker=off";

/// Expands `log.level` to filter directives. A plain level applies to the crates of mks; libraries log only warnings
/// and errors.
fn directives(level: &str) -> String {
    if level.contains([',', '=']) {
        return level.split(',').map(str::trim).collect::<Vec<_>>().join(",");
    }
    // A target is a prefix, so `mks` also selects `mks_store` and the other crates.
    format!("warn,{OPENRAFT_DIRECTIVES},{FJALL_DIRECTIVES},mks={level}")
}

#[cfg(test)]
mod tests {
    use super::directives;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    fn shows_debug(level: &str, target: &str) -> bool {
        directives(level).parse::<Targets>().unwrap().would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn a_list_of_directives_selects_the_modules_that_it_names() {
        let level = "info, mks_runtime::net=debug";
        assert!(shows_debug(level, "mks_runtime::net::serve") && !shows_debug(level, "mks_store"));
    }

    #[test]
    fn a_plain_level_applies_to_all_crates_of_the_node() {
        assert!(["mks_runtime::net", "mks_server", "mks_store"].iter().all(|target| shows_debug("debug", target)));
        assert!(!shows_debug("debug", "h2"));
    }
}
