//! Adds to a counter, and returns its new value.

use crate::client::Client;
use crate::error::{Error, refusal};
use crate::keyspaces::data_type::DataShape;
use crate::transport::routes::keyspace_of;
use bytes::Bytes;
use mks_proto::v1::{ApplyAndViewRequest, ApplyRequest, Key};
use tonic::Code;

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
        self.check_data_type(keyspace_of(&key), DataShape::Counter).await?;
        let word = if amount < 0 { "sub" } else { "add" };
        let operation = format!("{word} {}", amount.unsigned_abs()).into();
        let apply = Some(ApplyRequest { key: Some(key), operation, options: None });
        let answer = self.apply_and_view(ApplyAndViewRequest { apply, question: Bytes::new() }).await?.answer;
        str::from_utf8(&answer).ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
            let message = "the operation was applied, but the value is not an integer; use `apply_and_view`";
            refusal(Code::Internal, "INTERNAL", message).into()
        })
    }
}
