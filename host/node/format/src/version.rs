//! Converts a stored version into its form in the API, and finds the versions that failed conditions report.

use bytes::Bytes;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_proto::v1;

/// Converts a version to protobuf. A version without a value gets an empty one.
pub fn version_message(version: Version) -> v1::Version {
    v1::Version {
        revision: revision_number(version.revision()),
        value: version.value.unwrap_or_default(),
        written: version.written.0,
        expires_ms: version.expires_ms,
    }
}

/// A revision as the API reports it: zero outside linearizable keyspaces.
pub fn revision_number(revision: Option<Hlc>) -> u64 {
    revision.map_or(0, |revision| revision.0)
}

/// The current values in the failed conditions of `reply`, each with the position of its write in the request. A value
/// that is set to `None` reaches the client as omitted.
pub fn current_values(reply: &mut Reply) -> impl Iterator<Item = (usize, &mut Option<Bytes>)> {
    let parts = match reply {
        Ok(Answer::Batch { replies }) => replies.as_mut_slice(),
        single => std::slice::from_mut(single),
    };
    parts.iter_mut().enumerate().filter_map(|(part, reply)| match reply {
        Err(OpError::ConditionFailed { current: Some(current) }) => Some((part, &mut current.value)),
        Err(OpError::Item { position, error }) => match &mut **error {
            OpError::ConditionFailed { current: Some(current) } => Some((usize::from(*position), &mut current.value)),
            _ => None,
        },
        _ => None,
    })
}

/// The size of the current values in the failed conditions of `reply`.
pub fn current_bytes(reply: &Reply) -> usize {
    match reply {
        Ok(Answer::Batch { replies }) => replies.iter().map(current_bytes).sum(),
        Err(OpError::ConditionFailed { current: Some(current) }) => current.value_bytes(),
        Err(OpError::Item { error, .. }) if let OpError::ConditionFailed { current: Some(current) } = &**error => {
            current.value_bytes()
        }
        _ => 0,
    }
}
