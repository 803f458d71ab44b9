//! `mks restore --plan` of whole keyspaces: reads all that the restore would read, and shows what it would do.

use super::missing::MissingData;
use super::plan::{KeyspaceStep, RestorePlan, users_json, users_text};
use super::space;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, table};
use crate::ui::units;
use futures_util::stream::{self, StreamExt as _};
use mks_backup::Repository;
use mks_logic::model::id::Key;
use mks_proto::v1::{CapacityResponse, KeyOutcome};
use serde_json::{Value, json};

/// How many pieces are read at the same time.
const PIECES_AHEAD: usize = 4;

pub(super) async fn preview(
    repository: &Repository,
    backup: &str,
    mut plan: RestorePlan<'_>,
    capacity: &CapacityResponse,
    mut missing: MissingData,
    output: &Output,
) -> Result<(), Failure> {
    for (plugin, _) in plan.plugins.clone() {
        match repository.plugin(plugin).await {
            Err(error) if error.is_of_one_file() => plan.skip_keyspaces_with(plugin, &error.into(), &mut missing),
            read => drop(read?),
        }
    }
    read_records(repository, &plan, capacity.key_bytes_max, &mut missing).await?;
    missing.print(output);
    let mut json = plan_json(&plan, capacity);
    json["backup"] = backup.into();
    json["missing"] = json!(missing);
    output.result(&json, |_| plan_text(&plan, capacity))?;
    if missing.is_empty() {
        return Ok(());
    }
    Err(Failure::Incomplete(format!("a restore of backup {backup} would lack {}", missing.amount_text())))
}

/// Finds the unreadable pieces, and the keys that are longer than `key_bytes_max`. Zero stands for an unknown limit.
async fn read_records(
    repository: &Repository,
    plan: &RestorePlan<'_>,
    key_bytes_max: u64,
    missing: &mut MissingData,
) -> Result<(), Failure> {
    let pieces: Vec<_> =
        plan.steps.iter().flat_map(|step| step.stored.pieces().map(move |piece| (step, piece))).collect();
    let bar = progress("objects", Some(pieces.len() as u64));
    let reads =
        stream::iter(&pieces).map(|(step, piece)| async move { (step, piece, repository.records(piece).await) });
    let mut reads = reads.buffered(PIECES_AHEAD);
    let is_too_long =
        |key: &Key| key_bytes_max > 0 && key.partition_key.len().max(key.sort_key.len()) as u64 > key_bytes_max;
    while let Some((step, piece, read)) = reads.next().await {
        match read {
            Err(error) if error.is_of_one_file() => missing.add_piece(step.name(), piece, &error),
            read => {
                let keys = read?.into_iter().filter_map(|(key, _)| Key::from_engine_key(&key));
                for Key { partition_key, sort_key, .. } in keys.filter(is_too_long) {
                    let reason = format!("it is longer than the cluster's limits.key_bytes_max, {key_bytes_max}");
                    missing
                        .add_key(step.name(), KeyOutcome { partition_key, sort_key, reason, ..KeyOutcome::default() });
                }
            }
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(())
}

fn plugin_names(plan: &RestorePlan<'_>) -> Vec<String> {
    plan.plugins.iter().map(|(plugin, _)| plugin.info.full_name()).collect()
}

fn plan_json(plan: &RestorePlan<'_>, capacity: &CapacityResponse) -> Value {
    let step = |step: &KeyspaceStep<'_>| {
        let totals = step.stored.totals();
        json!({
            "keyspace": step.name(), "from": step.stored.definition.name, "action": step.action().0,
            "n": step.definition.n, "keys": totals.living, "bytes": totals.bytes, "objects": totals.objects,
        })
    };
    let disks = capacity.nodes.iter().map(
        |node| json!({ "node": node.node, "needed_bytes": node.needed_bytes, "available_bytes": node.available_bytes }),
    );
    json!({
        "keyspaces": plan.steps.iter().map(step).collect::<Vec<_>>(),
        "plugins": plugin_names(plan),
        "users": plan.users.as_ref().map(|(_, lacking)| users_json(lacking)),
        "disks": disks.collect::<Vec<_>>(),
        "remarks": plan.remarks,
    })
}

fn plan_text(plan: &RestorePlan<'_>, capacity: &CapacityResponse) -> String {
    let mut rows = table(&["keyspace", "in the backup", "n", "keys", "size", "the restore"]);
    for step in &plan.steps {
        let totals = step.stored.totals();
        rows.add_row([
            step.name().to_owned(),
            step.stored.definition.name.clone(),
            step.definition.n().to_string(),
            totals.living.to_string(),
            units::bytes(totals.bytes),
            step.action().1.to_owned(),
        ]);
    }
    let mut lines = vec![rows.to_string()];
    lines.extend(space::tightest(capacity).map(|node| format!("space: {}", space::need_text(node))));
    lines.extend((!plan.plugins.is_empty()).then(|| format!("plugins to install: {}", plugin_names(plan).join(", "))));
    lines.extend(plan.users.as_ref().map(|(_, lacking)| format!("to add: {}", users_text(lacking))));
    lines.push("Nothing was changed. During the restore, clients can't use these keyspaces".to_owned());
    lines.join("\n")
}
