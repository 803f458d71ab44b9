//! Client shortcuts for tests whose keys and values are text.

use mks_client::v1::{GetResponse, KeyspaceDefinition, Version, WriteResponse};
use mks_client::{Client, Error, get_request, key, put_request};

/// Calls of a client whose keys and values are text.
#[allow(async_fn_in_trait, reason = "its only implementation can be used from any thread")]
pub trait TextClient {
    /// Puts into the keyspace `default`.
    async fn put_text(&self, name: &str, value: &str) -> Result<WriteResponse, Error>;

    /// Gets from the keyspace `default`; see [`text`].
    async fn get_text(&self, name: &str) -> Result<Option<String>, Error>;

    /// Gets from a keyspace; see [`text`].
    async fn get_text_in(&self, keyspace: &str, name: &str) -> Result<Option<String>, Error>;
}

impl TextClient for Client {
    async fn put_text(&self, name: &str, value: &str) -> Result<WriteResponse, Error> {
        self.put(put_request(key("", name.to_owned()), value.to_owned())).await
    }

    async fn get_text(&self, name: &str) -> Result<Option<String>, Error> {
        self.get_text_in("", name).await
    }

    async fn get_text_in(&self, keyspace: &str, name: &str) -> Result<Option<String>, Error> {
        self.get(get_request(key(keyspace, name.to_owned()))).await.map(text)
    }
}

/// The only value of a key; `None` is an absent key.
///
/// # Panics
/// If there are siblings, or the value is not text.
#[must_use]
pub fn text(found: GetResponse) -> Option<String> {
    text_and_timestamp(found).map(|(value, _)| value)
}

/// The only value of a key with its timestamp; see [`text`].
pub(crate) fn text_and_timestamp(found: GetResponse) -> Option<(String, u64)> {
    assert!(found.siblings.is_empty(), "unexpected siblings: {found:?}");
    let version = found.version?;
    let written = version.written;
    texts(vec![version]).pop().map(|value| (value, written))
}

/// The values of siblings.
///
/// # Panics
/// If a value is not text.
#[must_use]
pub fn texts(versions: Vec<Version>) -> Vec<String> {
    versions.into_iter().map(|version| String::from_utf8(version.value.to_vec()).expect("tests store text")).collect()
}

/// Defines a keyspace with a resolver.
#[must_use]
pub fn definition(name: &str, resolver: &str) -> KeyspaceDefinition {
    KeyspaceDefinition { name: name.to_owned(), resolver: Some(resolver.to_owned()), ..KeyspaceDefinition::default() }
}
