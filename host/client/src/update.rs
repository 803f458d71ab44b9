//! Read-modify-write of one key in a linearizable keyspace, by compare-and-set.

use crate::client::{Client, timeout_of};
use crate::error::Error;
use crate::message::request::{get_request, if_absent, if_revision, put_request};
use bytes::Bytes;
use mks_proto::v1::{Key, PutIfRequest, WriteResponse};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

impl Client {
    /// Replaces a key's value atomically. `change` gets the current value, or `None` if the key is absent, and returns
    /// the new value. If another client writes the key meanwhile, `change` is called again with that client's value.
    /// Only the result of the last call is stored. It expires when the old value would have. A key that was absent
    /// gets the keyspace's default lifetime.
    ///
    /// Updates of one client and key take turns after a conflict. The client's next update of that key then pauses
    /// briefly, so that other clients get their turn too.
    ///
    /// ```no_run
    /// # async fn example(client: mks_client::Client) -> Result<(), mks_client::Error> {
    /// let append = |log: Option<bytes::Bytes>| [&log.unwrap_or_default()[..], b"one more line\n"].concat();
    /// client.update(mks_client::key("config", "log"), append).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// When the keyspace is not linearizable, or a request fails. If [`Error::may_have_happened`] is true, the change
    /// was applied once or not at all, so another call could apply it twice.
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: Key,
        mut change: impl FnMut(Option<Bytes>) -> V,
    ) -> Result<WriteResponse, Error> {
        self.try_update(key, |current| Ok(change(current))).await
    }

    /// Another name of [`Self::update`].
    ///
    /// # Errors
    /// As for [`Self::update`].
    pub async fn update_keeping_ttl<V: Into<Bytes>>(
        &self,
        key: Key,
        change: impl FnMut(Option<Bytes>) -> V,
    ) -> Result<WriteResponse, Error> {
        self.update(key, change).await
    }

    /// Another name of [`Self::try_update`].
    ///
    /// # Errors
    /// As for [`Self::try_update`].
    pub async fn try_update_keeping_ttl<V: Into<Bytes>, E: From<Error>>(
        &self,
        key: Key,
        change: impl FnMut(Option<Bytes>) -> Result<V, E>,
    ) -> Result<WriteResponse, E> {
        self.try_update(key, change).await
    }

    /// Like [`Self::update`], but `change` can end the update with an error. That leaves the key unchanged, so a
    /// session that has expired can stay absent.
    ///
    /// # Errors
    /// The error of `change`, or those of [`Self::update`].
    pub async fn try_update<V: Into<Bytes>, E: From<Error>>(
        &self,
        key: Key,
        mut change: impl FnMut(Option<Bytes>) -> Result<V, E>,
    ) -> Result<WriteResponse, E> {
        if let Some(turn) = self.queues.update_pauses.paused_until(&key) {
            sleep_until(turn).await;
        }
        let mut attempts = 0_u32;
        let mut spent = Duration::ZERO;
        let mut place = None;
        let mut current = self.get(get_request(key.clone())).await?.version;
        loop {
            // Values in other keyspaces have no revision. Any valid condition makes the node explain that.
            let revision = current.as_ref().map(|version| version.revision).filter(|revision| *revision != 0);
            let value: Bytes = change(current.map(|version| version.value))?.into();
            let put = put_request(key.clone(), value);
            let condition = Some(revision.map_or_else(if_absent, if_revision));
            let sent = Instant::now();
            let result = match revision {
                None => self.put_if(PutIfRequest { put: Some(put), condition }).await,
                Some(_) => self.put_keeping_ttl(put, condition).await,
            };
            attempts = attempts.saturating_add(1);
            spent += sent.elapsed();
            let error = match result {
                Ok(written) => {
                    if attempts > 1 {
                        self.queues.update_pauses.record_win(key, spent / attempts);
                    }
                    return Ok(written);
                }
                Err(error) if !error.is_condition_failed() => return Err(error.into()),
                Err(error) => error,
            };
            let mut is_outdated = error.detail().is_some_and(|detail| detail.value_omitted);
            if place.is_none() {
                let limit = timeout_of(self.deadline_ms.map(Duration::from_millis));
                is_outdated |= place.insert(self.queues.admit_loser(&key, limit).await).has_waited;
            }
            // Retry without a pause. A node serves a key's requests in their order of arrival, so a client that paused
            // would always come with an outdated revision.
            current =
                if is_outdated { self.get(get_request(key.clone())).await?.version } else { error.current().cloned() };
        }
    }
}
