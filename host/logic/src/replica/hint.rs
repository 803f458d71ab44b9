//! Stores, loads and deletes the hints of hinted handoff.
//!
//! ```text
//! key   = u64 owner | u16 partition | u64 epoch | u64 clock | u64 node, u64 incarnation, u64 counter, all big-endian
//! value = u8 format | u32 keyspace | u32 length, partition key | u32 length, sort key | u64 hash | record
//! ```
//!
//! The format is 2 if the hint counted towards a quorum, otherwise 1. The hash covers the key and the preceding fields
//! of the value. The record contains the hinted version and its superseded dots, in the checksummed format of
//! [`crate::model::record`].
//!
//! A hint that counted towards a quorum is as durable as the write requested. Other changes need no fsync. If a power
//! cut loses a hint, anti-entropy repairs the difference. If a power cut brings a delivered hint back, the owner
//! already has the write.

use crate::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::port::{Batch, Change, Durability, Store, StoreError, Table};
use crate::protocol::job::{Hint, HintCount, HintId, HintJob, HintOutcome, HintWork};
use crate::protocol::message::Refused;
use crate::replica::merge::takes_hints;
use crate::replica::refusal;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};
use core::ops::ControlFlow;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The format byte that begins a stored hint if the hint did not count towards its write's quorum.
pub const FORMAT: u8 = 1;
/// The format byte that begins a stored hint if the hint counted towards its write's sloppy quorum.
pub const FORMAT_COUNTED: u8 = 2;

/// The size of a hint's engine key.
const KEY_BYTES: usize = 50;
/// The size of the owner, the partition and the epoch at its start.
const EPOCH_END: usize = 18;

/// One [`HintWork::Count`] job reads about this many bytes, so that writes don't wait for it.
const COUNT_BYTES_MAX: usize = 1 << 20;

/// The maximum number of hints that one [`HintWork::Forget`] job deletes.
const FORGET_MAX: usize = 4_096;

impl HintId {
    /// The key under which engines store the hint.
    #[must_use]
    pub fn engine_key(&self) -> Bytes {
        let mut out = Vec::with_capacity(KEY_BYTES);
        out.put_u64(self.owner.0);
        out.put_u16(self.partition.0);
        out.put_u64(self.epoch.0);
        out.put_u64(self.written.0);
        out.put_u64(self.dot.node.0);
        out.put_u64(self.dot.incarnation.0);
        out.put_u64(self.dot.counter);
        out.into()
    }

    /// A key after those of all hints with this owner, partition and epoch, and before all later ones.
    pub(super) fn end_of_epoch(&self) -> Bytes {
        [&self.engine_key()[..EPOCH_END], &[u8::MAX; KEY_BYTES]].concat().into()
    }

    /// Decodes a hint's id from its storage key. Returns `None` if the bytes are not the key of a hint.
    #[must_use]
    pub fn from_engine_key(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != KEY_BYTES {
            return None;
        }
        Some(Self {
            owner: NodeId(bytes.get_u64()),
            partition: PartitionId(bytes.get_u16()),
            epoch: Epoch(bytes.get_u64()),
            written: Hlc(bytes.get_u64()),
            dot: Dot {
                node: NodeId(bytes.get_u64()),
                incarnation: Incarnation(bytes.get_u64()),
                counter: bytes.get_u64(),
            },
        })
    }
}

impl Hint {
    /// The approximate stored size of the hint, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let Key { partition_key, sort_key, .. } = &self.key;
        let value = self.version.value_bytes();
        (KEY_BYTES + 70 + partition_key.len() + sort_key.len() + value + self.superseded.bytes()) as u64
    }

    /// Encodes the hint for the store.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Key { keyspace, partition_key, sort_key } = &self.key;
        let record = Record::of(self.version.clone()).with_superseded(&self.superseded).encode();
        let mut out = Vec::with_capacity(21 + partition_key.len() + sort_key.len() + record.len());
        out.put_u8(if self.counted { FORMAT_COUNTED } else { FORMAT });
        out.put_u32(keyspace.0);
        for part in [partition_key, sort_key] {
            out.put_u32(part.len() as u32);
            out.put_slice(part);
        }
        let hash = xxh3_64_with_seed(&out, self.id.hash());
        out.put_u64(hash);
        out.put_slice(&record);
        out.into()
    }

    /// Decodes a stored hint without copying its value. Returns `None` if `bytes` is damaged, or holds a hint whose id
    /// differs from `id`.
    #[must_use]
    pub fn decode(id: HintId, bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.clone();
        let counted = match rest.try_get_u8().ok()? {
            FORMAT => false,
            FORMAT_COUNTED => true,
            _ => return None,
        };
        let keyspace = KeyspaceId(rest.try_get_u32().ok()?);
        let mut part = || {
            let size = rest.try_get_u32().ok()? as usize;
            (size <= rest.remaining()).then(|| rest.split_to(size))
        };
        let (partition_key, sort_key) = (part()?, part()?);
        let head = &bytes[..bytes.len() - rest.remaining()];
        if rest.try_get_u64().ok()? != xxh3_64_with_seed(head, id.hash()) {
            return None;
        }
        let (mut versions, superseded) = Record::decode(&rest).ok()?.into_parts();
        if versions.len() != 1 {
            return None;
        }
        let version = versions.pop()?;
        Some(Self { id, key: Key { keyspace, partition_key, sort_key }, version, superseded, counted })
    }
}

impl HintId {
    fn hash(&self) -> u64 {
        xxh3_64_with_seed(&self.engine_key(), 0)
    }
}

/// Runs a list of operations on the stored hints in order, and returns one outcome for each. Consecutive operations
/// that store or delete hints share one commit.
pub fn work(store: &dyn Store, jobs: &[HintJob]) -> Vec<HintOutcome> {
    let mut outcomes = Vec::with_capacity(jobs.len());
    let mut waiting = PendingChanges::default();
    let has_memory = store.memory().is_none_or(takes_hints);
    for HintJob { work, .. } in jobs {
        match work {
            HintWork::Keep(..) if !has_memory => {
                flush(store, &mut waiting, &mut outcomes);
                outcomes.push(HintOutcome::Refused(Refused::MemoryFull));
                continue;
            }
            HintWork::Keep(hint, durability) => {
                let key = hint.id.engine_key();
                let value = hint.encode();
                waiting.batch.push(Change::Put { table: Table::Hints, key, value });
                waiting.sync |= *durability == Durability::Sync;
            }
            HintWork::Drop(ids) => waiting.batch.extend(ids.iter().map(removal)),
            HintWork::Count { .. } | HintWork::Load { .. } | HintWork::Forget { .. } => {
                flush(store, &mut waiting, &mut outcomes);
                outcomes.push(run_unbatched(store, work).unwrap_or_else(|error| HintOutcome::Refused(refusal(&error))));
                continue;
            }
        }
        waiting.jobs.push(work);
    }
    flush(store, &mut waiting, &mut outcomes);
    outcomes
}

fn removal(id: &HintId) -> Change {
    Change::Delete { table: Table::Hints, key: id.engine_key() }
}

/// The pending insertions and deletions of hints. [`flush`] commits them as one batch.
#[derive(Default)]
struct PendingChanges<'a> {
    batch: Batch,
    jobs: Vec<&'a HintWork>,
    sync: bool,
}

fn flush(store: &dyn Store, waiting: &mut PendingChanges<'_>, outcomes: &mut Vec<HintOutcome>) {
    let PendingChanges { batch, jobs, sync } = core::mem::take(waiting);
    if jobs.is_empty() {
        return;
    }
    let changes = batch.len();
    let Err(error) = store.apply(batch, if sync { Durability::Sync } else { Durability::Os }) else {
        return outcomes.extend(jobs.iter().map(|_| HintOutcome::Done));
    };
    // If the disk is full, retry only the batch's deletions of hints. Deletions free space, so new hints must not block
    // them.
    let is_removed = matches!(error, StoreError::Full(_) | StoreError::MemoryFull(_)) && {
        let dropped = |work: &&HintWork| if let HintWork::Drop(ids) = work { ids.clone() } else { Vec::new() };
        let removals: Batch = jobs.iter().flat_map(dropped).map(|id| removal(&id)).collect();
        !removals.is_empty() && removals.len() < changes && store.apply(removals, Durability::Os).is_ok()
    };
    outcomes.extend(jobs.iter().map(|work| match work {
        HintWork::Drop(_) if is_removed => HintOutcome::Done,
        _ => HintOutcome::Refused(refusal(&error)),
    }));
}

fn run_unbatched(store: &dyn Store, work: &HintWork) -> Result<HintOutcome, StoreError> {
    match work {
        HintWork::Load { owner, after, count_max, bytes_max } => load(store, *owner, *after, *count_max, *bytes_max),
        HintWork::Forget { owner } => forget(store, *owner),
        HintWork::Count { after } => count(store, *after),
        HintWork::Keep(..) | HintWork::Drop(_) => Ok(HintOutcome::Done),
    }
}

/// The key range of the hints for one owner.
fn range(owner: NodeId) -> (Bytes, Option<Bytes>) {
    let at = |node: u64| Bytes::copy_from_slice(&node.to_be_bytes());
    (at(owner.0), owner.0.checked_add(1).map(at))
}

/// The first stored hint from the key `start` on.
pub(super) fn first_from(store: &dyn Store, start: &[u8]) -> Result<Option<HintId>, StoreError> {
    let mut first = None;
    store.scan(Table::Hints, start, None, &mut |key, _| {
        first = HintId::from_engine_key(key);
        if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(first)
}

fn key_after(id: HintId) -> Bytes {
    [&id.engine_key()[..], &[0]].concat().into()
}

fn count(store: &dyn Store, after: Option<HintId>) -> Result<HintOutcome, StoreError> {
    let mut counts: BTreeMap<NodeId, HintCount> = BTreeMap::new();
    let (mut bytes, mut next) = (0, None);
    store.scan(Table::Hints, &after.map(key_after).unwrap_or_default(), None, &mut |key, value| {
        if let Some(id) = HintId::from_engine_key(key) {
            let of = counts.entry(id.owner).or_insert(HintCount { oldest: id.written, ..HintCount::default() });
            of.count += 1;
            of.bytes += (key.len() + value.len()) as u64;
            of.oldest = of.oldest.min(id.written);
            of.counted += u64::from(value.first() == Some(&FORMAT_COUNTED));
            bytes += key.len() + value.len();
            next = (bytes >= COUNT_BYTES_MAX).then_some(id);
        }
        if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(HintOutcome::Counted { counts, next })
}

fn load(
    store: &dyn Store,
    owner: NodeId,
    after: Option<HintId>,
    count_max: usize,
    bytes_max: usize,
) -> Result<HintOutcome, StoreError> {
    let (start, end) = range(owner);
    let start = after.map_or(start, key_after);
    let mut hints = Vec::new();
    let mut damaged = Vec::new();
    let mut bytes = 0;
    store.scan(Table::Hints, &start, end.as_deref(), &mut |key, value| {
        let full = bytes + value.len() > bytes_max && bytes > 0;
        if full || hints.len() + damaged.len() >= count_max {
            return ControlFlow::Break(());
        }
        bytes += value.len();
        if let Some(id) = HintId::from_engine_key(key) {
            match Hint::decode(id, &Bytes::copy_from_slice(value)) {
                Some(hint) => hints.push(hint),
                None => damaged.push(id),
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(HintOutcome::Loaded { hints, damaged })
}

fn forget(store: &dyn Store, owner: NodeId) -> Result<HintOutcome, StoreError> {
    let (start, end) = range(owner);
    let mut batch = Batch::new();
    store.scan(Table::Hints, &start, end.as_deref(), &mut |key, _| {
        batch.push(Change::Delete { table: Table::Hints, key: Bytes::copy_from_slice(key) });
        if batch.len() < FORGET_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let more = batch.len() == FORGET_MAX;
    if !batch.is_empty() {
        store.apply(batch, Durability::Os)?;
    }
    Ok(HintOutcome::Forgotten { more })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::Dot;
    use crate::model::version::Version;
    use crate::protocol::job::{JobId, WriteJob};
    use crate::replica::merge_writes;
    use crate::testing::{Disk, FakeResolver, job, key, version};
    use proptest::prelude::*;

    fn hint(owner: u64, counter: u64, value: &str) -> Hint {
        let version = version(1, counter, Hlc(counter), Some(value));
        let Version { dot, written, epoch, .. } = version.clone();
        let (owner, partition) = (NodeId(owner), PartitionId(3));
        let superseded = (1..counter % 4).map(|i| Dot { node: NodeId(7), counter: 2 * i, ..dot }).collect();
        let id = HintId { owner, partition, epoch, written, dot };
        Hint { id, key: key("k"), version, superseded, counted: false }
    }

    fn keep(hint: Hint) -> HintWork {
        HintWork::Keep(hint.into(), Durability::Os)
    }

    fn done(disk: &Disk, work_: HintWork) -> HintOutcome {
        work(disk, &[HintJob { job: JobId(1), work: work_ }]).remove(0)
    }

    fn loaded(disk: &Disk, after: Option<HintId>, count_max: usize, bytes_max: usize) -> Vec<Hint> {
        match done(disk, HintWork::Load { owner: NodeId(3), after, count_max, bytes_max }) {
            HintOutcome::Loaded { hints, damaged } if damaged.is_empty() => hints,
            other => panic!("{other:?}"),
        }
    }

    proptest! {
        #[test]
        fn a_hint_round_trips(owner: u64, counter in 0u64..1 << 40, value: String, counted: bool) {
            let hint = Hint { counted, ..hint(owner, counter, &value) };
            prop_assert_eq!(HintId::from_engine_key(&hint.id.engine_key()), Some(hint.id));
            prop_assert_eq!(Hint::decode(hint.id, &hint.encode()), Some(hint));
        }

        #[test]
        fn a_flipped_bit_or_a_truncation_is_detected(at: prop::sample::Index, bit in 0u8..8, value: String) {
            let hint = hint(3, 7, &value);
            let mut bytes = hint.encode().to_vec();
            let i = at.index(bytes.len());
            prop_assert_eq!(Hint::decode(hint.id, &Bytes::copy_from_slice(&bytes[..i])), None);
            bytes[i] ^= 1 << bit;
            prop_assert_eq!(Hint::decode(hint.id, &bytes.into()), None);
        }

        #[test]
        fn decoding_garbage_does_not_panic(bytes: Vec<u8>) {
            let _ = Hint::decode(hint(3, 7, "").id, &bytes.into());
        }

        /// Replays hints repeatedly and in arbitrary batches, between newer writes. The replays must not change the
        /// final record.
        #[test]
        fn replayed_hints_never_overwrite_newer_writes(
            counters in prop::collection::btree_set(1u64..40, 1..8),
            steps in prop::collection::vec((any::<prop::sample::Index>(), 1usize..4, any::<bool>()), 1..20),
        ) {
            let jobs: Vec<WriteJob> = counters.iter().map(|c| {
                let Hint { key, version, .. } = hint(3, *c, "v");
                job(&key, version).into_repair()
            }).collect();
            let (plain, replayed) = (Disk::default(), Disk::default());
            let mut newer = 100;
            merge_writes(plain.ports(&FakeResolver::Work), &jobs);
            for (at, count, write) in steps {
                if write {
                    newer += 1;
                    let newer_write = job(&key("k"), version(2, newer, Hlc(newer), Some("newer")));
                    merge_writes(plain.ports(&FakeResolver::Work), std::slice::from_ref(&newer_write));
                    merge_writes(replayed.ports(&FakeResolver::Work), &[newer_write]);
                }
                let from = at.index(jobs.len());
                merge_writes(replayed.ports(&FakeResolver::Work), &jobs[from..jobs.len().min(from + count)]);
            }
            merge_writes(replayed.ports(&FakeResolver::Work), &jobs);
            prop_assert_eq!(plain.record(&key("k")), replayed.record(&key("k")));
        }
    }

    #[test]
    fn consecutive_changes_share_a_batch_and_each_job_has_its_outcome() {
        let disk = Disk::default();
        let job = |work| HintJob { job: JobId(1), work };
        let jobs = [
            job(keep(hint(3, 1, "a"))),
            job(keep(hint(3, 2, "b"))),
            job(HintWork::Count { after: None }),
            job(HintWork::Drop(vec![hint(3, 1, "a").id])),
        ];
        let outcomes = work(&disk, &jobs);
        assert_eq!((&outcomes[..2], &outcomes[3]), (&[HintOutcome::Done, HintOutcome::Done][..], &HintOutcome::Done));
        let HintOutcome::Counted { counts, .. } = &outcomes[2] else { panic!("{outcomes:?}") };
        assert_eq!((counts[&NodeId(3)].count, counts[&NodeId(3)].oldest), (2, Hlc(1)));
        assert_eq!((disk.stats().batches, disk.stats().fsyncs, disk.hints().len()), (2, 0, 1));
    }

    #[test]
    fn hints_can_be_deleted_on_a_full_disk() {
        let disk = Disk::default();
        let job = |work| HintJob { job: JobId(1), work };
        work(&disk, &[job(keep(hint(3, 1, "a"))), job(keep(hint(3, 2, "b")))]);
        disk.take_no_new_keys();
        let drop = |n| job(HintWork::Drop(vec![hint(3, n, "").id]));
        let outcomes = work(&disk, &[drop(1), job(keep(hint(4, 1, "c"))), drop(2)]);
        let full = HintOutcome::Refused(Refused::DiskFull);
        assert_eq!((outcomes, disk.hints().len()), (vec![HintOutcome::Done, full, HintOutcome::Done], 0));
    }

    #[test]
    fn hints_leave_memory_for_new_keys_and_can_still_be_deleted() {
        let disk = Disk::default();
        disk.use_memory(78);
        assert_eq!(done(&disk, keep(hint(3, 1, "a"))), HintOutcome::Done);
        disk.use_memory(79);
        let jobs = [HintWork::Drop(vec![hint(3, 1, "").id]), keep(hint(3, 2, "b"))];
        let outcomes = work(&disk, &jobs.map(|work| HintJob { job: JobId(1), work }));
        assert_eq!(outcomes, [HintOutcome::Done, HintOutcome::Refused(Refused::MemoryFull)]);
        assert!(disk.hints().is_empty());
    }

    #[test]
    fn a_hint_that_counted_survives_a_power_cut_and_shows_in_the_count() {
        let disk = Disk::default();
        let counted = Hint { counted: true, ..hint(3, 1, "a") };
        done(&disk, HintWork::Keep(counted.clone().into(), Durability::Sync));
        done(&disk, keep(hint(3, 2, "b")));
        disk.lose_power();
        assert_eq!(loaded(&disk, None, 10, 1 << 20), [counted]);
        let HintOutcome::Counted { counts, .. } = done(&disk, HintWork::Count { after: None }) else {
            panic!("expected a count")
        };
        assert_eq!((counts[&NodeId(3)].count, counts[&NodeId(3)].counted), (1, 1));
    }

    #[test]
    fn hints_are_read_in_order_in_parts_and_per_owner() {
        let disk = Disk::default();
        for counter in [2, 1, 3] {
            assert_eq!(done(&disk, keep(hint(3, counter, "value"))), HintOutcome::Done);
            done(&disk, keep(hint(4, counter, "other")));
        }
        let all = loaded(&disk, None, 10, 1 << 20);
        assert_eq!(all, [1, 2, 3].map(|counter| hint(3, counter, "value")));
        assert_eq!(loaded(&disk, None, 2, 1 << 20), all[..2]);
        assert_eq!(loaded(&disk, Some(all[1].id), 2, 1 << 20), all[2..]);
        assert_eq!(loaded(&disk, None, 10, 1), all[..1], "at least one hint is loaded");
        assert_eq!(done(&disk, HintWork::Forget { owner: NodeId(3) }), HintOutcome::Forgotten { more: false });
        assert_eq!((loaded(&disk, None, 10, 1 << 20), disk.hints().len()), (Vec::new(), 3));
    }

    #[test]
    fn a_full_disk_refuses_a_hint() {
        let disk = Disk::default();
        disk.fail(Some(StoreError::Full("no space".into())));
        let full = HintOutcome::Refused(Refused::DiskFull);
        assert_eq!(done(&disk, keep(hint(3, 1, "a"))), full);
    }
}
