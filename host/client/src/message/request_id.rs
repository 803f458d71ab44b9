//! Generates request ids, by which nodes deduplicate retries.

use bytes::Bytes;
use std::time::{SystemTime, UNIX_EPOCH};
use uuid::{Builder, Uuid, Variant, Version};

/// Returns a new request id, a `UUIDv7` (RFC 9562). A replica uses its timestamp to decide whether it could have seen
/// the request before.
#[must_use]
pub fn request_id() -> Bytes {
    Bytes::copy_from_slice(&request_id_at(unix_ms()))
}

/// Each id takes new bits from the system, because a forked child would repeat those of a generator in this process.
pub(crate) fn request_id_at(unix_ms: u64) -> [u8; 16] {
    let [_, _, _, _, _, _, random @ ..] = Uuid::new_v4().into_bytes();
    Builder::from_unix_timestamp_millis(unix_ms, &random).into_uuid().into_bytes()
}

/// Whether a request id is a `UUIDv7`.
pub(crate) fn has_time(id: &[u8]) -> bool {
    Uuid::from_slice(id)
        .is_ok_and(|id| id.get_version() == Some(Version::SortRand) && id.get_variant() == Variant::RFC4122)
}

/// The time in a `UUIDv7`, in Unix milliseconds.
pub(crate) fn made_ms(id: &[u8]) -> u64 {
    id.iter().take(6).fold(0, |time, byte| time << 8 | u64::from(*byte))
}

/// The time of this machine.
pub(crate) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns 64 random bits.
pub(crate) fn random() -> u64 {
    let (high, low) = Uuid::new_v4().as_u64_pair();
    high ^ low
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_is_a_uuid_of_version_7() {
        assert_eq!(made_ms(&request_id_at(0x017F_22E2_79B0)), 0x017F_22E2_79B0);
        assert_ne!(request_id_at(1), request_id_at(1));
        assert!(has_time(&request_id()) && !has_time(Uuid::new_v4().as_bytes()) && !has_time(b"short"));
    }
}
