//! `mks.v1.Backup`: the gRPC service that reads the cluster for backups, restores keyspaces and manages schedules.

use super::AdminService;
use super::keyspaces::{copies_rule, named, new_keyspace, order};
use super::rights::{SignEntry, name_of, require_keyspace_admin, signer_and_message};
use crate::backup;
use crate::restore;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use mks_backup::SnapshotCall;
use mks_format::fault::Fault;
use mks_format::pack;
use mks_logic::backup::Undo;
use mks_logic::cluster::access::{AccessChange, Right};
use mks_logic::cluster::{
    ACCESS_HISTORY_LEVEL, Applied, BackupChange, BeginRestore, Completed, CopiesRule, Entry, KEYSPACES_MAX,
    KeptPeriods, Refusal, RestoreMode, ScheduleOptions, State, Timing,
};
use mks_logic::model::id::KeyspaceId;
use mks_logic::model::time::Hlc;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::OperationKind;
use mks_logic::protocol::reach::Reach;
use mks_os::clock::wall_ms;
use mks_proto::v1::backup_server::Backup;
use mks_proto::v1::{self, BackupStatus, BackupTiming, CompletedBackup, RestoreStatus};
use mks_runtime::net::Unread;
use mks_runtime::security::Caller;
use mks_runtime::service::convert::Checker;
use mks_runtime::service::status;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// The size of the pieces in which a plugin is sent.
const PIECE_BYTES: usize = 256 << 10;
/// How long a node waits to hear of a restore that was begun through another node.
const RESTORE_WAIT: Duration = Duration::from_secs(5);
/// The largest encoding of users and their history that a restore takes. It exceeds what a cluster can have.
const USERS_BYTES_MAX: usize = 768 << 10;

impl AdminService {
    /// Builds the log entry of a change, if all members can decode it.
    fn backup_entry(&self, change: BackupChange, sign: impl SignEntry) -> Result<Entry, Fault> {
        self.committed_state().check_backup_change(&change)?;
        sign(Entry::Backup { change: Box::new(change) })
    }

    async fn pack_one(&self, request: Request<v1::PackRequest>) -> Result<v1::PackResponse, Fault> {
        let unread = request.extensions().get::<Arc<Unread>>().cloned();
        let asked = pack::request(request.into_inner()).ok_or_else(|| Fault::invalid("there is no such partition"))?;
        let keyspace = asked.span.keyspace;
        let mut reply = backup::pack(&self.handle, asked).await;
        // A caller that does not read its answers must not fill this node's memory.
        drop(unread.map(|unread| unread.hold(&mut reply)).transpose()?);
        let answer = reply.map_err(|error| backup::pack_fault(&self.handle, keyspace, error))?;
        let Answer::Packed(packed) = answer else { return Err(Fault::wrong_answer()) };
        Ok(pack::answer_message(*packed))
    }

    async fn report_one(&self, request: Request<v1::ReportRequest>) -> Result<v1::ReportResponse, Fault> {
        let (sign, v1::ReportRequest { backup, deletion }) = signer_and_message(request);
        // The caller's clock may be ahead, which would make a backup seem younger than it is.
        let completed = |CompletedBackup { name, began_ms }| Completed { name, began_ms: began_ms.min(wall_ms()) };
        let change = match (backup, deletion) {
            (Some(backup), None) => BackupChange::Completed { schedule: None, backup: completed(backup) },
            (None, Some(v1::BackupDeletion { cluster, backup: Some(backup), remaining })) => {
                if cluster != format!("{:032x}", self.committed_state().cluster) {
                    return Err(Fault::invalid("the backup was of another cluster"));
                }
                BackupChange::Deleted { backup: completed(backup), remaining: remaining.map(completed) }
            }
            _ => return Err(Fault::invalid("the request must name one backup")),
        };
        self.propose(self.backup_entry(change, sign)?).await?;
        Ok(v1::ReportResponse {})
    }

    async fn set_schedule(&self, request: Request<v1::ScheduleRequest>) -> Result<BackupStatus, Fault> {
        let (sign, v1::ScheduleRequest { target, timing, options }) = signer_and_message(request);
        let known = &self.handle.site.backup_targets;
        let change = match timing {
            None if options.as_ref().is_some_and(|options| *options != v1::BackupOptions::default()) => {
                return Err(Fault::invalid(
                    "the request has `options` but no `timing`, and a request without `timing` removes the schedule. \
                     Nothing was changed; send both to change the options",
                ));
            }
            None => BackupChange::RemoveSchedule { target },
            Some(_) if !known.contains(&target) => {
                return Err(Fault::invalid(format!(
                    "{} has no backup target {target:?}; it has {known:?}. Nothing was changed. Add a section \
                     [backup.targets.NAME] to the configuration of every node, and restart them",
                    self.handle.node
                )));
            }
            Some(BackupTiming { every_ms, offset_ms, keep }) => {
                self.schedule_change(target, Timing { every_ms, offset_ms, keep }, options.map(schedule_options))?
            }
        };
        self.propose(self.backup_entry(change, sign)?).await?;
        Ok(status::backups(&self.committed_state()))
    }

    /// Builds the change that sets a schedule. All releases with backups can decode it, unless it changes options.
    fn schedule_change(
        &self,
        target: String,
        timing: Timing,
        options: Option<ScheduleOptions>,
    ) -> Result<BackupChange, Fault> {
        let state = self.committed_state();
        let at_ms = wall_ms();
        let present = state.backup_details.schedules.get(&target).map(|details| details.options.clone());
        let Some(options) = options.filter(|options| *options != present.unwrap_or_default()) else {
            return Ok(BackupChange::SetSchedule { target, timing, at_ms });
        };
        match options.keyspaces.iter().chain(&options.except).find(|name| state.keyspace(name).is_none()) {
            Some(unknown) => Err(Refusal::KeyspaceUnknown(unknown.clone()).into()),
            None => Ok(BackupChange::SetScheduleWith { target, timing, options, at_ms }),
        }
    }

    async fn close_keyspace(&self, request: Request<v1::BeginRestoreRequest>) -> Result<RestoreStatus, Fault> {
        let (sign, v1::BeginRestoreRequest { keyspace, backup, id, only_missing, total, clock }) =
            signer_and_message(request);
        let asked = named(keyspace)?;
        let validator = asked.validator.clone();
        let keyspace = new_keyspace(&self.handle, asked.clone())?;
        order::check_restored(&self.handle, &self.committed_state(), &keyspace).await?;
        let rule = copies_rule(&self.committed_state(), &keyspace, Some(CopiesRule::DEFAULT), &asked);
        let id = restore_id(&id)?;
        let name = keyspace.name.clone();
        let mode = restore_mode(only_missing);
        let at_ms = restore::checked_wall_ms(&self.handle);
        let begin = BeginRestore { keyspace, backup, id, mode, total, clock: Hlc(clock), at_ms };
        let entry = self.backup_entry(BackupChange::BeginRestore(begin), &sign)?;
        let Applied::Keyspace(closed) = self.propose_with_free_name(&name, entry).await? else {
            return Err(Fault::wrong_answer());
        };
        let state = self.committed_state();
        let restore = state.restore_of(closed, id)?;
        // The keyspace is closed, so no client's put can come before its validator.
        let validator = if state.validator(closed).is_none() { validator } else { None };
        if restore.is_new && (validator.is_some() || rule.is_some() && !state.copies_rules.contains_key(&closed)) {
            let keyspace = Some(v1::KeyspaceDefinition { name: name.clone(), validator, ..Default::default() });
            self.commit_alteration(v1::AlterKeyspaceRequest { keyspace, ..Default::default() }, rule, sign).await?;
        }
        self.handle.plugins.prepare(&state.keyspaces[&closed]).await;
        Ok(status::restore_status(&name, restore))
    }

    /// Finds the keyspace that a restore fills, with a state in which it is closed.
    async fn closed_keyspace(&self, name: &str, id: u128) -> Result<(Arc<State>, KeyspaceId), Fault> {
        let find = |state: &State| {
            let (keyspace, _) = state.keyspace(name).ok_or_else(|| Refusal::KeyspaceUnknown(name.to_owned()))?;
            state.restore_of(keyspace, id).map(|_| keyspace)
        };
        self.await_state(Instant::now() + RESTORE_WAIT, |state| find(state).is_ok()).await;
        let state = self.committed_state();
        let keyspace = find(&state)?;
        Ok((state, keyspace))
    }

    async fn load_records(&self, request: Request<v1::LoadRequest>) -> Result<v1::LoadResponse, Fault> {
        let (sign, v1::LoadRequest { keyspace: name, id, records, done, lists_refusals, repeats_after_ms }) =
            signer_and_message(request);
        let id = restore_id(&id)?;
        let (state, keyspace) = self.closed_keyspace(&name, id).await?;
        let load = restore::RestoreBatch {
            state,
            keyspace,
            records,
            undo: None,
            repeats_after_ms,
            call_id: None,
            lists_refusals,
            reach: Reach::All,
        };
        let counts = restore::count_outcomes(restore::load(&self.handle, load).await?);
        if let Some(done) = done {
            self.propose(self.backup_entry(BackupChange::Restored { keyspace, id, done }, sign)?).await?;
        }
        Ok(counts)
    }

    async fn undo(&self, request: v1::RestoreKeysRequest) -> Result<v1::RestoreKeysResponse, Fault> {
        let v1::RestoreKeysRequest { keyspace: name, records, only_missing, plan, repeats_after_ms, call_id, region } =
            request;
        let call_id = (!call_id.is_empty()).then(|| restore_id(&call_id)).transpose()?;
        let state = self.committed_state();
        let (keyspace, _) = state.keyspace(&name).ok_or_else(|| Refusal::KeyspaceUnknown(name.clone()))?;
        if let Some(closed) = OpError::if_restoring(&state, keyspace) {
            return Err(closed.into());
        }
        let undo = Some(Undo { mode: restore_mode(only_missing), is_dry_run: plan });
        let reach = Checker::new(&self.handle.limits, &state, &self.handle.tokens, None).reach(&region)?;
        let load = restore::RestoreBatch {
            state,
            keyspace,
            records,
            undo,
            repeats_after_ms,
            call_id,
            lists_refusals: true,
            reach,
        };
        // The keys are finished even if the caller leaves. Otherwise one could keep only some of its siblings.
        let handle = self.handle.clone();
        let loaded = tokio::spawn(async move { restore::load(&handle, load).await }).await;
        Ok(v1::RestoreKeysResponse { keys: loaded.map_err(|_| OpError::NotAdmitted)?? })
    }

    async fn open_keyspaces(&self, request: Request<v1::EndRestoreRequest>) -> Result<v1::EndRestoreResponse, Fault> {
        let (sign, v1::EndRestoreRequest { keyspaces: names, aborted, early, opened_early }) =
            signer_and_message(request);
        if early && (aborted || !opened_early.is_empty()) {
            return Err(Fault::invalid(
                "`early` can't be combined with `aborted` or `opened_early`: it keeps the restore running, and they \
                 end it. Nothing was changed; send two requests",
            ));
        }
        let mut keyspaces = std::collections::BTreeMap::new();
        for (name, id) in names {
            let id = restore_id(&id)?;
            keyspaces.insert(self.closed_keyspace(&name, id).await?.1, id);
        }
        let change = if !opened_early.is_empty() {
            let state = self.committed_state();
            let opened_early = opened_early.iter().filter_map(|name| Some(state.keyspace(name)?.0)).collect();
            BackupChange::EndRestoreWith { keyspaces, is_aborted: aborted, opened_early }
        } else if keyspaces.is_empty() {
            return Err(Fault::invalid("the request names no keyspace"));
        } else if early {
            BackupChange::OpenEarly { keyspaces }
        } else {
            BackupChange::EndRestore { keyspaces, is_aborted: aborted }
        };
        self.propose(self.backup_entry(change, sign)?).await?;
        Ok(v1::EndRestoreResponse {})
    }

    async fn add_users(&self, request: Request<v1::RestoreUsersRequest>) -> Result<v1::RestoreUsersResponse, Fault> {
        let caller = Caller::of(&request)?;
        let state = self.committed_state();
        let v1::RestoreUsersRequest { users, plan } = request.into_inner();
        state.check_backups()?;
        if users.len() > USERS_BYTES_MAX {
            return Err(Fault::invalid("the backup has more users than a cluster can have; none was added"));
        }
        let (access, history) = backup::decode_users(&users)?;
        let lacking = state.access.lacking(&access);
        let added = v1::RestoreUsersResponse {
            users: lacking.users.keys().cloned().collect(),
            roles: lacking.roles.keys().cloned().collect(),
            tokens: lacking.tokens.len() as u32,
        };
        let is_complete = lacking.users.is_empty() && lacking.roles.is_empty() && lacking.revoked.is_empty();
        if !plan && !is_complete {
            let author = caller.permit(&state).authenticated()?.0.credential.clone();
            let change = Box::new(match state.level >= ACCESS_HISTORY_LEVEL {
                true => AccessChange::RestoreWith(lacking, history),
                false => AccessChange::Restore(lacking),
            });
            self.propose(caller.sign(Entry::Access { author, change }, "")?).await?;
        }
        Ok(added)
    }
}

/// Requires the rights `admin` and `write` on a keyspace.
fn may_restore<T>(request: &Request<T>, keyspace: &str) -> Result<(), Fault> {
    require_keyspace_admin(request, keyspace)?;
    let caller = Caller::of(request)?;
    caller.permit(&caller.state()).require(OperationKind::Put.into(), keyspace)
}

/// Requires the right `admin` on each keyspace. A request without any is checked too, to tell strangers nothing.
fn administers_all<'a, T>(request: &Request<T>, keyspaces: impl Iterator<Item = &'a String>) -> Result<(), Fault> {
    let mut names = keyspaces.map(String::as_str);
    require_keyspace_admin(request, names.next().unwrap_or_default())?;
    names.try_for_each(|name| require_keyspace_admin(request, name))
}

const fn restore_mode(only_missing: bool) -> RestoreMode {
    if only_missing { RestoreMode::Missing } else { RestoreMode::Over }
}

fn schedule_options(options: v1::BackupOptions) -> ScheduleOptions {
    let v1::BackupOptions { keep_hourly, keep_daily, keep_weekly, keep_monthly, keyspaces, except, check_percent } =
        options;
    let kept_periods = KeptPeriods { hours: keep_hourly, days: keep_daily, weeks: keep_weekly, months: keep_monthly };
    ScheduleOptions { kept_periods, keyspaces, except, check_percent }
}

fn restore_id(id: &[u8]) -> Result<u128, Fault> {
    id.try_into().map(u128::from_be_bytes).map_err(|_| Fault::invalid("the id of a restore must have 16 bytes"))
}

#[tonic::async_trait]
impl Backup for AdminService {
    type ReadPluginStream = BoxStream<'static, Result<v1::PluginPiece, Status>>;

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Result<Response<v1::DescribeResponse>, Status> {
        let caller = Caller::of(&request)?;
        let state = caller.state();
        // Password hashes are secret even while rights are not enforced, so this needs a credential in every mode.
        let may_read = caller.permit(&state).authenticated().is_ok_and(|(_, rights)| rights.allows(Right::Users, ""));
        let with_users = may_read || self.committed_state().access.users.is_empty();
        let catalog = backup::catalog(&self.handle, with_users).await;
        self.answer(catalog.map(|catalog| v1::DescribeResponse { catalog: catalog.to_bytes().into() }))
    }

    async fn read_plugin(
        &self,
        request: Request<v1::ReadPluginRequest>,
    ) -> Result<Response<Self::ReadPluginStream>, Status> {
        let hash = request.get_ref().hash[..].try_into().map_err(|_| Fault::invalid("a hash must have 32 bytes"));
        let component = backup::plugin(&self.handle, ResolverHash(self.answer(hash)?.into_inner())).await?;
        let piece = |piece| Ok(v1::PluginPiece { data: component.slice_ref(piece) });
        Ok(Response::new(stream::iter(component.chunks(PIECE_BYTES).map(piece).collect::<Vec<_>>()).boxed()))
    }

    async fn snapshot(&self, request: Request<v1::SnapshotRequest>) -> Result<Response<v1::SnapshotResponse>, Status> {
        let v1::SnapshotRequest { backup, anew, close } = request.into_inner();
        let id = backup[..].try_into().map_err(|_| Fault::invalid("the id of the backup must have 16 bytes"))?;
        let call = match (close, anew) {
            (true, _) => SnapshotCall::Close,
            (false, true) => SnapshotCall::Begin,
            (false, false) => SnapshotCall::Join,
        };
        let epoch = backup::snapshot(&self.handle, u128::from_be_bytes(id), call).await;
        self.answer(epoch.map(|epoch| v1::SnapshotResponse { snapshot: epoch.0 }))
    }

    async fn pack(&self, request: Request<v1::PackRequest>) -> Result<Response<v1::PackResponse>, Status> {
        self.answer(self.pack_one(request).await)
    }

    async fn report(&self, request: Request<v1::ReportRequest>) -> Result<Response<v1::ReportResponse>, Status> {
        self.answer(self.report_one(request).await)
    }

    async fn schedule(&self, request: Request<v1::ScheduleRequest>) -> Result<Response<BackupStatus>, Status> {
        self.answer(self.set_schedule(request).await)
    }

    async fn begin_restore(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<RestoreStatus>, Status> {
        may_restore(&request, name_of(request.get_ref().keyspace.as_ref()))?;
        self.answer(self.close_keyspace(request).await)
    }

    async fn load(&self, request: Request<v1::LoadRequest>) -> Result<Response<v1::LoadResponse>, Status> {
        may_restore(&request, &request.get_ref().keyspace)?;
        self.answer(self.load_records(request).await)
    }

    async fn restore_keys(
        &self,
        request: Request<v1::RestoreKeysRequest>,
    ) -> Result<Response<v1::RestoreKeysResponse>, Status> {
        let caller = Caller::of(&request)?;
        let keyspace = &request.get_ref().keyspace;
        may_restore(&request, keyspace)?;
        caller.permit(&caller.state()).require(OperationKind::Get.into(), keyspace)?;
        self.answer(self.undo(request.into_inner()).await)
    }

    async fn capacity(&self, request: Request<v1::CapacityRequest>) -> Result<Response<v1::CapacityResponse>, Status> {
        let sizes = &request.get_ref().keyspaces;
        administers_all(&request, sizes.iter().map(|size| &size.keyspace))?;
        if sizes.len() > KEYSPACES_MAX {
            return self.answer(Err(Fault::invalid("the request names more keyspaces than a cluster can have")));
        }
        self.answer(Ok(restore::capacity(&self.handle, sizes).await))
    }

    async fn end_restore(
        &self,
        request: Request<v1::EndRestoreRequest>,
    ) -> Result<Response<v1::EndRestoreResponse>, Status> {
        let v1::EndRestoreRequest { keyspaces, opened_early, .. } = request.get_ref();
        administers_all(&request, keyspaces.keys().chain(opened_early))?;
        self.answer(self.open_keyspaces(request).await)
    }

    async fn restore_users(
        &self,
        request: Request<v1::RestoreUsersRequest>,
    ) -> Result<Response<v1::RestoreUsersResponse>, Status> {
        self.answer(self.add_users(request).await)
    }
}
