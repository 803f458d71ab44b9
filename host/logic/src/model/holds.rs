//! What transactions keep in the version of a key, beside its committed value. `docs/design/transactions.md` has the
//! protocol.
//!
//! ```text
//! holds  = varint count, then that many intents (0 or 1) | count, then notes | count, then saved values
//! intent = key of the pivot | varint pivot's number, own number, begin, id, patience, snapshot |
//!          varint 0, or 1 and the content that it writes
//! note   = varint number, id, snapshot | varint count, then for each other key: key | varint number
//! saved  = varint snapshot, revision | content
//!
//! content = varint expiry | varint size plus one, or zero for no value | the value
//! key     = varint keyspace | varint size | partition key | varint size | sort key
//! ```

use crate::model::context::{MalformedContext, get_varint, put_varint};
use crate::model::id::{Epoch, Key, KeyspaceId};
use crate::model::time::Hlc;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};

/// How long a waiter lets a transaction work at least, in milliseconds, before it settles that.
pub const PATIENCE_MIN_MS: u64 = 1_000;

/// Names one attempt of a transaction. Revisions never repeat, so neither does this.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AttemptId {
    /// The key whose record decides the attempt.
    pub pivot: Key,
    /// The number of the attempt's intent on that key.
    pub number: Hlc,
}

/// Orders transactions that want the same key: the lower one is older, and wins. A restart keeps it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Age {
    /// When the first node received the transaction, in Unix milliseconds.
    pub began_ms: u64,
    /// A hash of the request id and all items.
    pub id: u64,
}

/// A value with its expiry, or the absence of one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Content {
    pub value: Option<Bytes>,
    /// In Unix milliseconds. Zero: never.
    pub expires_ms: u64,
}

/// Locks a key for one attempt of a transaction, and holds what the key has if that commits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Intent {
    pub attempt: AttemptId,
    /// Tells this intent from a late copy of its step. It becomes the revision of the write.
    pub number: Hlc,
    pub age: Age,
    /// How long others wait for the attempt before they settle it.
    pub patience_ms: u64,
    /// The transaction comes after the snapshots up to this one.
    pub snapshot: Epoch,
    /// `None` if the transaction only checks or reads the key.
    pub write: Option<Content>,
}

impl Intent {
    /// Whether a commit may change what the key has in `snapshot`.
    #[must_use]
    pub fn may_write_into(&self, snapshot: Epoch) -> bool {
        self.snapshot < snapshot && self.write.is_some()
    }
}

/// Stays on the pivot of a committed transaction until all its other keys have their writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note {
    /// The number that the pivot's intent had.
    pub number: Hlc,
    /// See [`Age::id`].
    pub id: u64,
    /// The transaction comes after the snapshots up to this one.
    pub snapshot: Epoch,
    /// The other keys, each with the number of the intent that counts.
    pub others: Vec<(Key, Hlc)>,
}

/// What a key had before a transaction that a running backup must leave out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedValue {
    /// The value belongs to the snapshots up to this one that no earlier saved value covers.
    pub snapshot: Epoch,
    pub revision: Hlc,
    pub content: Content,
}

/// The snapshots that backups are reading, as one node knows them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpenSnapshots {
    /// The epochs in which they began, in ascending order.
    pub open: Vec<Epoch>,
    /// The node's epoch. It has not heard of later snapshots.
    pub known_until: Epoch,
}

/// All that transactions keep in one version. It is empty for most.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Holds {
    pub intent: Option<Intent>,
    pub notes: Vec<Note>,
    /// By ascending snapshot.
    pub saved: Vec<SavedValue>,
}

impl Holds {
    pub const NONE: &Self = &Self { intent: None, notes: Vec::new(), saved: Vec::new() };

    /// Whether a transaction has not finished with the key.
    #[must_use]
    pub const fn is_unsettled(&self) -> bool {
        self.intent.is_some() || !self.notes.is_empty()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.is_unsettled() && self.saved.is_empty()
    }

    /// The attempts that have not finished with `key`, each with its patience in milliseconds.
    pub fn attempts<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = (AttemptId, u64)> + 'a {
        let of_note = |note: &Note| (AttemptId { pivot: key.clone(), number: note.number }, PATIENCE_MIN_MS);
        let of_intent = |intent: &Intent| (intent.attempt.clone(), intent.patience_ms);
        self.intent.iter().map(of_intent).chain(self.notes.iter().map(of_note))
    }

    /// What the key had in `snapshot`, if a later transaction has written it since.
    #[must_use]
    pub fn saved_for(&self, snapshot: Epoch) -> Option<&SavedValue> {
        self.saved.iter().find(|saved| saved.snapshot >= snapshot)
    }

    /// Drops the saved values that no open snapshot needs.
    pub fn forget_saved(&mut self, snapshots: &OpenSnapshots) {
        let mut previous = Epoch(0);
        self.saved.retain(|saved| {
            let covered = core::mem::replace(&mut previous, saved.snapshot);
            saved.snapshot > snapshots.known_until
                || snapshots.open.iter().any(|open| covered < *open && *open <= saved.snapshot)
        });
    }

    /// The size of all values and keys.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let of_key = |key: &Key| key.partition_key.len() + key.sort_key.len();
        let written = self.intent.iter().filter_map(|intent| intent.write.as_ref());
        let contents = written.chain(self.saved.iter().map(|saved| &saved.content));
        let keys = self.notes.iter().flat_map(|note| &note.others).map(|(key, _)| of_key(key));
        contents.filter_map(|content| content.value.as_ref()).map(Bytes::len).chain(keys).sum()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes());
        put_all(out, self.intent.as_slice(), |out, Intent { attempt, number, age, patience_ms, snapshot, write }| {
            put_key(out, &attempt.pivot);
            put_numbers(out, [attempt.number.0, number.0, age.began_ms, age.id, *patience_ms, snapshot.0]);
            put_all(out, write.as_slice(), put_content);
        });
        put_all(out, &self.notes, |out, note| {
            put_numbers(out, [note.number.0, note.id, note.snapshot.0]);
            put_all(out, &note.others, |out, (key, number)| {
                put_key(out, key);
                put_varint(out, number.0);
            });
        });
        put_all(out, &self.saved, |out, saved| {
            put_numbers(out, [saved.snapshot.0, saved.revision.0]);
            put_content(out, &saved.content);
        });
    }

    pub(super) fn decode(bytes: &mut Bytes) -> Result<Self, MalformedContext> {
        let intent = get_optional(bytes, |bytes| {
            let pivot = get_key(bytes)?;
            let [pivot_number, number, began_ms, id, patience_ms, snapshot] = get_numbers(bytes)?;
            Ok(Intent {
                attempt: AttemptId { pivot, number: Hlc(pivot_number) },
                number: Hlc(number),
                age: Age { began_ms, id },
                patience_ms,
                snapshot: Epoch(snapshot),
                write: get_optional(bytes, get_content)?,
            })
        })?;
        let notes = get_all(bytes, |bytes| {
            let [number, id, snapshot] = get_numbers(bytes)?;
            let others = get_all(bytes, |bytes| Ok((get_key(bytes)?, Hlc(get_varint(bytes)?))))?;
            Ok(Note { number: Hlc(number), id, snapshot: Epoch(snapshot), others })
        })?;
        let saved = get_all(bytes, |bytes| {
            let [snapshot, revision] = get_numbers(bytes)?;
            Ok(SavedValue { snapshot: Epoch(snapshot), revision: Hlc(revision), content: get_content(bytes)? })
        })?;
        Ok(Self { intent, notes, saved })
    }
}

fn put_all<T>(out: &mut Vec<u8>, all: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, all.len() as u64);
    all.iter().for_each(|one| put(out, one));
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| put_varint(out, number));
}

fn put_key(out: &mut Vec<u8>, key: &Key) {
    put_varint(out, key.keyspace.0.into());
    for part in [&key.partition_key, &key.sort_key] {
        put_varint(out, part.len() as u64);
        out.put_slice(part);
    }
}

fn put_content(out: &mut Vec<u8>, Content { value, expires_ms }: &Content) {
    put_numbers(out, [*expires_ms, value.as_ref().map_or(0, |value| value.len() as u64 + 1)]);
    out.put_slice(value.as_deref().unwrap_or_default());
}

type Decoded<T> = Result<T, MalformedContext>;

fn get_all<T>(bytes: &mut Bytes, get: impl Fn(&mut Bytes) -> Decoded<T>) -> Decoded<Vec<T>> {
    (0..get_varint(bytes)?).map(|_| get(bytes)).collect()
}

fn get_optional<T>(bytes: &mut Bytes, get: impl Fn(&mut Bytes) -> Decoded<T>) -> Decoded<Option<T>> {
    match get_varint(bytes)? {
        0 => Ok(None),
        1 => get(bytes).map(Some),
        _ => Err(MalformedContext),
    }
}

fn get_numbers<const N: usize>(bytes: &mut Bytes) -> Decoded<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = get_varint(bytes)?;
    }
    Ok(numbers)
}

fn get_bytes(bytes: &mut Bytes, size: u64) -> Decoded<Bytes> {
    if size <= bytes.remaining() as u64 { Ok(bytes.split_to(size as usize)) } else { Err(MalformedContext) }
}

fn get_key(bytes: &mut Bytes) -> Decoded<Key> {
    let keyspace = KeyspaceId(get_varint(bytes)?.try_into().map_err(|_| MalformedContext)?);
    // A key may outlive its record, and a slice would keep all of that allocated.
    let mut part = || get_varint(bytes).and_then(|size| get_bytes(bytes, size)).map(|part| part.to_vec().into());
    Ok(Key { keyspace, partition_key: part()?, sort_key: part()? })
}

fn get_content(bytes: &mut Bytes) -> Decoded<Content> {
    let [expires_ms, size] = get_numbers(bytes)?;
    Ok(Content { value: size.checked_sub(1).map(|size| get_bytes(bytes, size)).transpose()?, expires_ms })
}
