//! Writes the records of a backup into a keyspace, by the steps of [`KeyRestore`].

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use mks_format::fault::{Fault, Reason};
use mks_logic::backup::{Attempt, KeyRestore, Progress, Restored, Undo};
use mks_logic::cluster::State;
use mks_logic::coordinator::retry::uuid_v7;
use mks_logic::model::id::{Key, KeyspaceId, NodeId};
use mks_logic::model::record::Record;
use mks_logic::port::DataTypes;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::reach::Reach;
use mks_logic::protocol::request::Request;
use mks_os::clock::wall_ms;
use mks_proto::v1::key_outcome::Kind;
use mks_proto::v1::{CapacityResponse, KeyOutcome, LoadResponse, NodeCapacity, NodeReport, RestoreSize, StoredRecord};
use mks_runtime::service::handle::Handle;
use mks_runtime::service::status::diagnose;
use mks_runtime::service::stream::delivery::{RetryLimit, call_with_retries};
use rand::TryRng as _;
use std::sync::Arc;
use std::time::Duration;

/// The number of keys of one call that are written at the same time. They share the owners' fsyncs.
const KEYS_IN_FLIGHT: usize = 128;
/// The event loop checks the clock more often than this, in milliseconds.
const CHECK_AGE_MS: u64 = 500;
/// How long a failing write is retried. The caller may then send all its records again, to any node.
const RETRY_LIMIT: RetryLimit = RetryLimit::AfterFailure(Duration::from_secs(5));
/// The pause before a key is read again, because this node's state may be behind that of the coordinator.
const REREAD_PAUSE: Duration = Duration::from_millis(20);
/// A plan shows this much of a value.
const EXCERPT_BYTES_MAX: usize = 256;
/// A plan shows this number of a key's siblings.
const EXCERPTS_MAX: usize = 4;

/// The records of one call, and what to do with them.
pub(crate) struct RestoreBatch {
    /// The keyspace is closed in this state, unless `undo` is set.
    pub(crate) state: Arc<State>,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) records: Vec<StoredRecord>,
    pub(crate) undo: Option<Undo>,
    /// The time since an earlier call with the same records.
    pub(crate) repeats_after_ms: Option<u64>,
    /// The id that such calls share, if the caller has chosen one.
    pub(crate) call_id: Option<u128>,
    /// Whether a key that the cluster refuses becomes an outcome. Otherwise it fails the call.
    pub(crate) lists_refusals: bool,
    /// Unless this names a region, all must answer.
    pub(crate) reach: Reach,
}

/// Restores the records of `load`, and returns the outcome of each.
pub(crate) async fn load(handle: &Handle, load: RestoreBatch) -> Result<Vec<KeyOutcome>, Fault> {
    let RestoreBatch { state, keyspace, records, undo, repeats_after_ms, call_id, lists_refusals, reach } = load;
    let skew_ms = handle.limits.clock_offset_max_ms;
    let attempt = Attempt {
        undo,
        wall_ms: checked_wall_ms(handle),
        repeats_since_ms: repeats_after_ms.map(|after_ms| wall_ms().saturating_sub(after_ms).saturating_sub(skew_ms)),
        id: call_id.map_or_else(request_id, Ok)?,
    };
    let plugins = Arc::clone(&handle.plugins);
    // Checksums and plugins must not delay the event loop.
    let begun = tokio::task::spawn_blocking(move || {
        let begin = |stored: &StoredRecord| {
            let key = Key::from_engine_key(&stored.storage_key).ok_or_else(|| damaged("a storage key is malformed"))?;
            let key = Key { keyspace, ..key };
            Ok((key.clone(), begin(&state, plugins.data_types(), key, &stored.record, attempt)))
        };
        records.iter().map(begin).collect::<Result<Vec<_>, Fault>>()
    });
    let keys = begun.await.map_err(|_| Fault::new(Reason::Internal, "a thread panicked; this is a bug"))??;
    let is_plan = undo.is_some_and(|undo| undo.is_dry_run);
    let restore = |(key, progress): (Key, Result<Progress, Fault>)| async move {
        let mut outcome = KeyOutcome { partition_key: key.partition_key, sort_key: key.sort_key, ..Default::default() };
        let finished = async { finish(handle, progress?, reach, is_plan.then_some(&mut outcome)).await }.await;
        match finished {
            Ok(restored) => {
                outcome.set_kind(kind_of(restored));
            }
            Err(fault) if lists_refusals && concerns_only_its_key(&fault) => {
                outcome.set_kind(Kind::Refused);
                outcome.reason = fault.message;
            }
            Err(fault) => return Err(with_key_in_message(&outcome.partition_key, fault)),
        }
        Ok(outcome)
    };
    stream::iter(keys).map(restore).buffer_unordered(KEYS_IN_FLIGHT).try_collect().await
}

/// Counts the outcomes of a restore into a closed keyspace.
pub(crate) fn count_outcomes(outcomes: Vec<KeyOutcome>) -> LoadResponse {
    let mut counts = LoadResponse::default();
    for outcome in outcomes {
        match outcome.kind() {
            Kind::Written | Kind::Replaced | Kind::Unchanged => counts.written += 1,
            Kind::Absent => counts.absent += 1,
            Kind::Kept => counts.kept += 1,
            Kind::Overruled => counts.overruled += 1,
            Kind::Refused | Kind::Unspecified => counts.refused.push(outcome),
        }
    }
    counts
}

const fn kind_of(restored: Restored) -> Kind {
    match restored {
        Restored::Written => Kind::Written,
        Restored::Replaced => Kind::Replaced,
        Restored::Unchanged => Kind::Unchanged,
        Restored::Absent => Kind::Absent,
        Restored::Kept => Kind::Kept,
        Restored::Overruled => Kind::Overruled,
    }
}

/// Whether the key or its values are the cause, so that a retry would fail too, but other keys may succeed.
fn concerns_only_its_key(fault: &Fault) -> bool {
    use Reason::{DataTypeFailed, Invalid, OperationRefused, Quarantined, TooLarge, TooManySiblings};
    matches!(fault.reason, Invalid | TooLarge | TooManySiblings | OperationRefused | DataTypeFailed | Quarantined)
}

fn damaged(why: &str) -> Fault {
    Fault::invalid(format!("{why}. Check the backup with `mks backup verify --deep`"))
}

fn begin(state: &State, types: &dyn DataTypes, key: Key, record: &Bytes, attempt: Attempt) -> Result<Progress, Fault> {
    let record = Record::decode(record).map_err(|error| damaged(&error.to_string()))?;
    Ok(KeyRestore::begin(state, types, key, &record, attempt)?)
}

/// Sends the requests of one key. `shown` gets the values that a plan compares.
async fn finish(
    handle: &Handle,
    mut progress: Progress,
    reach: Reach,
    mut shown: Option<&mut KeyOutcome>,
) -> Result<Restored, Fault> {
    loop {
        let restore = match progress {
            Progress::Pending(restore) => restore,
            Progress::Done(outcome) => return Ok(outcome),
        };
        let mut request = Request { reach, ..restore.request() };
        if request.request_id.is_none() && restore.needs_request_ids() && !request.operation.reads() {
            request.request_id = Some(request_id()?);
        }
        progress = match call_with_retries(handle, &request, RETRY_LIMIT).await {
            Ok(answer) => {
                if let Some(shown) = shown.take() {
                    shown.present = excerpts(&values_of(&answer));
                    shown.stored = excerpts(restore.values());
                }
                restore.answered(answer)
            }
            Err(fault) if fault.reason == Reason::ConditionFailed => {
                tokio::time::sleep(REREAD_PAUSE).await;
                restore.condition_failed(&handle.state.load())
            }
            Err(fault) if fault.reason == Reason::OutcomeUnknown => restore.overtaken().ok_or(fault)?,
            Err(fault) if fault.reason == Reason::ClientClock => restore.clock_refused().ok_or(fault)?,
            Err(fault) => return Err(fault),
        };
    }
}

fn values_of(answer: &Answer) -> Vec<Bytes> {
    match answer {
        Answer::Found { versions, .. } => versions.iter().filter_map(|version| version.value.clone()).collect(),
        Answer::Viewed { answer, .. } => answer.iter().cloned().collect(),
        _ => Vec::new(),
    }
}

fn excerpts(values: &[Bytes]) -> Vec<Bytes> {
    let excerpt = |value: &Bytes| Bytes::copy_from_slice(&value[..value.len().min(EXCERPT_BYTES_MAX)]);
    values.iter().take(EXCERPTS_MAX).map(excerpt).collect()
}

fn request_id() -> Result<u128, Fault> {
    Ok(uuid_v7(wall_ms(), random_id()?))
}

pub(crate) fn random_id() -> Result<u128, Fault> {
    let mut random = [0; 16];
    let drawn = rand::rngs::SysRng.try_fill_bytes(&mut random);
    drawn
        .map_err(|error| Fault::new(Reason::Internal, format!("can't get random numbers from the system: {error}")))?;
    Ok(u128::from_le_bytes(random))
}

/// The wall time, but at most a little later than at its last check. With a clock that has jumped ahead, a restore
/// would leave out living values, and give data types a cutoff in the future.
pub(crate) fn checked_wall_ms(handle: &Handle) -> u64 {
    wall_ms().min(handle.view.load().expired_ms + CHECK_AGE_MS)
}

/// Adds the start of the partition key to an error, because the caller has sent many keys.
fn with_key_in_message(partition_key: &[u8], fault: Fault) -> Fault {
    let start: String = String::from_utf8_lossy(partition_key).chars().take(64).collect();
    Fault { message: format!("can't restore the key {start:?}: {}", fault.message), ..fault }
}

/// Compares each node's share of `sizes` with the space that a restore may use on its disk.
pub(crate) async fn capacity(handle: &Handle, sizes: &[RestoreSize]) -> CapacityResponse {
    let reports = diagnose(handle).await.nodes;
    let state = handle.state.load_full();
    let share = |node: NodeId, size: &RestoreSize| {
        let n = size.n.min(state.ring_width().into()) as u8;
        let owned = state.partitions().filter(|partition| state.owners(*partition, n).contains(&node)).count();
        size.bytes.saturating_mul(owned as u64) >> state.partition_bits
    };
    let of_node = |report: &NodeReport| {
        let reserve = report.disk_reserve_bytes?;
        Some(NodeCapacity {
            node: report.node,
            needed_bytes: sizes.iter().map(|size| share(NodeId(report.node), size)).fold(0, u64::saturating_add),
            available_bytes: report.disk_free_bytes?.saturating_sub(reserve + reserve / 4),
        })
    };
    CapacityResponse {
        nodes: reports.iter().filter_map(of_node).collect(),
        key_bytes_max: handle.limits.key_bytes_max as u64,
    }
}
