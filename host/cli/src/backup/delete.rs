//! `mks backup delete`, which also tells the cluster, so that its status names no backup that is gone.

use super::holds;
use super::nodes::Backup;
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::units::{bytes, counted};
use mks_backup::{Repository, Summary};
use mks_client::{Client, Retry};
use mks_proto::v1::{BackupDeletion, CompletedBackup, ReportRequest};
use serde_json::json;
use std::time::Duration;

/// How long to try to tell the cluster. The command also serves where no cluster runs.
const REPORT_PATIENCE: Duration = Duration::from_secs(5);

pub(super) async fn delete(
    repository: &Repository,
    name: &str,
    is_forced: bool,
    client: &Client,
    output: &Output,
) -> Result<(), Failure> {
    if !is_forced {
        holds::check_delete(repository, name, client).await?;
    }
    let bar = progress("deleting", None);
    bar.enable_steady_tick(Duration::from_millis(200));
    let done = async { Ok::<_, Failure>((repository.list().await?.backups, repository.delete(name).await?)) }.await;
    bar.finish_and_clear();
    let (backups, deleted) = done?;
    deleted.remarks.iter().for_each(|remark| output.remark(remark));
    if let Some(backup) = backups.iter().find(|backup| backup.name == name) {
        let remaining = backups.iter().rfind(|other| other.name != name && stands_in(other, backup));
        let was_newest = remaining.is_none_or(|remaining| remaining.began_ms < backup.began_ms);
        if !report(client, backup, remaining).await && was_newest {
            output.remark(&format!(
                "cluster {:032x} was not told, so its status may name this backup until the next one. To tell it, \
                 delete with --addr, as a user with the right `backup`",
                backup.cluster
            ));
        }
    }
    output.result(&json!({ "name": name, "objects": deleted.objects, "bytes": deleted.bytes }), |_| {
        let objects = counted(deleted.objects, "object");
        format!("backup {name} is deleted; that freed {} in {objects}", bytes(deleted.bytes))
    })
}

fn stands_in(other: &Summary, deleted: &Summary) -> bool {
    other.cluster == deleted.cluster
        && other.lacking.is_empty()
        && deleted.keyspaces.iter().all(|keyspace| other.has_keyspace(&keyspace.name))
}

/// Returns whether the cluster has noted the deletion.
async fn report(client: &Client, backup: &Summary, remaining: Option<&Summary>) -> bool {
    let named = |backup: &Summary| CompletedBackup { name: backup.name.clone(), began_ms: backup.began_ms };
    let cluster = format!("{:032x}", backup.cluster);
    let deletion = BackupDeletion { cluster, backup: Some(named(backup)), remaining: remaining.map(named) };
    let ask = |mut service: Backup| {
        let request = with_author(ReportRequest { backup: None, deletion: Some(deletion.clone()) });
        async move { service.report(request).await }
    };
    tokio::time::timeout(REPORT_PATIENCE, client.backup(Retry::Read, ask)).await.is_ok_and(|told| told.is_ok())
}
