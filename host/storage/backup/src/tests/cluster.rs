//! A cluster in memory, and the checks that compare it with a backup.

use crate::create::chunker::ObjectSizes;
use crate::error::Result;
use crate::{BackupSource, Catalog, CreateOptions, Created, Definition, Manifest, PluginInfo, Repository, SourceError};
use crate::{SnapshotCall, StoredDurability, StoredKind, StoredRole};
use bytes::Bytes;
use mks_logic::backup::record_digest;
use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, Place};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version, value_digest};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::pack::{Pack, PackWant, Packed};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

pub(super) const KEY: [u8; 32] = [7; 32];
pub(super) const CLUSTER: u128 = 0xC1;
pub(super) const ORDERS: u32 = 1;
pub(super) const CARTS: u32 = 2;
pub(super) const COMPONENT: &[u8] = b"\0asm the component of a plugin";
/// Small objects give a few hundred records all the cases of a large cluster.
pub(super) const SMALL: ObjectSizes =
    ObjectSizes { target: 4 << 10, max: 16 << 10, indexed_min: 1 << 10, named_max: 500_000 };
const PAGE_RECORDS: usize = 40;

/// May change the cluster before it answers a pack, or fail the pack.
type Hook = Box<dyn FnMut(&mut State, &Pack) -> Result<(), SourceError> + Send>;

#[derive(Default)]
pub(super) struct State {
    pub(super) catalog: Catalog,
    pub(super) records: BTreeMap<Bytes, Bytes>,
    pub(super) clock: u64,
    pub(super) attempts: BTreeSet<u64>,
    pub(super) snapshot_calls: Vec<SnapshotCall>,
    /// The open snapshots, by the id of their backup.
    pub(super) snapshots: BTreeMap<u128, Epoch>,
    pub(super) asked: Vec<Pack>,
    pub(super) plugins_read: u32,
    hook: Option<Hook>,
}

impl State {
    pub(super) fn write(&mut self, keyspace: u32, (key, sort): (&str, &str), value: Option<&[u8]>, expires_ms: u64) {
        self.clock += 1;
        let version = Version {
            dot: Dot { node: NodeId(1), incarnation: Incarnation(1), counter: self.clock },
            written: Hlc(self.clock),
            epoch: Epoch(1),
            expires_ms,
            digest: value_digest(value),
            value: value.map(Bytes::copy_from_slice),
            lineage: Lineage::NONE,
            trail: None,
        };
        let [partition_key, sort_key] = [key, sort].map(|part| Bytes::copy_from_slice(part.as_bytes()));
        let key = Key { keyspace: KeyspaceId(keyspace), partition_key, sort_key };
        self.records.insert(key.engine_key(self.catalog.partition_bits).into(), Record::of(version).encode());
    }
}

pub(super) struct Cluster(Mutex<State>);

pub(super) fn definition(id: u32, name: &str) -> Definition {
    Definition {
        id,
        name: name.into(),
        n: 3,
        r: 2,
        w: 2,
        durability: StoredDurability::Sync,
        ttl_ms: 0,
        resolver: "lww".into(),
        resolver_hash: [1; 32],
        kind: StoredKind::Plain,
        role: StoredRole::Resolver,
    }
}

/// Bytes that depend on `seed`, and that LZ4 can't compress.
pub(super) fn noise(seed: &str, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut noise);
    noise
}

impl Cluster {
    /// A cluster with `keys` keys in the keyspace `orders`.
    pub(super) fn new(partition_bits: u8, keys: usize) -> Self {
        let keyspaces = vec![definition(ORDERS, "orders")];
        let catalog = Catalog { cluster: CLUSTER, partition_bits, keyspaces, ..Catalog::default() };
        let cluster = Self(Mutex::new(State { catalog, ..State::default() }));
        (0..keys).for_each(|number| cluster.put(&format!("key-{number}"), &noise(&number.to_string(), 100)));
        cluster
    }

    /// Adds the keyspace `carts` with an uploaded plugin, a value, a tombstone and an expired value. Also adds users.
    pub(super) fn with_carts(self) -> Self {
        let mut state = self.state();
        let (hash, role) = (*blake3::hash(COMPONENT).as_bytes(), StoredRole::ReadMerger);
        state.catalog.plugins.push(PluginInfo { hash, name: "merge".into(), version: "1.0.0".into(), role });
        let (resolver, kind) = ("merge@1.0.0".into(), StoredKind::Causal);
        let carts = Definition { resolver, resolver_hash: hash, kind, role, ttl_ms: 9, ..definition(CARTS, "carts") };
        state.catalog.keyspaces.push(carts);
        (state.catalog.users, state.catalog.hints) = (Some(b"the users".to_vec()), 5);
        state.write(CARTS, ("alice", "1"), Some(b"a secret value"), 0);
        state.write(CARTS, ("bob", ""), None, 0);
        state.write(CARTS, ("carol", ""), Some(b"expired"), 1);
        drop(state);
        self
    }

    /// Writes or deletes a sort key of the partition key `log`.
    pub(super) fn log(&self, sort: usize, value: Option<&[u8]>) {
        self.state().write(ORDERS, ("log", &format!("{sort:05}")), value, 0);
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn put(&self, key: &str, value: &[u8]) {
        self.state().write(ORDERS, (key, ""), Some(value), 0);
    }

    pub(super) fn before_pack(&self, hook: impl FnMut(&mut State, &Pack) -> Result<(), SourceError> + Send + 'static) {
        self.state().hook = Some(Box::new(hook));
    }

    /// Lets the packs of all partitions from `first` on fail, or none.
    pub(super) fn fail_from(&self, first: Option<u16>) {
        self.before_pack(move |_, pack| match first {
            Some(first) if pack.span.partition.0 >= first => Err(SourceError::Fatal("n3 is gone".into())),
            _ => Ok(()),
        });
    }

    /// Lets all packs of one keyspace fail, or none.
    pub(super) fn fail_keyspace(&self, id: Option<u32>) {
        let gone = || Err(SourceError::Fatal("its plugin is in quarantine".into()));
        self.before_pack(move |_, pack| if Some(pack.span.keyspace.0) == id { gone() } else { Ok(()) });
    }

    pub(super) async fn back_up_with(&self, repository: &Repository, options: &CreateOptions) -> Result<Created> {
        repository.create_with(self, options, SMALL).await
    }

    pub(super) async fn back_up(&self, repository: &Repository, name: &str) -> Result<Created> {
        self.back_up_with(repository, &named(name)).await
    }

    /// Checks that the backup `name` is intact, and holds exactly the records of this cluster.
    pub(super) async fn assert_is_in(&self, repository: &Repository, name: &str) {
        let verified = repository.verify(name, true, |_, _| ()).await.unwrap();
        assert!(verified.is_intact(), "{verified:?}");
        let stored = records_of(repository, &repository.manifest(name).await.unwrap()).await.unwrap();
        assert!(stored == self.state().records, "the backup {name} has other records than the cluster");
    }
}

pub(super) fn named(name: &str) -> CreateOptions {
    CreateOptions { name: Some(name.into()), ..CreateOptions::default() }
}

pub(super) fn scheduled(schedule: &str, name: &str) -> CreateOptions {
    CreateOptions { schedule: Some(schedule.into()), ..named(name) }
}

pub(super) async fn records_of(repository: &Repository, manifest: &Manifest) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut all = BTreeMap::new();
    for piece in manifest.keyspaces.iter().flat_map(|keyspace| keyspace.pieces()) {
        for (key, record) in repository.records(&piece).await? {
            assert!(all.insert(key, record).is_none(), "a key is in two objects");
        }
    }
    Ok(all)
}

impl BackupSource for Cluster {
    async fn catalog(&self) -> Result<Catalog, SourceError> {
        Ok(self.state().catalog.clone())
    }

    async fn snapshot(&self, backup: u128, call: SnapshotCall) -> Result<Epoch, SourceError> {
        let mut state = self.state();
        state.snapshot_calls.push(call);
        let new = Epoch(state.snapshot_calls.len() as u64);
        if call != SnapshotCall::Join {
            state.snapshots.remove(&backup);
        }
        Ok(if call == SnapshotCall::Close { Epoch(0) } else { *state.snapshots.entry(backup).or_insert(new) })
    }

    async fn pack(&self, pack: Pack) -> Result<Packed, SourceError> {
        let mut state = self.state();
        state.attempts.insert(pack.attempt);
        state.asked.push(pack.clone());
        if let Some(mut hook) = state.hook.take() {
            let result = hook(&mut state, &pack);
            state.hook = Some(hook);
            result?;
        }
        if state.catalog.keyspaces.iter().all(|keyspace| keyspace.id != pack.span.keyspace.0) {
            return Err(SourceError::Dropped);
        }
        let records = state.records.range(pack.span.start.clone()..pack.span.end.clone());
        let mut records = records.filter(|(key, _)| key[4..8] == pack.span.keyspace.0.to_be_bytes());
        let mut packed = Packed { clock: Hlc(state.clock), ..Packed::default() };
        if pack.want == PackWant::Records {
            packed.records = records.by_ref().take(PAGE_RECORDS).map(|(a, b)| (a.clone(), b.clone())).collect();
            packed.rest = records.next().map(|(key, _)| key.clone());
        } else {
            let mut digests = BTreeMap::<u16, u128>::new();
            for (key, record) in records {
                let digest = digests.entry(Place::of_engine_key(key).unwrap().bucket).or_default();
                *digest = digest.wrapping_add(record_digest(key, &Record::decode(record).unwrap_or_default()));
            }
            packed.digests = digests.into_iter().collect();
        }
        Ok(packed)
    }

    async fn plugin(&self, _: ResolverHash) -> Result<Bytes, SourceError> {
        self.state().plugins_read += 1;
        Ok(Bytes::from_static(COMPONENT))
    }
}
