//! Session guarantees: read-your-writes and monotonic reads through any node, at any read quorum.
//!
//! The client carries the session's state in a token: the latest timestamp that it saw for each of its last
//! [`KEYS_MAX`] keys. This covers only reads of those keys under last write wins. Other reads and scans query enough
//! owners to overlap every write quorum. If the session was used in another region, they do so in all regions.

use crate::cluster::State;
use crate::model::id::{Key, KeyspaceId, PartitionId, RegionId};
use crate::model::time::Hlc;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The maximum number of keys whose timestamps a session token tracks.
pub const KEYS_MAX: usize = 16;
/// The size of one entry of a session token: a key's hash, one bit that marks a write, and a timestamp.
const ENTRY_BYTES: usize = 12;
/// The number of bits of a key's hash in a session token. About one read in 4 billion collides with another key in the
/// token. That read uses the other key's timestamp, so it may time out, but it never returns stale data.
const HASH_BITS: u32 = 36;
/// The number of bits that a timestamp takes in a session token. This width suffices until the year 2248.
const TIMESTAMP_BITS: u32 = 59;
const TIMESTAMP_MAX: u64 = (1 << TIMESTAMP_BITS) - 1;
/// The number of low bits dropped from the timestamp bound for evicted keys, so that it fits into 32 bits. This leaves
/// a resolution of two seconds.
const EVICTED_SHIFT: u32 = TIMESTAMP_BITS - u32::BITS;

/// What one client has read and written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Session {
    /// The latest timestamp that the client saw for each recently used key, the least recently used key first.
    entries: Vec<TrackedKey>,
    /// The token forgets old keys. This is an upper bound on the timestamps of the client's writes to those keys.
    evicted: u32,
    /// The home region of the session's requests, or [`RegionId::SEVERAL`]. `None` in a cluster without regions.
    region: Option<RegionId>,
}

/// What a read needs to meet the session guarantees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionQuorum {
    /// `None` means the keyspace's R.
    pub quorum: Option<u8>,
    /// Whether the read needs that quorum in each region.
    pub needs_all_regions: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TrackedKey {
    hash: u64,
    wrote: bool,
    latest: Hlc,
}

fn hash(key: &Key) -> u64 {
    let seed = xxh3_64_with_seed(&key.partition_key, key.keyspace.0.into());
    xxh3_64_with_seed(&key.sort_key, seed) >> (u64::BITS - HASH_BITS)
}

impl Session {
    /// Records an acknowledged write of the session.
    pub fn wrote(&mut self, key: &Key, written: Hlc) {
        self.note(TrackedKey { hash: hash(key), wrote: true, latest: written });
    }

    /// Updates the client's session token after a read of `key`, so that later reads return nothing older. `latest` is
    /// the latest timestamp that the read saw, tombstones included.
    pub fn read(&mut self, key: &Key, latest: Hlc) {
        self.note(TrackedKey { hash: hash(key), wrote: false, latest });
    }

    /// Records that a request of the session had the home region `home`.
    pub fn was_used_in(&mut self, state: &State, home: RegionId) {
        if state.regions.exist() {
            self.region = Some(if self.region.is_none_or(|known| known == home) { home } else { RegionId::SEVERAL });
        }
    }

    fn note(&mut self, mut entry: TrackedKey) {
        entry.latest = entry.latest.min(Hlc(TIMESTAMP_MAX));
        if let Some(at) = self.entries.iter().position(|listed| listed.hash == entry.hash) {
            let before = self.entries.remove(at);
            entry.wrote |= before.wrote;
            entry.latest = entry.latest.max(before.latest);
        }
        self.entries.push(entry);
        if self.entries.len() > KEYS_MAX {
            let oldest = self.entries.remove(0);
            if oldest.wrote {
                let rounded = u32::try_from(oldest.latest.0.div_ceil(1 << EVICTED_SHIFT)).unwrap_or(u32::MAX);
                self.evicted = self.evicted.max(rounded);
            }
        }
    }

    /// The latest timestamp that the session has seen for `key`, if the session still tracks that key.
    #[must_use]
    pub fn latest(&self, key: &Key) -> Option<Hlc> {
        let hash = hash(key);
        self.entries.iter().find(|entry| entry.hash == hash).map(|entry| entry.latest)
    }

    /// Adjusts the client's read quorum, `asked`, for a read in the region `home`. `key` is `None` for a range or a
    /// scan.
    #[must_use]
    pub fn read_quorum(
        &self,
        state: &State,
        (keyspace, partition): (KeyspaceId, PartitionId),
        key: Option<&Key>,
        asked: Option<u8>,
        home: RegionId,
    ) -> SessionQuorum {
        let evicted_are_everywhere = u64::from(self.evicted) << EVICTED_SHIFT <= state.watermark(partition).clock.0;
        let knows_key =
            key.is_some_and(|key| self.latest(key).map_or(evicted_are_everywhere, |it| survives(state, it)));
        if knows_key && last_write_wins(state, keyspace) {
            return SessionQuorum { quorum: asked, needs_all_regions: false };
        }
        let tables = state.owners_in(partition, keyspace, home);
        let w = if tables.read == tables.old { tables.w[0] } else { tables.w[1] };
        let overlapping = (tables.read.len() as u8 + 1).saturating_sub(w);
        // If the keyspace's R is enough, return `None` instead of a number, so that the quorum follows changes of N.
        let quorum = Some(overlapping.max(asked.unwrap_or(0))).filter(|needed| *needed > tables.r);
        SessionQuorum { quorum, needs_all_regions: self.has_left(home) }
    }

    /// Whether a request of the session has had another home region than `home`.
    #[must_use]
    pub fn has_left(&self, home: RegionId) -> bool {
        self.region.is_some_and(|region| region != home)
    }

    /// The timestamp that a read of `key` must find. Zero unless the latest version is the value.
    #[must_use]
    pub fn timestamp_min(&self, state: &State, key: &Key) -> Hlc {
        self.latest(key).filter(|it| last_write_wins(state, key.keyspace) && survives(state, *it)).unwrap_or(Hlc::ZERO)
    }

    /// Encodes the client's session token, in at most 198 bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.evicted.to_le_bytes().to_vec();
        for TrackedKey { hash, wrote, latest } in &self.entries {
            let packed = u128::from(hash << 1 | u64::from(*wrote)) << TIMESTAMP_BITS | u128::from(latest.0);
            bytes.extend_from_slice(&packed.to_le_bytes()[..ENTRY_BYTES]);
        }
        bytes.extend(self.region.into_iter().flat_map(|region| region.0.to_le_bytes()));
        bytes
    }

    /// Decodes the output of [`Self::to_bytes`]. Returns `None` if the length is invalid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (evicted, rest) = bytes.split_first_chunk()?;
        let (entries, region) = match rest.as_chunks::<ENTRY_BYTES>() {
            (entries, []) => (entries, None),
            (entries, [low, high]) => (entries, Some(RegionId(u16::from_le_bytes([*low, *high])))),
            _ => return None,
        };
        let entry = |bytes: &[u8; ENTRY_BYTES]| {
            let packed = bytes.iter().rfold(0, |packed, byte| packed << 8 | u128::from(*byte));
            let head = (packed >> TIMESTAMP_BITS) as u64;
            TrackedKey { hash: head >> 1, wrote: head & 1 == 1, latest: Hlc(packed as u64 & TIMESTAMP_MAX) }
        };
        let evicted = u32::from_le_bytes(*evicted);
        (entries.len() <= KEYS_MAX).then(|| Self { entries: entries.iter().map(entry).collect(), evicted, region })
    }
}

/// False if a recovery may have lost the write with this timestamp. A read would wait for it in vain.
fn survives(state: &State, written: Hlc) -> bool {
    state.generation.clock == Hlc::ZERO || written > state.generation.clock
}

fn last_write_wins(state: &State, keyspace: KeyspaceId) -> bool {
    state.keyspaces.get(&keyspace).is_some_and(|keyspace| keyspace.is_last_write_wins())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{CARTS, PARTITION_BITS, formed, key};
    use proptest::prelude::*;

    fn quorum(session: &Session, state: &State, key: &Key) -> Option<u8> {
        let place = (key.keyspace, key.place(PARTITION_BITS).partition);
        session.read_quorum(state, place, Some(key), Some(1), RegionId::NONE).quorum
    }

    #[test]
    fn a_read_waits_for_no_write_from_before_a_recovery() {
        let (mut state, mut session) = (formed(3, (3, 1, 2)), Session::default());
        state.generation.clock = Hlc(7);
        for (written, expected) in [(7, (Some(2), Hlc::ZERO)), (8, (Some(1), Hlc(8)))] {
            session.wrote(&key("k"), Hlc(written));
            assert_eq!((quorum(&session, &state, &key("k")), session.timestamp_min(&state, &key("k"))), expected);
        }
    }

    #[test]
    fn only_an_evicted_write_makes_reads_of_unlisted_keys_ask_more_owners() {
        let (state, mut session) = (formed(3, (3, 1, 2)), Session::default());
        let read_others =
            |session: &mut Session| (0..KEYS_MAX).for_each(|i| session.read(&key(&i.to_string()), Hlc(9)));
        session.read(&key("read"), Hlc(5));
        read_others(&mut session);
        assert_eq!(quorum(&session, &state, &key("read")), Some(1));
        session.wrote(&key("written"), Hlc(7));
        session.read(&key("written"), Hlc(7));
        assert_eq!(
            (quorum(&session, &state, &key("written")), session.timestamp_min(&state, &key("written"))),
            (Some(1), Hlc(7))
        );
        read_others(&mut session);
        assert_eq!(quorum(&session, &state, &key("written")), Some(2));
        assert_eq!(quorum(&session, &state, &key("0")), Some(1));
    }

    #[test]
    fn without_last_write_wins_a_read_overlaps_every_write_quorum() {
        let cart = Key { keyspace: CARTS, ..key("cart") };
        let mut session = Session::default();
        session.wrote(&cart, Hlc(7));
        assert_eq!(quorum(&session, &formed(3, (3, 1, 1)), &cart), Some(3));
        assert_eq!(quorum(&session, &formed(3, (3, 2, 2)), &cart), None);
        assert_eq!(session.timestamp_min(&formed(3, (3, 2, 2)), &cart), Hlc::ZERO);
    }

    proptest! {
        #[test]
        fn a_session_round_trips_and_stays_small(steps: Vec<(u8, u64, bool)>, region: Option<u16>) {
            let mut session = Session { region: region.map(RegionId), ..Session::default() };
            for (name, latest, wrote) in steps {
                let latest = Hlc(latest >> (name % 16));
                session.note(TrackedKey { hash: hash(&key(&name.to_string())), wrote, latest });
            }
            prop_assert!(session.to_bytes().len() <= 196 + 2 * usize::from(region.is_some()));
            prop_assert_eq!(Session::from_bytes(&session.to_bytes()), Some(session));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_round_trip(bytes: Vec<u8>) {
            prop_assert!(Session::from_bytes(&bytes).is_none_or(|session| session.to_bytes() == bytes));
        }
    }
}
