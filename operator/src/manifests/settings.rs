//! `spec.config` as environment variables. They are part of the pod's template, so a pod that Kubernetes restarts keeps
//! the settings that it had.

use super::target;
use crate::names::TARGET;
use crate::resource::Spec;
use serde_json::{Value, json};

/// Name prefixes of the settings that the operator controls. `spec.config` must not set them.
const RESERVED: [&str; 14] = [
    "node.id",
    "node.data_dir",
    "listen.client",
    "listen.peer",
    "listen.http.",
    "listen.advertise",
    "cluster.key",
    "cluster.bootstrap",
    "cluster.join",
    "cluster.initial_nodes",
    "cluster.expect",
    "tls.c",
    "tls.key",
    "security.users",
];

/// The name of the variable for `section.field`.
pub(crate) fn variable(setting: &str) -> String {
    format!("MKS_{}", setting.replace('.', "__").to_uppercase())
}

/// Returns the settings of the spec with their values as TOML, or the reason why a setting is invalid. The nodes check
/// names and types.
pub(crate) fn of(spec: &Spec) -> Result<Vec<(String, String)>, String> {
    let mut config = spec.config.clone();
    if config.get("backup").and_then(|section| section.get("targets")?.get(TARGET)).is_some() {
        return Err(format!("config has backup.targets.{TARGET}, which the operator sets; rename that target"));
    }
    if let Some(backup) = &spec.backup {
        backup.timing().ok_or("backup needs `every` such as 6h, and `at` such as 03:30")?;
        // All targets share one variable, because Kubernetes does not keep the order of variables.
        let targets = config.entry("backup".into()).or_default().entry("targets".into()).or_insert_with(|| json!({}));
        let targets = targets.as_object_mut().ok_or("config has backup.targets, which must be a map of targets")?;
        targets.insert(TARGET.into(), target::section(&backup.target));
    }
    let all = config
        .iter()
        .flat_map(|(section, fields)| fields.iter().map(move |(field, value)| (format!("{section}.{field}"), value)));
    all.map(|(setting, value)| text(&setting, value).map(|text| (setting, text))).collect()
}

fn text(setting: &str, value: &Value) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_' || byte == b'.';
    if !setting.bytes().all(is_plain) {
        return Err(format!(
            "config has {setting:?}; write names as `mks config example` does, such as limits.scans_max"
        ));
    }
    if RESERVED.iter().any(|reserved| format!("{setting}.").starts_with(reserved)) {
        return Err(format!("config has {setting}, which the operator sets; remove it"));
    }
    let value = toml::Value::try_from(value).map_err(|_| format!("config has no value for {setting}"))?;
    // Kubernetes would expand `$(NAME)`.
    Ok(value.to_string().replace('$', "$$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_the_spec_joins_those_of_the_config() {
        let backup = json!({ "every": "1d", "target": { "volume": { "folder": "a" }, "plain": true } });
        let with = |name: &str| {
            let config = json!({ "backup": { "targets": { name: { "url": "/b" } } } });
            of(&serde_json::from_value(json!({ "backup": backup, "config": config })).unwrap())
        };
        let targets = r#"{ kubernetes = { plain = true, url = "/var/backups/mks/a" }, own = { url = "/b" } }"#;
        let table = |text: &str| format!("targets = {text}").parse::<toml::Table>().unwrap();
        let (setting, text) = with("own").unwrap().remove(0);
        assert_eq!((&*setting, table(&text)), ("backup.targets", table(targets)));
        assert!(with(TARGET).unwrap_err().contains("rename"));
    }

    #[test]
    fn values_are_kept_and_reserved_settings_are_rejected() {
        assert_eq!(text("node.zone", &json!("1, $(HOME)")).unwrap(), r#""1, $$(HOME)""#);
        let chain = json!(["compress", { "name": "encrypt", "secrets": { "key": "/k" } }]);
        assert_eq!(
            text("storage.adapter", &chain).unwrap(),
            r#"["compress", { name = "encrypt", secrets = { key = "/k" } }]"#
        );
        assert!(text("listen.http_origins", &json!([])).is_ok());
        for setting in ["listen.http", "cluster.join_policy", "tls.ca", "limits.scansMax"] {
            assert!(text(setting, &json!(1)).unwrap_err().contains(setting));
        }
    }
}
