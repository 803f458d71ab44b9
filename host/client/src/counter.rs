//! Adds to a counter, and returns its new value.

use crate::client::{ADMIN_READ_DEADLINE, Client, Retry};
use crate::error::{Error, refusal};
use crate::transport::credentials::Channel;
use crate::transport::routes::keyspace_of;
use bytes::Bytes;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{ApplyAndViewRequest, ApplyRequest, Key, ListKeyspacesRequest};
use std::time::Duration;
use tonic::{Code, Response};

/// The built-in data types that take `add 1` as a new item.
const COLLECTIONS: [&str; 2] = ["or-set", "hyperloglog"];

impl Client {
    /// Adds to a counter, and returns its value after that. A negative amount subtracts.
    ///
    /// The keyspace must be linearizable. The value is exact, so it can serve as an id. [`Self::apply_and_view`] takes
    /// options, such as a lifetime.
    ///
    /// # Errors
    /// When the keyspace has no counters, or the operation is rejected or not acknowledged.
    /// [`Error::may_have_happened`] shows whether it may still count.
    pub async fn add_and_get(&self, key: Key, amount: i64) -> Result<i128, Error> {
        self.refuse_collection(keyspace_of(&key)).await?;
        let word = if amount < 0 { "sub" } else { "add" };
        let operation = format!("{word} {}", amount.unsigned_abs()).into();
        let apply = Some(ApplyRequest { key: Some(key), operation, options: None });
        let answer = self.apply_and_view(ApplyAndViewRequest { apply, question: Bytes::new() }).await?.answer;
        str::from_utf8(&answer).ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
            let message = "the operation was applied, but the value is not an integer; use `apply_and_view`";
            refusal(Code::Internal, "INTERNAL", message).into()
        })
    }

    /// Asks a node for the data type of a keyspace, once.
    async fn refuse_collection(&self, keyspace: &str) -> Result<(), Error> {
        let is_checked = || self.counter_keyspaces.read().contains(keyspace);
        if is_checked() {
            return Ok(());
        }
        let deadline = self.deadline_ms.map_or(ADMIN_READ_DEADLINE, Duration::from_millis);
        let _place = self.queues.admit_lookup(keyspace, deadline).await;
        if is_checked() {
            return Ok(());
        }
        let ask = |mut admin: AdminClient<Channel>| async move {
            match admin.list_keyspaces(ListKeyspacesRequest {}).await {
                // A proxy may pass on only the service `Kv`.
                Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
                    Ok(Response::new(None))
                }
                listed => Ok(listed?.map(Some)),
            }
        };
        self.turn_to_fastest().await;
        if let Some(list) = self.admin_within(Retry::Read, Some(deadline), ask).await? {
            let mut definitions = list.keyspaces.into_iter().filter_map(|one| one.keyspace);
            let Some(found) = definitions.find(|one| one.name == keyspace) else { return Ok(()) };
            if COLLECTIONS.contains(&found.data_type()) {
                let message = format!(
                    "keyspace {keyspace:?} has the data type {}, which is not a counter. Nothing was written; use \
                     `apply_and_view`",
                    found.data_type()
                );
                return Err(refusal(Code::InvalidArgument, "INVALID", &message).into());
            }
        }
        self.counter_keyspaces.write().insert(keyspace.to_owned());
        Ok(())
    }
}
