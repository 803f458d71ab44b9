//! The template of a node's pod. It passes the Pod Security level "restricted".

use super::overlay::merge;
use super::settings;
use super::target::{self, SECRET_MODE};
use crate::names::{CLIENT_PORT, HTTP_PORT, Names, PEER_PORT, REVISION, TLS_FILES};
use crate::resource::{Number, Security, Spec};
use crate::seen::{Secret, Seen};
use serde_json::{Value, json};

/// How long a stopping node keeps serving. It is longer than kube-proxy takes to remove a pod from a Service.
const DRAIN_MS: u64 = 3_000;

/// The inputs from which all pods of a store are built.
#[derive(Debug)]
pub(crate) struct Template<'a> {
    pub(crate) names: &'a Names,
    pub(crate) spec: &'a Spec,
    pub(crate) image: &'a str,
    pub(crate) fs_group: Option<i64>,
}

impl Template<'_> {
    /// A digest of the user's pod settings. It does not cover the generated template, so an operator upgrade restarts
    /// no store.
    pub(crate) fn revision(&self) -> String {
        let Spec { security, config, resources, pod_template, restarted_at, .. } = self.spec;
        let pod = digest(json!([self.image, security, config, resources, pod_template, restarted_at]));
        match &self.spec.backup {
            Some(backup) => format!("{pod}-{}", digest(without_defaults(json!(backup.target)))),
            None => pod,
        }
    }

    pub(crate) fn pod_security(&self) -> Value {
        json!({
            "runAsNonRoot": true,
            "fsGroup": self.fs_group,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": { "type": "RuntimeDefault" },
        })
    }

    pub(crate) fn of(&self, number: Number, seen: &Seen) -> Value {
        let Self { names, spec, .. } = self;
        let spread = |key: &str| {
            let selector = json!({ "matchLabels": names.selector(None) });
            json!({ "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector })
        };
        let mut secrets = vec![json!({ "secret": { "name": names.secret(Secret::Key) } })];
        if spec.security != Security::None {
            secrets.push(json!({ "secret": { "name": names.secret(Secret::Node(number)) } }));
            // For `kubectl exec`. The cluster key beside it already gives all rights.
            let items = TLS_FILES.map(|file| json!({ "key": file, "path": format!("admin/{file}") }));
            secrets
                .push(json!({ "secret": { "name": names.secret(Secret::Admin), "items": items, "optional": true } }));
        }
        let mut pod = json!({ "metadata": { "labels": names.labels(Some(number)) }, "spec": {
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": self.pod_security(),
            "topologySpreadConstraints": [spread("topology.kubernetes.io/zone"), spread("kubernetes.io/hostname")],
            "containers": [self.container(number, seen)],
            "volumes": [
                { "name": "data", "persistentVolumeClaim": { "claimName": names.object(Some(number)) } },
                { "name": "secrets", "projected": { "defaultMode": SECRET_MODE, "sources": secrets } },
                { "name": "tmp", "emptyDir": {} },
            ],
        }});
        spec.backup.iter().for_each(|backup| merge(&mut pod, &target::overlay(&backup.target, false)));
        spec.pod_template.iter().for_each(|overlay| merge(&mut pod, overlay));
        let own = json!({ "labels": names.selector(Some(number)), "annotations": { REVISION: seen.revision } });
        merge(&mut pod, &json!({ "metadata": own }));
        pod
    }

    /// There is no liveness probe: a node exits on a fatal error, and a slow node must not be killed.
    fn container(&self, number: Number, seen: &Seen) -> Value {
        json!({
            "name": "mks",
            "image": self.image,
            "env": self.environment(number, seen),
            "ports": [
                { "name": "grpc", "containerPort": CLIENT_PORT },
                { "name": "peer", "containerPort": PEER_PORT },
                { "name": "gossip", "containerPort": PEER_PORT, "protocol": "UDP" },
                { "name": "http", "containerPort": HTTP_PORT },
            ],
            "startupProbe": { "httpGet": { "path": "/health", "port": "http" }, "periodSeconds": 1, "failureThreshold": 600 },
            "readinessProbe": { "httpGet": { "path": "/ready", "port": "http" }, "periodSeconds": 1, "timeoutSeconds": 3, "failureThreshold": 2 },
            "resources": self.spec.resources,
            "securityContext": container_security(),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [
                { "name": "data", "mountPath": "/var/lib/mks" },
                { "name": "secrets", "mountPath": "/etc/mks", "readOnly": true },
                { "name": "tmp", "mountPath": "/tmp" },
            ],
        })
    }

    fn environment(&self, number: Number, seen: &Seen) -> Vec<Value> {
        let Self { names, spec, .. } = self;
        let others = seen.nodes().filter(|other| *other != number);
        let join: Vec<_> = others.map(|other| format!("{}:{PEER_PORT}", names.host(Some(other)))).collect();
        let inspect = format!("kubectl -n {} describe pod {}-{{node}}-0", names.namespace, names.store);
        let mut own = vec![
            ("node.id", number.to_string()),
            ("node.drain_ms", DRAIN_MS.to_string()),
            ("listen.advertise", names.host(Some(number))),
            ("cluster.key_file", "/etc/mks/cluster.key".into()),
            ("cluster.join", json!(join).to_string()),
            ("cluster.inspect_command", inspect),
        ];
        if seen.cluster_id.is_none() {
            own.extend([
                ("cluster.bootstrap_node", "1".into()),
                ("cluster.initial_nodes", seen.nodes().count().to_string()),
            ]);
        }
        // For `kubectl exec POD -- mks ...`.
        let mut variables = vec![("MKS_ADDR".to_owned(), "localhost".to_owned())];
        if spec.security == Security::None {
            own.push(("security.insecure", "true".into()));
        } else {
            let files = [("tls.ca", "ca.crt"), ("tls.cert", "tls.crt"), ("tls.key", "tls.key")];
            own.extend(files.map(|(setting, file)| (setting, format!("/etc/mks/{file}"))));
            own.push(("security.users", "true".into()));
            variables.push(("MKS_CERTS".into(), "/etc/mks/admin".into()));
        }
        // The error can be ignored: with invalid settings, the operator creates and updates no pod.
        let users = settings::of(spec).unwrap_or_default();
        own.retain(|(setting, _)| users.iter().all(|(theirs, _)| theirs != setting));
        let all = own.into_iter().map(|(setting, value)| (setting.to_owned(), value)).chain(users);
        variables.extend(all.map(|(setting, value)| (settings::variable(&setting), value)));
        variables.into_iter().map(|(name, value)| json!({ "name": name, "value": value })).collect()
    }
}

pub(crate) fn container_security() -> Value {
    json!({ "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } })
}

pub(crate) fn digest(mut inputs: Value) -> String {
    inputs.sort_all_objects();
    blake3::hash(inputs.to_string().as_bytes()).to_hex()[..16].to_owned()
}

/// Removes the fields that are null or false. A field that a later operator adds then changes no digest.
fn without_defaults(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let set = fields.into_iter().filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
    set.map(|(name, value)| (name, without_defaults(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::NODE;

    fn with<T>(spec: Value, check: impl FnOnce(Template<'_>) -> T) -> T {
        let (names, spec) =
            (Names { namespace: "shop".into(), store: "store".into() }, serde_json::from_value(spec).unwrap());
        check(Template { names: &names, spec: &spec, image: "mks:1", fs_group: None })
    }

    /// A changed digest would restart all stores when the operator is upgraded.
    #[test]
    fn the_revision_never_changes_and_ignores_what_needs_no_restart() {
        let revision = |spec| with(spec, |template| template.revision());
        let inputs = br#"["mks:1","None",{"a":{"b":{"c":1,"d":2}}},null,null,null]"#;
        let config = json!({ "a": { "b": { "d": 2, "c": 1 } } });
        assert_eq!(
            revision(json!({ "size": 9, "security": "None", "lost": [1], "config": config })),
            blake3::hash(inputs).to_hex()[..16]
        );
        assert_ne!(revision(json!({ "restartedAt": "today" })), revision(json!({})));
    }

    #[test]
    fn of_all_fields_for_backups_only_the_target_restarts_nodes() {
        let revision = |spec| with(spec, |template| template.revision());
        let (plain, target) = (revision(json!({})), json!({ "s3": { "url": "s3://b/p" }, "keySecret": "key" }));
        assert_eq!(revision(json!({ "restoreFrom": { "target": target } })), plain);
        let inputs = br#"{"keySecret":"key","s3":{"url":"s3://b/p"}}"#;
        let scheduled = revision(json!({ "backup": { "target": target, "every": "1h", "keep": 3 } }));
        assert_eq!(scheduled, format!("{plain}-{}", &blake3::hash(inputs).to_hex()[..16]));
    }

    #[test]
    fn a_node_is_open_only_if_the_spec_says_so() {
        let pod = |spec| with(spec, |template| template.of(1, &Seen::default())).to_string();
        let (default, open) = (pod(json!({})), pod(json!({ "security": "None" })));
        for (variable, is_secure) in [("TLS__CERT", true), ("SECURITY__USERS", true), ("SECURITY__INSECURE", false)] {
            assert_eq!((default.contains(variable), open.contains(variable)), (is_secure, !is_secure), "{variable}");
        }
    }

    #[test]
    fn a_pod_template_adds_to_the_pod_and_can_not_change_its_identity() {
        let container = json!({ "name": "mks", "env": [{ "name": "TZ", "value": "UTC" }] });
        let labels = json!({ NODE: "9", "team": "a", "app.kubernetes.io/name": "cart" });
        let overlay = json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
        let pod = with(json!({ "podTemplate": overlay }), |template| template.of(2, &Seen::default()));
        let (labels, container) = (&pod["metadata"]["labels"], &pod["spec"]["containers"][0]);
        assert_eq!([&labels[NODE], &labels["team"], &container["image"]], ["2", "a", "mks:1"]);
        assert_eq!([&labels["app.kubernetes.io/name"], &labels["app.kubernetes.io/instance"]], ["cart", "store"]);
        let variables = container["env"].to_string();
        assert!(variables.contains("MKS_NODE__ID") && variables.contains("TZ"), "{variables}");
    }
}
