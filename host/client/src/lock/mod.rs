//! A lock with a lifetime and a fencing token: waits for its lease, renews it, and reports its loss.

mod boot_clock;
mod lease;

pub use lease::LOCK_TTL_MIN;

use crate::client::Client;
use crate::error::{Error, LOCK_LOST};
use crate::transport::budget::with_jitter;
use boot_clock::{now, sleep_until};
use lease::{Lease, check_ttl, client_error};
use mks_pacing::Backoff;
use mks_proto::v1::Key;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::Code;

/// The pauses after failed renewals, and those of a client that waits for a lock.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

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
    /// A reading of the boot clock.
    until: Duration,
    /// What [`Lock::lost`] reports once `until` has passed.
    reason: LockLost,
}

impl Validity {
    /// The validity after an acknowledged write of the lease.
    fn of(lease: &Lease) -> Self {
        Self { until: lease.valid_until(), reason: LockLost::NotRenewed(lease.ttl_problem()) }
    }

    fn remaining(&self) -> Duration {
        self.until.saturating_sub(now())
    }
}

/// Shows whether a [`Lock`] is still held, to other tasks than its owner. A loss that it shows is still an error of
/// [`Lock::release`].
#[derive(Clone, Debug)]
pub struct LockWatch(watch::Receiver<Validity>);

impl LockWatch {
    /// How long the lock stays valid without a further renewal. Zero: the lock is lost or released.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.0.borrow().remaining()
    }

    /// Waits until at most `notice` remains of the lock.
    pub async fn expiring(&self, notice: Duration) -> LockLost {
        let mut validity = self.0.clone();
        loop {
            let until = validity.borrow_and_update().until;
            if self.remaining() <= notice {
                return validity.borrow().reason.clone();
            }
            tokio::select! {
                Ok(()) = validity.changed() => {}
                () = sleep_until(until.saturating_sub(notice)) => {}
            }
        }
    }
}

/// A lock that this client holds. A background task renews it until it is released, dropped or lost.
///
/// A holder can be paused just after it has checked the lock. So pass [`Self::fencing_token`] with each change to the
/// protected resource, and let the resource reject tokens below the highest that it has seen.
///
/// Dropping the lock releases it in the background, and reports no loss. If the runtime ends first, the lock is free
/// after its lifetime. [`Client::wait_for_releases`] prevents that.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    fencing_token: u64,
    margin: Duration,
    validity: watch::Receiver<Validity>,
    /// Whether a method has returned the loss of the lock to the holder.
    is_loss_known: AtomicBool,
    /// Dropping this sender makes the task release the lock.
    held: oneshot::Sender<()>,
    /// Its result is that of [`Lease::release`].
    task: JoinHandle<Result<bool, Error>>,
}

impl Lock {
    /// Starts the task that renews the lease, and releases it in the end.
    fn keep(mut lease: Lease, fencing_token: u64) -> Self {
        let margin = lease.margin();
        let (sender, validity) = watch::channel(Validity::of(&lease));
        let (held, mut released) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = &mut released => {}
                // The holder of a lost lock may still be stopping its work, so do not free the lock before it says so.
                () = renew(&mut lease, &sender) => drop(released.await),
            }
            sender.send_modify(|validity| validity.until = Duration::ZERO);
            lease.release().await
        });
        Self { fencing_token, margin, validity, is_loss_known: AtomicBool::new(false), held, task }
    }

    /// A number that is higher than that of every earlier holder of this lock. Renewals do not change it.
    #[must_use]
    pub const fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// How long before the end of its lifetime the lock counts as lost, because the clocks of nodes differ. This is
    /// twice the `limits.clock_offset_max_ms` that a node reported at the acquisition, and at least 1 s.
    #[must_use]
    pub const fn margin(&self) -> Duration {
        self.margin
    }

    /// How long the lock stays valid without a further renewal. Zero: the lock is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let remaining = self.validity.borrow().remaining();
        self.is_loss_known.fetch_or(remaining.is_zero(), Ordering::Relaxed);
        remaining
    }

    /// Waits until the lock is lost. The holder must then stop its work at once. A lost lock never becomes valid again.
    pub async fn lost(&self) -> LockLost {
        self.expiring(Duration::ZERO).await
    }

    /// Waits until the lock is lost, or at most `notice` remains of it. For work that needs time to stop.
    pub async fn expiring(&self, notice: Duration) -> LockLost {
        let reason = self.watch().expiring(notice).await;
        self.is_loss_known.fetch_or(self.validity.borrow().remaining().is_zero(), Ordering::Relaxed);
        reason
    }

    /// A view of this lock that does not keep it held.
    #[must_use]
    pub fn watch(&self) -> LockWatch {
        LockWatch(self.validity.clone())
    }

    /// Frees the lock for other clients. If another client holds it by now, this changes nothing. If the future is
    /// dropped, the release continues in the background.
    ///
    /// # Errors
    /// When the lock was lost, unless [`Self::lost`] or [`Self::remaining`] has already reported that.
    /// [`Error::is_lock_lost`] is then true. Any other error means that the delete was not confirmed. The lock is then
    /// free after its lifetime at the latest.
    pub async fn release(self) -> Result<(), Error> {
        let loss = {
            let validity = self.validity.borrow();
            validity.remaining().is_zero().then(|| validity.reason.clone())
        };
        drop(self.held);
        // The task is cancelled only if its runtime has shut down.
        let released = self.task.await.unwrap_or_else(|_| Err(Error::Unreachable(Vec::new())));
        match loss.or(matches!(released, Ok(false)).then_some(LockLost::Replaced)) {
            Some(loss) if !self.is_loss_known.into_inner() => {
                let message = format!(
                    "the lock was lost before its release, because {loss}. Another client may have held it meanwhile, \
                     so check the work that it protected"
                );
                Err(client_error(Code::Aborted, LOCK_LOST, message))
            }
            _ => released.map(drop),
        }
    }
}

/// Renews the lease until it is lost.
async fn renew(lease: &mut Lease, validity: &watch::Sender<Validity>) {
    let mut backoff = BACKOFF;
    loop {
        sleep_until(lease.renewal_due()).await;
        let until = lease.valid_until();
        let written = tokio::select! {
            biased;
            () = sleep_until(until) => return,
            written = lease.write() => written,
        };
        match written {
            Ok(true) => {
                // Check the time under the channel's lock, so that a lock that was seen as lost stays lost.
                let extend = |validity: &mut Validity| {
                    let is_in_time = !validity.remaining().is_zero();
                    if is_in_time {
                        *validity = Validity::of(lease);
                    }
                    is_in_time
                };
                if !validity.send_if_modified(extend) {
                    return;
                }
                backoff.reset();
            }
            Ok(false) => {
                validity.send_replace(Validity { until: Duration::ZERO, reason: LockLost::Replaced });
                return;
            }
            Err(error) => {
                validity.send_modify(|validity| validity.reason = LockLost::NotRenewed(Some(error.to_string())));
                sleep(with_jitter(backoff.next_pause())).await;
            }
        }
    }
}

/// A lease that is being acquired. If this is dropped with its lease, a task removes what the lease may have written.
struct Acquisition(Option<Lease>);

impl Acquisition {
    async fn run(mut self) -> Result<Option<Lock>, Error> {
        let Some(lease) = &mut self.0 else { return Ok(None) };
        let fencing_token = lease.acquire().await?;
        Ok(self.0.take().zip(fencing_token).map(|(lease, fencing_token)| Lock::keep(lease, fencing_token)))
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if let Some(lease) = self.0.take().filter(Lease::may_have_written)
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(lease.abandon());
        }
    }
}

impl Client {
    /// Acquires the lock `key`, and waits while another client holds it. The keyspace must be linearizable. If this
    /// client dies, the lock is free again within the lifetime `ttl`.
    ///
    /// Waiting clients poll a few times per second, and are served in no particular order. To limit the wait, use a
    /// timeout. If that cancels a write that then takes effect, a background task releases the lock.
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
        loop {
            if let Some(lock) = self.lock_within(key.clone(), ttl, Duration::MAX).await? {
                return Ok(lock);
            }
        }
    }

    /// Like [`Self::lock`], but returns `None` if another client still holds the lock after the time `wait`.
    ///
    /// # Errors
    /// As for [`Self::lock`].
    pub async fn lock_within(&self, key: Key, ttl: Duration, wait: Duration) -> Result<Option<Lock>, Error> {
        let (mut backoff, end) = (BACKOFF, now().saturating_add(wait));
        let mut answered = None;
        loop {
            match self.try_lock(key.clone(), ttl).await {
                Ok(None) if now() < end => answered = Some(now()),
                Ok(lock) => return Ok(lock),
                Err(error) => {
                    let may_pass = error.is_transient() || error.may_have_happened();
                    if !may_pass || answered.is_none_or(|answered| now() > end.min(answered + ttl)) {
                        return Err(error);
                    }
                }
            }
            sleep(with_jitter(backoff.next_pause()).min(end.saturating_sub(now()))).await;
        }
    }

    /// Acquires the lock `key` like [`Self::lock`], but returns `None` if another client holds it. The key's value then
    /// names that client's process and machine.
    ///
    /// # Errors
    /// When `ttl` is above a year, or less than 1 s above the [margin](Lock::margin), and so always below
    /// [`LOCK_TTL_MIN`]. Also when the keyspace is not linearizable, or the write fails. If
    /// [`Error::may_have_happened`] is true, a background task tries to release the lock. If that fails too, the lock
    /// may stay taken for one lifetime.
    pub async fn try_lock(&self, key: Key, ttl: Duration) -> Result<Option<Lock>, Error> {
        check_ttl(ttl)?;
        Acquisition(Some(Lease::new(self, key, ttl))).run().await
    }

    /// Waits until this client and its clones hold no lock, and their releases in the background have succeeded or
    /// failed. Call it before the runtime ends, if a [`Lock`] or a wait for one was dropped.
    pub async fn wait_for_releases(&self) {
        self.leases.closed().await;
    }

    /// Returns a clone whose [`Self::wait_for_releases`] waits only for the locks of that clone.
    #[must_use]
    pub fn with_own_locks(&self) -> Self {
        let mut client = self.clone();
        client.leases = watch::Sender::new(());
        client
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::boot_clock::SUSPENDED;
    use crate::message::request::key;
    use tokio::net::TcpSocket;

    #[tokio::test]
    async fn a_lifetime_that_leaves_no_time_to_hold_the_lock_is_refused() {
        let client = Client::new(["127.0.0.1:1"]).unwrap();
        for ttl in [Duration::ZERO, Duration::from_millis(1_999), Duration::MAX] {
            let error = client.lock(key("locks", "a"), ttl).await.unwrap_err();
            assert!(error.reason() == "INVALID" && error.to_string().contains("between 2s and 365 days"), "{error}");
        }
    }

    #[tokio::test]
    async fn the_time_of_a_suspend_counts_against_a_lock() {
        // A socket that does not listen refuses connections.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let client = Client::new([socket.local_addr().unwrap().to_string()]).unwrap();
        let hour = Duration::from_secs(3_600);
        let [watched, unwatched] = [1, 2].map(|token| Lock::keep(Lease::new(&client, key("locks", "a"), hour), token));
        assert!(!watched.remaining().is_zero());
        let suspend = async {
            tokio::task::yield_now().await;
            SUSPENDED.set(hour);
        };
        let (loss, ()) = tokio::join!(tokio::time::timeout(hour / 20, watched.lost()), suspend);
        assert_eq!((loss, watched.remaining()), (Ok(LockLost::NotRenewed(None)), Duration::ZERO));

        // No node confirms either delete.
        assert!(!watched.release().await.unwrap_err().is_lock_lost(), "the holder knows of the loss");
        assert!(unwatched.release().await.unwrap_err().is_lock_lost());
    }
}
