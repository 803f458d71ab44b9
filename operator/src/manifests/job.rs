//! The Job that restores a backup into a new store.

use super::overlay::merge;
use super::pod::{Template, container_security, digest};
use super::target::{self, SECRET_MODE};
use crate::names::{CLIENT_PORT, CLUSTER, RESTORES, REVISION, TARGET};
use crate::resource::{RestoreFrom, Security};
use crate::seen::{Secret, Seen};
use serde_json::{Value, json};

/// The annotation of the Job's pod that is mounted as the configuration file of `mks restore`.
const CONFIG: &str = "cache.andrewdelph.com/config";
/// The fields of `podTemplate` that the Job gets too. It gets no other container, because that might never end.
const POD_FIELDS: [&str; 11] = [
    "imagePullSecrets",
    "serviceAccountName",
    "nodeSelector",
    "tolerations",
    "priorityClassName",
    "schedulerName",
    "runtimeClassName",
    "dnsPolicy",
    "dnsConfig",
    "hostAliases",
    "securityContext",
];
const CONTAINER_FIELDS: [&str; 4] = ["imagePullPolicy", "env", "envFrom", "securityContext"];

/// A digest of the user's settings for the Job.
pub(crate) fn revision(template: &Template<'_>) -> String {
    let spec = template.spec;
    digest(json!([template.image, spec.restore_from, spec.resources, spec.pod_template, spec.restarted_at]))
}

/// Builds the Job for the cluster with the id `cluster`. Kubernetes repeats its command until that succeeds.
pub(crate) fn build(template: &Template<'_>, from: &RestoreFrom, seen: &Seen, cluster: &str) -> anyhow::Result<Value> {
    let names = template.names;
    let annotations = json!({ REVISION: seen.restore_revision, CLUSTER: cluster });
    Ok(json!({
        "metadata": { "name": names.job(), "labels": names.labels(None), "annotations": annotations },
        "spec": { "backoffLimit": i32::MAX, "podReplacementPolicy": "Failed", "template": pod(template, from, seen)? },
    }))
}

fn pod(template: &Template<'_>, from: &RestoreFrom, seen: &Seen) -> anyhow::Result<Value> {
    let Template { names, spec, .. } = template;
    let config = toml::to_string(&json!({ "backup": { "targets": { TARGET: target::section(&from.target) } } }))?;
    let field = json!({ "fieldPath": format!("metadata.annotations['{CONFIG}']") });
    let mut sources = vec![
        json!({ "downwardAPI": { "items": [{ "path": "restore.toml", "fieldRef": field }] } }),
        json!({ "secret": { "name": names.secret(Secret::Key) } }),
    ];
    // The Service for clients does not exist yet.
    let hosts: Vec<_> = seen.nodes().map(|number| format!("{}:{CLIENT_PORT}", names.host(Some(number)))).collect();
    let backup = from.backup.as_deref().unwrap_or("latest");
    let hosts = hosts.join(",");
    // Without `--over`, the command refuses a keyspace that has data.
    let mut arguments = vec!["restore", "--from", TARGET, "--config", "/etc/mks/restore.toml", "--addr", &hosts];
    // Adding users needs a credential, even in a store without access control.
    arguments.extend(["--cluster-key", "/etc/mks/cluster.key"]);
    arguments.extend(from.users.then_some("--users"));
    if spec.security != Security::None {
        let ca = json!([{ "key": "ca.crt", "path": "ca.crt" }]);
        sources.push(json!({ "secret": { "name": names.secret(Secret::Admin), "items": ca } }));
        arguments.extend(["--tls-ca", "/etc/mks/ca.crt"]);
    }
    arguments.extend(["--", backup]);
    // With the label of the store, this pod would count in the disruption budget and get requests of clients.
    let metadata = json!({ "labels": { RESTORES: names.store }, "annotations": { CONFIG: config } });
    let mut pod = json!({ "metadata": metadata, "spec": {
        "restartPolicy": "OnFailure",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "securityContext": template.pod_security(),
        "containers": [{
            "name": "mks",
            "image": template.image,
            "args": arguments,
            "resources": spec.resources,
            "securityContext": container_security(),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [{ "name": "secrets", "mountPath": "/etc/mks", "readOnly": true }],
        }],
        "volumes": [{ "name": "secrets", "projected": { "defaultMode": SECRET_MODE, "sources": sources } }],
    }});
    merge(&mut pod, &target::overlay(&from.target, true));
    if let Some(theirs) = spec.pod_template.as_ref().map(|overlay| &overlay["spec"]) {
        merge(&mut pod["spec"], &only(theirs, &POD_FIELDS));
        for container in theirs["containers"].as_array().into_iter().flatten().filter(|one| one["name"] == "mks") {
            merge(&mut pod["spec"]["containers"][0], &only(container, &CONTAINER_FIELDS));
        }
    }
    Ok(pod)
}

fn only(object: &Value, fields: &[&str]) -> Value {
    fields.iter().filter_map(|field| Some((*field, object.get(field)?.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{Names, STORE};
    use crate::resource::Spec;
    use k8s_openapi::api::batch::v1::Job;

    #[test]
    fn the_job_overwrites_nothing_is_no_node_and_gets_no_sidecar() {
        let containers = json!([{ "name": "proxy" }, { "name": "mks", "imagePullPolicy": "Never" }]);
        let spec: Spec = serde_json::from_value(json!({
            "restoreFrom": { "target": { "volume": { "claimName": "old", "folder": "a" }, "keySecret": "key" } },
            "podTemplate": { "spec": { "serviceAccountName": "backups", "containers": containers } },
        }))
        .unwrap();
        let names = Names { namespace: "shop".into(), store: "store".into() };
        let template = Template { names: &names, spec: &spec, image: "mks:1", fs_group: None };
        let job = build(&template, spec.restore_from.as_ref().unwrap(), &Seen::default(), "ours").unwrap();
        let pod = serde_json::from_value::<Job>(job).unwrap().spec.unwrap().template;
        let (metadata, pod) = (pod.metadata.unwrap(), pod.spec.unwrap());
        assert!(!metadata.labels.unwrap().contains_key(STORE));
        let config: toml::Table = metadata.annotations.unwrap()[CONFIG].parse().unwrap();
        assert_eq!(config["backup"]["targets"][TARGET]["url"].as_str(), Some("/var/backups/mks/a"));
        assert_eq!((pod.service_account_name.as_deref(), pod.containers.len()), (Some("backups"), 1));
        assert_eq!(pod.containers[0].image_pull_policy.as_deref(), Some("Never"));
        let arguments = pod.containers[0].args.clone().unwrap().join(" ");
        assert!(arguments.ends_with(" latest") && !arguments.contains("--over"), "{arguments}");
    }
}
