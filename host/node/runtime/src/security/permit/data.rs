//! Applies rate limits and auditing to authorized data requests. Also checks the rights of long-running scans and
//! watches again as they proceed.

use super::{Action, Permit};
use crate::security::audit::{Event, Line};
use crate::security::caller::Caller;
use crate::security::rates::{Cost, RateExceeded};
use futures_util::stream::{BoxStream, Stream, StreamExt as _, try_unfold};
use mks_format::fault::{Fault, Reason};
use mks_format::version::current_bytes;
use mks_logic::cluster::access::{RateLimits, matches_pattern};
use mks_logic::model::id::KeyspaceId;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::operation::Access;
use mks_logic::protocol::page::Listed;
use mks_logic::protocol::request::Request;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A throttled stream checks its user's limits again after at most this long.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const OWN_CHANGES_PER_SECOND: u64 = 10;

impl Permit<'_> {
    /// Applies the user's rate limits to the authorized requests of one call, which are admitted or refused together.
    /// Also audits each request if the setting `audit.data` lists its keyspace.
    pub(crate) fn start(&self, requests: &[Request]) -> Result<(), Fault> {
        let operations = || requests.iter().map(|request| &request.operation);
        let cost = || {
            let mut cost = Cost::default();
            for operation in operations() {
                operation.for_each_access(|access| {
                    cost.operations += 1;
                    cost.bytes += access.bytes;
                });
            }
            cost
        };
        self.spend(cost).map_err(|exceeded| self.rate_limited(exceeded))?;
        if !self.caller.security().settings.audit.data.is_empty() {
            operations().for_each(|operation| operation.for_each_access(|access| self.audit(access)));
        }
        Ok(())
    }

    /// Limits how often users change their own accounts. Each change is a log entry, which every node writes to disk.
    pub fn start_own_change(&self) -> Result<(), Fault> {
        let limits = RateLimits { operations_per_second: OWN_CHANGES_PER_SECOND, bytes_per_second: 0 };
        // No user name has a space, so this bucket is separate from that for the user's data requests.
        let bucket = format!("{} account", self.user().unwrap_or_default());
        let admitted =
            self.caller.security().rates.admit(&bucket, limits, Cost { operations: 1, bytes: 0 }, Instant::now());
        admitted.map_err(|_| {
            let message = "too many changes of this account. Nothing was changed; wait a second, then try again";
            self.caller.refuse(self.caller.source(), Fault::new(Reason::RateLimited, message))
        })
    }

    fn spend(&self, cost: impl FnOnce() -> Cost) -> Result<(), RateExceeded> {
        let limits = self.rights.map(|rights| rights.limits()).unwrap_or_default();
        let is_limited = self.enforces() && limits != RateLimits::default();
        self.caller.is_limited.store(is_limited, Ordering::Relaxed);
        if !is_limited {
            return Ok(());
        }
        let Some(user) = self.user() else { return Ok(()) };
        self.caller.security().rates.admit(user, limits, cost(), Instant::now())
    }

    fn rate_limited(&self, RateExceeded { rate, unit, wait }: RateExceeded) -> Fault {
        let user = self.user().unwrap_or_default();
        let wait_ms = wait.as_millis() + 1;
        let message = format!(
            "rate limit exceeded: {user} may use {rate} {unit} per second on this node. This attempt changed \
             nothing. Retry in {wait_ms} ms, or ask an administrator for a higher limit"
        );
        self.caller.refuse(self.caller.source(), Fault::new(Reason::RateLimited, message))
    }

    fn audit(&self, access: Access<'_>) {
        let security = self.caller.security();
        let name = self.name_of(access.keyspace);
        if security.settings.audit.data.iter().any(|pattern| matches_pattern(pattern, name)) {
            let key_hash = access.key.map(|key| blake3::hash(&key.partition_key).to_hex()[..16].to_owned());
            security.record(Line { key_hash, ..Line::new(Event::Data, self.source(access.kind.into(), name), "OK") });
        }
    }

    fn name_of(&self, keyspace: KeyspaceId) -> &str {
        self.state.keyspaces.get(&keyspace).map_or("", |keyspace| &keyspace.name)
    }
}

impl Caller {
    /// Counts the bytes of a reply towards the user's rate limit.
    pub fn charge(&self, reply: &Reply) {
        self.charge_bytes(|| reply.as_ref().map_or(0, Answer::read_bytes) + current_bytes(reply));
    }

    /// Counts bytes towards the user's rate limit. Calls `bytes` only if the user has a limit.
    pub fn charge_bytes(&self, bytes: impl FnOnce() -> usize) {
        if self.is_limited.load(Ordering::Relaxed)
            && let Ok(proof) = &self.proof
        {
            self.security().rates.charge(&proof.user, bytes());
        }
    }

    /// Authorizes the caller again before each message of a scan or watch, and throttles the stream to the user's rate
    /// limit.
    pub(crate) fn guard<T: Send + 'static>(
        self: Arc<Self>,
        action: Action,
        keyspace: KeyspaceId,
        parts: impl Stream<Item = Result<T, Fault>> + Unpin + Send + 'static,
        items: fn(&T) -> &[Listed],
    ) -> BoxStream<'static, Result<T, Fault>> {
        let name = self.permit(&self.state()).name_of(keyspace).to_owned();
        let guarded = try_unfold((self, name, parts), move |(caller, name, mut parts)| async move {
            let Some(part) = parts.next().await.transpose()? else { return Ok(None) };
            while let Some(pause) = caller.pause_before(action, &name, items(&part))? {
                tokio::time::sleep(pause.min(PAUSE_MAX)).await;
            }
            Ok(Some((part, (caller, name, parts))))
        });
        guarded.boxed()
    }

    /// Charges `items` to the user's rate limit before a scan or watch sends them. If the user is over the limit,
    /// charges nothing and returns the time to wait.
    fn pause_before(&self, action: Action, keyspace: &str, items: &[Listed]) -> Result<Option<Duration>, Fault> {
        let state = self.state();
        let permit = self.permit(&state);
        permit.require(action, keyspace)?;
        let cost = || Cost { operations: 0, bytes: items.iter().map(Listed::bytes).sum() };
        Ok(permit.spend(cost).err().map(|exceeded| exceeded.wait))
    }
}
