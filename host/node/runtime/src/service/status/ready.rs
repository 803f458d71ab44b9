//! The readiness check.

use super::disk::rebuilds;
use super::nodes::{SHOW_CLOCK, advice_if_lost};
use super::{regions, speed};
use crate::service::handle::Handle;
use mks_epoch_log::Behind;
use mks_format::warning::{Code, SHOW_LOG, Warning};
use mks_logic::cluster::{MemberState, State};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A node with one of these warnings runs, but takes no part in gossip yet.
pub(super) const STARTING: [Code; 4] =
    [Code::StoreOpening, Code::DigestsLoading, Code::PluginsLoading, Code::NotAdmitted];
const START_CHECK_PERIOD: Duration = Duration::from_millis(10);

/// Why load balancers should send this node no requests. `None`: it is ready.
#[must_use]
pub fn not_ready(handle: &Handle) -> Option<Warning> {
    not_serving(handle).or_else(|| speed::not_ready(handle)).or_else(|| rebuilds::not_ready(handle))
}

pub(super) fn has_code(warning: &Warning, codes: &[Code]) -> bool {
    codes.iter().any(|code| code.word() == warning.code)
}

/// Waits while this node is starting, but for `patience` at most.
pub(crate) async fn await_start(handle: &Handle, patience: Duration) {
    let is_starting = |warning: Warning| has_code(&warning, &STARTING) || has_code(&warning, &[Code::ClockUnchecked]);
    let until = Instant::now() + patience;
    while not_serving(handle).is_some_and(is_starting) && Instant::now() < until {
        sleep(START_CHECK_PERIOD.min(patience)).await;
    }
}

fn awaits_upgrade(handle: &Handle, state: &State) -> Warning {
    let behind = handle.epoch_log.status().behind;
    let mut text =
        "this node has the data of 0.3.0 or earlier, and serves only once all members run 0.4.0 or later".to_owned();
    if !behind.is_empty() {
        text += &format!(": {}", Behind::describe(&behind));
    }
    if regions::lacks_majority(handle, &regions::reachable_members(handle, state)) {
        text += ". If a majority is lost for good, run `mks recover`";
    } else if let Some((lost, _)) = behind.iter().find(|(_, reason)| *reason == Behind::Silent) {
        text += &format!(". If {}", advice_if_lost(state, *lost, &|node| handle.is_alive(node) == Some(false)));
    }
    Code::AwaitsUpgrade.warn(text, "mks node list")
}

/// Why this node refuses requests, or soon will.
pub(super) fn not_serving(handle: &Handle) -> Option<Warning> {
    let state = handle.state.load();
    let view = handle.view.load();
    let lifecycle = &handle.lifecycle;
    let see_log = |code: Code, text: &str| Some(code.warn_on(handle.node, text, SHOW_LOG));
    if lifecycle.is_draining() {
        return see_log(Code::Stopping, "this node is stopping; it serves requests until node.drain_ms has passed");
    }
    let stays = state.members.get(&handle.node).is_some_and(|member| member.state != MemberState::Leaving);
    if lifecycle.has_handed_over.load(Ordering::Relaxed) && !stays {
        return see_log(Code::Stopping, "this node is leaving; it serves requests until node.drain_ms has passed");
    }
    if state.is_declared_dead(handle.node) {
        return see_log(
            Code::Stopping,
            "this node was declared dead; it serves no requests, and will exit once it is removed from the cluster",
        );
    }
    let copying = lifecycle.copying.load();
    if lifecycle.opened.get().is_none() || copying.is_some() {
        return see_log(
            Code::StoreOpening,
            copying.as_deref().map_or("this node is opening its store", String::as_str),
        );
    }
    if state.cluster == 0 {
        let text = "this node belongs to no cluster yet; it waits for the nodes of `cluster.join` to answer";
        return see_log(Code::NoCluster, text);
    }
    if let Some((joined, expected)) = state.forming() {
        let text = format!("the cluster is forming: {joined} of {expected} nodes have joined");
        return Some(Code::Forming.warn(text, "mks node list"));
    }
    if state.awaits_upgrade() {
        return Some(awaits_upgrade(handle, &state));
    }
    if !lifecycle.is_running() {
        if lifecycle.has_digests.load(Ordering::Relaxed) {
            return see_log(
                Code::PluginsLoading,
                "this node is loading its plugins, or compiling them after an upgrade",
            );
        }
        let records = lifecycle.digested.load(Ordering::Relaxed);
        let about = handle.store_stats().records_estimate;
        let text = format!(
            "this node is loading its digests, or computing them by reading every record once: {records} of about \
             {about} records so far"
        );
        return see_log(Code::DigestsLoading, &text);
    }
    if view.incarnation.0 == 0 && !regions::serves_without_admission(handle, &state) {
        return Some(Code::NotAdmitted.warn("this node is waiting for the epoch log to admit it", "mks node list"));
    }
    if !view.hears_clocks {
        let text = "this node is waiting to compare its clock with another node's";
        return Some(Code::ClockUnchecked.warn(text, "mks node list"));
    }
    let off_ms = view.clock_off_ms?;
    let text = format!(
        "the clock of this node is {} ms {} those of most other nodes, the limit is {} ms. It accepts no writes from \
         clients until its clock is right; check NTP",
        off_ms.unsigned_abs(),
        if off_ms < 0 { "behind" } else { "ahead of" },
        handle.limits.clock_offset_max_ms
    );
    Some(Code::ClockWrong.warn_on(handle.node, text, SHOW_CLOCK))
}
