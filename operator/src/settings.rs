//! `spec.config` as environment variables. They are part of the pod's template, so a pod that Kubernetes restarts keeps
//! the settings that it had.

use crate::resource::Spec;
use serde_json::Value;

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
    let sections = spec.config.iter();
    let all = sections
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
    use serde_json::json;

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
