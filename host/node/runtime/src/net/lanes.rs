//! Keeps a flood of one keyspace from using up a limit of the server, before admission has seen the requests.
//!
//! Keyspaces are spread over a fixed number of *lanes*, so that no request needs a lock or an entry in a map.

use mks_logic::model::id::KeyspaceId;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(crate) const LANES: usize = 64;
/// A lane with less than the limit divided by this may exceed the limit.
const MODEST_DIVISOR: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lane(pub(crate) usize);

impl Lane {
    #[must_use]
    pub fn of_name(keyspace: &[u8]) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(keyspace) as usize % LANES)
    }

    /// The lane of the gRPC request that begins with `bytes`.
    ///
    /// In each request with a key, the first field leads to the name of the keyspace, through a few nested messages.
    pub(super) fn of_message(mut bytes: &[u8]) -> Self {
        const FIRST_FIELD: u8 = 0x0A;
        while let [FIRST_FIELD, rest @ ..] = bytes {
            bytes = rest;
            let length = prost::decode_length_delimiter(&mut bytes).unwrap_or(0);
            bytes = &bytes[..length.min(bytes.len())];
        }
        Self::of_name(if bytes.first().is_some_and(u8::is_ascii_alphanumeric) { bytes } else { b"default" })
    }
}

impl From<KeyspaceId> for Lane {
    fn from(keyspace: KeyspaceId) -> Self {
        Self(keyspace.0 as usize % LANES)
    }
}

/// Counts what the requests of each lane take of one limit.
#[derive(Debug)]
pub(crate) struct SharedLimit {
    total: AtomicUsize,
    lanes: [AtomicUsize; LANES],
}

impl Default for SharedLimit {
    fn default() -> Self {
        Self { total: AtomicUsize::new(0), lanes: [const { AtomicUsize::new(0) }; LANES] }
    }
}

impl SharedLimit {
    /// Takes `amount` if less than `max` is taken. A lane that has little of it may take more, up to twice `max`.
    pub(crate) fn take(self: &Arc<Self>, lane: Lane, amount: usize, max: usize) -> Option<Portion> {
        let own = &self.lanes[lane.0];
        let is_modest = own.load(Ordering::Relaxed) < max.div_ceil(MODEST_DIVISOR);
        let max = if is_modest { max.saturating_mul(2) } else { max };
        self.total
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |total| (total < max).then(|| total + amount))
            .ok()?;
        own.fetch_add(amount, Ordering::Relaxed);
        Some(Portion { limit: Arc::clone(self), lane, amount })
    }

    #[cfg(test)]
    pub(crate) fn taken(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }
}

/// A part of a limit that lanes share, which is given back when this is dropped.
#[derive(Debug)]
pub struct Portion {
    limit: Arc<SharedLimit>,
    lane: Lane,
    amount: usize,
}

impl Drop for Portion {
    fn drop(&mut self) {
        for sum in [&self.limit.total, &self.limit.lanes[self.lane.0]] {
            sum.fetch_sub(self.amount, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::{BatchItem, BatchRequest, Key, PutRequest};
    use prost::Message as _;

    #[test]
    fn a_flood_leaves_room_for_other_lanes_up_to_twice_the_limit() {
        let limit = Arc::<SharedLimit>::default();
        let taken =
            Vec::from_iter((0..8).map(|lane| Vec::from_iter((0..99).filter_map(|_| limit.take(Lane(lane), 1, 8)))));
        assert_eq!(Vec::from_iter(taken.iter().map(Vec::len)), [8, 2, 2, 2, 2, 0, 0, 0]);
        drop(taken);
        assert_eq!(limit.taken(), 0);
    }

    #[test]
    fn the_first_bytes_of_a_request_show_its_keyspace() {
        for (keyspace, name) in [("orders", "orders"), ("", "default")] {
            let key = Some(Key { keyspace: keyspace.into(), partition_key: "k".into(), ..Key::default() });
            let put = PutRequest { key: key.clone(), value: vec![7; 500].into(), options: None };
            let item = BatchItem { key, value: Some(put.value.clone()), ..BatchItem::default() };
            for message in [put.encode_to_vec(), BatchRequest { items: vec![item], options: None }.encode_to_vec()] {
                assert_eq!(Lane::of_message(&message[..40]), Lane::of_name(name.as_bytes()));
            }
        }
        assert_ne!(Lane::of_name(b"orders"), Lane::of_name(b"default"));
    }
}
