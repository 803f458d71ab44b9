//! The client, and its failover: a request goes to the first reachable node, and is retried on the next node if that is
//! safe.

use crate::error::{Attempt, Change, Error, NO_LEADER, TIMEOUT_PREFIX, allows_failover, detail_of, refusal};
use crate::queues::Queues;
use crate::transport::budget::{Retries, RetryBudget, Strain};
use crate::transport::clock::ClusterClock;
use crate::transport::connect::{
    ANSWER_BYTES_MAX, CachedConnection, NodeSearch, addresses, is_connection_lost, is_unsent, root_cause,
};
use crate::transport::credentials::{Channel, Credentials};
use crate::transport::hedge::Hedging;
use crate::transport::link::Link;
use crate::transport::region::ALL_REGIONS;
use crate::transport::routes::Routes;
use crate::transport::seeds::Seeds;
use crate::transport::sent_ids::SentIds;
use bytes::Bytes;
use mks_proto::NEW_SESSION;
use mks_proto::v1::access_client::AccessClient;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::backup_client::BackupClient;
use mks_proto::v1::{ErrorDetail, MemberStatus, MembersRequest, StatusRequest, StatusResponse, WriteOptions};
use parking_lot::RwLock;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, watch};
use tonic::{Code, Response, Status};

/// How long the client waits beyond the request's deadline. The node's own error is more informative than a local
/// timeout.
const DEADLINE_SLACK: Duration = Duration::from_secs(2);
/// The client's timeout for a request without a deadline. It is a few seconds above a node's usual maximum deadline of
/// one minute, which can be configured up to an hour.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(67);
/// The deadline for reads of the `Admin` and `Access` services, which nodes answer quickly.
pub(crate) const ADMIN_READ_DEADLINE: Duration = Duration::from_secs(20);

/// What the client does if the connection breaks or times out after a request was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// Retry on the next node, because the request changes nothing.
    Read,
    /// Return the error, because the change may have happened.
    Write,
    /// Retry on the next node, because nodes deduplicate the request by its id. If no other node answers, the error
    /// reports that the change may have happened.
    Once,
}

/// A client of one node, or of several nodes of a cluster.
///
/// [`Client::connect`] creates a client that routes by the ring, for programs that send many requests. [`Client::new`]
/// creates a client that uses only the given addresses, for single requests and behind proxies. Clones are cheap and
/// share connections.
#[derive(Clone, Debug)]
pub struct Client {
    addresses: Vec<String>,
    credentials: Arc<Credentials>,
    pub(crate) deadline_ms: Option<u64>,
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
    /// The keyspaces whose data type was checked for [`Client::add_and_get`].
    pub(crate) counter_keyspaces: Arc<RwLock<HashSet<String>>>,
    pub(crate) queues: Arc<Queues>,
    /// Each acquisition of a lock has a receiver of this channel, until its release has ended.
    pub(crate) leases: watch::Sender<()>,
    /// The latest ring and connections. `None` if the client does not discover the cluster.
    pub(crate) routes: Option<watch::Receiver<Arc<Routes>>>,
    /// The session token. A request holds the lock until its response arrives.
    pub(crate) session: Option<Arc<Mutex<Bytes>>>,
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
            credentials: Arc::default(),
            deadline_ms: None,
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
            counter_keyspaces: Arc::default(),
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
        Self { credentials: Arc::new(credentials), cached: Arc::default(), seeds: Arc::default(), routes: None, ..self }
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
        let learned = self.routes.as_ref().map(|routes| routes.borrow().home.name.clone());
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

    /// Adds the client's region to the error of a request that no node has served.
    pub(crate) fn explain(&self, error: Error) -> Error {
        match self.routes() {
            Some(routes) => routes.home.explain(error),
            None => error,
        }
    }

    /// The client's TLS settings and token.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Creates a client of other addresses, with the same credentials.
    ///
    /// # Errors
    /// When no address is given, or an address is invalid.
    pub fn at<T: AsRef<str>>(&self, nodes: impl IntoIterator<Item = T>) -> Result<Self, Error> {
        Ok(Self { credentials: Arc::clone(&self.credentials), ..Self::new(nodes)? })
    }

    /// Sets the default deadline of reads and writes: the node answers within it, or returns an error. Without a
    /// default, the node's configuration decides.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline_ms = Some(u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
        self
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
        let token = token.filter(|token| !token.is_empty()).unwrap_or(Bytes::from_static(NEW_SESSION));
        Self { session: Some(Arc::new(Mutex::new(token))), ..self.clone() }
    }

    /// The token with which another client can continue this session. `None`: this client has no session.
    pub async fn session_token(&self) -> Option<Bytes> {
        Some(self.lock_session().await?.clone())
    }

    /// Waits for the session's running request, and returns its token. `None`: this client has no session.
    pub(crate) async fn lock_session(&self) -> Option<MutexGuard<'_, Bytes>> {
        Some(self.session.as_ref()?.lock().await)
    }

    pub(crate) fn routes(&self) -> Option<Arc<Routes>> {
        self.routes.as_ref().map(|routes| Arc::clone(&routes.borrow()))
    }

    /// The node addresses that this client was created with, as `HOST:PORT`.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the status of one node and its view of the cluster's health.
    ///
    /// # Errors
    /// When no node answers.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.admin(Retry::Read, |mut admin| async move { admin.status(StatusRequest {}).await }).await
    }

    /// The members of the cluster by their ids, as one node sees them.
    ///
    /// # Errors
    /// When no node answers.
    pub async fn members(&self) -> Result<Vec<MemberStatus>, Error> {
        let ask = |mut admin: AdminClient<Channel>| async move { admin.members(MembersRequest {}).await };
        Ok(self.admin(Retry::Read, ask).await?.members)
    }

    /// Sends any request to the service `Admin` of the first node that can serve it.
    ///
    /// # Errors
    /// When a node rejects the request, or no node answers. For a change, check [`Error::may_have_happened`].
    pub async fn admin<T, F>(&self, retry: Retry, ask: impl Fn(AdminClient<Channel>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.admin_within(retry, (retry == Retry::Read).then_some(ADMIN_READ_DEADLINE), ask).await
    }

    /// Sends a request to the service `Admin`, and gives each node `deadline` to answer. `None` is about a minute.
    ///
    /// # Errors
    /// When a node rejects the request, or no node answers. For a change, check [`Error::may_have_happened`].
    pub async fn admin_within<T, F>(
        &self,
        retry: Retry,
        deadline: Option<Duration>,
        ask: impl Fn(AdminClient<Channel>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let admin = |channel: Channel| AdminClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        self.dispatch(retry, Change::Configuration, deadline, &[], |_, channel| ask(admin(channel))).await
    }

    /// Sends any request to the service `Access` of the first node that can serve it.
    ///
    /// # Errors
    /// When a node rejects the request, or no node answers. For a change, check [`Error::may_have_happened`].
    pub async fn access<T, F>(&self, retry: Retry, ask: impl Fn(AccessClient<Channel>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = (retry == Retry::Read).then_some(ADMIN_READ_DEADLINE);
        let access = |channel: Channel| AccessClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        self.dispatch(retry, Change::Configuration, deadline, &[], |_, channel| ask(access(channel))).await
    }

    /// Sends any request to the service `Backup` of the first node that can serve it. Each node has about a minute to
    /// answer.
    ///
    /// # Errors
    /// When a node rejects the request, or no node answers. For a change, check [`Error::may_have_happened`].
    pub async fn backup<T, F>(&self, retry: Retry, ask: impl Fn(BackupClient<Channel>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let backup = |channel: Channel| BackupClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        self.dispatch(retry, Change::Configuration, None, &[], |_, channel| ask(backup(channel))).await
    }

    /// Sends a request with failover: to `links` first, then to the node that answered last, then to all other
    /// addresses. It asks each node at most once, so callers decide whether to try again later.
    pub(crate) async fn dispatch<T, F>(
        &self,
        retry: Retry,
        change: Change,
        deadline: Option<Duration>,
        links: &[&Link],
        ask: impl Fn(&str, Channel) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.dispatch_round(&self.budget.begin_call(deadline), retry, change, deadline, links, ask).await
    }

    /// Like [`Self::dispatch`], as one round of the call that `retries` belongs to.
    pub(crate) async fn dispatch_round<T, F>(
        &self,
        retries: &Retries<'_>,
        retry: Retry,
        change: Change,
        deadline: Option<Duration>,
        links: &[&Link],
        ask: impl Fn(&str, Channel) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let waited = timeout_of(deadline);
        let routes = self.routes();
        let cached = self.cached.get();
        let open = links.iter().map(|link| (link.address.as_str(), &link.channel));
        let open = open.chain(cached.as_ref().map(|(address, channel)| (address.as_str(), channel)));
        let mut search = NodeSearch::new(routes.as_ref().map_or(&self.addresses, |routes| &routes.addresses), open);
        let mut ambiguous = None;
        while let Some((address, channel)) = search.next(&self.credentials).await {
            let status = match tokio::time::timeout(waited, ask(address, channel.clone())).await {
                Ok(Ok(response)) => {
                    self.cached.set(address, channel);
                    if change == Change::Configuration && retry != Retry::Read {
                        self.seeds.note_change();
                    }
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => Some(status),
                Err(_) => None,
            };
            self.cached.clear();
            if let Some(status) = &status {
                if let Some(attempt) = failover_attempt(address, status) {
                    search.tries.push(attempt);
                    let strain = Strain::of_status(status);
                    self.budget.note(strain);
                    if let Some(strain) = strain
                        && search.has_more()
                        && !retries.wait_after(strain).await
                    {
                        break;
                    }
                    continue;
                }
                if !is_connection_lost(status) {
                    self.cached.set(address, channel);
                    let refused = Error::from(status.clone());
                    // An earlier attempt may have applied the change, even if this node rejected it. Then report the
                    // earlier error.
                    return Err(if refused.may_have_happened() { refused } else { ambiguous.unwrap_or(refused) });
                }
            }
            let (attempt, error) = unanswered(address, status.as_ref(), waited, change);
            match retry {
                Retry::Read => {}
                Retry::Write => return Err(error),
                Retry::Once => ambiguous = Some(error),
            }
            search.tries.push(attempt);
        }
        Err(ambiguous.unwrap_or_else(|| self.explain(no_node(search.tries))))
    }
}

/// How long the client waits for one node to answer a request with this deadline.
pub(crate) fn timeout_of(deadline: Option<Duration>) -> Duration {
    deadline.map_or(DEFAULT_TIMEOUT, |deadline| deadline + DEADLINE_SLACK)
}

/// Describes a request that was sent and got no answer. `broken` is the error of the connection, or `None` if the node
/// was silent for the time `waited`.
pub(crate) fn unanswered(address: &str, broken: Option<&Status>, waited: Duration, change: Change) -> (Attempt, Error) {
    let address = address.to_owned();
    let (reason, error) = match broken.map(|status| root_cause(status)) {
        Some(reason) => (reason.clone(), Error::Lost { address: address.clone(), reason, change }),
        None => {
            let reason = format!("{TIMEOUT_PREFIX} {} ms", waited.as_millis());
            (reason, Error::Silent { address: address.clone(), waited, change })
        }
    };
    (Attempt { address, reason, detail: None }, error)
}

/// Returns the failed attempt if `status` proves that the node did nothing, so that failover is safe.
pub(crate) fn failover_attempt(address: &str, status: &Status) -> Option<Attempt> {
    let address = address.to_owned();
    let detail = detail_of(status);
    if allows_failover(&detail) {
        return Some(Attempt { address, reason: detail.message.clone(), detail: Some(Box::new(detail)) });
    }
    if is_another_port(status) {
        return Some(Attempt { address, reason: another_port(status), detail: None });
    }
    is_unsent(status).then(|| Attempt { address, reason: root_cause(status), detail: None })
}

/// The error when no node served a request. If a node reported `NO_LEADER`, that is returned, as the likely cause is a
/// missing majority.
pub(crate) fn no_node(mut tries: Vec<Attempt>) -> Error {
    let is_leaderless = |detail: &mut Box<ErrorDetail>| detail.reason == NO_LEADER;
    let leaderless = tries.iter_mut().rev().find_map(|attempt| attempt.detail.take_if(is_leaderless));
    leaderless.map_or(Error::Unreachable(tries), Error::Refused)
}

/// Whether the server speaks gRPC but does not implement the call, as on a node's peer port. The request had no effect.
fn is_another_port(status: &Status) -> bool {
    mks_proto::detail_of(status).is_none() && status.code() == Code::Unimplemented
}

fn another_port(status: &Status) -> String {
    match status.message() {
        "" => "this port does not know the call; it may be a peer port, or its node may need an upgrade".to_owned(),
        message => message.to_owned(),
    }
}

#[cfg(test)]
mod tests;
