//! The client and its settings.

use crate::definitions::Definitions;
use crate::error::{CLOSED, Error, refusal};
use crate::queues::Queues;
use crate::session::{Session, Turn};
use crate::transport::budget::{Retries, RetryBudget};
use crate::transport::clock::ClusterClock;
use crate::transport::connect::{CachedConnection, addresses};
use crate::transport::credentials::Credentials;
use crate::transport::dial::Dialer;
use crate::transport::hedge::Hedging;
use crate::transport::region::ALL_REGIONS;
use crate::transport::routes::{Routes, Stage};
use crate::transport::seeds::Seeds;
use crate::transport::sent_ids::SentIds;
use bytes::Bytes;
use mks_proto::v1::WriteOptions;
use parking_lot::RwLock;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::Code;

/// How long the client waits beyond the request's deadline. The node's own error is more informative than a local
/// timeout.
const DEADLINE_SLACK: Duration = Duration::from_secs(2);
/// The client's timeout for a request without a deadline. It is a few seconds above a node's usual maximum deadline of
/// one minute, which can be configured up to an hour.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(67);
/// The part of an attempt's timeout that is left for the node's own error to arrive: a fifth, up to this time.
const ANSWER_MARGIN_MAX: Duration = Duration::from_millis(500);
/// Owners remember a request id for ten minutes. A later retry could count twice, so a call gives up well before.
const TIMEOUT_MAX: Duration = Duration::from_mins(5);

/// A client of one node, or of several nodes of a cluster.
///
/// [`Client::connect`] creates a client that routes by the ring, for programs that send many requests. [`Client::new`]
/// creates a client that uses only the given addresses, for single requests and behind proxies. Clones are cheap and
/// share connections.
#[derive(Clone, Debug)]
pub struct Client {
    addresses: Vec<String>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) deadline_ms: Option<u64>,
    /// How long the client waits for a node beyond the deadline.
    slack: Duration,
    /// The time for one call with all its retries.
    pub(crate) timeout: Option<Duration>,
    /// Whether small requests to the seeds share a stream.
    pub(crate) is_pipelined: bool,
    /// Whether the caller has declared that a repeated write is harmless.
    pub(crate) is_idempotent: bool,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) cached: Arc<CachedConnection>,
    pub(crate) seeds: Arc<Seeds>,
    pub(crate) budget: Arc<RetryBudget>,
    pub(crate) hedging: Arc<Hedging>,
    pub(crate) sent_ids: Arc<SentIds>,
    /// The region that the user has chosen, or empty.
    pub(crate) configured_region: String,
    /// The region of [`Self::with_fallback_region`], or empty.
    pub(crate) fallback_region: String,
    /// The region that each of the caller's request ids was sent with.
    regions_of_ids: Arc<SentIds>,
    /// The keyspaces in which a write has returned no revision. A client without routes knows only by this set that a
    /// keyspace is not linearizable.
    pub(crate) plain_keyspaces: Arc<RwLock<HashSet<String>>>,
    pub(crate) definitions: Arc<Definitions>,
    pub(crate) queues: Arc<Queues>,
    /// Each acquisition of a lock has a receiver of this channel, until its release has ended.
    pub(crate) leases: watch::Sender<()>,
    /// The latest ring and connections. `None` if the client does not discover the cluster.
    pub(crate) routes: Option<watch::Receiver<Arc<Routes>>>,
    pub(crate) session: Option<Arc<Session>>,
}

impl Client {
    /// Creates a client of the nodes at these addresses, `HOST:PORT` each. The client connects on first use, and tries
    /// the addresses in order. Reads and writes go to the first node that is neither slow nor in another zone. Other
    /// calls stay with the node that answered last, until that node fails or the client is idle for 5 s.
    ///
    /// # Errors
    /// When no address is given, or an address is invalid.
    pub fn new<T: AsRef<str>>(nodes: impl IntoIterator<Item = T>) -> Result<Self, Error> {
        Ok(Self {
            addresses: addresses(nodes)?,
            dialer: Dialer::new(Credentials::default()),
            deadline_ms: None,
            slack: DEADLINE_SLACK,
            timeout: None,
            is_pipelined: false,
            is_idempotent: false,
            clock: Arc::default(),
            cached: Arc::default(),
            seeds: Arc::default(),
            budget: Arc::default(),
            hedging: Arc::default(),
            sent_ids: Arc::default(),
            configured_region: String::new(),
            fallback_region: String::new(),
            regions_of_ids: Arc::default(),
            plain_keyspaces: Arc::default(),
            definitions: Arc::default(),
            queues: Arc::default(),
            leases: watch::Sender::new(()),
            routes: None,
            session: None,
        })
    }

    /// Returns a client with the same addresses and these credentials. The new client opens its own connections, and
    /// routes by the ring only after [`Self::discover`].
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self { dialer: Dialer::new(credentials), cached: Arc::default(), seeds: Arc::default(), routes: None, ..self }
    }

    /// Returns a client that stays in this region, instead of that of its first address that answers. It routes by the
    /// ring only after [`Self::discover`]. Until then it names the region in its requests, and sends them to any of
    /// its addresses.
    ///
    /// The field `region` in the options of a request overrides this, for example with [`ALL_REGIONS`].
    ///
    /// # Errors
    /// When `region` is [`ALL_REGIONS`].
    pub fn with_region(self, region: &str) -> Result<Self, Error> {
        if region == ALL_REGIONS {
            let message = "a client stays in one region; to reach all regions, set `region` in a request's options";
            return Err(refusal(Code::InvalidArgument, "INVALID", message).into());
        }
        Ok(Self { configured_region: region.to_owned(), routes: None, ..self })
    }

    /// Returns a client that uses this region while that sees no member of the client's own region alive. It may lack
    /// the latest writes. This takes effect with [`Self::discover`].
    #[must_use]
    pub fn with_fallback_region(self, region: &str) -> Self {
        Self { fallback_region: region.to_owned(), routes: None, ..self }
    }

    /// The region that the client names in its requests. `None` in a cluster without regions. A client that does not
    /// route by the ring has only the region of [`Self::with_region`].
    #[must_use]
    pub fn region(&self) -> Option<String> {
        let routes = self.routes.as_ref().map(watch::Receiver::borrow).filter(|routes| routes.stage == Stage::Known);
        let learned = routes.map(|routes| routes.home.name.clone());
        Some(learned.unwrap_or_else(|| self.configured_region.clone())).filter(|name| !name.is_empty())
    }

    /// Fills the field `region` of a request's options, unless the caller has.
    pub(crate) fn name_region(&self, region: &mut String) {
        if region.is_empty() {
            *region = self.region().unwrap_or_default();
        }
    }

    /// Names the client's region in a write that has no request id yet, or the caller's.
    ///
    /// A retry that names a region asks only there for earlier attempts. So it names none if an earlier attempt may
    /// have gone elsewhere.
    pub(crate) fn name_write_region(&self, options: &mut WriteOptions) {
        if !options.region.is_empty() {
            return;
        }
        let Some(region) = self.region() else { return };
        let id = &options.request_id[..];
        let is_fixed = region == self.configured_region && self.fallback_region.is_empty();
        if options.retried && !is_fixed && !self.regions_of_ids.went_to(id, &region) {
            return;
        }
        self.regions_of_ids.record(Some(id).filter(|id| !id.is_empty()), &region);
        options.region = region;
    }

    /// Adds to the error of a request that no node has served that the client is closed, or its region.
    pub(crate) fn explain(&self, error: Error) -> Error {
        if let (Error::Unreachable(_), Err(closed)) = (&error, self.check_open()) {
            return closed;
        }
        match self.routes() {
            Some(routes) => routes.home.explain(error),
            None => error,
        }
    }

    /// The client's TLS settings and token.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.dialer.credentials
    }

    /// Creates a client of other addresses, with the same credentials.
    ///
    /// # Errors
    /// When no address is given, or an address is invalid.
    pub fn at<T: AsRef<str>>(&self, nodes: impl IntoIterator<Item = T>) -> Result<Self, Error> {
        Ok(Self { dialer: Arc::clone(&self.dialer), ..Self::new(nodes)? })
    }

    /// Sets the default deadline of reads and writes: the node answers within it, or returns an error. Without a
    /// default, the node's configuration decides.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline_ms = Some(u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Gives one node this time to answer a read or a write. It replaces the default deadline by a slightly shorter
    /// one.
    #[must_use]
    pub fn with_attempt_timeout(self, timeout: Duration) -> Self {
        let slack = ANSWER_MARGIN_MAX.min(timeout / 5);
        Self { slack, ..self.with_deadline((timeout - slack).max(Duration::from_millis(1))) }
    }

    /// Lets each call retry, with pauses, until this time has passed, and five minutes at most. It then outlasts an
    /// outage of all nodes, a rate limit or a restore. Without a timeout, a call asks each node once, unless that is
    /// busy.
    ///
    /// A client that has never had an answer still fails at once if all addresses refuse it.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout.min(TIMEOUT_MAX)), ..self }
    }

    /// Lets small requests share a stream to each address, which costs much less CPU than a call for each. A client
    /// that routes by the ring does that anyway.
    #[must_use]
    pub fn pipelined(self) -> Self {
        Self { is_pipelined: true, seeds: Arc::default(), ..self }
    }

    /// Closes the connections of this client and its clones. Later calls fail with the reason `CLOSED`, and so do
    /// running ones, unless they [may have happened](Error::may_have_happened). Locks are no longer renewed.
    pub fn close(&self) {
        self.dialer.close();
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        if self.dialer.is_closed() {
            return Err(refusal(Code::Cancelled, CLOSED, "the client is closed; create a new one").into());
        }
        Ok(())
    }

    /// How long the client waits for one node to answer a request with this deadline.
    pub(crate) fn wait_for(&self, deadline: Option<Duration>) -> Duration {
        deadline.map_or(DEFAULT_TIMEOUT, |deadline| deadline.saturating_add(self.slack))
    }

    /// How long a request with this deadline waits behind others of this client.
    pub(crate) fn queue_wait_for(&self, deadline: Option<Duration>) -> Duration {
        self.timeout.unwrap_or_else(|| self.wait_for(deadline))
    }

    /// Begins a call. Without a timeout, it retries after `BUSY` for the time `patience`.
    pub(crate) fn begin_call(&self, patience: Option<Duration>) -> Retries<'_> {
        self.budget.begin_call(patience).with_timeout(self.timeout)
    }

    /// Waits until a call that has failed with `error` may ask all nodes again. Returns false if it may not.
    pub(crate) async fn wait_for_next_round(&self, retries: &Retries<'_>, error: &Error) -> bool {
        // The likely cause is a wrong address or certificate.
        let is_misconfigured = !self.cached.was_ever_set()
            && matches!(error, Error::Unreachable(tries) if !tries.iter().any(|attempt| attempt.has_found_node()));
        let may_help = !is_misconfigured && !error.is_unsupported() && !self.dialer.is_closed();
        may_help && retries.wait_for_next_round(error).await && !self.dialer.is_closed()
    }

    /// Returns a clone for puts, deletes, touches and batches whose repetition is harmless. If a retry can't tell
    /// whether the first attempt took effect, the clone sends the write again as a new one. So it does while a cluster
    /// that is not fully upgraded can't recognize the retry. Writes with conditions are never sent as new ones.
    ///
    /// Such a write may take effect twice. It can then replace a later write of its key, or leave a second sibling.
    #[must_use]
    pub fn idempotent(&self) -> Self {
        Self { is_idempotent: true, ..self.clone() }
    }

    /// Gives `options` a new request id by the cluster's time, and sets `last_seen`. The client does that itself for
    /// each write without an id. Call this only to retry for longer than the client does: just before the first call.
    /// Set `retried` in all calls after one that [may have happened](Error::may_have_happened).
    ///
    /// After the error `CLIENT_CLOCK`, the client has corrected its time, and the write can begin again.
    pub fn begin_write(&self, options: &mut WriteOptions) {
        self.clock.stamp().put_into(options);
        (options.retried, options.may_be_first) = (false, false);
    }

    /// Returns a clone with read-your-writes and monotonic reads. The clone continues the session of `token`, or starts
    /// a new session. Requests of one session run one after the other.
    #[must_use]
    pub fn session(&self, token: Option<Bytes>) -> Self {
        Self { session: Some(Arc::new(Session::new(token))), ..self.clone() }
    }

    /// The token with which another client can continue this session, after its running request. `None`: this client
    /// has no session.
    pub async fn session_token(&self) -> Option<Bytes> {
        Some(self.session_turn().await?.token())
    }

    /// Like [`Self::session_token`], but covers only the requests that have ended.
    #[must_use]
    pub fn latest_session_token(&self) -> Option<Bytes> {
        Some(self.session.as_ref()?.token())
    }

    /// Waits for the session's running request. `None`: this client has no session.
    pub(crate) async fn session_turn(&self) -> Option<Turn<'_>> {
        Some(self.session.as_ref()?.turn().await)
    }

    /// The routes for a request. `None` if the client knows none.
    pub(crate) fn routes(&self) -> Option<Arc<Routes>> {
        let routes = self.routes.as_ref()?.borrow();
        routes.usage.note();
        (routes.stage == Stage::Known).then(|| Arc::clone(&routes))
    }

    /// The address of the node that has answered last. `None` before the first answer, and after a failure.
    #[must_use]
    pub fn last_address(&self) -> Option<String> {
        self.cached.address()
    }

    /// The node addresses that this client was created with, as `HOST:PORT`.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }
}
