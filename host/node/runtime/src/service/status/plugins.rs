//! Warnings about resolvers and data types.

use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning, quoted};
use mks_logic::cluster::{CopiesRule, Keyspace, N_DEFAULT, Quarantine, State};
use mks_logic::model::id::Key;
use mks_logic::port::Role;
use mks_registry::LocalStatus;

/// The maximum number of warnings about keys whose replicas still differ after repeated anti-entropy.
const DISPUTED_MAX: usize = 3;
const LIST: &str = "mks plugin list";

pub(super) fn warnings(handle: &Handle, state: &State) -> Vec<Warning> {
    let view = handle.view.load();
    let mut warnings = Vec::new();
    for (hash, plugin) in &state.plugins {
        let name = plugin.full_name();
        let keyspaces = state.plugin_keyspaces(*hash).join(", ");
        if let Some(quarantine) = &plugin.quarantine {
            warnings.push(quarantine_warning(&name, plugin.role, &keyspaces, quarantine, state.ends_by_itself(*hash)));
        } else if let Some(why) = why_missing(handle.plugins.local(*hash), !keyspaces.is_empty()) {
            let text = missing_plugin_text(&name, plugin.role, &keyspaces, &why, handle.plugins.runs(*hash));
            warnings.push(Code::PluginMissing.warn(text, LIST));
        }
        if handle.plugins.rounds_numbers(*hash) {
            let text = format!(
                "plugin {name} sees rounded timestamps, so it may keep the earlier of two writes: it was built with an \
                 old version of jco. Set jco to ~1.42 in its package.json, then build and install a new version"
            );
            warnings.push(Code::PluginRounds.warn(text, "mks plugin build"));
        }
    }
    let unordered = state.keyspaces.values().filter(|keyspace| keyspace.lacks_order(handle.plugins.resolvers()));
    warnings.extend(unordered.map(|keyspace| order_warning(state, keyspace)));
    if view.sync.drifting > 0 {
        let text = format!(
            "PLUGIN_DRIFT: {} partitions could not be compared with another owner, because that owner runs a different \
             version of the resolver. Give all nodes the same version",
            view.sync.drifting
        );
        warnings.push(Code::PluginDrift.warn(text, LIST));
    }
    let keys = view.disputed.iter().take(DISPUTED_MAX).filter_map(|key| disputed(state, key));
    warnings.extend(keys.map(|text| Code::KeyDisputed.warn(text, LIST)));
    warnings
}

/// The warning about a key whose replicas still differ after repeated anti-entropy. `None` if its keyspace was dropped.
#[must_use]
pub fn disputed(state: &State, key: &Key) -> Option<String> {
    let Keyspace { name, resolver, .. } = state.keyspaces.get(&key.keyspace)?;
    let key = super::key_text(key);
    Some(format!(
        "anti-entropy repairs key {key} of keyspace {name:?} again and again: the resolver {resolver} does not give \
         the same result on all owners, so their copies differ. Check it with `mks plugin check`, and alter the \
         keyspace to a corrected version"
    ))
}

fn order_warning(state: &State, keyspace: &Keyspace) -> Warning {
    let Keyspace { name, resolver, .. } = keyspace;
    let text = format!(
        "keyspace {name:?} refuses operations, because its data type {resolver} needs a linearizable keyspace. Copy its \
         values to one, move your programs there, and drop it"
    );
    Code::NotLinearizable.warn(text, commands_for_order(state, keyspace))
}

/// The commands that copy a keyspace to a linearizable one, with its TTL, its validator and an N that was chosen.
///
/// These settings follow the import, so that the TTL ends no lasting value, and the validator refuses no earlier one.
#[must_use]
pub fn commands_for_order(state: &State, keyspace: &Keyspace) -> String {
    let Keyspace { name, resolver, n, ttl_ms, .. } = keyspace;
    let id = state.keyspace(name).map(|(id, _)| id);
    let is_chosen = *n > N_DEFAULT || id.is_some_and(|id| state.copies_rules.get(&id) == Some(&CopiesRule::Chosen));
    let options = [
        (*ttl_ms > 0).then(|| format!(" --ttl {ttl_ms}ms")),
        id.and_then(|id| state.validator(id)).map(|validator| format!(" --validator {}", validator.full_name())),
        is_chosen.then(|| format!(" --n {n}")),
    ];
    let copy = format!(
        "mks export {name}.jsonl --states -k {name} && mks keyspace create {name}-2 --datatype {resolver} \
         --linearizable && mks import {name}.jsonl -k {name}-2"
    );
    let options = String::from_iter(options.into_iter().flatten());
    if options.is_empty() { copy } else { format!("{copy} && mks keyspace alter {name}-2{options}") }
}

fn quarantine_warning(name: &str, role: Role, keyspaces: &str, quarantine: &Quarantine, ends: bool) -> Warning {
    let meanwhile = match role {
        _ if keyspaces.is_empty() => "no keyspace uses it".to_owned(),
        Role::Resolver | Role::WriteMerger => {
            format!("until then, reads of keys with a conflict fail in these keyspaces: {keyspaces}")
        }
        Role::ReadMerger => format!("until then, reads return all siblings in these keyspaces: {keyspaces}"),
        Role::DataType | Role::DocumentType => {
            format!("until then, operations and queries fail in these keyspaces: {keyspaces}")
        }
        Role::Inspector => format!("until then, puts and operations fail in these keyspaces: {keyspaces}"),
    };
    let Quarantine { node, reason, .. } = quarantine;
    let ends = if ends { ", which ends by itself" } else { "" };
    let text = format!(
        "plugin {name} is in quarantine{ends}; {node} reported: {reason}. Release it, or alter its keyspaces to \
         another plugin; {meanwhile}"
    );
    Code::PluginQuarantined.warn(text, format!("mks plugin alter {} --release", quoted(name)))
}

/// Why this node lacks a plugin. One that is on its way is a problem only if a keyspace uses it.
fn why_missing(status: LocalStatus, is_used: bool) -> Option<String> {
    match status {
        LocalStatus::Ready => None,
        LocalStatus::Fetching(_) => is_used.then(|| "it is being fetched and compiled".to_owned()),
        LocalStatus::Missing(why) => Some(why),
    }
}

/// The warning about a plugin that this node does not have.
fn missing_plugin_text(name: &str, role: Role, keyspaces: &str, why: &str, runs: bool) -> String {
    let meanwhile = match (keyspaces, runs) {
        (_, true) => "the loaded copy still runs until the node stops".to_owned(),
        ("", false) => "no keyspace uses it".to_owned(),
        (keyspaces, false) => match role {
            Role::Resolver | Role::WriteMerger => format!(
                "PLUGIN_DRIFT: until then, it keeps all versions of keyspaces {keyspaces}, and does not compare them \
                 with other owners"
            ),
            Role::ReadMerger => format!(
                "PLUGIN_DRIFT: until then, reads of keyspaces {keyspaces} through this node return all siblings"
            ),
            Role::DataType | Role::DocumentType => format!(
                "PLUGIN_DRIFT: until then, operations and queries on keyspaces {keyspaces} fail through this node"
            ),
            Role::Inspector => {
                format!("until then, puts and operations in keyspaces {keyspaces} fail through this node")
            }
        },
    };
    format!("this node does not have plugin {name} ({why}) and keeps trying to get it; {meanwhile}")
}
