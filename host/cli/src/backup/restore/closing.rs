//! Closes keyspaces for a restore and opens them again. Also `mks restore --status` and `--abort`.

use super::plan::KeyspaceStep;
use crate::backup::nodes::{Backup, ReachableNodes, retry_transient};
use crate::backup::state;
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::anyhow;
use bytes::Bytes;
use mks_client::{Client, Error, Retry};
use mks_proto::v1::{BackupStatus, BeginRestoreRequest, EndRestoreRequest};
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// The id of the restore of each keyspace, by the keyspace's name.
pub(super) type RestoreIds = HashMap<String, Bytes>;

/// Closes a keyspace. Returns how many of its objects earlier runs have restored.
pub(super) async fn close(client: &Client, backup: &str, step: &KeyspaceStep<'_>) -> Result<u64, Error> {
    let request = BeginRestoreRequest {
        keyspace: Some(step.requested_definition()),
        backup: backup.to_owned(),
        id: step.id.clone(),
        only_missing: step.only_missing,
        total: step.stored.piece_count(),
        clock: step.stored.clock,
    };
    let ask = |mut backup: Backup| {
        let request = with_author(request.clone());
        async move { backup.begin_restore(request).await }
    };
    Ok(client.backup(Retry::Read, ask).await?.done)
}

/// Opens keyspaces, and waits until the nodes serve them.
pub(super) async fn open(
    nodes: &ReachableNodes,
    request: EndRestoreRequest,
    patience: Duration,
) -> Result<(), Failure> {
    let ids = &request.keyspaces;
    if ids.is_empty() && request.opened_early.is_empty() {
        return Ok(());
    }
    let ask = |mut backup: Backup| {
        let request = with_author(request.clone());
        async move { backup.end_restore(request).await }
    };
    if let Err(error) = retry_transient(patience, async |_| nodes.any.backup(Retry::Read, ask).await).await {
        // If the answer to an earlier attempt was lost, the node refuses to end the restore again.
        let has_ended = error.reason() == "INVALID" && closed(&state::fetch(&nodes.any).await?, ids).is_empty();
        if !has_ended {
            return Err(error.into());
        }
    }
    nodes.wait_until(|status| closed(status, ids).is_empty()).await;
    Ok(())
}

/// The names of the keyspaces that the restores with these ids keep closed.
pub(super) fn closed<'a>(status: &'a BackupStatus, ids: &RestoreIds) -> Vec<&'a str> {
    let ours = status.restores.iter().filter(|restore| ids.get(&restore.keyspace) == Some(&restore.id));
    ours.map(|restore| restore.keyspace.as_str()).collect()
}

pub(super) async fn status(client: &Client, output: &Output) -> Result<(), Failure> {
    let BackupStatus { restores, opened_early, .. } = state::fetch(client).await?;
    for keyspace in opened_early.keys().collect::<BTreeSet<_>>() {
        output.remark(&format!(
            "keyspace {keyspace} is fully restored and open; repeating the incomplete restore will skip it"
        ));
    }
    output.result(&restores.iter().map(state::restore_json).collect::<Vec<_>>(), |_| {
        let lines: Vec<String> = restores.iter().map(state::restore_text).collect();
        if lines.is_empty() { "no restore is running".to_owned() } else { lines.join("\n") }
    })
}

/// Ends the restores of the keyspaces `chosen`, or all.
pub(super) async fn abort(
    client: &Client,
    chosen: &[String],
    patience: Duration,
    output: &Output,
) -> Result<(), Failure> {
    let BackupStatus { mut restores, opened_early, .. } = state::fetch(client).await?;
    let is_known = |name: &String| opened_early.contains_key(name) || restores.iter().any(|one| one.keyspace == *name);
    if let Some(name) = chosen.iter().find(|name| !is_known(name)) {
        return Err(Failure::Local(anyhow!(
            "keyspace {name:?} is not being restored. Nothing was changed; see `mks restore --status`"
        )));
    }
    let is_chosen = |name: &String| chosen.is_empty() || chosen.contains(name);
    restores.retain(|restore| is_chosen(&restore.keyspace));
    let request = EndRestoreRequest {
        keyspaces: restores.iter().map(|restore| (restore.keyspace.clone(), restore.id.clone())).collect(),
        aborted: true,
        early: false,
        opened_early: opened_early.into_keys().filter(is_chosen).collect(),
    };
    open(&ReachableNodes::find(client).await?, request, patience).await?;
    let names: Vec<&str> = restores.iter().map(|restore| restore.keyspace.as_str()).collect();
    output.result(&json!({ "aborted": names }), |_| match names.is_empty() {
        true => "no restore is running".to_owned(),
        false => format!("open to clients again, perhaps with only a part of the backup: {}", names.join(", ")),
    })
}
