//! `mks backup list`, `show` and `verify`, which need only the repository.

use super::holds::hold_text;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, table};
use crate::ui::units::{bytes, counted, moment, span};
use mks_backup::{
    Affected, Damage, Hold, Lacking, Listing, Manifest, Repository, StoredKeyspace, Summary, Totals, Verified,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) async fn list(repository: &Repository, output: &Output) -> Result<(), Failure> {
    let listing = repository.list().await?;
    let mut holds = repository.holds().await?;
    // An earlier release deletes a backup without its holds.
    holds.retain(|hold| listing.backups.iter().any(|backup| backup.name == hold.backup));
    let held: BTreeSet<&str> = holds.iter().map(|hold| hold.backup.as_str()).collect();
    let unfinished = listing.unfinished.iter();
    let unfinished =
        unfinished.map(|one| json!({ "name": one.name, "began_ms": one.began_ms, "schedule": one.schedule }));
    let unreadable = listing.unreadable.iter().map(|(name, error)| json!({ "name": name, "error": error.to_string() }));
    let json = json!({
        "backups": listing.backups.iter().map(summary_json).collect::<Vec<_>>(),
        "unfinished": unfinished.collect::<Vec<_>>(), "unreadable": unreadable.collect::<Vec<_>>(), "held": held,
    });
    output.result(&json, |_| list_text(&listing, &holds))
}

fn list_text(Listing { backups, unreadable, unfinished }: &Listing, holds: &[Hold]) -> String {
    let mut rows = table(&["backup", "began (UTC)", "keyspaces", "keys", "size", "sent", "schedule"]);
    for backup in backups {
        rows.add_row([
            backup.name.clone(),
            moment(backup.began_ms),
            backup.keyspaces.len().to_string(),
            backup.totals.living.to_string(),
            bytes(backup.totals.stored_bytes),
            bytes(backup.bytes_sent),
            backup.schedule.clone().unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    let mut lines = vec![if backups.is_empty() { "the repository has no backup".to_owned() } else { rows.to_string() }];
    let lacks =
        |backup: &Summary| Some(format!("INCOMPLETE: {} lacks {}", backup.name, lacking_text(&backup.lacking)?));
    lines.extend(backups.iter().filter_map(lacks));
    let advice = "is running or was interrupted. Repeat its `mks backup create`, or delete it";
    lines.extend(unfinished.iter().map(|one| format!("not finished: {} {advice}", one.name)));
    lines.extend(holds.iter().map(hold_text).collect::<BTreeSet<_>>());
    lines.extend(unreadable.iter().map(|(name, error)| format!("UNREADABLE: {name}: {error}")));
    lines.join("\n")
}

pub(super) fn summary_json(backup: &Summary) -> Value {
    let keyspaces: Vec<&str> = backup.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    let mut json = json!({
        "name": backup.name, "cluster": format!("{:032x}", backup.cluster), "began_ms": backup.began_ms,
        "ended_ms": backup.ended_ms, "schedule": backup.schedule, "hints": backup.hints, "keyspaces": keyspaces,
        "bytes_sent": backup.bytes_sent, "bytes_reused": backup.bytes_reused, "lacking": lacking_json(&backup.lacking),
    });
    add_totals(&mut json, backup.totals);
    json
}

pub(super) fn lacking_json(lacking: &[Lacking]) -> Value {
    lacking.iter().map(|one| json!({ "keyspace": one.keyspace, "reason": one.reason })).collect()
}

fn lacking_text(lacking: &[Lacking]) -> Option<String> {
    (!lacking.is_empty()).then(|| lacking.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and "))
}

fn add_totals(json: &mut Value, Totals { objects, records, living, bytes, stored_bytes }: Totals) {
    let numbers = [
        ("objects", objects),
        ("records", records),
        ("keys", living),
        ("bytes", bytes),
        ("stored_bytes", stored_bytes),
    ];
    numbers.into_iter().for_each(|(name, number)| json[name] = number.into());
}

pub(super) async fn show(repository: &Repository, name: &str, output: &Output) -> Result<(), Failure> {
    let manifest = repository.manifest(name).await?;
    let mut json = summary_json(&manifest.summary());
    json["keyspaces"] = manifest.keyspaces.iter().map(keyspace_json).collect();
    json["plugins"] = manifest.plugins.iter().map(|plugin| plugin.info.full_name()).collect();
    json["has_users"] = manifest.users.is_some().into();
    json["key_id"] = repository.key_id().into();
    output.result(&json, |_| show_text(&manifest, repository.key_id()))
}

fn keyspace_json(stored: &StoredKeyspace) -> Value {
    let keyspace = stored.definition.keyspace();
    let mut json = json!({
        "name": keyspace.name, "kind": keyspace.mode.name(), "n": keyspace.n, "r": keyspace.r, "w": keyspace.w,
        "durability": stored.definition.durability, "ttl_ms": Some(keyspace.ttl_ms).filter(|ttl| *ttl != 0),
        "resolver": (!keyspace.typed()).then_some(&keyspace.resolver),
        "data_type": keyspace.typed().then_some(&keyspace.resolver),
    });
    add_totals(&mut json, stored.totals());
    json
}

fn show_text(manifest: &Manifest, key_id: Option<&str>) -> String {
    let totals = manifest.totals();
    let took = span(manifest.ended_ms.saturating_sub(manifest.began_ms));
    let plugins: Vec<String> = manifest.plugins.iter().map(|plugin| plugin.info.full_name()).collect();
    let size = format!("{} in {}", bytes(totals.stored_bytes), counted(totals.objects, "object"));
    let facts = [
        ("backup", Some(manifest.name.clone())),
        ("began", Some(format!("{} UTC, took {took}", moment(manifest.began_ms)))),
        ("cluster", Some(format!("{:032x}", manifest.cluster))),
        ("schedule", manifest.schedule.clone()),
        ("encrypted", Some(key_id.map_or_else(|| "no".to_owned(), |id| format!("with key {id}")))),
        ("size", Some(format!("{size}, of which it sent {}", bytes(manifest.bytes_sent)))),
        ("LACKS", lacking_text(&manifest.lacking)),
        ("plugins", (!plugins.is_empty()).then(|| plugins.join(", "))),
        ("users", Some(if manifest.users.is_some() { "included" } else { "not included" }.to_owned())),
        (
            "hints",
            (manifest.hints > 0).then(|| format!("{} were pending; sloppy writes may be missing", manifest.hints)),
        ),
    ];
    let mut rows = table(&["keyspace", "kind", "resolver or type", "n", "ttl", "keys", "size"]);
    for stored in &manifest.keyspaces {
        let keyspace = stored.definition.keyspace();
        let totals = stored.totals();
        rows.add_row([
            keyspace.name,
            keyspace.mode.name().to_owned(),
            keyspace.resolver,
            keyspace.n.to_string(),
            if keyspace.ttl_ms == 0 { "never".to_owned() } else { span(keyspace.ttl_ms) },
            totals.living.to_string(),
            bytes(totals.stored_bytes),
        ]);
    }
    let lines = facts.into_iter().filter_map(|(what, fact)| Some(format!("{what:<10} {}", fact?)));
    lines.chain([rows.to_string()]).collect::<Vec<_>>().join("\n")
}

pub(super) async fn verify(repository: &Repository, name: &str, deep: bool, output: &Output) -> Result<(), Failure> {
    let bar = progress("objects", Some(0));
    let manifest = repository.manifest(name).await?;
    let verified = repository.verify(&manifest.name, deep, |checked, all| {
        bar.set_length(all);
        bar.set_position(checked);
    });
    let verified = repository.while_reading(&manifest, verified).await;
    bar.finish_and_clear();
    let verified = verified??;
    if let Some(lacking) = lacking_text(&manifest.lacking) {
        output.remark(&format!("backup {} lacks {lacking}", manifest.name));
    }
    let json = json!({
        "name": verified.backup.name, "deep": deep, "intact": verified.is_intact(),
        "objects": verified.backup.totals.objects, "header": verified.header.as_ref().map(ToString::to_string),
        "damage": verified.damage.iter().map(damage_json).collect::<Vec<_>>(),
    });
    output.result(&json, |_| verified_text(&verified, deep))?;
    if verified.is_intact() { Ok(()) } else { Err(Failure::Exited(1)) }
}

fn damage_json(damage: &Damage) -> Value {
    let affected = match &damage.affected {
        Affected::Records { keyspace, partition, records } => {
            json!({ "keyspace": keyspace, "partition": partition.0, "records": records })
        }
        Affected::Index => json!({ "index": true }),
        Affected::Plugin(plugin) => json!({ "plugin": plugin }),
    };
    json!({
        "file": damage.object.path(), "message": damage.to_string(), "affected": affected,
        "other_backups": damage.other_backups,
    })
}

fn verified_text(verified: &Verified, deep: bool) -> String {
    let name = &verified.backup.name;
    let objects = counted(verified.backup.totals.objects, "object");
    match (verified.is_intact(), deep) {
        (true, true) => format!("backup {name} is intact: read and checked {objects}"),
        (true, false) => format!("backup {name} is complete: found {objects}. --deep also checks their content"),
        (false, _) => {
            let header = verified.header.iter().map(ToString::to_string);
            header.chain(verified.damage.iter().map(ToString::to_string)).collect::<Vec<_>>().join("\n")
        }
    }
}
