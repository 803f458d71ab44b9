//! Formats the plugins of a cluster as text and as JSON.

use super::check::NEEDS_ORDER;
use super::shadow_report;
use crate::ui::output::table;
use crate::ui::terminal::{readable, shortened};
use crate::ui::units;
use crate::ui::units::node_list;
use mks_logic::port::Role;
use mks_proto::v1::{ListPluginsResponse, Plugin, PluginHere, PluginLaws, PluginQuarantine};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The length of the hash prefix in tables.
const DIGITS_SHOWN: usize = 12;
/// The value of `Plugin.role` for a data type.
pub(super) const DATA_TYPE: &str = Role::DataType.name();
const INSPECTOR: &str = Role::Inspector.name();

/// `name@version`
pub(crate) fn full_name(plugin: &Plugin) -> String {
    format!("{}@{}", plugin.name, plugin.version)
}

pub(super) fn state_text(plugin: &Plugin) -> String {
    match (&plugin.quarantine, plugin.armed) {
        (Some(_), _) => "QUARANTINE".to_owned(),
        (None, Some(_)) if plugin.waits.is_empty() => "armed".to_owned(),
        (None, Some(_)) => format!("armed; node {} is still fetching it", node_list(&plugin.waits)),
        (None, None) => format!("waiting for node {}", node_list(&plugin.waits)),
    }
}

/// Says what the law check of the answering node found. Returns `None` if that node has no report.
fn laws_text(plugin: &Plugin) -> Option<String> {
    let PluginLaws { cases, writes, refused, samples, warning, .. } = plugin.here.as_ref()?.laws.as_ref()?;
    if !warning.is_empty() {
        return Some(format!("WARNING: {warning}"));
    }
    let samples = if *samples > 0 { format!(", from {samples} samples") } else { String::new() };
    Some(format!("kept in {cases} histories with {writes} writes{samples}, {refused} refused"))
}

/// Bytes that are not UTF-8 are in base64, and their name gets the suffix `_base64`.
fn parameters_json(plugin: &Plugin) -> Value {
    let mut parameters = Map::new();
    plugin.parameters.iter().for_each(|(name, value)| mks_format::items::put(&mut parameters, name, value));
    parameters.into()
}

pub(super) fn plugin_json(plugin: &Plugin) -> Value {
    let here = plugin.here.clone().unwrap_or_default();
    json!({
        "plugin": full_name(plugin), "name": plugin.name, "version": plugin.version, "hash": plugin.hash,
        "role": plugin.role, "bytes": plugin.bytes, "holders": plugin.holders, "waits": plugin.waits, "armed": plugin.armed,
        "quarantine": plugin.quarantine.as_ref().map(|quarantine| json!({
            "node": quarantine.node, "reason": quarantine.reason, "since_epoch": quarantine.since_epoch, "ends": quarantine.ends,
        })),
        "parameters": parameters_json(plugin),
        "keyspaces": plugin.keyspaces, "filter_in_use": plugin.filter_in_use, "needs_order": plugin.needs_order,
        "shadows": plugin.shadows.iter().map(shadow_report::json).collect::<Vec<_>>(),
        "here": {
            "laws": here.laws.as_ref().map(|PluginLaws { kept, cases, writes, refused, samples, warning }| json!({
                "kept": kept, "cases": cases, "writes": writes, "refused": refused, "samples": samples,
                "warning": Some(warning).filter(|warning| !warning.is_empty()),
            })),
            "remarks": here.remarks, "ready": here.ready, "fetched_bytes": here.fetched_bytes,
            "missing": if here.missing.is_empty() { None } else { Some(here.missing) },
            "calls": here.calls, "conflicts": here.conflicts, "failures": here.failures,
        },
    })
}

pub(super) fn list_json(all: &ListPluginsResponse) -> Value {
    json!({
        "node": all.node, "fingerprint": all.fingerprint,
        "plugins": all.plugins.iter().map(plugin_json).collect::<Vec<_>>(),
    })
}

/// Lists the keyspaces that use the plugin, and those in which it runs as a shadow.
fn keyspaces_text(plugin: &Plugin) -> String {
    let shadows = plugin.shadows.iter().map(|shadow| format!("{} (shadow)", shadow.keyspace));
    plugin
        .keyspaces
        .iter()
        .cloned()
        .chain(shadows)
        .chain(plugin.filter_in_use.then(|| "(filter)".into()))
        .collect::<Vec<_>>()
        .join(", ")
}

pub(super) fn list_text(all: &ListPluginsResponse) -> String {
    let ListPluginsResponse { plugins, fingerprint, node, .. } = all;
    if plugins.is_empty() {
        return "no plugins are installed; `mks plugin install FILE` adds one".to_owned();
    }
    let mut rows = table(&["plugin", "state", "nodes", "keyspaces", "size", "hash"]);
    for plugin in plugins {
        rows.add_row([
            full_name(plugin),
            state_text(plugin),
            node_list(&plugin.holders),
            keyspaces_text(plugin),
            units::bytes(plugin.bytes),
            plugin.hash.chars().take(DIGITS_SHOWN).collect(),
        ]);
    }
    let mut text = format!("{rows}\n");
    for plugin in plugins {
        if let Some(PluginQuarantine { node, reason, .. }) = &plugin.quarantine {
            let _ = writeln!(text, "{} is in quarantine; node {node} reported: {reason}", full_name(plugin));
        }
        if plugin.needs_order {
            let _ = writeln!(text, "{} {NEEDS_ORDER}", full_name(plugin));
        }
    }
    text + &format!("fingerprint of node {node}'s plugin directory: {fingerprint}")
}

pub(super) fn show_text(plugin: &Plugin, node: u64) -> String {
    let mut text = String::new();
    // Writing to a string can't fail.
    let mut line = |what: &str, said: &str| {
        let _ = writeln!(text, "{what:<10} {said}");
    };
    line("plugin", &full_name(plugin));
    line("hash", &plugin.hash);
    line("role", &plugin.role);
    if plugin.needs_order {
        line("", NEEDS_ORDER);
    }
    for (name, value) in BTreeMap::from_iter(&plugin.parameters) {
        line("parameter", &format!("{name}={}", shortened(readable(value))));
    }
    plugin.here.iter().flat_map(|here| &here.remarks).for_each(|remark| line("remark", remark));
    line("size", &units::bytes(plugin.bytes));
    line("state", &state_text(plugin));
    if let Some(PluginQuarantine { node, reason, since_epoch, ends }) = &plugin.quarantine {
        line("", &format!("since epoch {since_epoch}; node {node} reported: {reason}"));
        line(
            "",
            if *ends {
                "it ends automatically, but only this once"
            } else {
                "it ends with `mks plugin alter --release`"
            },
        );
    }
    if let Some(epoch) = plugin.armed {
        line("", &format!("keyspaces may use it since epoch {epoch}"));
    }
    let unknown = || format!("node {node} has no record of a check; `mks plugin check FILE` runs one");
    if plugin.role != INSPECTOR {
        line("laws", &laws_text(plugin).unwrap_or_else(unknown));
    }
    line("nodes", &node_list(&plugin.holders));
    line("keyspaces", if plugin.keyspaces.is_empty() { "none" } else { "" });
    plugin.keyspaces.iter().for_each(|keyspace| line("", keyspace));
    if plugin.filter_in_use {
        line("filter", "reads or watches have recently used it");
    }
    let PluginHere { ready, fetched_bytes, missing, calls, conflicts, failures, .. } =
        plugin.here.clone().unwrap_or_default();
    let here = if ready && [DATA_TYPE, INSPECTOR].contains(&&plugin.role[..]) {
        format!("ready; {calls} calls since the start, {failures} of them failed")
    } else if ready {
        format!("ready; {conflicts} conflicts resolved in {calls} calls since the start, {failures} calls failed")
    } else if missing.is_empty() && fetched_bytes == plugin.bytes {
        "being compiled and checked".to_owned()
    } else if missing.is_empty() {
        format!("being fetched, {} so far", units::bytes(fetched_bytes))
    } else {
        format!("MISSING: {missing}")
    };
    line(&format!("on node {node}"), &here);
    let shadows = plugin
        .shadows
        .iter()
        .map(|shadow| shadow_report::lines(shadow, &full_name(plugin), plugin.role == DATA_TYPE, node));
    for lines in shadows {
        for (i, said) in lines.iter().enumerate() {
            line(if i == 0 { "shadows" } else { "" }, said);
        }
    }
    text
}

pub(super) fn installed_text(plugin: &Plugin, took_ms: u64) -> String {
    let name = full_name(plugin);
    let took = took_ms as f64 / 1_000.0;
    let size = units::bytes(plugin.bytes);
    let mut text = format!("{name}: {size}, {}, in {took:.1} s\nBLAKE3 {}", state_text(plugin), plugin.hash);
    text.extend(laws_text(plugin).map(|laws| format!("\nlaws: {laws}")));
    if plugin.armed.is_some() && plugin.quarantine.is_none() {
        let option = match &plugin.role[..] {
            DATA_TYPE => "--datatype",
            INSPECTOR => "--validator",
            _ => "--resolver",
        };
        let _ = write!(
            text,
            "\nnext: mks keyspace create NAME {option} {name}\n  or: mks keyspace alter NAME {option} {name}"
        );
        if plugin.role == INSPECTOR {
            let _ = write!(text, "\n  or: mks list --filter {name} --argument TEXT");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plugin() -> Plugin {
        Plugin {
            hash: "ab".repeat(32),
            name: "biggest".into(),
            version: "1.2.0".into(),
            bytes: 2_048,
            holders: vec![1, 2],
            waits: vec![3],
            ..Plugin::default()
        }
    }

    #[test]
    fn an_installation_shows_the_missing_nodes_or_the_next_step() {
        let waiting = installed_text(&plugin(), 1_234);
        assert!(waiting.contains("biggest@1.2.0: 2.0 KiB, waiting for node 3, in 1.2 s"), "{waiting}");
        assert!(!waiting.contains("next:"), "{waiting}");
        let armed = Plugin { holders: vec![1, 2, 3], waits: vec![], armed: Some(9), ..plugin() };
        let text = installed_text(&armed, 900);
        assert!(text.contains("--resolver biggest@1.2.0"), "{text}");
        let typed = installed_text(&Plugin { role: DATA_TYPE.into(), ..armed.clone() }, 900);
        assert!(typed.contains("create NAME --datatype biggest@1.2.0"), "{typed}");
        let json = plugin_json(&armed);
        assert_eq!((&json["armed"], &json["quarantine"]), (&json!(9), &Value::Null));
    }

    #[test]
    fn a_quarantine_appears_in_the_list_and_in_the_details() {
        let quarantine = PluginQuarantine { node: 2, reason: "it trapped".into(), since_epoch: 12, ends: true };
        let bad = Plugin { quarantine: Some(quarantine), armed: Some(9), keyspaces: vec!["seats".into()], ..plugin() };
        let all =
            ListPluginsResponse { plugins: vec![bad.clone()], fingerprint: "f0".into(), node: 1, builtin: Vec::new() };
        for text in [list_text(&all), show_text(&bad, 1)] {
            assert!(text.contains("QUARANTINE") && text.contains("node 2 reported: it trapped"), "{text}");
            assert!(text.contains("seats"), "{text}");
        }
        assert!(show_text(&bad, 1).contains("ends automatically"));
        assert!(!installed_text(&bad, 1).contains("next:"));
        assert!(list_text(&ListPluginsResponse::default()).contains("mks plugin install"));
    }

    #[test]
    fn the_details_show_a_missing_or_partly_fetched_plugin() {
        let lacks = |here| show_text(&Plugin { here: Some(here), ..plugin() }, 3);
        let missing = lacks(PluginHere { missing: "its file is gone".into(), ..PluginHere::default() });
        assert!(missing.contains("MISSING: its file is gone"), "{missing}");
        let coming = lacks(PluginHere { fetched_bytes: 1_024, ..PluginHere::default() });
        assert!(coming.contains("1.0 KiB so far"), "{coming}");
    }
}
