//! Merges an overlay, such as `spec.podTemplate`, into the template of a pod.

use crate::names::{NODE, REVISION, STORE};
use anyhow::bail;
use serde_json::Value;

/// The lists to which an overlay adds, with the fields that identify an item. The first field that an item has decides.
const LISTS: [(&str, &[&str]); 5] = [
    ("containers", &["name"]),
    ("env", &["name"]),
    ("ports", &["name", "containerPort"]),
    ("volumeMounts", &["mountPath", "name"]),
    ("volumes", &["name"]),
];

/// The fields of a template that the operator or Kubernetes would overwrite in each pod.
const RESERVED: [&[&str]; 9] = [
    &["metadata", "name"],
    &["metadata", "generateName"],
    &["metadata", "namespace"],
    &["metadata", "ownerReferences"],
    &["metadata", "labels", STORE],
    &["metadata", "labels", NODE],
    &["metadata", "annotations", REVISION],
    &["spec", "hostname"],
    &["spec", "subdomain"],
];

/// Refuses a `podTemplate` with a field that can't take effect. The API server refuses unknown fields itself.
pub(crate) fn check(overlay: &Value) -> anyhow::Result<()> {
    for path in RESERVED {
        if !path.iter().fold(overlay, |value, field| &value[field]).is_null() {
            bail!("podTemplate has {}, which the operator or Kubernetes sets; remove it", path.join("."));
        }
    }
    Ok(())
}

/// Merges `overlay` into `base`: objects by key, and [`LISTS`] by item. Any other value is replaced.
pub(crate) fn merge(base: &mut Value, overlay: &Value) {
    let (Some(known), Some(fields)) = (base.as_object_mut(), overlay.as_object()) else {
        return base.clone_from(overlay);
    };
    for (field, value) in fields {
        let list = LISTS.iter().find(|(name, _)| name == field);
        match (known.entry(field).or_insert(Value::Null), value, list) {
            (Value::Array(base), Value::Array(items), Some((_, keys))) => merge_list(base, items, keys),
            (base, ..) => merge(base, value),
        }
    }
}

fn merge_list(base: &mut Vec<Value>, items: &[Value], keys: &[&str]) {
    let mut added = Vec::new();
    for item in items {
        match base.iter_mut().find(|known| is_same(known, item, keys)) {
            Some(known) => merge(known, item),
            None => added.push(item.clone()),
        }
    }
    base.extend(added);
}

fn is_same(known: &Value, item: &Value, keys: &[&str]) -> bool {
    let Some(&key) = keys.iter().find(|key| !item[key].is_null()) else { return false };
    let protocols = [known, item].map(|port| port["protocol"].as_str().unwrap_or("TCP"));
    known[key] == item[key] && (key != "containerPort" || protocols[0] == protocols[1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn merged(list: &str, base: &Value, overlay: &Value) -> Value {
        let mut base = json!({ list: base });
        merge(&mut base, &json!({ list: overlay }));
        base[list].take()
    }

    #[test]
    fn a_volume_can_have_several_mounts() {
        let [own, a, b] = ["/tmp", "/a", "/b"].map(|path| json!({ "name": "tmp", "mountPath": path }));
        assert_eq!(merged("volumeMounts", &json!([own]), &json!([a, b])), json!([own, a, b]));
        let changed = json!([{ "name": "tmp", "mountPath": "/tmp", "subPath": "a" }]);
        for overlay in [&changed, &json!([{ "name": "tmp", "subPath": "a" }])] {
            assert_eq!(merged("volumeMounts", &json!([own]), overlay), changed);
        }
    }

    #[test]
    fn a_port_without_a_name_keeps_the_other_ports() {
        let peer = json!({ "name": "peer", "containerPort": 1 });
        let mut gossip = json!({ "name": "gossip", "containerPort": 1, "protocol": "UDP" });
        let overlay = json!([{ "containerPort": 1, "protocol": "UDP", "hostPort": 9 }, { "containerPort": 2 }]);
        let ports = merged("ports", &json!([peer, gossip]), &overlay);
        gossip["hostPort"] = 9.into();
        assert_eq!(ports, json!([peer, gossip, overlay[1]]));
    }

    #[test]
    fn an_empty_list_removes_the_spread_constraints_and_no_volume() {
        assert_eq!(merged("topologySpreadConstraints", &json!([{ "maxSkew": 1 }]), &json!([])), json!([]));
        assert_eq!(merged("volumes", &json!([{ "name": "data" }]), &json!([])), json!([{ "name": "data" }]));
    }

    #[test]
    fn a_field_that_would_be_overwritten_is_refused_by_name() {
        check(&json!({ "metadata": { "labels": { "team": "a" } }, "spec": { "hostUsers": false } })).unwrap();
        let refusal = |overlay| check(&overlay).unwrap_err().to_string();
        assert!(refusal(json!({ "spec": { "hostname": "a" } })).contains("spec.hostname"));
        assert!(refusal(json!({ "metadata": { "labels": { NODE: "9" } } })).contains(NODE));
    }
}
