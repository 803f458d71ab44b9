//! Writes the records of a backup into a closed keyspace, by the steps of [`KeyRestore`].

use crate::format::fault::{Fault, Reason};
use crate::os::clock::wall_ms;
use crate::service::handle::Handle;
use crate::service::stream::{RetryLimit, call_with_retries};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use mks_logic::backup::{KeyRestore, Progress, Restored};
use mks_logic::cluster::State;
use mks_logic::coordinator::retry::uuid_v7;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::model::record::Record;
use mks_logic::port::DataTypes;
use mks_proto::v1::{LoadResponse, StoredRecord};
use rand::TryRng as _;
use std::sync::Arc;
use std::time::Duration;

/// The number of keys of one call that are written at the same time. They share the owners' fsyncs.
const KEYS_IN_FLIGHT: usize = 128;
/// The event loop checks the clock more often than this, in milliseconds.
const CHECK_AGE_MS: u64 = 500;
/// How long a failing write is retried. The caller may then send all its records again, to any node.
const RETRY_LIMIT: RetryLimit = RetryLimit::AfterFailure(Duration::from_secs(5));

/// Restores `records` into a keyspace that is closed in `state`, and counts the outcomes.
pub(crate) async fn load(
    handle: &Handle,
    (state, keyspace): (Arc<State>, KeyspaceId),
    records: Vec<StoredRecord>,
) -> Result<LoadResponse, Fault> {
    // Only a retried put in a causal keyspace could add a second copy of a value, so only it needs a request id.
    let needs_ids = state.keyspaces.get(&keyspace).is_some_and(|keyspace| keyspace.is_causal() && !keyspace.typed());
    let plugins = Arc::clone(&handle.plugins);
    // A restore leaves expired values out. So the clock may be only a little later than when it was last checked.
    let expired_ms = wall_ms().min(handle.view.load().expired_ms + CHECK_AGE_MS);
    // Checksums and plugins must not delay the event loop.
    let begun = tokio::task::spawn_blocking(move || {
        let begin = |stored| begin(&state, plugins.data_types(), keyspace, stored, expired_ms);
        records.iter().map(begin).collect::<Result<Vec<_>, _>>()
    });
    let keys = begun.await.map_err(|_| Fault::new(Reason::Internal, "a thread panicked; this is a bug"))??;
    let restore =
        |(key, progress)| async move { finish(handle, progress, needs_ids).await.map_err(|fault| naming(&key, fault)) };
    let outcomes = stream::iter(keys).map(restore).buffer_unordered(KEYS_IN_FLIGHT);
    let count = async |mut counts: LoadResponse, outcome| {
        *match outcome {
            Restored::Written => &mut counts.written,
            Restored::Absent => &mut counts.absent,
            Restored::Kept => &mut counts.kept,
            Restored::Overruled => &mut counts.overruled,
        } += 1;
        Ok(counts)
    };
    outcomes.try_fold(LoadResponse::default(), count).await
}

fn begin(
    state: &State,
    types: &dyn DataTypes,
    keyspace: KeyspaceId,
    stored: &StoredRecord,
    expired_ms: u64,
) -> Result<(Key, Progress), Fault> {
    let invalid = |why: String| Fault::invalid(format!("{why}. Check the backup with `mks backup verify --deep`"));
    let key = Key::from_engine_key(&stored.storage_key).ok_or_else(|| invalid("a storage key is malformed".into()))?;
    let key = Key { keyspace, ..key };
    let record = Record::decode(&stored.record).map_err(|error| naming(&key, invalid(error.to_string())))?;
    let progress = KeyRestore::begin(state, types, key.clone(), &record, expired_ms);
    progress.map(|progress| (key.clone(), progress)).map_err(|error| naming(&key, error.into()))
}

async fn finish(handle: &Handle, mut progress: Progress, needs_ids: bool) -> Result<Restored, Fault> {
    loop {
        let restore = match progress {
            Progress::Pending(restore) => restore,
            Progress::Done(outcome) => return Ok(outcome),
        };
        let mut request = restore.request();
        if needs_ids && !request.operation.reads() {
            request.request_id = Some(request_id()?);
        }
        progress = restore.answered(call_with_retries(handle, &request, RETRY_LIMIT).await?);
    }
}

fn request_id() -> Result<u128, Fault> {
    let mut random = [0; 16];
    let drawn = rand::rngs::SysRng.try_fill_bytes(&mut random);
    drawn.map_err(|error| Fault::new(Reason::Internal, format!("the system gives no random numbers: {error}")))?;
    Ok(uuid_v7(wall_ms(), u128::from_le_bytes(random)))
}

/// Adds the start of the partition key to an error, because the caller has sent many keys.
fn naming(key: &Key, fault: Fault) -> Fault {
    let start: String = String::from_utf8_lossy(&key.partition_key).chars().take(64).collect();
    Fault { message: format!("can't restore the key {start:?}: {}", fault.message), ..fault }
}
