//! Builds the Kubernetes objects of a store. Objects with data or keys have no owner reference, so they survive the
//! deletion of the resource.

use crate::names::{
    CLIENT_PORT, HTTP_PORT, Names, OPERATOR, OPERATOR_VERSION, PEER_PORT, REVISION, STAGE, stage_label,
};
use crate::resource::{Number, Storage};
use crate::seen::Stage;
use serde_json::{Value, json};

/// The HTTP port of the original operator's Service.
const ORIGINAL_HTTP_PORT: u16 = 8080;

fn metadata(names: &Names, number: Option<Number>) -> Value {
    json!({ "name": names.object(number), "labels": names.labels(number) })
}

/// Each node has a Service of its own. Its name and its IP outlive the pod, so a restart never waits for DNS caches.
pub(crate) fn service(names: &Names, number: Option<Number>) -> Value {
    let mut ports = vec![
        json!({ "name": "grpc", "port": CLIENT_PORT, "targetPort": "grpc" }),
        json!({ "name": "http", "port": HTTP_PORT, "targetPort": "http" }),
    ];
    match number {
        None => ports.push(json!({ "name": "http-original", "port": ORIGINAL_HTTP_PORT, "targetPort": "http" })),
        Some(_) => ports.extend([
            json!({ "name": "peer", "port": PEER_PORT, "targetPort": "peer" }),
            json!({ "name": "gossip", "port": PEER_PORT, "targetPort": "gossip", "protocol": "UDP" }),
        ]),
    }
    // Nodes must find each other before they are ready.
    let spec =
        json!({ "selector": names.selector(number), "ports": ports, "publishNotReadyAddresses": number.is_some() });
    json!({ "metadata": metadata(names, number), "spec": spec })
}

/// As a merge patch, the result also removes the `maxUnavailable` that earlier operators have set.
pub(crate) fn budget(names: &Names, min_available: usize) -> Value {
    json!({ "metadata": metadata(names, None), "spec": {
        "minAvailable": min_available,
        "maxUnavailable": null,
        "selector": { "matchLabels": names.selector(None) },
    }})
}

pub(crate) fn volume(names: &Names, number: Number, stage: Stage, storage: &Storage) -> Value {
    let mut metadata = metadata(names, Some(number));
    metadata["labels"][STAGE] = stage_label(stage).into();
    json!({ "metadata": metadata, "spec": {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": storage.class_name,
        "resources": { "requests": { "storage": storage.size } },
    }})
}

/// Each node has its own `StatefulSet`. With several replicas, a `StatefulSet` would reuse the number of a node that
/// has left.
pub(crate) fn stateful_set(names: &Names, number: Number, revision: &str, pod: &Value) -> Value {
    let mut metadata = metadata(names, Some(number));
    metadata["annotations"] = json!({ REVISION: revision, OPERATOR: OPERATOR_VERSION });
    json!({ "metadata": metadata, "spec": {
        "replicas": 1,
        "serviceName": names.object(Some(number)),
        // Otherwise Kubernetes would not replace a pod that is not ready.
        "podManagementPolicy": "Parallel",
        "selector": { "matchLabels": names.selector(Some(number)) },
        "template": pod,
    }})
}

/// Parses a storage quantity, such as `10Gi` or `500M`, into bytes.
pub(crate) fn parse_quantity(quantity: &str) -> Option<f64> {
    const PREFIXES: [&str; 6] = ["k", "m", "g", "t", "p", "e"];
    let (number, unit) = quantity.split_at(quantity.trim_end_matches(char::is_alphabetic).len());
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1_000_f64), |prefix| (prefix, 1_024.0));
    let power = match unit {
        "" => 0,
        "m" => -1,
        _ => PREFIXES.iter().position(|known| known.eq_ignore_ascii_case(prefix))? as i32 + 1,
    };
    Some(number.parse::<f64>().ok()? * base.powi(power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_compare_in_any_unit() {
        assert_eq!(parse_quantity("1.5Gi"), parse_quantity("1536Mi"));
        assert_eq!(parse_quantity("12G"), parse_quantity("12e9"));
        assert!(parse_quantity("10G") < parse_quantity("10Gi") && parse_quantity("10 GB").is_none());
    }
}
