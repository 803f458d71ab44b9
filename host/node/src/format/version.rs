//! Converts a stored version into its form in the API.

use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_proto::v1;

/// Converts a version to protobuf. A version without a value gets an empty one.
pub(crate) fn version_message(version: Version) -> v1::Version {
    v1::Version {
        revision: revision_number(version.revision()),
        value: version.value.unwrap_or_default(),
        written: version.written.0,
        expires_ms: version.expires_ms,
    }
}

/// A revision as the API reports it: zero outside linearizable keyspaces.
pub(crate) fn revision_number(revision: Option<Hlc>) -> u64 {
    revision.map_or(0, |revision| revision.0)
}
