//! Restores whole keyspaces: closes them to clients, writes the values of a backup into them, and opens them together.

use super::closing::{self, RestoreIds};
use super::load::{RecordSender, RecordsCall};
use super::missing::MissingData;
use super::plan::{KeyspaceStep, RestorePlan, restore_users, users_json, users_text};
use super::segments;
use crate::backup::nodes::{Backup, ReachableNodes, retry_transient};
use crate::backup::state;
use crate::plugin;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, table};
use crate::ui::units;
use futures_util::stream::{self, StreamExt as _};
use indicatif::ProgressBar;
use mks_backup::{Manifest, Piece, Repository, Segment};
use mks_client::{Error, Retry};
use mks_proto::v1::{
    AccessMode, EndRestoreRequest, LoadRequest, LoadResponse, RestoreUsersResponse, StoredRecord, WhoamiRequest,
};
use serde::Serialize;
use serde_json::json;
use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;
use tonic::Code;

/// Each note of progress is an entry of the epoch log.
const NOTE_EVERY: Duration = Duration::from_secs(3);

/// How many keys had each outcome.
#[derive(Clone, Copy, Default, Serialize)]
struct OutcomeCounts {
    written: u64,
    absent: u64,
    kept: u64,
    overruled: u64,
}

impl OutcomeCounts {
    const fn plus(self, more: Self) -> Self {
        Self {
            written: self.written + more.written,
            absent: self.absent + more.absent,
            kept: self.kept + more.kept,
            overruled: self.overruled + more.overruled,
        }
    }
}

/// What one run of the command has restored of a keyspace.
#[derive(Default, Serialize)]
struct LoadedKeyspace {
    keyspace: String,
    #[serde(flatten)]
    counts: OutcomeCounts,
    /// The pieces that earlier runs had restored.
    objects_skipped: u64,
    complete: bool,
    /// Whether clients can use the keyspace.
    open: bool,
}

/// One run of the command.
pub(super) struct KeyspaceRestore<'a> {
    pub(super) repository: &'a Repository,
    pub(super) manifest: &'a Manifest,
    pub(super) nodes: &'a ReachableNodes,
    pub(super) sender: RecordSender<'a>,
    pub(super) patience: Duration,
    /// Whether to open keyspaces that lack keys.
    pub(super) allows_incomplete: bool,
    pub(super) segment: Option<Segment>,
    pub(super) output: &'a Output,
}

impl KeyspaceRestore<'_> {
    pub(super) async fn run(&self, mut plan: RestorePlan<'_>, mut missing: MissingData) -> Result<(), Failure> {
        let plugins = self.install_plugins(&mut plan, &mut missing).await?;
        let ids = ids_of(&plan.steps);
        let restored = self.restore(&mut plan, &mut missing).await;
        missing.print(self.output);
        let (loaded, users) = match restored {
            Ok(restored) => restored,
            Err(failure) => return Err(self.with_state(failure, &ids).await),
        };
        if self.segment.is_some() {
            segments::remark_closed(&self.nodes.any, &self.manifest.name, self.output).await;
        }
        let mut json = json!(loaded.iter().fold(OutcomeCounts::default(), |sum, one| sum.plus(one.counts)));
        json["keyspaces"] = json!(loaded);
        json["missing"] = json!(missing);
        json["backup"] = self.manifest.name.clone().into();
        json["plugins"] = plugins.into();
        json["users"] = users.as_ref().map(users_json).into();
        json["remarks"] = plan.remarks.into();
        let mut lines = loaded_text(&loaded);
        let backup = format!("backup {} of {} UTC", self.manifest.name, units::moment(self.manifest.began_ms));
        let what = match self.segment.filter(|segment| !segment.is_last()) {
            Some(segment) => format!("segment {segment} of {backup}"),
            None => backup.clone(),
        };
        lines.extend(missing.is_empty().then(|| format!("{what} is restored")));
        if let Some(users) = &users {
            let whoami =
                self.nodes.any.access(Retry::Read, |mut access| async move { access.whoami(WhoamiRequest {}).await });
            let is_on = whoami.await.ok().map(|whoami| whoami.mode() == AccessMode::On);
            json["access_control"] = is_on.into();
            lines.push(format!("added {}. {}", users_text(users), access_text(is_on)));
        }
        self.output.result(&json, |_| lines.join("\n"))?;
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::Incomplete(format!(
            "the restore of {backup} lacks {}. {}",
            missing.amount_text(),
            self.next_steps(&loaded)
        )))
    }

    /// Says in what state an incomplete restore has left the keyspaces, and how to go on.
    fn next_steps(&self, loaded: &[LoadedKeyspace]) -> String {
        if self.allows_incomplete {
            return "It has ended, and its keyspaces are open. Look for the rest in another backup, with --missing"
                .to_owned();
        }
        let closed: Vec<&str> = loaded.iter().filter(|one| !one.open).map(|one| one.keyspace.as_str()).collect();
        let closed =
            if closed.is_empty() { String::new() } else { format!("Still closed to clients: {}. ", closed.join(", ")) };
        format!(
            "{closed}Remove the cause and repeat the command, or add --allow-incomplete to end the restore as it is"
        )
    }

    /// Installs the plugins of the plan, and waits until they are armed. Returns their names.
    async fn install_plugins(
        &self,
        plan: &mut RestorePlan<'_>,
        missing: &mut MissingData,
    ) -> Result<Vec<String>, Failure> {
        let mut installed = Vec::new();
        for (stored, is_needed) in plan.plugins.clone() {
            let install = async {
                let component = self.repository.plugin(stored).await?;
                plugin::install_from_backup(&self.nodes.any, &component, self.patience).await
            };
            let name = stored.info.full_name();
            match install.await {
                Ok(()) => installed.push(name),
                Err(failure) if !is_needed => {
                    self.output.remark(&format!("the restore continues without the plugin {name}: {failure}"));
                }
                Err(failure) if is_caused_by_plugin(&failure) => plan.skip_keyspaces_with(stored, &failure, missing),
                Err(failure) => return Err(failure),
            }
        }
        Ok(installed)
    }

    /// Closes all keyspaces, loads them, adds the users, and opens the keyspaces.
    async fn restore(
        &self,
        plan: &mut RestorePlan<'_>,
        missing: &mut MissingData,
    ) -> Result<(Vec<LoadedKeyspace>, Option<RestoreUsersResponse>), Failure> {
        let mut loaded = self.close_all(plan, missing).await?;
        let bar = progress("objects", Some(plan.steps.iter().map(|step| self.share_of(step).count() as u64).sum()));
        for (step, one) in plan.steps.iter().zip(&mut loaded) {
            self.load(step, one, missing, &bar).await.inspect_err(|_| bar.finish_and_clear())?;
        }
        bar.finish_and_clear();
        if let Some(segment) = self.segment {
            let is_complete = loaded.iter().all(|one| one.complete);
            if is_complete {
                self.note_segment(&plan.steps).await?;
            }
            if !is_complete || !segment.is_last() {
                return Ok((loaded, None));
            }
        }
        let add_users = async |users| {
            retry_transient(self.patience, async |_| restore_users(&self.nodes.any, users, false).await).await
        };
        let users = match &plan.users {
            Some((users, _)) => Some(add_users(users).await?),
            None => None,
        };
        let ends = missing.is_empty() || self.allows_incomplete;
        loaded.iter_mut().for_each(|one| one.open = ends || one.complete);
        let opened = plan.steps.iter().zip(&loaded).filter(|(_, one)| one.open).map(|(step, _)| step);
        let request = EndRestoreRequest {
            keyspaces: ids_of(opened),
            aborted: ends && !missing.is_empty(),
            early: !ends,
            opened_early: if ends { plan.opened_early.clone() } else { Vec::new() },
        };
        closing::open(self.nodes, request, self.patience).await.map(|()| (loaded, users))
    }

    /// The positions of the pieces of a keyspace that this command loads.
    fn share_of(&self, step: &KeyspaceStep<'_>) -> Range<u64> {
        let total = step.stored.piece_count();
        self.segment.map_or(0..total, |segment| segment.share_of(total))
    }

    /// Notes in the cluster that this segment is loaded, as soon as all earlier ones are.
    async fn note_segment(&self, steps: &[KeyspaceStep<'_>]) -> Result<(), Failure> {
        for step in steps {
            let Range { start, end } = self.share_of(step);
            // The last segment does not wait for an empty share, so the restore may have ended.
            if start == end && self.segment.is_some_and(|segment| !segment.is_last()) {
                continue;
            }
            segments::wait_for_earlier(&self.nodes.any, (step, start), self.patience, self.output).await?;
            retry_transient(self.patience, async |_| self.note(step, end).await).await?;
        }
        Ok(())
    }

    /// Notes in the cluster that the first `done` pieces of a keyspace are restored.
    async fn note(&self, step: &KeyspaceStep<'_>, done: u64) -> Result<LoadResponse, Error> {
        let ask = |mut backup: Backup| async move {
            backup.load(LoadRequest { done: Some(done), ..request(step, &[]) }).await
        };
        self.nodes.any.backup(Retry::Read, ask).await
    }

    /// Closes the keyspaces of the plan. Takes those out of it that the cluster refuses, unless that are all.
    async fn close_all(
        &self,
        plan: &mut RestorePlan<'_>,
        missing: &mut MissingData,
    ) -> Result<Vec<LoadedKeyspace>, Failure> {
        let mut loaded = Vec::new();
        let mut refusals = Vec::new();
        for step in std::mem::take(&mut plan.steps) {
            let keyspace = step.name().to_owned();
            if self.segment.is_some_and(|segment| !segment.is_first() || step.is_resumed()) {
                let objects_skipped = segments::join(&self.nodes.any, &step, self.patience).await?;
                loaded.push(LoadedKeyspace { keyspace, objects_skipped, ..LoadedKeyspace::default() });
                plan.steps.push(step);
                continue;
            }
            match retry_transient(self.patience, async |_| {
                closing::close(&self.nodes.any, &self.manifest.name, &step).await
            })
            .await
            {
                Ok(objects_skipped) => {
                    loaded.push(LoadedKeyspace { keyspace, objects_skipped, ..LoadedKeyspace::default() });
                    plan.steps.push(step);
                }
                Err(error) if error.reason() == "INVALID" => refusals.push((keyspace, error)),
                Err(error) => return Err(error.into()),
            }
        }
        for (keyspace, error) in refusals {
            if loaded.is_empty() && plan.opened_early.is_empty() {
                return Err(error.into());
            }
            missing.add_keyspace(&keyspace, &error.to_string());
        }
        let ids = ids_of(&plan.steps);
        self.nodes.wait_until(|status| closing::closed(status, &ids).len() == ids.len()).await;
        Ok(loaded)
    }

    /// Loads the pieces of a keyspace that earlier runs have left, and notes in the cluster how far it is.
    async fn load(
        &self,
        step: &KeyspaceStep<'_>,
        loaded: &mut LoadedKeyspace,
        missing: &mut MissingData,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let share = self.share_of(step);
        let follows_all_earlier = loaded.objects_skipped >= share.start;
        let skipped = loaded.objects_skipped.clamp(share.start, share.end);
        loaded.objects_skipped = skipped - share.start;
        bar.inc(loaded.objects_skipped);
        let missed_before = missing.entries();
        let done = Cell::new(skipped);
        let noted = Cell::new(skipped);
        let loading = async {
            let pieces = stream::iter(step.stored.pieces().take(share.end as usize).skip(skipped as usize));
            let loads = pieces.map(|piece| async { (self.load_piece(step, &piece).await, piece) });
            let mut loads = loads.buffered(self.sender.pieces_in_flight());
            while let Some((answers, piece)) = loads.next().await {
                match answers {
                    Err(Failure::Repository(error)) if error.is_of_one_file() => {
                        missing.add_piece(step.name(), &piece, &error)
                    }
                    answers => {
                        for LoadResponse { written, absent, kept, overruled, refused } in answers? {
                            loaded.counts = loaded.counts.plus(OutcomeCounts { written, absent, kept, overruled });
                            refused.into_iter().for_each(|key| missing.add_key(step.name(), key));
                        }
                    }
                }
                // Answers come in the order of the pieces. A later run begins at the first one that lacks something.
                done.set(done.get() + u64::from(missing.entries() == missed_before));
                bar.inc(1);
            }
            loaded.complete = missing.entries() == missed_before;
            Ok(())
        };
        let note = async || {
            let now = done.get();
            // A lost note only makes a later run repeat some pieces.
            if now > noted.get()
                && follows_all_earlier
                && self.segment.is_none_or(|_| now < share.end)
                && self.note(step, now).await.is_ok()
            {
                noted.set(now);
            }
        };
        let noting = async {
            loop {
                sleep(NOTE_EVERY).await;
                note().await;
            }
        };
        let result = tokio::select! {
            result = loading => result,
            never = noting => never,
        };
        note().await;
        result
    }

    async fn load_piece(&self, step: &KeyspaceStep<'_>, piece: &Piece) -> Result<Vec<LoadResponse>, Failure> {
        let load = async |call: RecordsCall<'_>| -> Result<LoadResponse, Error> {
            let ask = |mut backup: Backup| {
                let repeats_after_ms = call.repeats_after_ms().or(step.is_resumed().then_some(0));
                let request = LoadRequest { repeats_after_ms, ..request(step, call.records) };
                async move { backup.load(request).await }
            };
            call.client.backup(Retry::Read, ask).await
        };
        self.sender.send(step.name(), step.definition.n(), self.repository.records(piece).await?, load).await
    }

    /// Adds to a failure which keyspaces it leaves closed, and how to go on.
    async fn with_state(&self, failure: Failure, ids: &RestoreIds) -> Failure {
        let closed = match state::fetch(&self.nodes.any).await {
            Ok(status) if closing::closed(&status, ids).is_empty() => return failure,
            Ok(status) => format!("Still closed to clients: {}", closing::closed(&status, ids).join(", ")),
            Err(_) => "The keyspaces may still be closed to clients".to_owned(),
        };
        let backup = &self.manifest.name;
        let state =
            format!("{closed}. Repeat the restore of {backup} to continue it, or end it with `mks restore --abort`");
        Failure::Interrupted(Box::new(failure), state)
    }
}

/// Whether a plugin itself is the cause of `failure`, and not the repository or the cluster as a whole.
fn is_caused_by_plugin(failure: &Failure) -> bool {
    match failure {
        Failure::Repository(error) => error.is_of_one_file(),
        Failure::Request(error) => error.code() == Some(Code::InvalidArgument),
        _ => matches!(failure, Failure::Local(_)),
    }
}

fn request(step: &KeyspaceStep<'_>, records: &[StoredRecord]) -> LoadRequest {
    let id = step.id.clone();
    let records = records.to_vec();
    LoadRequest { keyspace: step.name().to_owned(), id, records, lists_refusals: true, ..LoadRequest::default() }
}

fn ids_of<'a>(steps: impl IntoIterator<Item = &'a KeyspaceStep<'a>>) -> RestoreIds {
    steps.into_iter().map(|step| (step.name().to_owned(), step.id.clone())).collect()
}

fn loaded_text(loaded: &[LoadedKeyspace]) -> Vec<String> {
    let mut rows = table(&["keyspace", "written", "absent", "kept", "overruled"]);
    for LoadedKeyspace { keyspace, counts, .. } in loaded {
        let counts = [counts.written, counts.absent, counts.kept, counts.overruled].map(|count| count.to_string());
        rows.add_row([keyspace.clone()].into_iter().chain(counts));
    }
    let mut lines = vec![rows.to_string()];
    if loaded.iter().any(|one| one.objects_skipped > 0) {
        lines.push("the counts leave out the keys that an earlier run has restored".to_owned());
    }
    if loaded.iter().any(|one| one.counts.overruled > 0) {
        lines.push(
            "overruled: the resolver kept the current values of these keys, or merged them with the restored ones. To \
             avoid that, restore into a new keyspace with --as"
                .to_owned(),
        );
    }
    lines
}

const fn access_text(is_on: Option<bool>) -> &'static str {
    match is_on {
        Some(true) => "Access control is on",
        Some(false) => "Access control is OFF; `mks access on` turns it on",
        None => "`mks access` shows whether access control is on",
    }
}
