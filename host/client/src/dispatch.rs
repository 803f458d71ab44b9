//! Failover: a request goes to the first reachable node, and is retried on the next node if that is safe.

use crate::client::Client;
use crate::error::{
    Attempt, Change, Error, NO_LEADER, TIMEOUT_PREFIX, UNSUPPORTED_PREFIX, allows_failover, detail_of, log_failure,
};
use crate::transport::budget::{Retries, Strain};
use crate::transport::connect::{ANSWER_BYTES_MAX, NodeSearch, is_connection_lost, is_unsent, root_cause};
use crate::transport::credentials::Channel;
use crate::transport::link::Link;
use crate::transport::routes::Routes;
use bytes::Bytes;
use mks_proto::v1::access_client::AccessClient;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::backup_client::BackupClient;
use mks_proto::v1::{ErrorDetail, MemberStatus, MembersRequest, StatusRequest, StatusResponse};
use std::time::Duration;
use tonic::{Code, Response, Status};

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

impl Client {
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
    /// addresses. Unless the client has a timeout, it asks each node at most once.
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
        self.check_open()?;
        let retries = self.begin_call(deadline);
        let mut unknown = None;
        loop {
            let error = match self.dispatch_round(&retries, retry, change, deadline, links, &ask).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if retry != Retry::Read && error.may_have_happened() {
                unknown = Some(error.clone());
            }
            let may_repeat = self.timeout.is_some() && (retry != Retry::Write || unknown.is_none());
            if !may_repeat || !self.wait_for_next_round(&retries, &error).await {
                return Err(unknown.unwrap_or(error));
            }
        }
    }

    /// The nodes for one round of a request, beginning with `links`.
    pub(crate) fn search<'a>(&'a self, routes: Option<&'a Routes>, links: &[&Link]) -> NodeSearch<'a> {
        let cached = self.cached.get();
        let open = links.iter().map(|link| (link.address.as_str(), &link.channel));
        let open = open.chain(cached.as_ref().map(|(address, channel)| (address.as_str(), channel)));
        NodeSearch::new(routes.map_or(self.addresses(), |routes| &routes.addresses), open)
    }

    /// Asks each node at most once, as one round of the call that `retries` belongs to.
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
        let routes = self.routes();
        let mut search = self.search(routes.as_deref(), links);
        let mut ambiguous = None;
        while let Some((address, channel)) = search.next(&self.dialer, retries.end).await {
            let waited = retries.limit(self.wait_for(deadline));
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
            match &status {
                Some(status) if let Some(attempt) = failover_attempt(address, status) => {
                    search.tries.push(attempt);
                    let strain = Strain::of_status(status);
                    self.budget.note(strain);
                    if let Some(strain) = strain
                        && search.has_more()
                        && !retries.wait_after(strain).await
                    {
                        break;
                    }
                }
                Some(status) if !is_connection_lost(status) => {
                    self.cached.set(address, channel);
                    let refused = Error::from(status.clone());
                    log_failure(address, &refused);
                    // An earlier attempt may have applied the change, even if this node rejected it. Then report the
                    // earlier error.
                    return Err(if refused.may_have_happened() { refused } else { ambiguous.unwrap_or(refused) });
                }
                _ => {
                    let (attempt, error) = unanswered(address, status.as_ref(), waited, change);
                    match retry {
                        Retry::Read => {}
                        Retry::Write => return Err(error),
                        Retry::Once => ambiguous = Some(error),
                    }
                    search.tries.push(attempt);
                }
            }
            if !retries.has_time() {
                break;
            }
        }
        Err(ambiguous.unwrap_or_else(|| self.explain(no_node(search.tries))))
    }
}

/// Describes a request that was sent and got no answer. `broken` is the error of the connection, or `None` if the node
/// was silent for the time `waited`.
pub(crate) fn unanswered(address: &str, broken: Option<&Status>, waited: Duration, change: Change) -> (Attempt, Error) {
    let (address, request_id) = (address.to_owned(), Bytes::new());
    let (reason, error) = match broken.map(|status| root_cause(status)) {
        Some(reason) => (reason.clone(), Error::Lost { address: address.clone(), reason, change, request_id }),
        None => {
            let reason = format!("{TIMEOUT_PREFIX} {} ms", waited.as_millis());
            (reason, Error::Silent { address: address.clone(), waited, change, request_id })
        }
    };
    (Attempt { address, reason, detail: None }.logged(), error)
}

/// Returns the failed attempt if `status` proves that the node did nothing, so that failover is safe.
pub(crate) fn failover_attempt(address: &str, status: &Status) -> Option<Attempt> {
    let address = address.to_owned();
    let detail = detail_of(status);
    if allows_failover(&detail) {
        return Some(Attempt { address, reason: detail.message.clone(), detail: Some(Box::new(detail)) }.logged());
    }
    if is_another_port(status) {
        return Some(Attempt { address, reason: another_port(status), detail: None }.logged());
    }
    is_unsent(status).then(|| Attempt { address, reason: root_cause(status), detail: None }.logged())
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
        "" => format!("{UNSUPPORTED_PREFIX}; it may be a peer port, or its node may need an upgrade"),
        message => format!("{UNSUPPORTED_PREFIX}: {message}"),
    }
}

#[cfg(test)]
mod tests;
