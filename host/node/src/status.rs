//! What a node says about itself: whether it serves, and what its operator should know.

mod seals;
mod waits;

use crate::handle::{Handle, ScrubView};
use crate::plugins::Local;
use mks_logic::cluster::{Keyspace, Quarantine, State};
use mks_logic::id::Key;
use mks_logic::port::{FreeSpace, Role, ShadowState, ShadowStats};

pub use seals::seal_waits;
pub use waits::waits;

/// Keys on which owners do not agree that are named at most.
const DISPUTED_MAX: usize = 3;

/// Why this node does not serve clients yet. `None` if it does.
#[must_use]
pub fn not_ready(handle: &Handle) -> Option<String> {
    let state = handle.state.load();
    if state.cluster == 0 {
        return Some("this node belongs to no cluster yet; it waits for the nodes of `cluster.join` to answer".into());
    }
    if state.ring.is_none() {
        let (joined, expected) = (state.members.len(), state.expect);
        return Some(format!("the cluster is forming: {joined} of {expected} nodes have joined"));
    }
    if !handle.opening.is_done() {
        let (records, about) = (handle.opening.records(), handle.store_stats().records_estimate);
        return Some(format!(
            "this node loads its digests, or computes them by reading every record once: {records} of about {about} \
             records so far"
        ));
    }
    let view = handle.view.load();
    if view.incarnation.0 == 0 {
        return Some("this node waits for the epoch log to admit it".into());
    }
    if !view.hears_clocks {
        return Some("this node waits for the clock of another node, to check its own".into());
    }
    view.clock_off_ms.map(|off_ms| {
        format!(
            "the clock of this node is {} ms {} those of most other nodes, the limit is {} ms. It accepts no writes \
             from clients until its clock is right; check NTP",
            off_ms.unsigned_abs(),
            if off_ms < 0 { "behind" } else { "ahead of" },
            handle.limits.clock_offset_max_ms
        )
    })
}

/// Texts about everything that needs an operator, the most urgent first.
#[must_use]
pub fn warnings(handle: &Handle) -> Vec<String> {
    let (state, view) = (handle.state.load(), handle.view.load());
    let mut warnings: Vec<String> = not_ready(handle).into_iter().collect();
    if handle.epoch_log.status().leader.is_none() {
        warnings.push(
            "the epoch log has no leader: the cluster still serves data, but its configuration can't change until a \
             majority of the voters is up"
                .into(),
        );
    }
    let limit_ms = handle.limits.clock_offset_max_ms;
    for peer in &view.peers {
        if peer.clock_offset_ms.unsigned_abs() > limit_ms {
            warnings.push(format!(
                "the clock of {} is {} ms off that of this node, the limit is {limit_ms} ms: check NTP on both. The \
                 one that differs from most others accepts no writes from clients",
                peer.node, peer.clock_offset_ms
            ));
        }
        if !peer.alive {
            warnings
                .push(format!("{} does not answer gossip; other nodes keep hints for it until it is back", peer.node));
        }
    }
    warnings.extend(handle.security.warnings());
    warnings.extend(ahead(view.ahead_ms));
    warnings.extend(plugins(handle));
    if view.sync.drifting > 0 {
        warnings.push(format!(
            "PLUGIN_DRIFT: {} partitions could not be compared with another owner, because it resolves conflicts with \
             other resolver code. Give all nodes the same version",
            view.sync.drifting
        ));
    }
    warnings.extend(view.disputed.iter().take(DISPUTED_MAX).filter_map(|key| disputed(&state, key)));
    warnings.extend(disk_lies(&view.scrub));
    let store = handle.store_stats();
    if store.free != FreeSpace::Enough {
        warnings.push(
            "the disk of this node is almost full: less than twice storage.reserve_bytes is free. Below \
             storage.reserve_bytes, the node refuses writes. Use a larger disk, or move data to other nodes"
                .into(),
        );
    }
    warnings.extend(store.shadow.as_ref().and_then(shadow));
    warnings.extend(waits(handle, &state));
    warnings
}

/// The warning about a key on which owners do not agree, whatever they compare. `None`: its keyspace was dropped.
#[must_use]
pub fn disputed(state: &State, key: &Key) -> Option<String> {
    let Keyspace { name, resolver, .. } = state.keyspaces.get(&key.keyspace)?;
    let text = |bytes: &[u8]| format!("{:?}", String::from_utf8_lossy(bytes));
    let sort_key =
        if key.sort_key.is_empty() { String::new() } else { format!(" with sort key {}", text(&key.sort_key)) };
    let key = text(&key.partition_key) + &sort_key;
    Some(format!(
        "anti-entropy repairs key {key} of keyspace {name:?} again and again: the resolver {resolver} does not give \
         the same result on all owners, so their copies differ. Check it with `mks plugin check`, and alter the \
         keyspace to a corrected version"
    ))
}

/// Timestamps that run ahead of the clock.
fn ahead(ahead_ms: u64) -> Option<String> {
    let minutes = ahead_ms / 60_000;
    (minutes > 0).then(|| {
        format!(
            "timestamps of writes are {minutes} minutes ahead of this node's clock, because clocks of this cluster \
             were set back. Writes still work, but `written` shows a time in the future until the clocks have caught \
             up"
        )
    })
}

/// Plugins that keyspaces can't rely on.
fn plugins(handle: &Handle) -> Vec<String> {
    let state = handle.state.load();
    let mut warnings = Vec::new();
    for (hash, plugin) in &state.plugins {
        let (name, keyspaces) = (plugin.full_name(), state.plugin_keyspaces(*hash).join(", "));
        if let Some(Quarantine { node, reason, .. }) = &plugin.quarantine {
            let meanwhile = match keyspaces.as_str() {
                "" => "no keyspace uses it".to_owned(),
                keyspaces => match plugin.role {
                    Role::Resolver | Role::Settler => {
                        format!("until then, these keyspaces keep all versions: {keyspaces}")
                    }
                    Role::Merger => format!("until then, reads return all siblings in these keyspaces: {keyspaces}"),
                    Role::DataType => {
                        format!("until then, operations and queries fail in these keyspaces: {keyspaces}")
                    }
                },
            };
            let ends = if state.ends_by_itself(*hash) { ", which ends by itself" } else { "" };
            warnings.push(format!(
                "plugin {name} is in quarantine{ends}; {node} reported: {reason}. Release it with `mks plugin alter \
                 {name} --release`, or alter its keyspaces to another plugin; {meanwhile}"
            ));
        } else if let Local::Missing(why) = handle.plugins.local(*hash) {
            warnings.push(lacking((&name, plugin.role), &keyspaces, &why, handle.plugins.runs(*hash)));
        }
        if handle.plugins.rounds_numbers(*hash) {
            warnings.push(format!(
                "plugin {name} sees rounded timestamps, so it may keep the earlier of two writes: an old jco has built \
                 it. Set jco to ~1.42 in its package.json, then build and install a new version"
            ));
        }
    }
    warnings
}

/// The warning about a plugin that this node does not have.
fn lacking((name, role): (&str, Role), keyspaces: &str, why: &str, runs: bool) -> String {
    let meanwhile = match (keyspaces, runs) {
        (_, true) => "the loaded copy still runs until the node stops".to_owned(),
        ("", false) => "no keyspace uses it".to_owned(),
        (keyspaces, false) => match role {
            Role::Resolver | Role::Settler => format!(
                "PLUGIN_DRIFT: until then, it keeps all versions of keyspaces {keyspaces}, and does not compare them \
                 with other owners"
            ),
            Role::Merger => format!(
                "PLUGIN_DRIFT: until then, reads of keyspaces {keyspaces} through this node return all siblings"
            ),
            Role::DataType => format!(
                "PLUGIN_DRIFT: until then, operations and queries on keyspaces {keyspaces} fail through this node"
            ),
        },
    };
    format!("this node does not have plugin {name} ({why}) and keeps trying to get it; {meanwhile}")
}

/// The warning about a shadow engine that differs, or has stopped. The node itself does not depend on it.
fn shadow(stats: &ShadowStats) -> Option<String> {
    let ShadowStats { engine, state, reason, differing, .. } = stats;
    if *differing > 0 {
        return Some(format!(
            "the shadow of the store, on {engine}, differs from it in {differing} of {} compared entries, first: {}",
            stats.compared,
            stats.samples.join("; ")
        ));
    }
    let what = match state {
        ShadowState::Behind => "was too slow and has stopped",
        ShadowState::Failed => "has failed",
        _ => return None,
    };
    Some(format!("the shadow of the store, on {engine}, {what}: {reason}. The next start of the node fills a new one"))
}

/// The warning about silent corruption of the disk since the start. It stays until the node is restarted.
fn disk_lies(scrub: &ScrubView) -> Option<String> {
    let figures = scrub.figures;
    let lies = figures.damaged + figures.altered + figures.unreadable;
    let waiting = match figures.waiting {
        0 => String::new(),
        waiting => format!(", {waiting} wait for another owner"),
    };
    (lies > 0).then(|| {
        format!(
            "the disk of this node returns corrupt data: since the start {} damaged records ({} repaired{waiting}), \
             {} altered and {} unreadable buckets. Check the disk",
            figures.damaged, figures.mended, figures.altered, figures.unreadable
        )
    })
}
