//! Reads the cluster for a backup, whether a command or this node's schedule writes the repository.

use bytes::Bytes;
use mks_backup::{BackupSource, Catalog, SnapshotCall, SourceError};
use mks_format::fault::{Fault, Reason, Retry};
use mks_logic::cluster::access::{Access, AccessHistory};
use mks_logic::cluster::{BackupChange, Entry, Region};
use mks_logic::model::id::{Epoch, KeyspaceId};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::pack::{Pack, Packed};
use mks_logic::protocol::request::Request;
use mks_os::clock::wall_ms;
use mks_runtime::service::handle::Handle;
use mks_runtime::service::status::{cut_regions, diagnose, has_copies_in};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long an owner may compare and read for one request. A longer comparison goes on, and a retry waits for it.
const PACK_DEADLINE_MS: u64 = 10_000;
/// The limits of the pause after a request. The timer would make a shorter one much longer.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Describes the keyspaces and plugins of the cluster, and its users if `with_users` is set.
pub(crate) async fn catalog(handle: &Handle, with_users: bool) -> Result<Catalog, Fault> {
    let hints = diagnose(handle).await.nodes.iter().map(|report| report.hints_counted).sum();
    let state = handle.epoch_log.watch().borrow().clone();
    if let Some((joined, expected)) = state.forming() {
        return Err(OpError::Forming { joined, expected }.into());
    }
    state.check_backups()?;
    // Earlier releases ignore the bytes after the users.
    let users = (&state.access, &state.access_history);
    let users = with_users.then(|| postcard::to_vec(&users).expect("users have only names and numbers"));
    let keyspaces_in =
        |region| state.keyspaces.keys().filter(|id| has_copies_in(&state, **id, region)).map(|id| id.0).collect();
    let regions = state.regions.list.iter().map(|region| (region.name.clone(), keyspaces_in(region.id))).collect();
    Ok(Catalog { regions, ..Catalog::of(&state, hints, users) })
}

/// Decodes the users of a [`Catalog`], and their history. That is empty in the backups of 0.4.0 and earlier.
pub(crate) fn decode_users(users: &[u8]) -> Result<(Access, AccessHistory), Fault> {
    let damaged =
        |_| Fault::invalid("the list of users in this backup is damaged, so no user was added. Use another backup");
    let (access, rest) = postcard::take_from_bytes(users).map_err(damaged)?;
    Ok((access, if rest.is_empty() { AccessHistory::default() } else { postcard::from_bytes(rest).map_err(damaged)? }))
}

/// Opens, renews or closes the snapshot of a backup. Returns its epoch, or zero if it is closed.
pub(crate) async fn snapshot(handle: &Handle, backup: u128, call: SnapshotCall) -> Result<Epoch, Fault> {
    let change = match call {
        SnapshotCall::Close => BackupChange::CloseSnapshot { backup },
        _ => BackupChange::OpenSnapshot { backup, anew: call == SnapshotCall::Begin, at_ms: wall_ms() },
    };
    handle.state.load().check_backup_change(&change)?;
    handle.propose(Entry::Backup { change: change.into() }).await?;
    Ok(handle.epoch_log.watch().borrow().snapshot_of(backup).unwrap_or_default())
}

/// Asks an owner for digests or records. While clients wait for this node, a pause follows, which slows the backup.
pub(crate) async fn pack(handle: &Handle, pack: Pack) -> Reply {
    let request = Request { deadline_ms: Some(PACK_DEADLINE_MS), ..Request::new(Operation::Pack(Box::new(pack))) };
    let begun = Instant::now();
    let reply = handle.call(request).await;
    let pause = pause_after(begun.elapsed(), handle.view.load().yielded_percent);
    if pause >= PAUSE_MIN {
        sleep(pause).await;
    }
    match reply {
        // Only the epoch log can tell a dropped keyspace from one that an owner has not heard of yet.
        Err(OpError::UnknownKeyspace(id)) if !handle.state.load().is_dropped(id) => Err(OpError::NoOwner),
        reply => reply,
    }
}

/// Converts the error of [`pack`]. If owners are missing, names a cut-off region that has copies of the keyspace.
pub(crate) fn pack_fault(handle: &Handle, keyspace: KeyspaceId, error: OpError) -> Fault {
    let fault = Fault::from(error);
    let state = handle.state.load();
    let cut = cut_regions(handle, &state).into_iter().find(|region| has_copies_in(&state, keyspace, region.id));
    match cut {
        Some(Region { name, .. }) if matches!(fault.reason, Reason::QuorumLost | Reason::Timeout | Reason::NoOwner) => {
            let message = format!(
                "region {name:?} is not reachable, and the backup needs its writes unless you pass `--without-region \
                 {name}`: {}",
                fault.message
            );
            Fault { message, ..fault }
        }
        _ => fault,
    }
}

/// The pause with which work that `took` this long gives up `yielded_percent` of its rate.
fn pause_after(took: Duration, yielded_percent: u8) -> Duration {
    (took * u32::from(yielded_percent) / u32::from(100 - yielded_percent).max(1)).min(PAUSE_MAX)
}

/// Reads the component of an uploaded plugin from this node's disk.
pub(crate) async fn plugin(handle: &Handle, hash: ResolverHash) -> Result<Bytes, Fault> {
    let state = handle.epoch_log.watch().borrow().clone();
    let removed = || Fault::new(Reason::UnknownResolver, "the cluster has no plugin with this hash");
    let name = state.plugins.get(&hash).ok_or_else(removed)?.full_name();
    let components = Arc::clone(handle.plugins.components());
    let read = tokio::task::spawn_blocking(move || components.read(hash)).await;
    let lacking = || Fault::new(Reason::Busy, format!("this node can't read the plugin {name} yet. Ask another node"));
    read.ok().and_then(Result::ok).flatten().map(Bytes::from).ok_or_else(lacking)
}

/// The cluster as the source of a scheduled backup.
#[derive(Debug)]
pub struct LocalSource(pub Handle);

impl BackupSource for LocalSource {
    async fn catalog(&self) -> Result<Catalog, SourceError> {
        catalog(&self.0, true).await.map_err(source_error)
    }

    async fn snapshot(&self, backup: u128, call: SnapshotCall) -> Result<Epoch, SourceError> {
        snapshot(&self.0, backup, call).await.map_err(source_error)
    }

    async fn pack(&self, asked: Pack) -> Result<Packed, SourceError> {
        let keyspace = asked.span.keyspace;
        match pack(&self.0, asked).await.map_err(|error| source_error(pack_fault(&self.0, keyspace, error)))? {
            Answer::Packed(packed) => Ok(*packed),
            _ => Err(source_error(Fault::wrong_answer())),
        }
    }

    async fn plugin(&self, hash: ResolverHash) -> Result<Bytes, SourceError> {
        plugin(&self.0, hash).await.map_err(source_error)
    }
}

fn source_error(Fault { reason, message, .. }: Fault) -> SourceError {
    match (reason, reason.retry()) {
        (Reason::UnknownKeyspace | Reason::UnknownResolver, _) => SourceError::Dropped,
        (_, Retry::Yes | Retry::Elsewhere | Retry::SameId) => SourceError::Transient(message),
        _ => SourceError::Fatal(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_leaves_a_backup_its_share_of_the_time() {
        let pause_ms =
            |(took_ms, yielded_percent)| pause_after(Duration::from_millis(took_ms), yielded_percent).as_millis();
        assert_eq!([(10, 0), (10, 50), (10, 75), (9_000, 99)].map(pause_ms), [0, 10, 30, 1_000]);
    }
}
