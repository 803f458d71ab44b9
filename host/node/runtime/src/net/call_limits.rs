//! The size limit and the timeout of a gRPC call.

use mks_logic::model::limits::Limits;
use std::time::{Duration, Instant};

/// The minimum server-side timeout of a call. Admin requests need this long, even if client deadlines are capped lower.
const OPERATOR_WAIT: Duration = Duration::from_secs(60);
/// The server's timeout for a call is the longest allowed client deadline plus this margin. The margin covers slow
/// uploads and sending the response.
const CALL_GRACE: Duration = Duration::from_secs(5);
/// The length of the prefix of each gRPC message: a flag byte and a four-byte length.
pub(super) const HEAD_BYTES: usize = 5;
/// The allowance for the encoding of one batch item, beyond its key and value.
const ITEM_OVERHEAD_BYTES: usize = 64;
const MESSAGE_OVERHEAD_BYTES: usize = 64 << 10;
/// The calls with records of a backup. Merges can make a record far larger than any request of a client.
pub(super) const RESTORE_PATHS: [&str; 2] = ["/mks.v1.Backup/Load", "/mks.v1.Backup/RestoreKeys"];
/// The size limit of these calls: the largest record of a backup fits.
pub const RESTORE_BYTES_MAX: usize = (64 << 20) + MESSAGE_OVERHEAD_BYTES;

/// The call that uploads a plugin.
pub(super) const INSTALL_PATH: &str = "/mks.v1.Admin/InstallPlugin";
/// The timeout of an upload, which is answered when the node has compiled the plugin and those before it.
pub const INSTALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// When the headers of a call have arrived in its socket, at the latest. Its client's timeout runs from then on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallBegan(pub(crate) Instant);

/// The limits of one gRPC call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallLimits {
    /// The size of the largest message. Larger messages are rejected without being buffered.
    pub message_bytes_max: usize,
    /// The timeout from the request headers to the response headers. A stream may continue indefinitely after that.
    pub answer_timeout: Duration,
}

impl CallLimits {
    /// Derives the size limit and the timeout of gRPC calls from the node's configured `limits`, so that every valid
    /// request fits.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        let one = limits.value_bytes_max + 2 * limits.key_bytes_max;
        let batch = limits.batch_bytes_max + limits.batch_items_max * ITEM_OVERHEAD_BYTES;
        Self {
            message_bytes_max: one.max(batch) + MESSAGE_OVERHEAD_BYTES,
            answer_timeout: Duration::from_millis(limits.deadline_max_ms).max(OPERATOR_WAIT) + CALL_GRACE,
        }
    }
}

/// Parses the header `grpc-timeout`, which has 1 to 8 digits and a unit.
pub(crate) fn parse_timeout(header: &[u8]) -> Option<Duration> {
    let (unit, digits) = header.split_last()?;
    if !(1..=8).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Some(Duration::from_secs(number * 3600)),
        b'M' => Some(Duration::from_secs(number * 60)),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_legal_requests_fit_into_a_message() {
        let limits = Limits::default();
        let max = CallLimits::new(&limits).message_bytes_max;
        assert!(max > limits.batch_bytes_max + limits.batch_items_max * ITEM_OVERHEAD_BYTES);
        assert!(max < limits.batch_bytes_max * 2, "{max} bytes per message are too many");
    }

    #[test]
    fn short_client_deadlines_do_not_limit_operator_requests() {
        let limits = Limits { deadline_max_ms: 1_000, ..Limits::default() };
        assert!(CallLimits::new(&limits).answer_timeout > OPERATOR_WAIT);
    }
}
