//! The requests of one acquisition of a lock, which is one key of a linearizable keyspace.
//!
//! A client acquires the lock with a put-if-absent that has a lifetime. It renews and releases the lock on condition
//! of the revision that it wrote last. The value names the holder, and is unique for each acquisition.

use super::boot_clock::now;
use crate::client::Client;
use crate::error::Error;
use crate::message::request::{delete_if_request, get_request, if_absent, if_revision};
use crate::message::request_id::{random, request_id};
use bytes::Bytes;
use mks_proto::v1::{ErrorDetail, Key, PutIfRequest, PutRequest, Version, WriteOptions, WriteResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::Code;

/// The shortest lifetime of a lock. A cluster whose `limits.clock_offset_max_ms` is above 500 needs a longer one.
pub const LOCK_TTL_MIN: Duration = MARGIN_MIN.saturating_add(USABLE_MIN);
/// The longest lifetime of a lock, which is 365 days.
const LOCK_TTL_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The margin with the default clock limit. A lower limit does not shorten it, because a holder also needs time to
/// stop.
const MARGIN_MIN: Duration = Duration::from_secs(1);
/// The shortest part of a lifetime before the margin. A holder needs this time to renew its lock.
const USABLE_MIN: Duration = Duration::from_secs(1);
/// A holder renews its lock after this fraction of the usable lifetime.
const RENEWALS_PER_LIFETIME: u32 = 3;

/// One acquisition of a lock. Its times are readings of the boot clock.
pub(crate) struct Lease {
    client: Client,
    key: Key,
    value: Bytes,
    ttl: Duration,
    /// The highest `limits.clock_offset_max_ms` that a node has reported.
    clock_offset_max_ms: u64,
    /// The revision of the latest write of `value` that this client knows of. Zero before the first one.
    revision: u64,
    /// When the latest acknowledged write was sent. Its lifetime began after that.
    sent: Duration,
    /// The request id of a write that may have changed the key since `revision`, or still may.
    unanswered: Option<Bytes>,
    /// Makes [`Client::wait_for_releases`] wait for this lease.
    _registration: watch::Receiver<()>,
}

impl Lease {
    pub(crate) fn new(client: &Client, key: Key, ttl: Duration) -> Self {
        // Requests of one session run one after the other, and a renewal must not wait for the holder's own requests.
        let mut client = client.clone();
        client.session = None;
        // The holder's other calls must not use up the retries of a renewal.
        client.budget = Arc::default();
        Self {
            _registration: client.leases.subscribe(),
            client,
            key,
            value: holder().into(),
            ttl,
            clock_offset_max_ms: 0,
            revision: 0,
            sent: now(),
            unanswered: None,
        }
    }

    /// The lock counts as lost this long before its lifetime ends. One node's clock starts the lifetime, and another's
    /// ends it. Each may differ from the other nodes by the limit.
    pub(crate) fn margin(&self) -> Duration {
        (2 * Duration::from_millis(self.clock_offset_max_ms)).max(MARGIN_MIN)
    }

    pub(crate) fn valid_until(&self) -> Duration {
        self.sent + self.ttl.saturating_sub(self.margin())
    }

    pub(crate) fn renewal_due(&self) -> Duration {
        self.sent + self.ttl.saturating_sub(self.margin()) / RENEWALS_PER_LIFETIME
    }

    /// Describes a lifetime that is too short for the margin.
    pub(crate) fn ttl_problem(&self) -> Option<String> {
        let ttl = self.ttl;
        let margin = self.margin();
        let offset_ms = self.clock_offset_max_ms;
        let ttl_min = margin + USABLE_MIN;
        (ttl < ttl_min).then(|| {
            format!(
                "its lifetime of {ttl:?} is too short for this cluster. A holder must stop {margin:?} before the \
                 lifetime ends, as limits.clock_offset_max_ms is {offset_ms}. Use at least {ttl_min:?}"
            )
        })
    }

    /// Whether the key may have this lease's value, now or later.
    pub(crate) const fn may_have_written(&self) -> bool {
        self.revision != 0 || self.unanswered.is_some()
    }

    /// Returns the fencing token, or `None` if another client holds the lock.
    pub(crate) async fn acquire(&mut self) -> Result<Option<u64>, Error> {
        if !self.write().await? {
            return Ok(None);
        }
        if let Some(problem) = self.ttl_problem() {
            if self.release().await.is_ok() {
                self.revision = 0;
            }
            return Err(invalid_ttl(&problem));
        }
        let fencing_token = self.revision;
        // After a slow answer, little or nothing of the lifetime may be left.
        Ok((now() <= self.renewal_due() || self.write().await?).then_some(fencing_token))
    }

    /// Writes the value with a new lifetime. Returns false if the key belongs to another client, or has expired.
    pub(crate) async fn write(&mut self) -> Result<bool, Error> {
        loop {
            let request_id = request_id();
            let sent = now();
            // If this future is dropped, the id stays.
            let earlier = self.unanswered.replace(request_id.clone());
            let error = match self.put(request_id, false).await {
                Ok(written) => {
                    self.revision = written.revision;
                    self.sent = sent;
                    self.unanswered = None;
                    self.clock_offset_max_ms = self.clock_offset_max_ms.max(written.clock_offset_max_ms);
                    return Ok(true);
                }
                Err(error) if error.may_have_happened() => return Err(error),
                Err(error) => error,
            };
            self.unanswered = earlier;
            if !self.is_still_own(error).await? {
                return Ok(false);
            }
        }
    }

    async fn put(&self, request_id: Bytes, retried: bool) -> Result<WriteResponse, Error> {
        let ttl_ms = Some(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX));
        let options = Some(WriteOptions { ttl_ms, request_id, retried, ..WriteOptions::default() });
        let put = Some(PutRequest { key: Some(self.key.clone()), value: self.value.clone(), options });
        let condition = Some(if self.revision == 0 { if_absent() } else { if_revision(self.revision) });
        self.client.put_if(PutIfRequest { put, condition }).await
    }

    /// After a failed condition: whether the key still has this lease's value. That happens if a renewal took effect
    /// without being acknowledged. Any other error is returned.
    async fn is_still_own(&mut self, error: Error) -> Result<bool, Error> {
        if !error.is_condition_failed() {
            return Err(error);
        }
        let current = match error.detail() {
            Some(_) if self.unanswered.is_none() => None,
            Some(detail) if detail.value_omitted => self.client.get(get_request(self.key.clone())).await?.version,
            Some(detail) => detail.current.clone(),
            None => return Err(error),
        };
        Ok(self.adopt(current))
    }

    /// Takes over the revision of the key's current version, if that has this lease's value.
    fn adopt(&mut self, current: Option<Version>) -> bool {
        let own = current.filter(|current| current.value == self.value);
        self.revision = own.as_ref().map_or(self.revision, |own| own.revision);
        own.is_some()
    }

    /// Deletes the key if it still has this lease's value. Returns false if that shows that the lock was lost.
    ///
    /// A retried delete gets the outcome of its first attempt, so it does not mistake its own effect for a loss.
    pub(crate) async fn release(&mut self) -> Result<bool, Error> {
        loop {
            let request = delete_if_request(self.key.clone(), if_revision(self.revision));
            let Err(error) = self.client.delete_if(request).await else { return Ok(true) };
            if !self.is_still_own(error).await? {
                // A slow delete may find that the key has expired after the holder had finished.
                return Ok(now() >= self.valid_until());
            }
        }
    }

    /// Removes what a cancelled or failed acquisition may have written. After an error, the lifetime does that.
    pub(crate) async fn abandon(mut self) {
        // A read could overtake the first write. After a retry with its id, that write can no longer take effect.
        if self.revision == 0
            && let Some(request_id) = self.unanswered.clone()
        {
            match self.put(request_id, true).await {
                Ok(written) => self.revision = written.revision,
                Err(error) if error.is_condition_failed() => {}
                Err(_) => {
                    let found = self.client.get(get_request(self.key.clone())).await;
                    self.adopt(found.ok().and_then(|found| found.version));
                }
            }
        }
        if self.revision != 0 {
            drop(self.release().await);
        }
    }
}

/// Rejects a lifetime that no cluster allows.
pub(crate) fn check_ttl(ttl: Duration) -> Result<(), Error> {
    if (LOCK_TTL_MIN..=LOCK_TTL_MAX).contains(&ttl) {
        return Ok(());
    }
    Err(invalid_ttl(&format!(
        "its lifetime of {ttl:?} is not between {LOCK_TTL_MIN:?} and 365 days. A holder must stop at least \
         {MARGIN_MIN:?} before the lifetime ends, as the clocks of nodes differ. Try 10s"
    )))
}

fn invalid_ttl(problem: &str) -> Error {
    client_error(Code::InvalidArgument, "INVALID", format!("the lock was not acquired, because {problem}"))
}

/// An error of the client, in the form of a node's refusal.
pub(crate) fn client_error(code: Code, reason: &str, message: String) -> Error {
    let reason = reason.to_owned();
    Error::Refused(Box::new(ErrorDetail { code: code as u32, reason, message, ..ErrorDetail::default() }))
}

/// The value of a lock: this process, its machine, and a random id of the acquisition.
fn holder() -> String {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let host = std::env::var("COMPUTERNAME").unwrap_or_else(|_| "an unknown machine".to_owned());
    format!("process {} on {host} (id {:016x})", std::process::id(), random())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request::key;

    #[test]
    fn the_margin_is_twice_the_clock_limit_and_at_least_a_second() {
        let mut lease = Lease::new(&Client::new(["a:1"]).unwrap(), key("locks", "a"), Duration::from_secs(10));
        // The limit is zero until a node has reported it.
        for (offset_ms, margin_ms) in [(0, 1_000), (100, 1_000), (500, 1_000), (4_500, 9_000)] {
            lease.clock_offset_max_ms = offset_ms;
            assert_eq!(lease.valid_until() - lease.sent, Duration::from_millis(10_000 - margin_ms));
            assert_eq!(lease.ttl_problem(), None);
        }
        for offset_ms in [4_501, u64::MAX] {
            lease.clock_offset_max_ms = offset_ms;
            assert!(lease.ttl_problem().is_some());
        }
    }

    #[test]
    fn each_acquisition_has_its_own_value() {
        assert_ne!(holder(), holder());
    }
}
