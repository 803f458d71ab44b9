//! Read-modify-write of one key, which loses no concurrent write.

use crate::client::Client;
use crate::error::Error;
use crate::message::request::{if_absent, if_revision};
use crate::queues::Place;
use bytes::Bytes;
use mks_proto::v1::{GetRequest, GetResponse, Key, PutIfRequest, PutRequest, WriteOptions, WriteResponse};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// An update of one key in steps, for a caller whose change is no Rust closure, or needs options.
///
/// In a linearizable keyspace it is a compare-and-set. In a causal one, the new value replaces the siblings that were
/// read. Drop it soon: after a conflict, other updates of this client and key wait for it.
#[derive(Debug)]
pub struct Update {
    client: Client,
    read: GetRequest,
    current: GetResponse,
    attempts: u32,
    spent: Duration,
    place: Option<Place>,
}

impl Update {
    /// The value to change.
    #[must_use]
    pub const fn current(&self) -> &GetResponse {
        &self.current
    }

    /// Stores the new value. Returns `None` if another client was faster; [`Self::current`] then has that client's
    /// value. With `keeps_ttl`, the lifetime in `options` applies only to an absent key.
    ///
    /// # Errors
    /// When the keyspace is neither linearizable nor causal, or a request fails.
    pub async fn write(
        &mut self,
        value: Bytes,
        mut options: WriteOptions,
        keeps_ttl: bool,
    ) -> Result<Option<WriteResponse>, Error> {
        let (client, key) = (&self.client, self.read.key.clone());
        let keeps_ttl = keeps_ttl && self.current.version.is_some();
        if !self.current.context.is_empty() {
            // The value may expire before the write, which must not make it permanent.
            options.ttl_ms = if keeps_ttl { Some(self.time_left_ms()) } else { options.ttl_ms };
            options.context = self.current.context.clone();
            // A sloppy put can't ask the owners for the expiry.
            let (asks, put) = (keeps_ttl && !options.sloppy, PutRequest { key, value, options: Some(options) });
            return if asks { client.put_keeping_ttl(put, None).await } else { client.put(put).await }.map(Some);
        }
        // Values in other keyspaces have no revision. Any valid condition makes the node explain that.
        let revision = self.current.version.as_ref().map(|version| version.revision).filter(|revision| *revision != 0);
        let condition = Some(revision.map_or_else(if_absent, if_revision));
        let (put, sent) = (PutRequest { key, value, options: Some(options) }, Instant::now());
        let result = if keeps_ttl && revision.is_some() {
            client.put_keeping_ttl(put, condition).await
        } else {
            client.put_if(PutIfRequest { put: Some(put), condition }).await
        };
        self.attempts = self.attempts.saturating_add(1);
        self.spent += sent.elapsed();
        match result {
            Ok(written) => {
                if let Some(key) = self.read.key.clone().filter(|_| self.attempts > 1) {
                    client.queues.update_pauses.record_win(key, self.spent / self.attempts);
                }
                Ok(Some(written))
            }
            Err(error) if error.is_condition_failed() => self.catch_up(&error).await.map(|()| None),
            Err(error) => Err(error),
        }
    }

    /// Learns the current value after a conflict.
    ///
    /// There is no pause. A node serves a key's requests in their order of arrival, so a client that paused would
    /// always come with an outdated revision.
    async fn catch_up(&mut self, conflict: &Error) -> Result<(), Error> {
        let client = &self.client;
        let mut is_outdated = conflict.detail().is_some_and(|detail| detail.value_omitted);
        if let (None, Some(key)) = (&self.place, &self.read.key) {
            let limit = client.queue_wait_for(client.deadline_ms.map(Duration::from_millis));
            is_outdated |= self.place.insert(client.queues.admit_loser(key, limit).await).has_waited;
        }
        self.current = if is_outdated {
            client.get(self.read.clone()).await?
        } else {
            GetResponse { version: conflict.current().cloned(), ..GetResponse::default() }
        };
        Ok(())
    }

    /// Until the last sibling expires. Zero if one never does.
    fn time_left_ms(&self) -> u64 {
        let mut ends = self.current.version.iter().chain(&self.current.siblings).map(|version| version.expires_ms);
        let last = ends.try_fold(0, |last, end| (end != 0).then(|| end.max(last)));
        last.map_or(0, |last| last.saturating_sub(self.client.clock.now_ms()).max(1))
    }
}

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
        let mut update = self.begin_update(GetRequest { key: Some(key), options: None }).await?;
        // `change` can't merge siblings, so the node must refuse a causal keyspace.
        update.current.context.clear();
        loop {
            let value = change(update.current.version.as_ref().map(|version| version.value.clone()))?.into();
            if let Some(written) = update.write(value, WriteOptions::default(), true).await? {
                return Ok(written);
            }
        }
    }

    /// Reads a key in order to [change it](Update).
    ///
    /// # Errors
    /// When the read fails.
    pub async fn begin_update(&self, read: GetRequest) -> Result<Update, Error> {
        if let Some(turn) = read.key.as_ref().and_then(|key| self.queues.update_pauses.paused_until(key)) {
            sleep_until(turn).await;
        }
        let current = self.get(read.clone()).await?;
        Ok(Update { client: self.clone(), read, current, attempts: 0, spent: Duration::ZERO, place: None })
    }
}
