//! Formats where the results of a shadow differ from those of the keyspace's current plugin.

use crate::ui::units;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mks_proto::v1::{PluginShadow, ShadowSample, ShadowValue, ShadowVersion};
use serde_json::{Value, json};
use std::fmt::Write as _;

pub(super) fn json(shadow: &PluginShadow) -> Value {
    json!({
        "keyspace": shadow.keyspace, "beside": shadow.beside, "runs": shadow.runs,
        "conflicts": shadow.conflicts, "differs": shadow.differs, "failures": shadow.failures,
        "dropped": shadow.dropped,
        "failure": if shadow.failure.is_empty() { None } else { Some(&shadow.failure) },
        "samples": shadow.samples.iter().map(sample_json).collect::<Vec<_>>(),
    })
}

fn sample_json(sample: &ShadowSample) -> Value {
    let value = |value: &ShadowValue| {
        json!({
            "bytes": value.bytes, "head": std::str::from_utf8(&value.head).ok(),
            "head_base64": STANDARD.encode(&value.head),
        })
    };
    let version = |v: &ShadowVersion| {
        json!({
            "node": v.node, "incarnation": v.incarnation, "counter": v.counter, "written": v.written,
            "written_text": v.written.to_string(), "size": v.size, "tombstone": v.tombstone, "digest": format!("{:016x}", v.digest), "kept": v.kept,
            "shadow_keeps": v.shadow_keeps,
        })
    };
    json!({
        "at_ms": sample.at_ms,
        "key": std::str::from_utf8(&sample.partition_key).ok(), "key_base64": STANDARD.encode(&sample.partition_key),
        "sort": std::str::from_utf8(&sample.sort_key).ok(), "sort_base64": STANDARD.encode(&sample.sort_key),
        "versions": sample.versions.iter().map(version).collect::<Vec<_>>(), "versions_all": sample.versions_all,
        "value": sample.value.as_ref().map(value), "shadow_value": sample.shadow_value.as_ref().map(value),
    })
}

/// Formats a shadow's counters and samples as lines, newest sample first. `typed` is true if the plugin is a data type.
pub(super) fn lines(shadow: &PluginShadow, plugin: &str, typed: bool, node: u64) -> Vec<String> {
    let PluginShadow { keyspace, beside, conflicts, differs, failures, dropped, .. } = shadow;
    let rests = if shadow.runs { "" } else { "; paused, as one of the two is in quarantine" };
    let (compared, differ) =
        if typed { ("calls", "with another result") } else { ("conflicts", "resolved differently") };
    let mut lines = vec![
        format!("{keyspace}, next to {beside}{rests}"),
        format!(
            "  on node {node}: {conflicts} {compared} compared, {differs} {differ}, {failures} failed, {dropped} skipped"
        ),
    ];
    if !shadow.failure.is_empty() {
        lines.push(format!("  last failure: {}", shadow.failure));
    }
    for sample in shadow.samples.iter().rev() {
        let mut key = format!("{:?}", String::from_utf8_lossy(&sample.partition_key));
        if !sample.sort_key.is_empty() {
            let _ = write!(key, " {:?}", String::from_utf8_lossy(&sample.sort_key));
        }
        let all = sample.versions_all;
        let shown = sample.versions.len();
        let more = if shown < all as usize { format!(", {shown} of them here") } else { String::new() };
        let met = if typed { String::new() } else { format!(": {all} versions{more}") };
        lines.push(format!("  {} {key}{met}", units::moment(sample.at_ms)));
        lines.extend(sample.versions.iter().map(|version| format!("    {}", version_line(version, beside, plugin))));
        for (who, value) in [(beside.as_str(), &sample.value), (plugin, &sample.shadow_value)] {
            if let Some(ShadowValue { bytes, head }) = value {
                let more = if (head.len() as u64) < *bytes { " ..." } else { "" };
                let head = String::from_utf8_lossy(head);
                let gives = if typed { "returns" } else { "merges them into" };
                lines.push(format!("    {who} {gives} {bytes} bytes: {head:?}{more}"));
            }
        }
    }
    lines
}

fn version_line(version: &ShadowVersion, beside: &str, plugin: &str) -> String {
    let ShadowVersion { node, incarnation, counter, written, size, digest, .. } = version;
    let what = if version.tombstone { "delete".to_owned() } else { format!("{size} bytes, hash {digest:016x}") };
    // The low 16 bits of an HLC timestamp are its counter, and the rest are milliseconds.
    let when = units::moment(written >> 16);
    let kept = match (version.kept, version.shadow_keeps) {
        (true, true) => format!("kept by {beside} and {plugin}"),
        (true, false) => format!("kept by {beside}"),
        (false, true) => format!("kept by {plugin}"),
        (false, false) => "kept by neither".to_owned(),
    };
    format!("n{node}.{incarnation}.{counter} of {when}, {what}: {kept}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_shows_which_resolver_keeps_each_version() {
        let version = |node, size, kept| ShadowVersion { node, size, kept, shadow_keeps: !kept, ..Default::default() };
        let sample = ShadowSample {
            at_ms: 1_000,
            partition_key: "note".into(),
            versions: vec![version(1, 12, false), version(2, 5, true)],
            versions_all: 3,
            shadow_value: Some(ShadowValue { bytes: 90, head: "a, b".into() }),
            ..ShadowSample::default()
        };
        let shadow = PluginShadow {
            keyspace: "drafts".into(),
            beside: "lww".into(),
            conflicts: 7,
            differs: 1,
            failure: "it trapped".into(),
            samples: vec![sample],
            ..PluginShadow::default()
        };
        let text = lines(&shadow, "biggest@0.1.0", false, 3).join("\n");
        for part in [
            "drafts, next to lww; paused, as one of the two is in quarantine",
            "on node 3: 7 conflicts compared, 1 resolved differently",
            "1970-01-01 00:00:01 \"note\": 3 versions, 2 of them here",
            "n1.0.0 of 1970-01-01 00:00:00, 12 bytes, hash 0000000000000000: kept by biggest@0.1.0",
            "5 bytes, hash 0000000000000000: kept by lww",
            "biggest@0.1.0 merges them into 90 bytes: \"a, b\" ...",
            "it trapped",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        let typed = lines(&shadow, "scores@0.2.0", true, 3).join("\n");
        for part in ["7 calls compared, 1 with another result", "scores@0.2.0 returns 90 bytes"] {
            assert!(typed.contains(part), "{part} is not in\n{typed}");
        }
        let json = json(&shadow);
        assert_eq!((&json["samples"][0]["key"], &json["failure"]), (&"note".into(), &"it trapped".into()));
        assert_eq!(json["samples"][0]["versions"][1]["kept"], true);
    }
}
