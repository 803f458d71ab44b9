//! Implements openraft's state machine: applies entries to the cluster [`State`], and builds and installs snapshots.

use super::{Failure, LogId, Membership, RaftEntry, SnapshotMeta, TypeConfig, blocking, failure};
use crate::codec::{CodecError, decode, decode_state, encode, encode_state, level_of};
use bytes::Bytes;
use mks_logic::cluster::{Applied, Refusal, State};
use mks_logic::port::{Change, Durability, Read, Store, StoreError, Table};
use openraft::storage::RaftStateMachine;
use openraft::{BasicNode, EntryPayload, ErrorSubject, ErrorVerb, OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io::Cursor;
use std::sync::Arc;
use tokio::sync::watch;

const IMAGE: &[u8] = b"m";
const ADOPTED: &[u8] = b"a";
const SNAPSHOT: &[u8] = b"s";

/// Raft's state machine, stored in [`Table::Log`]. Cheap to clone; clones share the state.
#[derive(Clone)]
pub struct Machine {
    store: Arc<dyn Store>,
    image: Arc<Mutex<AppliedState>>,
    /// A later state from another member. Subscribers see it until `image` has caught up. Raft never sees it.
    adopted: Arc<Mutex<Option<AppliedState>>>,
    /// Held while `image` or `adopted` is stored and published, so that subscribers never see the state go back.
    writing: Arc<Mutex<()>>,
    /// The id of the last log entry that the stored Raft snapshot includes. The mutex is held while a new snapshot is
    /// written.
    snapshot: Arc<Mutex<Option<LogId>>>,
    published: Arc<watch::Sender<Arc<State>>>,
}

/// The cluster state, with the last applied entry and Raft's membership. They are written atomically, so they always
/// match.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedState {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: Membership,
    pub(crate) state: Arc<State>,
}

impl AppliedState {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        encode_state(self.state.level, &(&self.applied, &self.membership, self.state.as_ref()))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (applied, membership, state) = decode_state(bytes)?;
        Ok(Self { applied, membership, state: Arc::new(state) })
    }

    /// Applies the next entry of Raft's log.
    pub(super) fn apply(&mut self, entry: RaftEntry) -> Result<Applied, Refusal> {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Ok(Applied::Done),
            EntryPayload::Normal(entry) => Arc::make_mut(&mut self.state).apply(&entry),
            EntryPayload::Membership(membership) => {
                self.membership = Membership::new(Some(entry.log_id), membership);
                Ok(Applied::Done)
            }
        }
    }

    /// The latest state in `store`.
    pub(crate) fn stored(store: &dyn Read) -> Option<Self> {
        [ADOPTED, IMAGE].into_iter().find_map(|key| Self::read(store, key).ok()?)
    }

    fn read(store: &dyn Read, key: &[u8]) -> Result<Option<Self>, StoreError> {
        Ok(store.get(Table::Log, key)?.map(|bytes| Self::decode(&bytes)).transpose()?)
    }

    fn snapshot(&self) -> Result<StoredSnapshot, StoreError> {
        let Self { applied, membership, state } = self.clone();
        let snapshot_id = applied.map_or_else(|| "empty".to_owned(), |id| format!("{}-{}", id.leader_id, id.index));
        let meta = SnapshotMeta { last_log_id: applied, last_membership: membership, snapshot_id };
        Ok(StoredSnapshot { meta, data: encode_state(state.level, state.as_ref())? })
    }

    fn change(&self, key: &'static [u8]) -> Result<Change, StoreError> {
        Ok(Change::Put { table: Table::Log, key: Bytes::from_static(key), value: self.encode()?.into() })
    }
}

/// A stored Raft snapshot: its metadata, such as the last included entry, and the encoded cluster [`State`].
#[derive(Serialize, Deserialize)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    data: Vec<u8>,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Machine").field("applied", &self.image().applied).finish_non_exhaustive()
    }
}

/// Returns the feature level of the cluster state on disk. A release that does not support this level must not load
/// that state.
///
/// # Errors
/// If the store can't be read, or its content can't be decoded.
pub(crate) fn stored_level(store: &dyn Store) -> Result<u32, StoreError> {
    let image = store.get(Table::Log, ADOPTED)?.or(store.get(Table::Log, IMAGE)?);
    Ok(image.map_or(Ok(0), |image| level_of(&image))?)
}

impl Machine {
    /// Loads the state machine from the store.
    ///
    /// # Errors
    /// If the store can't be read, or its content can't be decoded.
    pub async fn open(store: Arc<dyn Store>) -> Result<Self, StoreError> {
        let (image, adopted, snapshot) = blocking(&store, |store| {
            Ok((AppliedState::read(store, IMAGE)?, AppliedState::read(store, ADOPTED)?, current(store)?))
        })
        .await?;
        let image = image.unwrap_or_default();
        let published = watch::Sender::new(Arc::clone(&adopted.as_ref().unwrap_or(&image).state));
        let snapshot = Arc::new(Mutex::new(snapshot.and_then(|snapshot| snapshot.meta.last_log_id)));
        Ok(Self {
            store,
            image: Arc::new(Mutex::new(image)),
            adopted: Arc::new(Mutex::new(adopted)),
            writing: Arc::default(),
            snapshot,
            published: Arc::new(published),
        })
    }

    /// Subscribes to the cluster state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.published.subscribe()
    }

    pub(crate) fn image(&self) -> AppliedState {
        self.image.lock().clone()
    }

    /// The state that subscribers see.
    pub(crate) fn latest(&self) -> AppliedState {
        let adopted = self.adopted.lock().clone();
        adopted.unwrap_or_else(|| self.image())
    }

    /// Stores and publishes another member's state if it is later than this node's, and returns whether it was. Blocks
    /// the calling thread.
    pub(crate) fn adopt(&self, other: AppliedState) -> Result<bool, StoreError> {
        let _writing = self.writing.lock();
        if other.applied <= self.latest().applied {
            return Ok(false);
        }
        self.store.apply(vec![other.change(ADOPTED)?], Durability::Sync)?;
        *self.adopted.lock() = Some(other);
        self.publish();
        Ok(true)
    }

    /// Applies Raft log entries to the cluster state in order, and stores the new state. With thousands of partitions,
    /// this blocks the calling thread for milliseconds.
    fn step(&self, entries: Vec<RaftEntry>) -> Result<Vec<Result<Applied, Refusal>>, StoreError> {
        let mut image = self.image();
        let revision = image.state.access.revision;
        let answers = entries.into_iter().map(|entry| image.apply(entry)).collect();
        // Use fsync if users or rights have changed, so that a power cut can't bring back a revoked right.
        let durability = if image.state.access.revision == revision { Durability::Os } else { Durability::Sync };
        self.put(image, None, durability)?;
        Ok(answers)
    }

    /// Writes Raft's state machine to the store, and then publishes the new cluster state to subscribers. Blocks the
    /// calling thread.
    fn put(&self, image: AppliedState, snapshot: Option<Change>, durability: Durability) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let has_caught_up = self.adopted.lock().as_ref().is_some_and(|adopted| adopted.applied <= image.applied);
        let mut batch = vec![image.change(IMAGE)?];
        batch.extend(snapshot);
        batch.extend(has_caught_up.then(|| Change::Delete { table: Table::Log, key: Bytes::from_static(ADOPTED) }));
        self.store.apply(batch, durability)?;
        *self.image.lock() = image;
        if has_caught_up {
            *self.adopted.lock() = None;
        }
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        let state = self.latest().state;
        self.published.send_if_modified(|shown| {
            let changed = *shown != state;
            *shown = state;
            changed
        });
    }

    /// Stores a Raft snapshot that this node has built, unless a newer snapshot was installed meanwhile. Blocks the
    /// calling thread.
    fn save(&self, built: &StoredSnapshot) -> Result<(), StoreError> {
        let mut snapshot = self.snapshot.lock();
        if *snapshot > built.meta.last_log_id {
            return Ok(());
        }
        self.store.apply(vec![snapshot_change(built)?], Durability::Sync)?;
        *snapshot = built.meta.last_log_id;
        Ok(())
    }

    /// Replaces the cluster state with the content of a Raft snapshot, and stores both the state and the snapshot.
    /// Blocks the calling thread.
    fn install(&self, stored: StoredSnapshot) -> Result<(), StoreError> {
        let state: State = decode_state(&stored.data)?;
        let change = snapshot_change(&stored)?;
        let applied = stored.meta.last_log_id;
        let membership = stored.meta.last_membership;
        let mut snapshot = self.snapshot.lock();
        self.put(AppliedState { applied, membership, state: Arc::new(state) }, Some(change), Durability::Sync)?;
        *snapshot = applied;
        Ok(())
    }
}

/// The changes that make `applied` the state and the snapshot.
pub(super) fn replacement(applied: &AppliedState) -> Result<Vec<Change>, StoreError> {
    Ok(vec![applied.change(IMAGE)?, snapshot_change(&applied.snapshot()?)?])
}

fn current(store: &dyn Store) -> Result<Option<StoredSnapshot>, StoreError> {
    let bytes = store.get(Table::Log, SNAPSHOT)?;
    Ok(bytes.map(|bytes| decode("snapshot", &bytes)).transpose()?)
}

fn snapshot_change(stored: &StoredSnapshot) -> Result<Change, StoreError> {
    let value = encode("snapshot", stored)?.into();
    Ok(Change::Put { table: Table::Log, key: Bytes::from_static(SNAPSHOT), value })
}

impl From<StoredSnapshot> for Snapshot<TypeConfig> {
    fn from(stored: StoredSnapshot) -> Self {
        Self { meta: stored.meta, snapshot: Box::new(Cursor::new(stored.data)) }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), Failure> {
        let image = self.image();
        Ok((image.applied, image.membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Result<Applied, Refusal>>, Failure>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let machine = self.clone();
        let entries = entries.into_iter().collect();
        let applied = blocking(&self.store, move |_| machine.step(entries)).await;
        applied.map_err(failure(ErrorSubject::StateMachine, ErrorVerb::Write))
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, Failure> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &openraft::SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), Failure> {
        let machine = self.clone();
        let stored = StoredSnapshot { meta: meta.clone(), data: snapshot.into_inner() };
        let installed = blocking(&self.store, move |_| machine.install(stored)).await;
        installed.map_err(failure(ErrorSubject::Snapshot(Some(meta.signature())), ErrorVerb::Write))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, Failure> {
        let stored =
            blocking(&self.store, current).await.map_err(failure(ErrorSubject::Snapshot(None), ErrorVerb::Read))?;
        Ok(stored.map(Into::into))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Machine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, Failure> {
        let machine = self.clone();
        let built = blocking(&self.store, move |_| {
            let built = machine.image().snapshot()?;
            machine.save(&built)?;
            Ok(built)
        });
        Ok(built.await.map_err(failure(ErrorSubject::Snapshot(None), ErrorVerb::Write))?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::CommittedLeaderId;

    fn at(index: u64) -> StoredSnapshot {
        let last_log_id = Some(LogId::new(CommittedLeaderId::new(1, 1), index));
        let meta = SnapshotMeta { last_log_id, snapshot_id: index.to_string(), ..SnapshotMeta::default() };
        StoredSnapshot { meta, data: encode_state(0, &State::default()).unwrap() }
    }

    #[tokio::test]
    async fn an_adopted_state_is_shown_until_raft_has_caught_up() {
        let options = mks_store::Options { engine: mks_store::Engine::Memory, ..mks_store::Options::default() };
        let store = mks_store::open(&options).unwrap();
        // Later releases must still read this: level 7, entry 9 of term 1 and node 1, no voters, and cluster 5.
        let value = Bytes::from_static(&[8, 7, 1, 1, 1, 9, 0, 0, 0, 5]);
        store.apply(vec![Change::Put { table: Table::Log, key: "a".into(), value }], Durability::Sync).unwrap();
        let mut machine = Machine::open(Arc::clone(&store)).await.unwrap();
        let shown = machine.watch();
        assert_eq!((shown.borrow().cluster, stored_level(store.as_ref())), (5, Ok(7)));

        machine.install(at(8)).unwrap();
        assert_eq!(machine.adopt(machine.image()), Ok(false));
        assert_eq!(shown.borrow().cluster, 5, "an earlier state is not shown");
        assert_eq!(machine.applied_state().await.unwrap().0, at(8).meta.last_log_id, "Raft sees only its own state");

        machine.install(at(9)).unwrap();
        assert_eq!((shown.borrow().cluster, store.get(Table::Log, ADOPTED)), (0, Ok(None)));
    }

    #[tokio::test]
    async fn a_built_snapshot_does_not_replace_a_newer_installed_one() {
        let options = mks_store::Options { engine: mks_store::Engine::Memory, ..mks_store::Options::default() };
        let store = mks_store::open(&options).unwrap();
        let machine = Machine::open(Arc::clone(&store)).await.unwrap();
        let stored = |store: &Arc<dyn Store>| current(store.as_ref()).unwrap().map(|stored| stored.meta.snapshot_id);
        machine.save(&at(5)).unwrap();
        let built = machine.image().snapshot().unwrap();
        machine.install(at(9)).unwrap();
        machine.save(&built).unwrap();
        assert_eq!(stored(&store).as_deref(), Some("9"));

        let machine = Machine::open(Arc::clone(&store)).await.unwrap();
        machine.save(&at(8)).unwrap();
        assert_eq!(stored(&store).as_deref(), Some("9"), "also after a restart");
        machine.save(&at(10)).unwrap();
        assert_eq!(stored(&store).as_deref(), Some("10"));
    }
}
