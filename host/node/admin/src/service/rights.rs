//! Checks access rights that depend on the arguments of an admin call, and hides the parts of responses that the caller
//! may not see.

use mks_format::fault::Fault;
use mks_format::warning::Code;
use mks_logic::cluster::Entry;
use mks_logic::cluster::access::Right;
use mks_proto::v1::{BackupStatus, KeyspaceDefinition, Plugin, StatusResponse};
use mks_runtime::security::{Action, Caller};
use mks_runtime::service::disclosure::HIDDEN_REASON;
use tonic::Request;

/// The gRPC metadata key with which a client names the author of a configuration change. The name is not authenticated.
const WHO: &str = "mks-who";

/// A function that checks whether the caller may propose an epoch log entry, and records the caller as the entry's
/// author.
pub(super) trait SignEntry: Fn(Entry) -> Result<Entry, Fault> {}

impl<F: Fn(Entry) -> Result<Entry, Fault>> SignEntry for F {}

/// Returns a closure that marks epoch log entries with the caller as their author, and the request's message.
pub(super) fn signer_and_message<T>(request: Request<T>) -> (impl SignEntry, T) {
    let who = request.metadata().get(WHO).and_then(|who| who.to_str().ok()).unwrap_or_default().to_owned();
    let caller = Caller::of(&request);
    (move |entry| caller.clone()?.sign(entry, &who), request.into_inner())
}

/// Requires the right `admin` on a keyspace.
pub(super) fn require_keyspace_admin<T>(request: &Request<T>, keyspace: &str) -> Result<(), Fault> {
    let caller = Caller::of(request)?;
    caller.permit(&caller.state()).require(Action::CONFIGURE, keyspace)
}

pub(super) fn name_of(definition: Option<&KeyspaceDefinition>) -> &str {
    definition.map_or("", |definition| &definition.name)
}

/// Filters the node's status by the caller's access rights. A caller who lacks the `observe` right sees only the fields
/// needed to route requests.
pub(super) fn visible_status(caller: &Caller, mut status: StatusResponse) -> StatusResponse {
    let state = caller.state();
    let permit = caller.permit(&state);
    // These samples are keys of any keyspace.
    if let Some(shadow) = status.store.as_mut().and_then(|store| store.shadow.as_mut())
        && !state.keyspaces.values().all(|keyspace| permit.shows(Right::Read, &keyspace.name))
    {
        shadow.samples.clear();
    }
    if permit.shows(Right::Observe, "") {
        return status;
    }
    let StatusResponse { node, cluster, epoch, version, ready, backups, .. } = status;
    let not_ready = if ready { "" } else { "only a user with the right `observe` sees why" }.to_owned();
    let BackupStatus { mut restores, mut opened_early, level, .. } = backups.unwrap_or_default();
    restores.retain(|restore| permit.shows_keyspace(&restore.keyspace));
    opened_early.retain(|keyspace, _| permit.shows_keyspace(keyspace));
    let backups = Some(BackupStatus { restores, opened_early, level, ..BackupStatus::default() });
    let hidden =
        Code::Hidden.warn("warnings and statistics are hidden: your user lacks the right `observe`", "mks whoami");
    let warnings = vec![hidden.text.clone()];
    let warning_details = vec![hidden];
    StatusResponse {
        node,
        cluster,
        epoch,
        version,
        ready,
        not_ready,
        warnings,
        warning_details,
        backups,
        ..Default::default()
    }
}

/// Hides the example conflicts and the failures of shadows in keyspaces that the caller may not read, because they
/// contain keys and values.
pub(super) fn hide_samples<'a>(caller: &Caller, plugins: impl IntoIterator<Item = &'a mut Plugin>) {
    let state = caller.state();
    let permit = caller.permit(&state);
    for shadow in plugins.into_iter().flat_map(|plugin| &mut plugin.shadows) {
        if !permit.shows(Right::Read, &shadow.keyspace) {
            shadow.samples.clear();
            if !shadow.failure.is_empty() {
                HIDDEN_REASON.clone_into(&mut shadow.failure);
            }
        }
    }
}
