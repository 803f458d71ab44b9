//! Encodes what Raft stores or sends, as one format byte followed by postcard.
//!
//! Later releases can append fields to the cluster state, which carries its protocol version unless that is 0. They can
//! also append data to a message, which older releases ignore.

use mks_logic::port::StoreError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The first byte of every stored value and every message. It identifies the format.
const FORMAT: u8 = 7;
/// The first byte of a cluster state at protocol version 1 or higher. The version follows, and then the state.
///
/// Old releases reject this byte, which keeps them from silently dropping newer fields.
const FORMAT_WITH_LEVEL: u8 = 8;
/// Zeros that are appended to a cluster state before it is decoded. Fields that an older release did not write then
/// decode as zero.
const MISSING_FIELDS: [u8; 256] = [0; 256];

/// Why a value could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CodecError {
    #[error("no bytes where a {0} was expected")]
    Empty(&'static str),
    /// The first byte names a format that this release does not know.
    #[error("a {what} has format {found}, but this release reads format {FORMAT}")]
    Format { what: &'static str, found: u8 },
    /// Serialization or deserialization with postcard failed.
    #[error("not a {what}: {error}")]
    Body { what: &'static str, error: String },
}

type Encoded = Result<Vec<u8>, CodecError>;

/// Encodes `value` after a format byte. `what` names the value in error messages.
pub(super) fn encode<T: Serialize>(what: &'static str, value: &T) -> Encoded {
    encode_as(FORMAT, what, value)
}

fn encode_as<T: Serialize>(format: u8, what: &'static str, value: &T) -> Encoded {
    postcard::to_vec(&(format, value)).map_err(|error| CodecError::Body { what, error: error.to_string() })
}

/// Decodes a value that [`encode`] has encoded.
pub(super) fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    postcard::from_bytes(body(what, bytes)?).map_err(|error| CodecError::Body { what, error: error.to_string() })
}

/// Checks the format version in the first byte of an encoded value, and returns the remaining bytes.
fn body<'a>(what: &'static str, bytes: &'a [u8]) -> Result<&'a [u8], CodecError> {
    match bytes {
        [] => Err(CodecError::Empty(what)),
        [FORMAT, body @ ..] => Ok(body),
        [found, ..] => Err(CodecError::Format { what, found: *found }),
    }
}

/// Encodes a message, followed by an extension that only newer releases read.
pub(super) fn encode_extended<T: Serialize, N: Serialize>(what: &'static str, value: &T, new: &N) -> Encoded {
    encode(what, &(value, new))
}

/// Decodes a message and the extra fields that newer releases append to it. If an older release sent the message, the
/// extra fields get their default values.
pub(super) fn decode_extended<T: DeserializeOwned, N: DeserializeOwned + Default>(
    what: &'static str,
    bytes: &[u8],
) -> Result<(T, N), CodecError> {
    let failed = |error: postcard::DeserializerError<_, _>| CodecError::Body { what, error: error.to_string() };
    let (value, rest) = postcard::take_from_bytes(body(what, bytes)?).map_err(failed)?;
    let new = if rest.is_empty() { N::default() } else { postcard::from_bytes(rest).map_err(failed)? };
    Ok((value, new))
}

/// Encodes a value that contains the cluster state, which must be the value's last field. `level` is the feature level
/// (protocol version) of that state.
pub(super) fn encode_state<T: Serialize>(level: u32, value: &T) -> Encoded {
    if level == 0 {
        return encode("state", value);
    }
    encode_as(FORMAT_WITH_LEVEL, "state", &(level, value))
}

/// Decodes a cluster state that [`encode_state`] has encoded, in this release or in an earlier one.
pub(super) fn decode_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (_, state) = split_level(bytes)?;
    postcard::from_bytes(&[state, &MISSING_FIELDS].concat())
        .map_err(|error| CodecError::Body { what: "state", error: error.to_string() })
}

/// Reads the feature level (the cluster-wide protocol version) from an encoded cluster state. This works even if a
/// newer release wrote the state.
pub(super) fn level_of(state: &[u8]) -> Result<u32, CodecError> {
    split_level(state).map(|(level, _)| level)
}

fn split_level(bytes: &[u8]) -> Result<(u32, &[u8]), CodecError> {
    match bytes {
        [FORMAT_WITH_LEVEL, rest @ ..] => postcard::take_from_bytes(rest)
            .map_err(|error| CodecError::Body { what: "state", error: error.to_string() }),
        bytes => Ok((0, body("state", bytes)?)),
    }
}

impl From<CodecError> for StoreError {
    fn from(error: CodecError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_values_round_trip_and_malformed_bytes_are_rejected() {
        let bytes = encode("pair", &(7u64, "x".to_owned())).unwrap();
        assert_eq!(decode::<(u64, String)>("pair", &bytes), Ok((7, "x".to_owned())));
        assert_eq!(decode::<(u64, String)>("pair", &[]), Err(CodecError::Empty("pair")));
        assert_eq!(decode::<(u64, String)>("pair", &[9, 7]), Err(CodecError::Format { what: "pair", found: 9 }));
        assert!(matches!(decode::<(u64, String)>("pair", &bytes[..2]), Err(CodecError::Body { .. })));
    }

    #[test]
    fn old_and_new_releases_decode_an_extended_message() {
        let (old, new) =
            (encode("pair", &(7u64, 8u64)).unwrap(), encode_extended("pair", &(7u64, 8u64), &9u32).unwrap());
        assert_eq!(decode::<(u64, u64)>("pair", &new), Ok((7, 8)), "an old release ignores the rest");
        assert_eq!(decode_extended::<(u64, u64), u32>("pair", &old), Ok(((7, 8), 0)));
        assert_eq!(decode_extended::<(u64, u64), u32>("pair", &new), Ok(((7, 8), 9)));
        assert!(decode_extended::<(u64, u64), u32>("pair", &old[..2]).is_err(), "a truncated message must be rejected");
    }

    #[test]
    fn a_state_can_gain_fields_and_its_level_is_readable() {
        type Old = (u64, Vec<u64>);
        type New = (u64, Vec<u64>, u32, Option<u64>);
        let old = encode_state::<Old>(0, &(7, vec![8])).unwrap();
        assert_eq!(decode_state::<New>(&old), Ok((7, vec![8], 0, None)));
        assert_eq!(level_of(&old), Ok(0));
        let before = encode_state::<New>(0, &(7, vec![8], 0, None)).unwrap();
        assert_eq!(decode::<Old>("state", &before), Ok((7, vec![8])), "an old release reads it before level 1");
        let after = encode_state::<New>(300, &(7, vec![8], 300, Some(1))).unwrap();
        assert_eq!(decode_state::<New>(&after), Ok((7, vec![8], 300, Some(1))));
        assert_eq!(level_of(&after), Ok(300));
        assert_eq!(decode::<Old>("state", &after), Err(CodecError::Format { what: "state", found: 8 }));
        // Nodes have these encoded bytes on disk, so later releases must still decode them.
        assert_eq!(encode_state::<New>(300, &(7, vec![8], 300, Some(1))).unwrap(), [8, 172, 2, 7, 1, 8, 172, 2, 1, 1]);
    }
}
