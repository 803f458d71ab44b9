//! Generates request ids, by which nodes deduplicate retries.

use bytes::Bytes;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns a new request id, a `UUIDv7` (RFC 9562). A replica uses its timestamp to decide whether it could have seen
/// the request before.
#[must_use]
pub fn request_id() -> Bytes {
    Bytes::copy_from_slice(&request_id_at(unix_ms()))
}

pub(crate) fn request_id_at(unix_ms: u64) -> [u8; 16] {
    uuid(unix_ms.into(), random()).to_be_bytes()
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

/// Returns 128 random bits, taken from the random seeds of the standard library's hashers.
pub(crate) fn random() -> u128 {
    let half = || u128::from(RandomState::new().build_hasher().finish());
    half() << 64 | half()
}

/// Builds a `UUIDv7`: 48 bits of Unix milliseconds, then random bits except for the version and the variant.
const fn uuid(unix_ms: u128, random: u128) -> u128 {
    let version = 7 << 76;
    let variant = 2 << 62;
    let random = random & ((1 << 80) - 1) & !(0xF << 76) & !(3 << 62);
    unix_ms << 80 | version | variant | random
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_is_a_uuid_of_version_7() {
        assert_eq!(uuid(0x017F_22E2_79B0, u128::MAX), 0x017F_22E2_79B0_7FFF_BFFF_FFFF_FFFF_FFFF);
        assert_eq!(uuid(1, 0), 0x0000_0000_0001_7000_8000_0000_0000_0000);
        assert_eq!(made_ms(&request_id_at(0x017F_22E2_79B0)), 0x017F_22E2_79B0);
        assert_ne!(request_id(), request_id());
        assert_eq!(request_id().len(), 16);
    }
}
