//! Helpers that build common requests and simplify responses.

use bytes::Bytes;
use mks_proto::v1::condition::When;
use mks_proto::v1::{
    Condition, DeleteIfRequest, DeleteRequest, GetRequest, GetResponse, Key, PutIfRequest, PutRequest, TouchRequest,
    Version, WriteOptions,
};
use std::time::Duration;

/// Builds a key without a sort key. An empty `keyspace` means the keyspace `default`.
#[must_use]
pub fn key(keyspace: &str, partition_key: impl Into<Bytes>) -> Key {
    Key { keyspace: keyspace.to_owned(), partition_key: partition_key.into(), sort_key: Bytes::new() }
}

/// A put without options: the client sets the deadline, and the keyspace decides the rest.
#[must_use]
pub fn put_request(key: Key, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: Some(key), value: value.into(), options: None }
}

/// A get without options: the client sets the deadline, and the keyspace decides the rest.
#[must_use]
pub fn get_request(key: Key) -> GetRequest {
    GetRequest { key: Some(key), options: None }
}

/// A delete without options: the client sets the deadline, and the keyspace decides the rest.
#[must_use]
pub fn delete_request(key: Key) -> DeleteRequest {
    DeleteRequest { key: Some(key), options: None }
}

/// A touch that lets the value expire after `ttl`. `None` removes the lifetime.
#[must_use]
pub fn touch_request(key: Key, ttl: Option<Duration>) -> TouchRequest {
    // A node reads zero as "never", so a lifetime that has run out must not be rounded to it.
    let ttl_ms = ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
    let options = Some(WriteOptions { ttl_ms: Some(ttl_ms), ..WriteOptions::default() });
    TouchRequest { key: Some(key), options, condition: None }
}

/// The condition that the key has no value.
#[must_use]
pub const fn if_absent() -> Condition {
    Condition { when: Some(When::Absent(true)) }
}

/// The condition that the key has a value.
#[must_use]
pub const fn if_present() -> Condition {
    Condition { when: Some(When::Present(true)) }
}

/// The condition that the key has a value with this revision.
#[must_use]
pub const fn if_revision(revision: u64) -> Condition {
    Condition { when: Some(When::Revision(revision)) }
}

/// A conditional put without options.
#[must_use]
pub fn put_if_request(key: Key, value: impl Into<Bytes>, condition: Condition) -> PutIfRequest {
    PutIfRequest { put: Some(put_request(key, value)), condition: Some(condition) }
}

/// A conditional delete without options.
#[must_use]
pub fn delete_if_request(key: Key, condition: Condition) -> DeleteIfRequest {
    DeleteIfRequest { delete: Some(delete_request(key)), condition: Some(condition) }
}

/// All versions of a key in a causal keyspace.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Siblings {
    /// The concurrent versions. There are none for an absent key.
    pub versions: Vec<Version>,
    /// The causal context of these versions. A write with this context replaces exactly them. An absent key has a
    /// context too.
    pub context: Bytes,
}

impl From<GetResponse> for Siblings {
    fn from(GetResponse { version, siblings, context, .. }: GetResponse) -> Self {
        Self { versions: version.into_iter().chain(siblings).collect(), context }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_touch_with_no_time_left_does_not_remove_the_lifetime() {
        let sent = |ttl| touch_request(key("", "k"), ttl).options.unwrap().ttl_ms;
        assert_eq!([sent(Some(Duration::ZERO)), sent(None)], [Some(1), Some(0)]);
    }

    #[test]
    fn siblings_are_all_versions_with_their_context() {
        let version = |value: &'static str| Version { value: value.into(), ..Version::default() };
        let (siblings, context) = (vec![version("eggs"), version("tea")], Bytes::from_static(b"c"));
        let found =
            GetResponse { version: Some(version("milk")), siblings, context: context.clone(), session: Bytes::new() };
        let versions = vec![version("milk"), version("eggs"), version("tea")];
        assert_eq!(Siblings::from(found), Siblings { versions, context: context.clone() });
        let absent = GetResponse { context: context.clone(), ..GetResponse::default() };
        assert_eq!(Siblings::from(absent), Siblings { versions: Vec::new(), context });
    }
}
