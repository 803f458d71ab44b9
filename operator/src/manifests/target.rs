//! A backup target as a pod sees it: its mounts, and its section in the configuration of `mks`.

use crate::resource::Target;
use serde_json::{Value, json};

const FILES_PATH: &str = "/etc/mks-backup";
const CLAIM_PATH: &str = "/var/backups/mks";
/// Owner and group may read.
pub(crate) const SECRET_MODE: u32 = 0o440;

/// One entry of a user's Secret that a target needs.
pub(crate) struct SecretFile<'a> {
    pub(crate) secret: &'a str,
    pub(crate) entry: &'static str,
    /// The setting that names the mounted file.
    setting: &'static str,
}

pub(crate) fn files(target: &Target) -> Vec<SecretFile<'_>> {
    let s3 = target.s3.as_ref();
    let credentials = s3.and_then(|s3| s3.credentials_secret.as_deref());
    let session = if s3.is_some_and(|s3| s3.session_token) { credentials } else { None };
    let all = [
        (target.key_secret.as_deref(), "backup.key", "key_file"),
        (credentials, "AWS_ACCESS_KEY_ID", "access_key_file"),
        (credentials, "AWS_SECRET_ACCESS_KEY", "secret_key_file"),
        (session, "AWS_SESSION_TOKEN", "session_token_file"),
        (s3.and_then(|s3| s3.ca_secret.as_deref()), "ca.crt", "ca_file"),
    ];
    all.into_iter()
        .filter_map(|(secret, entry, setting)| Some(SecretFile { secret: secret?, entry, setting }))
        .collect()
}

/// The content of `[backup.targets.NAME]`.
pub(crate) fn section(target: &Target) -> Value {
    let mut section = json!({ "plain": target.plain });
    if let Some(volume) = &target.volume {
        section["url"] = format!("{CLAIM_PATH}/{}", volume.folder).into();
    }
    if let Some(s3) = &target.s3 {
        section["url"] = s3.url.as_str().into();
        section["allow_http"] = s3.allow_http.into();
        if s3.virtual_hosted {
            section["virtual_hosted"] = true.into();
        }
        section["credentials"] = if s3.instance_role { "instance" } else { "files" }.into();
        for (setting, value) in [("endpoint", &s3.endpoint), ("region", &s3.region)] {
            value.iter().for_each(|value| section[setting] = value.as_str().into());
        }
    }
    for SecretFile { entry, setting, .. } in files(target) {
        section[setting] = format!("{FILES_PATH}/{entry}").into();
    }
    section
}

/// The volumes and mounts of the target, as an overlay for a pod with the container `mks`.
///
/// The Secrets are optional, because a node must start without them. Only its backups fail then.
pub(crate) fn overlay(target: &Target, is_read_only: bool) -> Value {
    let source = |SecretFile { secret, entry, .. }: &SecretFile<'_>| {
        let items = json!([{ "key": entry, "path": entry }]);
        json!({ "secret": { "name": secret, "optional": true, "items": items } })
    };
    let sources = Vec::from_iter(files(target).iter().map(source));
    let mut volumes = vec![];
    let mut mounts = vec![];
    if !sources.is_empty() {
        let projected = json!({ "defaultMode": SECRET_MODE, "sources": sources });
        volumes.push(json!({ "name": "backup-secrets", "projected": projected }));
        mounts.push(json!({ "name": "backup-secrets", "mountPath": FILES_PATH, "readOnly": true }));
    }
    if let Some(volume) = &target.volume {
        volumes.push(json!({ "name": "backups", "persistentVolumeClaim": { "claimName": volume.claim_name } }));
        mounts.push(json!({ "name": "backups", "mountPath": CLAIM_PATH, "readOnly": is_read_only }));
    }
    json!({ "spec": { "volumes": volumes, "containers": [{ "name": "mks", "volumeMounts": mounts }] } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_of_an_s3_target_is_mounted_where_its_setting_says() {
        let s3 = json!({ "url": "s3://b/p", "region": "eu", "credentialsSecret": "s3", "caSecret": "ca" });
        let target = serde_json::from_value(json!({ "s3": s3, "keySecret": "key" })).unwrap();
        let expected = json!({
            "url": "s3://b/p", "region": "eu", "credentials": "files", "allow_http": false, "plain": false,
            "key_file": "/etc/mks-backup/backup.key",
            "access_key_file": "/etc/mks-backup/AWS_ACCESS_KEY_ID",
            "secret_key_file": "/etc/mks-backup/AWS_SECRET_ACCESS_KEY",
            "ca_file": "/etc/mks-backup/ca.crt",
        });
        assert_eq!(section(&target), expected);
        let pod = overlay(&target, false);
        let sources = pod["spec"]["volumes"][0]["projected"]["sources"].as_array().unwrap();
        let mounted = sources.iter().map(|one| [&one["secret"]["name"], &one["secret"]["items"][0]["path"]]);
        assert_eq!(
            mounted.collect::<Vec<_>>(),
            [["key", "backup.key"], ["s3", "AWS_ACCESS_KEY_ID"], ["s3", "AWS_SECRET_ACCESS_KEY"], ["ca", "ca.crt"]]
        );
    }
}
