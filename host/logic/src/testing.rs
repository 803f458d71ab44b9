//! Test doubles for the traits in [`crate::port`], and builders for common test data.

use crate::cluster::ring::{Candidate, Ring};
use crate::cluster::{Addresses, Keyspace, KeyspaceMode, Member, MemberState, State};
use crate::index::digest::{DigestTable, HoldsDigests, recompute};
use crate::index::dots::DotAllocator;
use crate::index::gaps::GapTable;
use crate::index::metadata::{Fingerprint, META_BYTES, MetaTable, RecordMeta};
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId};
use crate::model::kind::KeyspaceKind;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version, value_digest};
use crate::port::{
    Batch, Change, Columns, DataTypes, Durability, EngineMemory, Finding, FreeSpace, InspectError, InspectedRow,
    Inspectors, Merged, NewState, Policy, Read, Resolve, ResolveError, ResolverHash, Role, Siblings, Store, StoreError,
    StoreStats, Table, TypeError, Verdict, Visit,
};
use crate::protocol::event::Input;
use crate::protocol::job::{Done, HintId, JobId, Outcome, WriteJob};
use crate::protocol::message::WriteOutcome;
use crate::protocol::write::{Write, WriteOrigin};
use crate::replica::{MetaCache, Ports};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

/// Tests use only 16 partitions, so that even a handful of keys share partitions.
pub(crate) const PARTITION_BITS: u8 = 4;

/// A last-write-wins keyspace.
pub(crate) const LWW: KeyspaceId = KeyspaceId(1);
/// A first-write-wins keyspace.
pub(crate) const FIRST: KeyspaceId = KeyspaceId(2);

/// A causal keyspace that keeps siblings.
pub(crate) const CARTS: KeyspaceId = KeyspaceId(3);
/// A keyspace with N = 1. The test disks know it, but the test cluster state does not.
pub(crate) const ALONE: KeyspaceId = KeyspaceId(4);
/// A keyspace of the data type [`Tallies`].
pub(crate) const TALLIES: KeyspaceId = KeyspaceId(5);
/// A causal keyspace whose resolver concatenates the values of siblings on read.
pub(crate) const UNIONS: KeyspaceId = KeyspaceId(6);
/// A keyspace whose values are sets of words, united on write. A delete always wins.
pub(crate) const WORDS: KeyspaceId = KeyspaceId(7);

pub(crate) const LWW_PLUGIN: ResolverHash = ResolverHash([1; 32]);
pub(crate) const FIRST_PLUGIN: ResolverHash = ResolverHash([2; 32]);
const CARTS_PLUGIN: ResolverHash = ResolverHash([3; 32]);
pub(crate) const TALLY_PLUGIN: ResolverHash = ResolverHash([4; 32]);
pub(crate) const UNION_PLUGIN: ResolverHash = ResolverHash([5; 32]);
pub(crate) const WORDS_PLUGIN: ResolverHash = ResolverHash([6; 32]);

/// An in-memory store that simulates power cuts and a full disk, and counts its batches, fsyncs and scanned keys.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    state: Mutex<DiskState>,
    /// The in-memory digest table. A restart drops it, and the next use reloads it from the stored data.
    digests: Mutex<Option<DigestTable>>,
    dots: DotAllocator,
    scanned: AtomicU64,
}

#[derive(Debug, Default)]
struct DiskState {
    now: BTreeMap<(Table, Bytes), Bytes>,
    synced: BTreeMap<(Table, Bytes), Bytes>,
    broken: Option<StoreError>,
    takes_no_new_keys: bool,
    has_only_reserve: bool,
    stats: StoreStats,
    /// The test disk's cache of record metadata. It has few slots, so that tests exercise eviction. A restart drops it.
    meta_cache: Option<MetaTable>,
    gaps: Option<GapTable>,
}

fn fingerprint(key: &[u8]) -> Fingerprint {
    Fingerprint::of(&[0; 16], key)
}

impl MetaCache for Disk {
    fn get(&self, key: &[u8]) -> Option<RecordMeta> {
        self.state().meta_cache.as_ref()?.get(fingerprint(key))
    }

    fn put(&self, key: &[u8], meta: RecordMeta) {
        let mut state = self.state();
        state.meta_cache.get_or_insert_with(|| MetaTable::new(4 * META_BYTES)).put(fingerprint(key), meta);
    }

    fn forget(&self, key: &[u8]) {
        if let Some(table) = &mut self.state().meta_cache {
            table.forget(fingerprint(key));
        }
    }

    fn clear(&self) {
        self.state().meta_cache = None;
    }

    fn gaps(&self, work: &mut dyn FnMut(&mut GapTable)) {
        work(self.state().gaps.get_or_insert_with(|| GapTable::new(1 << 20, 4)));
    }
}

/// The replication factor N of each test keyspace, for the digest table of a [`Disk`].
pub(crate) const COPIES: [(KeyspaceId, u8); 7] =
    [(LWW, 3), (FIRST, 2), (CARTS, 3), (ALONE, 1), (TALLIES, 3), (UNIONS, 3), (WORDS, 3)];

impl HoldsDigests for Disk {
    fn with_digests<T>(&self, work: impl FnOnce(&mut DigestTable) -> T) -> T {
        self.digests(work)
    }
}

impl Disk {
    /// Calls the closure `ask` with the anti-entropy digests of this test disk. Loads the digests on first use.
    pub(crate) fn digests<T>(&self, ask: impl FnOnce(&mut DigestTable) -> T) -> T {
        let mut digests = self.digests.lock().unwrap();
        ask(digests.get_or_insert_with(|| DigestTable::open(self, COPIES).unwrap()))
    }

    /// Recomputes the digests from the records, as the expected value for [`Self::digests`].
    pub(crate) fn recomputed(&self) -> DigestTable {
        recompute(self, COPIES.into()).unwrap()
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap()
    }

    /// Returns the dependencies that record reads and writes need. This test disk serves as the store, the record
    /// metadata cache and the anti-entropy digest table.
    pub(crate) fn ports<'a>(&'a self, resolve: &'a dyn Resolve) -> Ports<'a> {
        Ports {
            store: self,
            meta_cache: self,
            digests: self,
            dots: &self.dots,
            resolve,
            types: &Tallies,
            inspectors: &Prefixes,
            partition_bits: PARTITION_BITS,
        }
    }

    /// Makes every batch fail with `error`. `None` clears the fault.
    pub(crate) fn fail(&self, error: Option<StoreError>) {
        self.state().broken = error;
    }

    /// Simulates a nearly full disk: a batch fails if it adds a record or a hint under a new key.
    pub(crate) fn take_no_new_keys(&self) {
        self.state().takes_no_new_keys = true;
    }

    pub(crate) fn fill_up_to_reserve(&self) {
        self.state().has_only_reserve = true;
    }

    /// Simulates an engine that uses `percent` of its memory. From 100 on, it takes no record or hint under a new key.
    pub(crate) fn use_memory(&self, percent: u64) {
        self.state().stats.memory = Some(EngineMemory { used_bytes: percent, limit_bytes: 100 });
    }

    /// Simulates a restart of the process, which drops the metadata cache and the digest table.
    pub(crate) fn restart(&self) {
        self.state().meta_cache = None;
        self.state().gaps = None;
        *self.digests.lock().unwrap() = None;
    }

    /// Simulates a power cut, which loses all writes that were not synced.
    pub(crate) fn lose_power(&self) {
        let mut state = self.state();
        state.now = state.synced.clone();
        state.meta_cache = None;
        state.gaps = None;
        drop(state);
        *self.digests.lock().unwrap() = None;
    }

    /// The number of keys that scans have visited.
    pub(crate) fn scanned(&self) -> u64 {
        self.scanned.load(Relaxed)
    }

    /// The stored record of `key`, even if the disk is set to fail.
    pub(crate) fn record(&self, key: &Key) -> Record {
        self.decode(&self.state().now, key)
    }

    /// The record of `key` that would survive a power cut.
    pub(crate) fn synced_record(&self, key: &Key) -> Record {
        self.decode(&self.state().synced, key)
    }

    fn decode(&self, from: &BTreeMap<(Table, Bytes), Bytes>, key: &Key) -> Record {
        let bytes = from.get(&(Table::Records, key.engine_key(PARTITION_BITS).into()));
        Record::decode(&bytes.cloned().unwrap_or_default()).unwrap()
    }

    /// The ids and the encoded values of the stored hints.
    pub(crate) fn hints(&self) -> Vec<(HintId, Bytes)> {
        let state = self.state();
        let hints = state.now.iter().filter(|((table, _), _)| *table == Table::Hints);
        hints.map(|((_, key), value)| (HintId::from_engine_key(key).unwrap(), value.clone())).collect()
    }

    /// Corrupts the stored record of `key`, and clears the metadata cache.
    pub(crate) fn damage(&self, key: &Key) {
        let at = (Table::Records, key.engine_key(PARTITION_BITS).into());
        let mut state = self.state();
        state.now.insert(at, Bytes::from_static(b"\x01garbage"));
        state.meta_cache = None;
    }
}

impl Read for Disk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.state().now.get(&(table, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let from = (table, Bytes::copy_from_slice(start));
        let within = |key: &Bytes| end.is_none_or(|end| &key[..] < end);
        let of = |((t, key), value): (&(Table, Bytes), &Bytes)| {
            (*t == table && within(key)).then(|| (key.clone(), value.clone()))
        };
        // Copy the entries and release the lock before calling `visit`, because `visit` may read from this test disk
        // again.
        let found: Vec<_> = self.state().now.range(from..).map_while(of).collect();
        for (key, value) in found {
            self.scanned.fetch_add(1, Relaxed);
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Store for Disk {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        if self.state().has_only_reserve {
            return Err(StoreError::Full("only the reserve is free".into()));
        }
        self.apply_in_reserve(batch, durability)
    }

    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let mut state = self.state();
        if let Some(error) = &state.broken {
            return Err(error.clone());
        }
        let is_new = |change: &Change| match change {
            Change::Put { table: table @ (Table::Records | Table::Hints), key, .. } => {
                !state.now.contains_key(&(*table, key.clone()))
            }
            _ => false,
        };
        if state.takes_no_new_keys && batch.iter().any(is_new) {
            return Err(StoreError::Full("no space for another key".into()));
        }
        if state.stats.memory.is_some_and(|memory| memory.used_bytes >= memory.limit_bytes) && batch.iter().any(is_new)
        {
            return Err(StoreError::MemoryFull("no memory for another key".into()));
        }
        state.stats.batches += 1;
        for change in batch {
            match change {
                Change::Put { table, key, value } => drop(state.now.insert((table, key), value)),
                Change::Delete { table, key } => drop(state.now.remove(&(table, key))),
                Change::DeleteRange { table, start, end } => {
                    state.now.retain(|(t, key), _| *t != table || *key < start || *key >= end);
                }
            }
        }
        if durability == Durability::Sync {
            state.stats.fsyncs += 1;
            state.synced = state.now.clone();
        }
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        let now = self.state().now.clone();
        Box::new(Self { state: Mutex::new(DiskState { now, ..DiskState::default() }), ..Self::default() })
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.state().stats.memory
    }

    fn stats(&self) -> StoreStats {
        let state = self.state();
        let is_full = matches!(state.broken, Some(StoreError::Full(_)));
        StoreStats { free: if is_full { FreeSpace::Low } else { FreeSpace::Enough }, ..state.stats.clone() }
    }
}

/// A native test double for the resolver plugins. Each variant selects a behaviour.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FakeResolver {
    /// Resolves conflicts by the rule of the keyspace.
    Work,
    /// Every call to the resolver returns an error.
    Fail,
    /// The resolver picks a version by an index that is out of range.
    Nonsense,
    /// The resolver returns an invalid result: fewer verdicts than conflicts, or a merge that keeps no version.
    Short,
    /// Simulates a node that lacks the resolver plugin.
    Missing,
    /// Simulates a node that has no memory for a plugin instance.
    NoSpace,
}

impl Resolve for FakeResolver {
    fn resolve(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        let resolve_one = |i: usize| {
            let rows = conflicts.rows(i);
            let timestamp = |row: &usize| {
                (conflicts.written[*row], conflicts.marks[*row], conflicts.nodes[*row], conflicts.digests[*row])
            };
            let kept = match resolver {
                LWW_PLUGIN => rows.clone().max_by_key(timestamp),
                FIRST_PLUGIN => rows.clone().min_by_key(timestamp),
                CARTS_PLUGIN => return Ok(Verdict::KeepAll),
                _ => None,
            };
            kept.map(|row| Verdict::Keep((row - rows.start) as u32)).ok_or(ResolveError::Unknown(resolver))
        };
        match self {
            Self::Work => (0..conflicts.len()).map(resolve_one).collect(),
            Self::Fail => Err(ResolveError::Failed("it was told to".into())),
            Self::Nonsense => Ok((0..conflicts.len()).map(|i| Verdict::Keep(conflicts.rows(i).len() as u32)).collect()),
            Self::Short => Ok((1..conflicts.len()).map(|_| Verdict::Keep(0)).collect()),
            Self::Missing => Err(ResolveError::Unknown(resolver)),
            Self::NoSpace => Err(ResolveError::NoSpace("it was told to".into())),
        }
    }

    fn has(&self, _resolver: ResolverHash) -> bool {
        !matches!(self, Self::Missing)
    }

    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        assert!(siblings.versions.len() == 1 && [UNION_PLUGIN, WORDS_PLUGIN].contains(&resolver));
        match self {
            Self::Work if resolver == WORDS_PLUGIN => Ok(words(siblings)),
            Self::Work => Ok(Merged::Value(siblings.values.concat().into())),
            Self::Fail => Err(ResolveError::Failed("it was told to".into())),
            Self::Nonsense => Ok(Merged::Kept(vec![siblings.values.len() as u32])),
            Self::Short => Ok(Merged::Kept(Vec::new())),
            Self::Missing => Err(ResolveError::Unknown(resolver)),
            Self::NoSpace => Err(ResolveError::NoSpace("it was told to".into())),
        }
    }
}

fn words(siblings: &Siblings) -> Merged {
    if let Some(deleted) = siblings.versions.marks.iter().position(|mark| *mark == Columns::TOMBSTONE) {
        return Merged::Kept(vec![deleted as u32]);
    }
    let words: BTreeSet<&[u8]> = siblings.values.iter().flat_map(|value| value.split(|byte| *byte == b' ')).collect();
    Merged::Value(words.into_iter().collect::<Vec<_>>().join(&b' ').into())
}

/// A test data type: a grow-only set of lines. Each operation adds one line with the operation's dot and text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tallies;

impl Tallies {
    fn lines(states: &[Bytes]) -> Result<BTreeSet<Vec<u8>>, TypeError> {
        let bad = |state: &Bytes| state.starts_with(b"no state");
        if states.iter().any(bad) {
            return Err(TypeError::Failed("invalid state".into()));
        }
        let lines = |state: &Bytes| state.split(|b| *b == b'\n').map(<[u8]>::to_vec).collect::<Vec<_>>();
        Ok(states.iter().flat_map(lines).collect())
    }

    fn bytes(lines: BTreeSet<Vec<u8>>) -> Bytes {
        lines.into_iter().collect::<Vec<_>>().join(&b'\n').into()
    }
}

impl DataTypes for Tallies {
    fn apply(
        &self,
        data_type: ResolverHash,
        (dot, _): (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        assert_eq!(data_type, TALLY_PLUGIN);
        let mut lines = Self::lines(states)?;
        let text = String::from_utf8_lossy(operation);
        match &*text {
            "refuse" => return Err(TypeError::Refused("it was told to".into())),
            "trap" => return Err(TypeError::Failed("it was told to".into())),
            text => {
                assert!(lines.insert(format!("{}/{}/{} {text}", dot.node.0, dot.incarnation.0, dot.counter).into()))
            }
        }
        Ok(NewState { state: Self::bytes(lines), reply: Some("done".into()) })
    }

    fn join(&self, _: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        Self::lines(states).map(Self::bytes)
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], _: &Bytes) -> Result<Bytes, TypeError> {
        let state = self.join(data_type, states)?;
        // After a put, the value is that of the put with the greatest dot.
        let text = String::from_utf8_lossy(&state);
        let put = text.lines().rev().find_map(|line| Some(line.split_once(" put ")?.1.to_owned()));
        Ok(put.map_or_else(|| state.clone(), Bytes::from))
    }

    fn replacement(&self, _: ResolverHash, value: &Bytes) -> Result<Bytes, TypeError> {
        Ok([b"put ", &value[..]].concat().into())
    }
}

/// A key of the last-write-wins keyspace.
pub(crate) fn key(name: &str) -> Key {
    Key { keyspace: LWW, partition_key: Bytes::copy_from_slice(name.as_bytes()), sort_key: Bytes::new() }
}

/// Builds a test version whose dot has the given `node` and `counter`.
pub(crate) fn version(node: u64, counter: u64, written: Hlc, value: Option<&str>) -> Version {
    Version {
        dot: Dot { node: NodeId(node), incarnation: Incarnation(node), counter },
        written,
        epoch: Epoch(1),
        expires_ms: 0,
        digest: value_digest(value.map(str::as_bytes)),
        value: value.map(|v| Bytes::copy_from_slice(v.as_bytes())),
        lineage: Lineage::NONE,
        trail: None,
    }
}

/// Builds the outcome of a local write that was allocated a dot with the given `counter`.
pub(crate) const fn allocated(counter: u64, siblings_bytes: usize) -> WriteOutcome {
    WriteOutcome::DotAllocated { dot: crate::index::dots::Allocated { counter, skipped: 0 }, siblings_bytes }
}

/// Builds the result that the local store returns after it has applied a CRDT write. `state` is the new CRDT state.
pub(crate) fn applied(job: &WriteJob, counter: u64, state: &'static str, superseded: Context) -> WriteOutcome {
    let (dot, digest) = (Dot { counter, ..job.write.version.dot }, value_digest(Some(state.as_bytes())));
    let version = Box::new(Version { dot, digest, value: Some(state.into()), ..job.write.version.clone() });
    WriteOutcome::Applied { version, superseded, reply: None, answer: None }
}

/// Builds a test write for the local store: a client's write with last-write-wins resolution and `Sync` durability.
pub(crate) fn job(key: &Key, version: Version) -> WriteJob {
    let job = JobId(version.dot.counter);
    let policy = Policy::new(KeyspaceKind::LastWriteWins, LWW_PLUGIN, Role::Resolver);
    let (key, superseded, durability) = (key.clone(), Context::default(), Durability::Sync);
    WriteJob::new(job, Write::new(key, version, superseded, WriteOrigin::Client, durability), policy)
}

impl WriteJob {
    pub(crate) fn with_origin(self, origin: WriteOrigin) -> Self {
        Self { write: Write { origin, ..self.write }, ..self }
    }

    pub(crate) fn into_repair(self) -> Self {
        self.with_origin(WriteOrigin::Repair)
    }

    pub(crate) fn with_version(self, version: Version) -> Self {
        Self { write: Write { version, ..self.write }, ..self }
    }

    pub(crate) fn with_superseded(self, superseded: Context) -> Self {
        Self { write: Write { superseded, ..self.write }, ..self }
    }

    pub(crate) fn with_durability(self, durability: Durability) -> Self {
        Self { write: Write { durability, ..self.write }, ..self }
    }

    pub(crate) fn with_receipt(self, id: ReceiptId) -> Self {
        Self { write: Write { receipt: Some(id), ..self.write }, ..self }
    }
}

/// Builds the state of a running cluster of the nodes 1 to `nodes`. Its test keyspaces have the given N, R and W.
///
/// Node `i` has the boot id `i` and the incarnation `i`.
pub(crate) fn formed(nodes: u64, (n, r, w): (u8, u8, u8)) -> State {
    let member = |i: u64| Member {
        directory: u128::from(i),
        boot_id: u128::from(i),
        incarnation: Incarnation(i),
        addresses: Addresses::default(),
        zone: String::new(),
        weight: 100,
        state: MemberState::Up,
    };
    let keyspace = |name: &str, resolver_hash, causal| Keyspace {
        name: name.into(),
        n,
        r,
        w,
        durability: Durability::Sync,
        ttl_ms: 0,
        resolver: name.into(),
        resolver_hash,
        mode: if causal { KeyspaceMode::Causal } else { KeyspaceMode::Plain },
        quarantined: false,
        role: match resolver_hash {
            TALLY_PLUGIN => Role::DataType,
            UNION_PLUGIN => Role::ReadMerger,
            WORDS_PLUGIN => Role::WriteMerger,
            _ => Role::Resolver,
        },
    };
    let candidates: Vec<_> = (1..=nodes).map(|i| Candidate { node: NodeId(i), zone: "", weight: 100 }).collect();
    State {
        cluster: 1,
        epoch: Epoch(1),
        partition_bits: PARTITION_BITS,
        expect: nodes as u32,
        members: (1..=nodes).map(|i| (NodeId(i), member(i))).collect(),
        ring: Some(Ring::solve(PARTITION_BITS, n, &candidates, None).unwrap()),
        keyspaces: [
            (LWW, keyspace("lww", LWW_PLUGIN, false)),
            (FIRST, keyspace("first", FIRST_PLUGIN, false)),
            (CARTS, keyspace("carts", CARTS_PLUGIN, true)),
            (TALLIES, keyspace("tally", TALLY_PLUGIN, true)),
            (UNIONS, keyspace("unions", UNION_PLUGIN, true)),
            (WORDS, keyspace("words", WORDS_PLUGIN, false)),
        ]
        .into(),
        keyspace_next: 8,
        level: crate::cluster::SERVING_LEVEL,
        ..State::default()
    }
}

/// The owners of `key` in `state`.
pub(crate) fn owners(state: &State, key: &Key) -> Vec<NodeId> {
    let keyspace = &state.keyspaces[&key.keyspace];
    state.owners(key.place(state.partition_bits).partition, keyspace.n).to_vec()
}

/// A member that does not own `key` in `state`.
pub(crate) fn non_owner(state: &State, key: &Key) -> NodeId {
    let owners = owners(state, key);
    *state.members.keys().find(|id| !owners.contains(id)).unwrap()
}

/// Builds the input that tells a node that the disk operation `job` has finished without changing a key. For tests that
/// simulate the disk themselves.
pub(crate) const fn done(job: JobId, outcome: Outcome) -> Input {
    Input::Done(Done { job, outcome, changed: None, damaged: None })
}

/// The hash of the inspector [`Prefixes`].
pub(crate) const PREFIXES_PLUGIN: ResolverHash = ResolverHash([0x1b; 32]);

/// An inspector that keeps the values which begin with its argument, or with "ok" if it has none. It cuts a value at
/// its first comma, traps on the value "trap", and refuses the argument "?".
pub(crate) struct Prefixes;

impl Inspectors for Prefixes {
    fn inspect(&self, _: ResolverHash, argument: &[u8], rows: &[InspectedRow]) -> Result<Vec<Finding>, InspectError> {
        if argument == b"?" {
            return Err(InspectError::Refused("the argument is no prefix".into()));
        }
        let prefix = if argument.is_empty() { b"ok" } else { argument };
        let finding = |InspectedRow { value, .. }: &InspectedRow| match value.iter().position(|byte| *byte == b',') {
            _ if value == "early" => Err(InspectError::NoSpace("it is being compiled".into())),
            _ if value == "trap" => Err(InspectError::Failed("it trapped".into())),
            _ if !value.starts_with(prefix) => Ok(Finding::Reject("wrong prefix".into())),
            Some(comma) => Ok(Finding::Replace(value.slice(..comma))),
            None => Ok(Finding::Keep),
        };
        rows.iter().map(finding).collect()
    }
}
