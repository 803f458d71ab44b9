//! `mks restore --key` and `--prefix`: restores some keys while their keyspace stays open.

use super::load::{RecordSender, RecordsCall};
use super::missing::MissingData;
use super::plan::{Choices, existing_keyspace};
use crate::backup::holds;
use crate::backup::items::{keyspace_in, pieces_of};
use crate::backup::nodes::Backup;
use crate::backup::state;
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, table};
use crate::ui::terminal::{excerpt, readable, shortened};
use crate::ui::units;
use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use futures_util::stream::{self, StreamExt as _};
use mks_backup::{Hold, Holder, Manifest, Piece, Repository, StoredKeyspace};
use mks_client::{Client, Error, Retry};
use mks_logic::cluster::DEFAULT_KEYSPACE;
use mks_logic::model::id::Key;
use mks_proto::v1::key_outcome::Kind;
use mks_proto::v1::{KeyOutcome, KeyspaceDefinition, RestoreKeysRequest, RestoreKeysResponse};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

/// The most differences that a plan keeps. Further ones are only counted.
const LISTED_MAX: usize = 10_000;
/// The most differences that a plan prints as text.
const PRINTED_MAX: usize = 100;
/// The outcomes that the summary counts: each with its name, and with what a plan says of such a key.
const OUTCOMES: [(Kind, &str, &str); 6] = [
    (Kind::Written, "written", "adds it"),
    (Kind::Replaced, "replaced", "replaces it"),
    (Kind::Unchanged, "unchanged", "leaves it"),
    (Kind::Absent, "absent", "leaves it"),
    (Kind::Kept, "kept", "keeps it"),
    (Kind::Overruled, "overruled", "is overruled"),
];

/// The options that choose keys.
#[derive(Clone, Debug, Args)]
#[group(id = "keys", conflicts_with_all = ["n", "users", "allow_incomplete", "status", "abort"])]
#[command(group = clap::ArgGroup::new("chosen_keys").args(["key", "prefix"]).multiple(true))]
pub(super) struct KeyArgs {
    /// Restore only this partition key with its sort keys, while the keyspace stays open; may be repeated
    #[arg(long)]
    key: Vec<OsString>,
    /// Restore only the partition keys that begin with this text, or with --key the sort keys. The keyspace stays open
    #[arg(long, value_name = "TEXT")]
    prefix: Option<OsString>,
    /// With --key or --prefix: wait only for this region. The others get the keys when they are back
    #[arg(long, value_name = "NAME", requires = "chosen_keys")]
    pub(super) only_region: Option<String>,
}

impl KeyArgs {
    pub(super) const fn chooses_keys(&self) -> bool {
        !self.key.is_empty() || self.prefix.is_some()
    }

    /// Checks the options, and returns the name of the keyspace in the backup.
    pub(super) fn keyspace(&self, choices: &Choices) -> Result<String, Failure> {
        let usage = |text: &str| Err(Failure::Usage(format!("{text}. Nothing was changed")));
        match &choices.keyspace[..] {
            _ if self.key.iter().chain(&self.prefix).any(|text| text.is_empty()) => {
                usage("a --key or the --prefix is empty")
            }
            [] => Ok(DEFAULT_KEYSPACE.to_owned()),
            [name] => Ok(name.clone()),
            _ => usage("--key and --prefix restore keys of one keyspace, so name only one"),
        }
    }
}

/// The keys that [`KeyArgs`] choose.
struct KeySelection {
    keys: BTreeSet<Bytes>,
    prefix: Bytes,
}

impl KeySelection {
    fn contains(&self, key: &Key) -> bool {
        if self.keys.is_empty() {
            return key.partition_key.starts_with(&self.prefix);
        }
        self.keys.contains(&key.partition_key) && key.sort_key.starts_with(&self.prefix)
    }

    fn holder(&self, cluster: u128, keyspace: &str) -> Holder {
        Holder::of_undo(cluster, keyspace, std::iter::once(&self.prefix).chain(&self.keys).map(Bytes::as_ref))
    }
}

/// What the nodes have answered so far.
#[derive(Default)]
struct KeyRestoreReport {
    counts: BTreeMap<Kind, u64>,
    /// The keys that differ from the backup.
    differences: Vec<KeyOutcome>,
    /// The named keys of which the backup has shown no value yet.
    unseen: BTreeSet<Bytes>,
    missing: MissingData,
}

impl KeyRestoreReport {
    fn add(&mut self, keyspace: &str, outcome: KeyOutcome) {
        let kind = outcome.kind();
        *self.counts.entry(kind).or_default() += 1;
        if kind != Kind::Absent {
            self.unseen.remove(&outcome.partition_key);
        }
        match kind {
            Kind::Refused | Kind::Unspecified => self.missing.add_key(keyspace, outcome),
            Kind::Absent | Kind::Unchanged => {}
            _ if self.differences.len() < LISTED_MAX => self.differences.push(outcome),
            _ => {}
        }
    }

    fn count(&self, kind: Kind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or(0)
    }

    /// Whether the undo has written nothing, and the backup looks like one from after a delete.
    fn has_only_found_deletes(&self) -> bool {
        let is_left_alone = |kind: &Kind| matches!(kind, Kind::Absent | Kind::Unchanged | Kind::Kept);
        self.missing.is_empty() && self.count(Kind::Absent) > 0 && self.counts.keys().all(is_left_alone)
    }
}

/// One run of the command.
pub(super) struct KeyRestore<'a> {
    pub(super) repository: &'a Repository,
    pub(super) manifest: &'a Manifest,
    /// Whether the operator has named the backup, and not given `latest` or a time.
    pub(super) is_named: bool,
    pub(super) client: &'a Client,
    pub(super) sender: RecordSender<'a>,
    pub(super) choices: &'a Choices,
    /// The only region that must answer, or empty.
    pub(super) region: &'a str,
    pub(super) is_plan: bool,
    pub(super) output: &'a Output,
}

impl KeyRestore<'_> {
    pub(super) async fn run(&self, args: &KeyArgs) -> Result<(), Failure> {
        let stored = keyspace_in(self.manifest, &args.keyspace(self.choices)?)?;
        let status = self.client.status().await?;
        let keyspace = existing_keyspace(self.client, stored, self.choices).await?;
        let bytes = |text: &OsString| Bytes::copy_from_slice(text.as_encoded_bytes());
        let selection = KeySelection {
            keys: args.key.iter().map(bytes).collect(),
            prefix: args.prefix.as_ref().map(bytes).unwrap_or_default(),
        };
        let holder = selection.holder(state::cluster_id(&status)?, &keyspace.name);
        let is_repeat = self.is_repeat(holder).await?;
        if self.is_plan {
            return self.conclude(&keyspace.name, self.send_all(stored, &keyspace, &selection).await?);
        }
        holds::take(self.repository, self.manifest, &[holder], self.output).await?;
        let report = self.send_all(stored, &keyspace, &selection).await;
        let keeps_hold = needs_repeat(&report, is_repeat);
        let concluded = report.and_then(|report| {
            if !self.is_named && !is_repeat && report.has_only_found_deletes() {
                return Err(self.too_new(report.count(Kind::Absent)));
            }
            self.conclude(&keyspace.name, report)
        });
        if !keeps_hold {
            self.release_holds(holder, concluded.is_ok()).await;
        }
        concluded
    }

    /// Releases this undo's backup. A success also replaces the unfinished undos of these keys from other backups.
    async fn release_holds(&self, holder: Holder, has_succeeded: bool) {
        let has_ended = |hold: &Hold| hold.holder == holder && (has_succeeded || hold.backup == self.manifest.name);
        if let Err(error) = self.repository.release(has_ended).await {
            self.output
                .remark(&format!("the backup stays protected from deletion until this command is repeated: {error}"));
        }
    }

    fn too_new(&self, absent: u64) -> Failure {
        let text = format!(
            "Backup {} has nothing to restore: {absent} of these keys were already deleted or expired in it. Nothing \
             was changed; name a backup from before the mistake, which `mks backup history` shows",
            self.manifest.name
        );
        Failure::Interrupted(Box::new(Failure::NotFound), text)
    }

    /// Whether an undo of the same keys is unfinished.
    ///
    /// # Errors
    /// If that undo has another backup. By now, `latest` or an age may stand for one that has the mistake.
    async fn is_repeat(&self, holder: Holder) -> Result<bool, Failure> {
        let mut holds = self.repository.holds().await?;
        holds.retain(|hold| hold.holder == holder);
        let chosen = &self.manifest.name;
        match holds.iter().find(|hold| hold.backup != *chosen) {
            Some(Hold { backup, .. }) if !self.is_named => Err(Failure::Local(anyhow!(
                "an undo of these keys from backup {backup} is unfinished, but this command chooses {chosen}. Nothing \
                 was changed; finish it with `mks restore {backup} ...`, or name another backup"
            ))),
            _ => Ok(!holds.is_empty()),
        }
    }

    async fn send_all(
        &self,
        stored: &StoredKeyspace,
        keyspace: &KeyspaceDefinition,
        selection: &KeySelection,
    ) -> Result<KeyRestoreReport, Failure> {
        let mut report = KeyRestoreReport { unseen: selection.keys.clone(), ..KeyRestoreReport::default() };
        let pieces = pieces_of(self.manifest, stored, &selection.keys);
        let bar = progress("objects", Some(pieces.len() as u64));
        let sends = stream::iter(&pieces).map(|piece| async { (&*piece, self.send(keyspace, selection, piece).await) });
        let mut sends = sends.buffered(self.sender.pieces_in_flight());
        while let Some((piece, answers)) = sends.next().await {
            match answers {
                Ok(answers) => {
                    answers.into_iter().flat_map(|answer| answer.keys).for_each(|key| report.add(&keyspace.name, key))
                }
                Err(Failure::Repository(error)) if error.is_of_one_file() => {
                    report.unseen.retain(|key| !self.manifest.pieces_of_key(stored, key).contains(piece));
                    report.missing.add_piece(&keyspace.name, piece, &error);
                }
                Err(failure) if self.is_plan || report.counts.is_empty() && is_denied(&failure) => return Err(failure),
                Err(failure) => {
                    let state = format!(
                        "Some keys may be restored. The keyspace is open; to continue, repeat the command for the \
                         backup {}",
                        self.manifest.name
                    );
                    return Err(Failure::Interrupted(Box::new(failure), state));
                }
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(report)
    }

    async fn send(
        &self,
        keyspace: &KeyspaceDefinition,
        selection: &KeySelection,
        piece: &Piece,
    ) -> Result<Vec<RestoreKeysResponse>, Failure> {
        let mut records = self.repository.records(piece).await?;
        records.retain(|(key, _)| Key::from_engine_key(key).is_some_and(|key| selection.contains(&key)));
        let restore = async |call: RecordsCall<'_>| -> Result<RestoreKeysResponse, Error> {
            let ask = |mut backup: Backup| {
                let request = with_author(RestoreKeysRequest {
                    keyspace: keyspace.name.clone(),
                    records: call.records.to_vec(),
                    only_missing: self.choices.missing,
                    plan: self.is_plan,
                    repeats_after_ms: if self.is_plan { None } else { call.repeats_after_ms() },
                    call_id: call.id.clone(),
                    region: self.region.to_owned(),
                });
                async move { backup.restore_keys(request).await }
            };
            call.client.backup(Retry::Read, ask).await
        };
        self.sender.send(&keyspace.name, keyspace.n(), records, restore).await
    }

    /// Prints the result, and fails if something that the operator has asked for is not there.
    fn conclude(&self, keyspace: &str, mut report: KeyRestoreReport) -> Result<(), Failure> {
        let backup = format!("backup {} of {} UTC", self.manifest.name, units::moment(self.manifest.began_ms));
        if report.missing.is_empty() && report.counts.keys().all(|kind| *kind == Kind::Absent) {
            let text = format!(
                "In {backup}, none of the chosen keys of {keyspace} has an unexpired value. Nothing was changed; `mks \
                 backup history` shows a key in each backup"
            );
            return Err(Failure::Interrupted(Box::new(Failure::NotFound), text));
        }
        for partition_key in std::mem::take(&mut report.unseen) {
            let reason = "it has no value in this backup, or that has expired".to_owned();
            report.missing.add_key(keyspace, KeyOutcome { partition_key, reason, ..KeyOutcome::default() });
        }
        report.differences.sort_by_key(|key| (key.partition_key.clone(), key.sort_key.clone()));
        report.missing.print(self.output);
        let mut json = json!({ "backup": self.manifest.name, "keyspace": keyspace, "missing": report.missing });
        OUTCOMES.iter().for_each(|(kind, name, _)| json[name] = report.count(*kind).into());
        json["differences"] = report.differences.iter().map(|key| difference_json(key, self.is_plan)).collect();
        self.output.result(&json, |_| self.text(&backup, &report))?;
        if report.missing.is_empty() {
            return Ok(());
        }
        let lacks = if self.is_plan { "would lack" } else { "lacks" };
        Err(Failure::Incomplete(format!(
            "the restore {lacks} {}. Look for the rest in another backup",
            report.missing.amount_text()
        )))
    }

    fn text(&self, backup: &str, report: &KeyRestoreReport) -> String {
        let counts = OUTCOMES.iter().filter(|(kind, ..)| *kind == Kind::Written || report.count(*kind) > 0);
        let counts =
            counts.map(|(kind, name, _)| format!("{} {name}", report.count(*kind))).collect::<Vec<_>>().join(", ");
        if !self.is_plan {
            let overruled =
                "\noverruled: the resolver kept a delete or another value, or merged it with the restored one";
            return format!(
                "keys of {backup}: {counts}{}",
                if report.count(Kind::Overruled) > 0 { overruled } else { "" }
            );
        }
        let mut lines = Vec::from_iter((!report.differences.is_empty()).then(|| differences_text(&report.differences)));
        if report.differences.len() > PRINTED_MAX {
            lines.push(format!("these are the first {PRINTED_MAX} differences; --json lists up to {LISTED_MAX}"));
        }
        lines.push(format!("keys of {backup} would be: {counts}. Nothing was changed"));
        lines.join("\n")
    }
}

/// Whether an undo is unfinished after a run with this result.
fn needs_repeat(report: &Result<KeyRestoreReport, Failure>, is_repeat: bool) -> bool {
    match report {
        Ok(report) => !report.missing.is_empty(),
        // This run has written nothing, but an earlier one may have.
        Err(failure) if is_denied(failure) => is_repeat,
        Err(_) => true,
    }
}

fn is_denied(failure: &Failure) -> bool {
    matches!(failure, Failure::Request(error) if matches!(error.reason(), "FORBIDDEN" | "UNAUTHENTICATED"))
}

/// The name of a key's outcome, and what a plan says of it.
fn outcome_labels(key: &KeyOutcome) -> (&'static str, &'static str) {
    OUTCOMES.iter().find(|(kind, ..)| *kind == key.kind()).map(|(_, name, action)| (*name, *action)).unwrap_or_default()
}

fn difference_json(key: &KeyOutcome, is_plan: bool) -> Value {
    let mut json = json!({ "key": readable(&key.partition_key), "sort": readable(&key.sort_key), "outcome": outcome_labels(key).0 });
    if is_plan {
        let values = |values: &[Bytes]| values.iter().map(|value| readable(value)).collect();
        json["now"] = values(&key.present);
        json["in_backup"] = values(&key.stored);
    }
    json
}

fn differences_text(differences: &[KeyOutcome]) -> String {
    let values = |values: &[Bytes]| match values {
        [] => "(absent)".to_owned(),
        _ => values.iter().map(excerpt).collect::<Vec<_>>().join("\n"),
    };
    let mut rows = table(&["key", "sort key", "now", "in the backup", "the restore"]);
    for key in differences.iter().take(PRINTED_MAX) {
        let [partition_key, sort_key] = [&key.partition_key, &key.sort_key].map(|part| shortened(readable(part)));
        rows.add_row([
            partition_key,
            sort_key,
            values(&key.present),
            values(&key.stored),
            outcome_labels(key).1.to_owned(),
        ]);
    }
    rows.to_string()
}
