//! Password hashing (argon2id, 19 MiB, 2 passes), with limits on the cost and the rate of guesses.

use super::denial::Denial;
use super::recent::LruMap;
use super::{Security, random};
use argon2::Argon2;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use mks_format::fault::Fault;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit as Turn, Semaphore};

const CHARACTERS_MIN: usize = 8;
const BYTES_MAX: usize = 1_024;
const HASHING_MAX: usize = 2;
/// The maximum number of logins that may wait for their password to be hashed. The limit is high because many clients
/// may log in at once. If they use the same password, it is hashed only once.
const WAITING_MAX: usize = 4_096;
/// After this number of wrong passwords for one user from one IP address, that address gets one attempt per second for
/// the user. No account is ever locked.
const FAILURES_FREE: u32 = 10;
const THROTTLE_MS: u64 = 1_000;
/// The count of wrong passwords for a user and IP address resets after this long without another wrong password.
const FAILURES_KEPT_MS: u64 = 60_000;
/// HTTP Basic sends the password with each request, so a correct password is cached for this long.
const REMEMBERED_MS: u64 = 300_000;

/// The key by which password guesses are throttled: a hash of the user name, and the client's IP address.
type ThrottleKey = ([u8; 32], IpAddr);

/// One login attempt.
pub(super) struct LoginAttempt<'a> {
    pub(super) user: &'a str,
    pub(super) password: &'a str,
    pub(super) from: IpAddr,
    pub(super) now_ms: u64,
}

pub(super) struct Passwords {
    hashing: Arc<Semaphore>,
    waiting: Semaphore,
    failures: Mutex<LruMap<ThrottleKey, u32>>,
    /// The cache of correct passwords. Each key is a digest of the stored hash and the password.
    remembered: Mutex<LruMap<[u8; 32], ()>>,
    /// Recently tried wrong passwords. The throttle counts a repeated wrong password as only one guess.
    wrong: Mutex<LruMap<(ThrottleKey, [u8; 32]), ()>>,
    digest_key: [u8; 32],
}

impl Passwords {
    pub(super) fn new() -> Self {
        Self {
            hashing: Arc::new(Semaphore::new(HASHING_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            failures: Mutex::default(),
            remembered: Mutex::default(),
            wrong: Mutex::default(),
            digest_key: random(),
        }
    }

    /// Compares a password with the stored hash. If no hash is stored, the check fails but takes just as long.
    pub(super) async fn verify(&self, attempt: LoginAttempt<'_>, stored: Option<&str>) -> Result<(), Denial> {
        let LoginAttempt { user, password, from, now_ms } = attempt;
        if user.len().max(password.len()) > BYTES_MAX {
            return Err(Denial::Password);
        }
        let source = (self.digest(user, ""), from);
        let pair = self.digest(stored.unwrap_or_default(), password);
        // Apply the rate limit on password guesses before looking in the cache of correct passwords. Otherwise an
        // attacker could test guesses against that cache at an unlimited rate.
        let is_remembered = || {
            self.check_throttle(&source, now_ms)?;
            if is_recent(&self.wrong, (source, pair), now_ms) {
                return Err(Denial::Password);
            }
            Ok(is_recent(&self.remembered, pair, now_ms))
        };
        if is_remembered()? {
            return Ok(());
        }
        let permit = self.acquire_permit().await?;
        // Check the password cache and the throttle again. Other logins may have changed both while this login waited
        // for its turn.
        if is_remembered()? {
            return Ok(());
        }
        // Count the login as failed before hashing the password, and reset the count on success. A client then can't
        // evade the rate limit on guesses by cancelling its logins.
        self.count_failure(source, now_ms);
        let password = password.to_owned();
        let stored = stored.map(str::to_owned);
        let (is_right, _permit) = compute(permit, move || matches(&password, stored.as_deref())).await?;
        if !is_right {
            self.wrong.lock().touch((source, pair), now_ms);
            return Err(Denial::Password);
        }
        *self.failures.lock().touch(source, now_ms) = 0;
        self.remembered.lock().touch(pair, now_ms);
        Ok(())
    }

    fn check_throttle(&self, source: &ThrottleKey, now_ms: u64) -> Result<(), Denial> {
        match self.failures.lock().get(source) {
            Some(failed) if failed.value >= FAILURES_FREE && failed.is_within(THROTTLE_MS, now_ms) => {
                Err(Denial::Throttled)
            }
            _ => Ok(()),
        }
    }

    fn count_failure(&self, source: ThrottleKey, now_ms: u64) {
        let mut failures = self.failures.lock();
        let before = failures.get(&source).filter(|failed| failed.is_within(FAILURES_KEPT_MS, now_ms));
        *failures.touch(source, now_ms) = before.map_or(1, |failed| failed.value.saturating_add(1));
    }

    fn digest(&self, first: &str, second: &str) -> [u8; 32] {
        blake3::keyed_hash(&self.digest_key, format!("{first}\n{second}").as_bytes()).into()
    }

    async fn acquire_permit(&self) -> Result<Turn, Denial> {
        let _waiting = self.waiting.try_acquire().map_err(|_| Denial::Busy)?;
        Arc::clone(&self.hashing).acquire_owned().await.map_err(|_| Denial::Busy)
    }
}

/// Whether a password cache has a recently used entry for `key`. A hit extends the entry's lifetime, so that an active
/// client's password need not be hashed again.
fn is_recent<K: Ord>(passwords: &Mutex<LruMap<K, ()>>, key: K, now_ms: u64) -> bool {
    let mut passwords = passwords.lock();
    let is_known = passwords.get(&key).is_some_and(|used| used.is_within(REMEMBERED_MS, now_ms));
    if is_known {
        passwords.touch(key, now_ms);
    }
    is_known
}

/// Runs password hashing on a blocking thread. That thread holds the semaphore permit, so a client can't evade the
/// concurrency limit by cancelling its call.
async fn compute<T: Send + 'static>(
    permit: Turn,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<(T, Turn), Denial> {
    tokio::task::spawn_blocking(move || (work(), permit)).await.map_err(|_| Denial::Busy)
}

impl Security {
    /// The hash of a new password, as a PHC string.
    pub async fn hash_password(&self, password: String) -> Result<String, Fault> {
        if password.len() > BYTES_MAX || password.chars().count() < CHARACTERS_MIN {
            return Err(Fault::invalid(format!(
                "a password has at least {CHARACTERS_MIN} characters and at most {BYTES_MAX} bytes. Nothing was changed"
            )));
        }
        let (hashed, _) = compute(self.passwords.acquire_permit().await?, move || hash(&password)).await?;
        Ok(hashed.ok_or(Denial::Busy)?)
    }
}

/// Hashes a password with a random salt. `None` if there is not enough memory.
fn hash(password: &str) -> Option<String> {
    Some(Argon2::default().hash_password_with_salt(password.as_bytes(), &random::<16>()).ok()?.to_string())
}

fn matches(password: &str, stored: Option<&str>) -> bool {
    let Some(stored) = stored else {
        std::hint::black_box(hash(password));
        return false;
    };
    Argon2::default().verify_password(password.as_bytes(), stored).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn guessing_is_throttled_for_one_address_and_locks_no_account() {
        let (passwords, stored) = (Passwords::new(), hash("the right one").unwrap());
        assert!(stored.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{stored}");
        let guesses: Vec<_> = (0..FAILURES_FREE).map(|number| format!("guess {number}")).collect();
        let attempt =
            |password, host, now_ms| LoginAttempt { user: "ada", password, from: [10, 0, 0, host].into(), now_ms };
        let verify = async |attempt| passwords.verify(attempt, Some(&stored)).await;
        for guess in &guesses {
            assert_eq!(verify(attempt(guess, 1, 0)).await, Err(Denial::Password));
        }
        let workers = futures_util::future::join_all((0..500).map(|_| verify(attempt("the right one", 2, 0))));
        assert_eq!(workers.await, [Ok(()); 500], "many workers of one machine log in at once");
        assert_eq!(verify(attempt("the right one", 1, 999)).await, Err(Denial::Throttled));
        assert_eq!(verify(attempt("the right one", 1, 1_000)).await, Ok(()));
        let removed = passwords.verify(attempt("the right one", 2, 1_000), None).await;
        assert_eq!(removed, Err(Denial::Password), "a cached password is invalid once its hash is removed");
    }

    #[tokio::test]
    async fn a_client_that_repeats_an_old_password_does_not_throttle_its_neighbours() {
        let (passwords, stored) = (Passwords::new(), hash("the new one").unwrap());
        let attempt = |password, now_ms| LoginAttempt { user: "ada", password, from: [10, 0, 0, 1].into(), now_ms };
        for now_ms in (0..20_000).step_by(200) {
            assert_eq!(passwords.verify(attempt("the old one", now_ms), Some(&stored)).await, Err(Denial::Password));
            assert_eq!(passwords.verify(attempt("the new one", now_ms), Some(&stored)).await, Ok(()));
        }
        let changed_back = hash("the old one").unwrap();
        assert_eq!(passwords.verify(attempt("the old one", 20_000), Some(&changed_back)).await, Ok(()));
    }
}
