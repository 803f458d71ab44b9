//! Packs an [`ErrorDetail`] into a gRPC status, and unpacks it.
//!
//! The trailer `grpc-status-details-bin` holds a `google.rpc.Status`, which holds the detail in an `Any`. The gRPC
//! libraries of all languages can decode that format.

use crate::v1::{ErrorDetail, Version};
use bytes::Bytes;
use prost::Message as _;
use prost_types::Any;
use tonic::{Code, Status};
use tonic_types::Status as RpcStatus;

/// The size limit of a gRPC error (its message plus its details), which travels in HTTP/2 headers. Many clients reject
/// headers above 8 KiB, and then lose the whole error.
pub const STATUS_BYTES_MAX: usize = 4 << 10;
/// The size of the largest causal context that is guaranteed to fit into the details of a gRPC error.
pub const CONTEXT_BYTES_MAX: usize = 2 << 10;
/// The length to which the message of a gRPC error is truncated if the error would exceed its size limit.
const MESSAGE_BYTES_MAX: usize = 256;

const DETAIL_TYPE_URL: &str = "type.googleapis.com/mks.v1.ErrorDetail";

/// Builds a gRPC status from `detail`, and attaches `detail` to it.
///
/// A status above [`STATUS_BYTES_MAX`] bytes is shortened: its message is truncated, and its causal context is dropped
/// if larger than [`CONTEXT_BYTES_MAX`] bytes. The current value of a failed condition is dropped first.
#[must_use]
pub fn status_of(detail: &ErrorDetail) -> Status {
    let code = i32::try_from(detail.code).unwrap_or(Code::Unknown as i32);
    let encode = |message: &str, detail: &ErrorDetail| {
        let any = Any { type_url: DETAIL_TYPE_URL.into(), value: detail.encode_to_vec() };
        RpcStatus { code, message: message.into(), details: vec![any] }.encode_to_vec()
    };
    // Compare the size first, so that a large value is not copied only to be dropped.
    if detail.encoded_len() <= STATUS_BYTES_MAX {
        let details = encode(&detail.message, detail);
        if header_bytes(&detail.message, &details) <= STATUS_BYTES_MAX {
            return Status::with_details(Code::from_i32(code), detail.message.clone(), details.into());
        }
    }
    if let Some(current) = detail.current.as_ref().filter(|current| !current.value.is_empty()) {
        let current = Some(Version { value: Bytes::new(), ..current.clone() });
        return status_of(&ErrorDetail { current, value_omitted: true, ..detail.clone() });
    }
    let message = shortened(&detail.message, MESSAGE_BYTES_MAX);
    let mut rest = ErrorDetail { message: String::new(), ..detail.clone() };
    if rest.context.len() > CONTEXT_BYTES_MAX {
        rest.context.clear();
    }
    // Fill the remaining header space with the error message. The header is base64, so four header bytes hold three
    // bytes of the message. Reserve eight bytes for protobuf's length prefixes.
    let free_bytes = STATUS_BYTES_MAX.saturating_sub(header_bytes(&message, &encode(&message, &rest)));
    rest.message = shortened(&detail.message, (free_bytes / 4 * 3).saturating_sub(8));
    Status::with_details(Code::from_i32(code), message.clone(), encode(&message, &rest).into())
}

/// The encoded size of the headers `grpc-message` (percent-encoded) and `grpc-status-details-bin` (base64).
fn header_bytes(message: &str, details: &[u8]) -> usize {
    let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"#%<>`?{}".contains(&byte);
    let message: usize = message.bytes().map(|byte| if plain(byte) { 1 } else { 3 }).sum();
    message + details.len().div_ceil(3) * 4
}

fn shortened(text: &str, bytes_max: usize) -> String {
    const MARK: &str = "...";
    if text.len() <= bytes_max {
        return text.into();
    }
    let end = (0..=bytes_max.saturating_sub(MARK.len())).rev().find(|at| text.is_char_boundary(*at));
    [&text[..end.unwrap_or(0)], MARK].concat()
}

/// Extracts the detail that [`status_of`] put into a status. Returns `None` if the detail is malformed, or if the error
/// did not come from a node (a broken connection, a proxy).
#[must_use]
pub fn detail_of(status: &Status) -> Option<ErrorDetail> {
    let rpc = RpcStatus::decode(status.details()).ok()?;
    let any = rpc.details.into_iter().find(|any| any.type_url == DETAIL_TYPE_URL)?;
    ErrorDetail::decode(&*any.value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detail_round_trips_through_a_status() {
        let detail = ErrorDetail {
            code: Code::DeadlineExceeded as u32,
            reason: "TIMEOUT".into(),
            message: "1 of 2".into(),
            acks: 1,
            needed: 2,
            owners: 3,
            hints: 1,
            context: Bytes::new(),
            ..ErrorDetail::default()
        };
        let status = status_of(&detail);
        assert_eq!(status.code(), Code::DeadlineExceeded);
        assert_eq!(status.message(), "1 of 2");
        assert_eq!(detail_of(&status), Some(detail));
    }

    #[test]
    fn a_status_fits_the_header_limit_of_clients() {
        let detail = |message: &str, context: usize| ErrorDetail {
            code: Code::NotFound as u32,
            reason: "NOT_FOUND".into(),
            message: message.into(),
            context: vec![7; context].into(),
            ..ErrorDetail::default()
        };
        for text in ["x", "a word ", "größer ", "%", "\u{1F5DD}"] {
            for bytes in [0, 20, 500, 700, 1_000, 1_100, 3_000, 100_000] {
                for context in [0, 100, CONTEXT_BYTES_MAX, CONTEXT_BYTES_MAX + 1, 100_000] {
                    let detail = detail(&text.repeat(bytes / text.len()), context);
                    let status = status_of(&detail);
                    let mut headers = tonic::codegen::http::HeaderMap::new();
                    status.add_header(&mut headers).unwrap();
                    let size: usize = headers.values().map(|value| value.len()).sum();
                    assert!(size <= STATUS_BYTES_MAX + 2, "{bytes} bytes of {text:?}, context {context}: {size}");
                    let read = detail_of(&status).unwrap();
                    let start = read.message.strip_suffix("...").unwrap_or(&read.message);
                    assert!(detail.message.starts_with(start));
                    assert!(context > 100 || start.len() >= detail.message.len().min(1_500), "{}", start.len());
                    assert!(detail.message.starts_with(status.message().trim_end_matches("...")));
                    if context <= CONTEXT_BYTES_MAX {
                        assert_eq!(read.context, detail.context, "{bytes} bytes of {text:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_current_value_is_whole_or_marked_as_omitted() {
        for bytes in [0, 1, 2_000, 2_900, 3_000, 3_100, STATUS_BYTES_MAX, 1 << 20] {
            let current = Version { value: vec![7; bytes].into(), revision: 9, ..Version::default() };
            let detail = ErrorDetail { message: "no".into(), current: Some(current), ..ErrorDetail::default() };
            let status = status_of(&detail);
            assert!(header_bytes(status.message(), status.details()) <= STATUS_BYTES_MAX, "{bytes}");
            let read = detail_of(&status).unwrap();
            let current = read.current.unwrap();
            assert_eq!((current.revision, &*read.message), (9, "no"));
            assert_eq!(current.value.len(), if read.value_omitted { 0 } else { bytes });
            assert!(bytes > 2_000 || !read.value_omitted, "{bytes}");
        }
    }

    #[test]
    fn a_status_that_no_node_created_has_no_detail() {
        assert_eq!(detail_of(&Status::unavailable("connection refused")), None);
        let garbage = Status::with_details(Code::Internal, "proxy", Bytes::from_static(b"\xff\x01garbage"));
        assert_eq!(detail_of(&garbage), None);
    }
}
