//! The caches store a 128-bit SipHash of each key instead of the key.
//!
//! The hash is keyed with a secret of this process, so clients can't construct collisions. The chance of an accidental
//! collision is below 2^-95 for each lookup.

use siphasher::sip128::SipHasher13;

/// A keyed 128-bit hash of a record's storage key. It identifies the record in the metadata cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(pub(super) u64, u64);

impl Fingerprint {
    /// Hashes a record's key for the metadata cache. All keys in one cache must be hashed with the same `secret`.
    #[must_use]
    pub fn of(secret: &[u8; 16], key: &[u8]) -> Self {
        let (first, second) = SipHasher13::new_with_key(secret).hash(key).as_u64();
        Self(first, second)
    }

    /// Returns the byte of the key's hash that selects a shard of the metadata cache. The hash table within a shard
    /// uses other bits of the hash.
    #[must_use]
    pub const fn shard(self) -> u8 {
        self.1 as u8
    }
}
