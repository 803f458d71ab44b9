//! Parses the `grpc-timeout` header, which states how long the client waits.

use crate::net::parse_timeout;
use mks_format::fault::{Fault, Reason};
use std::time::Duration;
use tonic::metadata::MetadataMap;

/// The node reserves 1/`TRAVEL_SHARE` of a client's timeout for the response to travel back to the client.
const TRAVEL_SHARE: u32 = 20;

/// Returns the time that the node may spend on a call, so that the response arrives before the client times out.
/// Returns `None` if the call has no `grpc-timeout` header.
///
/// # Errors
/// If the timeout is zero or malformed. gRPC prescribes 1 to 8 digits and a unit.
pub fn timeout_of(metadata: &MetadataMap) -> Result<Option<Duration>, Fault> {
    let Some(header) = metadata.get("grpc-timeout") else { return Ok(None) };
    let timeout = parse_timeout(header.as_bytes()).ok_or_else(|| {
        Fault::invalid(format!("grpc-timeout is {header:?}; it must be 1 to 8 digits and one of the units H M S m u n"))
    })?;
    if timeout.is_zero() {
        return Err(Fault::new(
            Reason::Timeout,
            "the deadline had passed when the request arrived; this attempt changed nothing",
        ));
    }
    Ok(Some(timeout - timeout / TRAVEL_SHARE))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(header: &'static str) -> Result<Option<Duration>, Fault> {
        let mut metadata = MetadataMap::new();
        metadata.insert("grpc-timeout", header.parse().unwrap());
        timeout_of(&metadata)
    }

    #[test]
    fn every_unit_is_parsed_and_time_is_reserved_for_the_response() {
        assert_eq!(timeout_of(&MetadataMap::new()), Ok(None));
        for (header, ms) in [("1H", 3_420_000), ("2M", 114_000), ("3S", 2_850), ("200m", 190), ("40000u", 38)] {
            assert_eq!(of(header), Ok(Some(Duration::from_millis(ms))), "{header}");
        }
        assert_eq!(of("20n"), Ok(Some(Duration::from_nanos(19))));
    }

    #[test]
    fn a_malformed_timeout_is_refused() {
        for header in ["", "S", "5", "-1S", "1.5S", "123456789S", "1s", "1 S", "99999999999999999999H"] {
            assert_eq!(of(header).unwrap_err().reason, Reason::Invalid, "{header:?}");
        }
        assert_eq!(of("0S").unwrap_err().reason, Reason::Timeout);
    }
}
