//! A node's health status: whether it is ready, and the warnings for its operator.

mod backups;
mod disk;
mod losses;
mod memory;
mod nodes;
mod plugins;
mod refusals;
mod regions;
mod quorums;
mod speed;
mod ready;
pub(crate) mod waits;
mod diagnosis;
mod gauges;
mod load;

pub use backups::{backups, restore_status};
pub use diagnosis::{diagnose, report};
pub use gauges::gauges;
pub use load::{history, keep_history, traffic};
pub use losses::copies::{few_copies, lowered_copies};
pub use memory::log_engine_memory;
pub use nodes::advice_if_lost;
pub use plugins::{commands_for_order, disputed};
pub use quorums::partition_counts;
pub(crate) use quorums::request_fault;
pub(crate) use ready::await_start;
pub use ready::not_ready;
pub use regions::{cut_regions, has_copies_in, layout_warnings, reachable_members, region_name};
pub(crate) use speed::SpeedMonitor;
pub use speed::delays;
pub use waits::gc::gc_waits;
pub use waits::waits;

use crate::observe::metrics::{Sample, SampleKind, plain};
use crate::service::handle::Handle;
use mks_format::warning::Warning;
use mks_logic::model::id::Key;
use std::cmp::Reverse;

/// All warnings of this node, the most severe first.
#[must_use]
pub fn warnings(handle: &Handle) -> Vec<Warning> {
    let state = handle.state.load();
    let why_not_ready = ready::not_serving(handle);
    let is_ready = why_not_ready.is_none();
    let mut warnings = Vec::from_iter(why_not_ready);
    warnings.extend(quorums::warnings(handle, &state, is_ready));
    warnings.extend(regions::warnings(handle, &state, is_ready));
    warnings.extend(nodes::warnings(handle, &state));
    warnings.extend(speed::warnings(handle));
    warnings.extend(refusals::of_ports(handle));
    warnings.extend(refusals::of_overload(handle, &state));
    warnings.extend(handle.security.warnings());
    // A node loads its plugins only once the upgrade is complete.
    if !state.awaits_upgrade() {
        warnings.extend(plugins::warnings(handle, &state));
    }
    warnings.extend(disk::warnings(handle));
    warnings.extend(disk::rebuilds::warning(handle));
    warnings.extend(losses::warnings(&state));
    warnings.extend(waits::transactions::warning(handle, &state));
    warnings.extend(lowered_copies(&state));
    warnings.extend(few_copies(&state));
    warnings.extend(memory::warnings(handle));
    warnings.extend(waits(handle, &state));
    warnings.extend(waits::gc::stalled_gc_warning(handle, &state));
    warnings.extend(backups::warnings(&state));
    quorums::drop_steps_that_need_a_leader(handle, &state, &mut warnings);
    warnings.sort_by_key(|warning| Reverse(warning.severity));
    warnings.into_iter().map(|warning| for_site(handle, warning)).collect()
}

/// If a warning suggests a command to run on a node's machine, suggests `cluster.inspect_command` instead, if set. This
/// helps operators who can't log in to that machine.
fn for_site(handle: &Handle, warning: Warning) -> Warning {
    let command = &handle.site.inspect_command;
    if warning.machine == 0 || command.is_empty() {
        return warning;
    }
    Warning {
        command: command.replace("{node}", &warning.machine.to_string()),
        machine: 0,
        steps: Vec::new(),
        ..warning
    }
}

/// A key in quotes, with its sort key if it has one.
fn key_text(key: &Key) -> String {
    let text = |bytes: &[u8]| format!("{:?}", String::from_utf8_lossy(bytes));
    if key.sort_key.is_empty() {
        text(&key.partition_key)
    } else {
        format!("{} with sort key {}", text(&key.partition_key), text(&key.sort_key))
    }
}

fn gauge(name: &'static str, help: &'static str, value: u64) -> Sample {
    plain(name, help, SampleKind::Gauge, value)
}
