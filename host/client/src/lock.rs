//! A lock with a lifetime (a lease) and a fencing token, stored as one key of a linearizable keyspace.
//!
//! A client acquires the lock with a put-if-absent that has a lifetime. It renews and releases the lock on condition
//! of the revision that it wrote last. The value names the holder, and is unique for each acquisition.

use crate::client::Client;
use crate::error::Error;
use crate::request::{delete_if_request, get_request, if_absent, if_revision};
use crate::request_id::request_id;
use bytes::Bytes;
use mks_proto::v1::{Condition, ErrorDetail, Key, PutIfRequest, PutRequest, WriteOptions};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Code;

/// The shortest lifetime of a lock. A holder can't use the last second, and needs time to renew the lock before it.
pub const LOCK_TTL_MIN: Duration = Duration::from_secs(2);
/// The longest lifetime of a lock, which is 365 days.
const LOCK_TTL_MAX: Duration = Duration::from_secs(365 * 86_400);
/// A lock counts as lost this long before its lifetime ends. Nodes expire it by their own clocks, which may differ.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);
/// A holder renews its lock after this fraction of the usable lifetime.
const RENEWALS_PER_LIFETIME: u32 = 3;
/// The pause after a failed renewal, and the first pause of a client that waits for a lock.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Pauses double up to this length.
const PAUSE_MAX: Duration = Duration::from_millis(320);

/// Why a client no longer holds its lock.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LockLost {
    /// No renewal was acknowledged in time. Holds the error of the last renewal, if one has failed.
    #[error("it was not renewed in time{}", .0.as_ref().map(|error| format!(": {error}")).unwrap_or_default())]
    NotRenewed(Option<String>),
    /// The key no longer has this holder's value.
    #[error("its key has expired, or another client has deleted or overwritten it")]
    Replaced,
}

/// How long a holder may rely on its lock.
#[derive(Clone, Debug)]
struct Validity {
    until: Instant,
    /// What [`Lock::lost`] reports once `until` has passed.
    reason: LockLost,
}

/// A lock that this client holds. A background task renews it until it is released, dropped or lost.
///
/// A holder can be paused just after it has checked the lock. So pass [`Self::fencing_token`] with each change to the
/// protected resource, and let the resource reject tokens below the highest that it has seen.
///
/// Dropping the lock releases it in the background. If the runtime ends first, the lock is free after its lifetime.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    fencing_token: u64,
    validity: watch::Receiver<Validity>,
    /// Dropping this sender makes the task release the lock.
    held: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

impl Lock {
    /// A number that is higher than that of every earlier holder of this lock. Renewals do not change it.
    #[must_use]
    pub const fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// How long the lock stays valid without a further renewal. Zero: the lock is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.validity.borrow().until.saturating_duration_since(Instant::now())
    }

    /// Waits until the lock is lost. The holder must then stop its work at once. A lost lock never becomes valid again.
    pub async fn lost(&self) -> LockLost {
        self.expiring(Duration::ZERO).await
    }

    /// Waits until the lock is lost, or at most `notice` remains of it. For work that needs time to stop.
    pub async fn expiring(&self, notice: Duration) -> LockLost {
        let mut validity = self.validity.clone();
        loop {
            let Validity { until, reason } = validity.borrow_and_update().clone();
            let Some(wait) = until.checked_duration_since(Instant::now()).and_then(|left| left.checked_sub(notice))
            else {
                return reason;
            };
            tokio::select! {
                Ok(()) = validity.changed() => {}
                () = sleep(wait) => {}
            }
        }
    }

    /// Frees the lock for other clients. If another client holds it by now, this changes nothing.
    ///
    /// # Errors
    /// When the delete fails. The lock is then free after its lifetime at the latest.
    pub async fn release(self) -> Result<(), Error> {
        drop(self.held);
        // The task is cancelled only if its runtime has shut down.
        self.task.await.unwrap_or_else(|_| Err(Error::Unreachable(Vec::new())))
    }
}

/// One acquisition of a lock.
struct Lease {
    client: Client,
    key: Key,
    value: Bytes,
    ttl: Duration,
    /// The revision of the latest write of `value` that this client knows of.
    revision: u64,
    /// When the latest acknowledged write was sent. Its lifetime began after that.
    sent: Instant,
}

impl Lease {
    fn valid_until(&self) -> Instant {
        self.sent + self.ttl.saturating_sub(CLOCK_MARGIN)
    }

    fn renewal_due(&self) -> Instant {
        self.sent + self.ttl.saturating_sub(CLOCK_MARGIN) / RENEWALS_PER_LIFETIME
    }

    /// Writes the value with a new lifetime. Returns false if the key has neither the expected state nor this value.
    async fn write(&mut self, mut condition: Condition) -> Result<bool, Error> {
        loop {
            let ttl_ms = Some(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX));
            let options = Some(WriteOptions { ttl_ms, ..WriteOptions::default() });
            let put = Some(PutRequest { key: Some(self.key.clone()), value: self.value.clone(), options });
            let sent = Instant::now();
            match self.client.put_if(PutIfRequest { put, condition: Some(condition) }).await {
                Ok(written) => {
                    (self.revision, self.sent) = (written.revision, sent);
                    return Ok(true);
                }
                Err(error) if self.revision == 0 && error.is_condition_failed() => return Ok(false),
                Err(error) => match self.own_revision(error).await? {
                    Some(revision) => condition = if_revision(revision),
                    None => return Ok(false),
                },
            }
        }
    }

    /// After a failed condition: the key's revision if the key still has this lease's value. That happens if a renewal
    /// took effect without being acknowledged. Any other error is returned.
    async fn own_revision(&self, error: Error) -> Result<Option<u64>, Error> {
        let current = match error.detail().filter(|_| error.is_condition_failed()) {
            Some(detail) if detail.value_omitted => self.client.get(get_request(self.key.clone())).await?.version,
            Some(detail) => detail.current.clone(),
            None => return Err(error),
        };
        Ok(current.filter(|current| current.value == self.value).map(|current| current.revision))
    }

    /// Renews the lease until it is lost.
    async fn renew(&mut self, validity: &watch::Sender<Validity>) {
        let mut pause = PAUSE_MIN;
        loop {
            sleep_until(self.renewal_due()).await;
            let until = self.valid_until();
            if Instant::now() >= until {
                return;
            }
            match timeout_at(until, self.write(if_revision(self.revision))).await {
                Ok(Ok(true)) => {
                    // Check the time under the channel's lock, so that a lock that was seen as lost stays lost.
                    let extend = |validity: &mut Validity| {
                        let is_in_time = Instant::now() < validity.until;
                        if is_in_time {
                            *validity = Validity { until: self.valid_until(), reason: LockLost::NotRenewed(None) };
                        }
                        is_in_time
                    };
                    if !validity.send_if_modified(extend) {
                        return;
                    }
                    pause = PAUSE_MIN;
                }
                Ok(Ok(false)) => {
                    validity.send_replace(Validity { until: Instant::now().min(until), reason: LockLost::Replaced });
                    return;
                }
                Ok(Err(error)) => {
                    validity.send_modify(|validity| validity.reason = LockLost::NotRenewed(Some(error.to_string())));
                    back_off(&mut pause).await;
                }
                Err(_) => return,
            }
        }
    }

    /// Deletes the key if it still has this lease's value.
    async fn release(&self) -> Result<(), Error> {
        let mut own = Some(self.revision);
        while let Some(revision) = own {
            own = match self.client.delete_if(delete_if_request(self.key.clone(), if_revision(revision))).await {
                Ok(_) => None,
                Err(error) => self.own_revision(error).await?,
            };
        }
        Ok(())
    }

    /// Starts the task that renews the lease, and releases it in the end.
    fn keep(mut self, fencing_token: u64) -> Lock {
        let (sender, validity) =
            watch::channel(Validity { until: self.valid_until(), reason: LockLost::NotRenewed(None) });
        let (held, mut released) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = &mut released => {}
                // The holder of a lost lock may still be stopping its work, so do not free the lock before it says so.
                () = self.renew(&sender) => drop(released.await),
            }
            self.release().await
        });
        Lock { fencing_token, validity, held, task }
    }
}

impl Client {
    /// Acquires the lock `key`, and waits while another client holds it. The keyspace must be linearizable. If this
    /// client dies, the lock is free again within the lifetime `ttl`.
    ///
    /// Waiting clients poll a few times per second, and are served in no particular order. To limit the wait, use a
    /// timeout. If that cancels a write that then takes effect, the lock stays taken for one lifetime.
    ///
    /// ```no_run
    /// # async fn work(_token: u64) {}
    /// # async fn example(client: mks_client::Client) -> Result<(), mks_client::Error> {
    /// let lock = client.lock(mks_client::key("locks", "backup"), std::time::Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     () = work(lock.fencing_token()) => {}
    ///     reason = lock.lost() => eprintln!("lost the lock: {reason}"),
    /// }
    /// lock.release().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Self::try_lock`]. Once the client waits, it tolerates an unavailable cluster for the time `ttl`.
    pub async fn lock(&self, key: Key, ttl: Duration) -> Result<Lock, Error> {
        let (mut pause, mut answered) = (PAUSE_MIN, None);
        loop {
            match self.try_lock(key.clone(), ttl).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => answered = Some(Instant::now()),
                Err(error) => {
                    let may_pass = error.is_transient() || error.may_have_happened();
                    if !may_pass || answered.is_none_or(|answered| answered.elapsed() > ttl) {
                        return Err(error);
                    }
                }
            }
            back_off(&mut pause).await;
        }
    }

    /// Acquires the lock `key` like [`Self::lock`], but returns `None` if another client holds it. The key's value then
    /// names that client's process and machine.
    ///
    /// # Errors
    /// When `ttl` is below [`LOCK_TTL_MIN`] or above a year, the keyspace is not linearizable, or the write fails. If
    /// [`Error::may_have_happened`] is true, the lock may stay taken for one lifetime.
    pub async fn try_lock(&self, key: Key, ttl: Duration) -> Result<Option<Lock>, Error> {
        check_ttl(ttl)?;
        // Requests of one session run one after the other, and a renewal must not wait for the holder's own requests.
        let mut client = self.clone();
        client.session = None;
        let mut lease = Lease { client, key, value: holder().into(), ttl, revision: 0, sent: Instant::now() };
        if !lease.write(if_absent()).await? {
            return Ok(None);
        }
        let fencing_token = lease.revision;
        // After a slow answer, little or nothing of the lifetime may be left.
        if Instant::now() > lease.renewal_due() && !lease.write(if_revision(lease.revision)).await? {
            return Ok(None);
        }
        Ok(Some(lease.keep(fencing_token)))
    }
}

fn check_ttl(ttl: Duration) -> Result<(), Error> {
    if (LOCK_TTL_MIN..=LOCK_TTL_MAX).contains(&ttl) {
        return Ok(());
    }
    let message = format!(
        "the lock was not acquired, because its lifetime of {ttl:?} is not between {LOCK_TTL_MIN:?} and 365 days. A \
         holder must stop {CLOCK_MARGIN:?} before the lifetime ends, as the clocks of nodes differ. Try 10s"
    );
    let (code, reason) = (Code::InvalidArgument as u32, "INVALID".to_owned());
    Err(Error::Refused(Box::new(ErrorDetail { code, reason, message, ..ErrorDetail::default() })))
}

/// 64 random bits, which are the last ones of a new request id.
fn random() -> u64 {
    request_id().last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Sleeps for a random time between half of `pause` and all of it, and doubles `pause` for the next call.
async fn back_off(pause: &mut Duration) {
    sleep(*pause / 2 + *pause * u32::from(random().to_le_bytes()[0]) / 512).await;
    *pause = (*pause * 2).min(PAUSE_MAX);
}

/// The value of a lock: this process, its machine, and a random id of the acquisition.
fn holder() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    let host = host.as_deref().map_or("an unknown machine", str::trim);
    format!("process {} on {host} (id {:016x})", std::process::id(), random())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::key;

    #[tokio::test]
    async fn a_lifetime_that_leaves_no_time_to_hold_the_lock_is_refused() {
        let client = Client::new(["127.0.0.1:1"]).unwrap();
        for ttl in [Duration::ZERO, Duration::from_millis(1_999), Duration::MAX] {
            let error = client.lock(key("locks", "a"), ttl).await.unwrap_err();
            assert!(error.reason() == "INVALID" && error.to_string().contains("between 2s and 365 days"), "{error}");
        }
    }

    #[test]
    fn each_acquisition_has_its_own_value() {
        assert_ne!(holder(), holder());
    }
}
