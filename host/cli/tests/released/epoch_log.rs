//! Replays the recorded Raft calls and stored log entries of each release. The current code must decode them, and
//! encode them so that the release can still decode them.
//!
//! postcard has no field names or numbers: a decoder reads the fields it knows and ignores trailing bytes. A newer
//! encoding must therefore start with the bytes of the older one.

use super::wire::{bytes, lines, recorded};
use mks_epoch_log::storage::{LogStore, Machine, TypeConfig};
use mks_epoch_log::{Kind, wire};
use mks_logic::cluster::{BACKUP_LEVEL, Entry, HELD_NAMES_LEVEL, PURGE_LEVEL, REBUILD_LEVEL, REGIONS_LEVEL};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Change, Durability, Store, Table};
use mks_store::{Engine, Options};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of bytes that new fields may append to an encoded state.
const ADDED_BYTES_MAX: usize = 64;

/// The envelope of a message between members: cluster id, receiver, message.
type Envelope<T> = (u128, NodeId, T);

/// What a node appends to its response to a probe, from 0.3.0 on. The server's own type for it is private.
type LogView = (bool, bool, Option<openraft::LogId<u64>>);

/// The header size of a stored state: a format byte, followed by the feature level if that is 1 or higher.
fn header_bytes(level: u32) -> usize {
    1 + if level == 0 { 0 } else { postcard::to_vec(&level).unwrap().len() }
}

fn assert_compatible<T: Serialize + DeserializeOwned>(old: &[u8]) {
    let (format, body) = old.split_first().expect("a format byte");
    let read: T = postcard::from_bytes(body).unwrap_or_else(|error| panic!("{error}: {old:?}"));
    let now = postcard::to_vec(&(*format, &read)).unwrap();
    assert!(now.starts_with(old), "nodes of the release can't read it: it was {old:?}, it is {now:?}");
}

#[test]
fn raft_calls_stay_compatible_with_each_release() {
    for text in recorded() {
        let mut kinds = BTreeSet::new();
        for line in lines(&text, "control") {
            let [kind, request, response] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{line} is no call")
            };
            let (kind, request, response): (u32, _, _) = (kind.parse().unwrap(), bytes(request), bytes(response));
            let known = Kind::try_from(kind).unwrap_or_else(|error| panic!("{error}"));
            wire::try_read(known, &request).unwrap_or_else(|error| panic!("{known:?}: {error}"));
            kinds.insert(kind);
            match known {
                Kind::Append => {
                    assert_compatible::<Envelope<AppendEntriesRequest<TypeConfig>>>(&request);
                    assert_compatible::<AppendEntriesResponse<u64>>(&response);
                }
                Kind::Vote => {
                    assert_compatible::<Envelope<VoteRequest<u64>>>(&request);
                    match postcard::take_from_bytes::<VoteResponse<u64>>(&response[1..]).unwrap() {
                        (_, []) => assert_compatible::<VoteResponse<u64>>(&response),
                        _ => assert_compatible::<(VoteResponse<u64>, Option<LogView>)>(&response),
                    }
                }
                Kind::Snapshot => {
                    assert_compatible::<Envelope<InstallSnapshotRequest<TypeConfig>>>(&request);
                    assert_compatible::<InstallSnapshotResponse<u64>>(&response);
                }
                Kind::Propose => assert_compatible::<Envelope<Entry>>(&request),
                _ => {}
            }
        }
        assert!(kinds.len() >= 3, "only calls of the kinds {kinds:?} were replayed");
    }
}

/// The level that has introduced an entry. `None` for the entries of the levels 0 to 2.
fn level_of(entry: &Entry) -> Option<u32> {
    match entry {
        Entry::Signed { entry, .. } => level_of(entry),
        Entry::DropsApplied { .. } => Some(HELD_NAMES_LEVEL),
        Entry::DrainedAt { .. } => Some(PURGE_LEVEL),
        Entry::Backup { .. } => Some(BACKUP_LEVEL),
        Entry::Region { .. } => Some(REGIONS_LEVEL),
        Entry::Rebuild { .. } => Some(REBUILD_LEVEL),
        _ => None,
    }
}

/// Asserts that a recorded log has an entry of each level that has introduced one, up to the release's `level`.
fn assert_covers(entries: &[openraft::Entry<TypeConfig>], level: u32) {
    let found = entries.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(entry) => level_of(entry),
        _ => None,
    });
    let expected = [HELD_NAMES_LEVEL, PURGE_LEVEL, BACKUP_LEVEL, REGIONS_LEVEL, REBUILD_LEVEL]
        .into_iter()
        .filter(|known| *known <= level);
    assert_eq!(BTreeSet::from_iter(found), BTreeSet::from_iter(expected), "the levels of the recorded entries");
}

#[tokio::test]
async fn the_stored_log_and_state_stay_compatible_with_each_release() {
    for text in recorded() {
        let store: Arc<dyn Store> =
            mks_store::open(&Options { engine: Engine::Memory, ..Options::default() }).expect("memory is there");
        let rows = lines(&text, "log").map(|line| {
            let (key, value) = line.split_once(' ').expect("a key and a value");
            (bytes(key), bytes(value))
        });
        let rows: Vec<_> = rows.collect();
        let put = |(key, value): &(Vec<u8>, Vec<u8>)| Change::Put {
            table: Table::Log,
            key: key.clone().into(),
            value: value.clone().into(),
        };
        store.apply(rows.iter().map(put).collect(), Durability::Os).unwrap();

        let entries: Vec<_> = rows.iter().filter(|(key, _)| key[0] == b'e').collect();
        let mut log = LogStore::open(Arc::clone(&store)).await.unwrap();
        let decoded = log.try_get_log_entries(..).await.unwrap();
        assert_eq!(decoded.len(), entries.len());
        entries.iter().for_each(|(_, value)| assert_compatible::<openraft::Entry<TypeConfig>>(value));

        let mut machine = Machine::open(store).await.unwrap();
        let state = Arc::clone(&machine.watch().borrow());
        let members = if state.level < REGIONS_LEVEL { 4 } else { 7 };
        assert!(state.ring.is_some() && state.members.len() == members, "{state:?}");
        assert_covers(&decoded, state.level);
        // The encoded state is the end of the stored image, and the whole body of a snapshot.
        let (_, image) = rows.iter().find(|(key, _)| key == b"m").expect("the state is stored under `m`");
        let snapshot = machine.build_snapshot().await.unwrap().snapshot.into_inner();
        let (header, written) = snapshot.split_at(header_bytes(state.level));
        let is_read = (0..=ADDED_BYTES_MAX).any(|added| image.ends_with(&written[..written.len() - added]));
        assert!(is_read && image.starts_with(header), "nodes of the release can't read a snapshot of this state");
    }
}
