//! Connects to nodes, and finds a responsive node among several addresses.
//!
//! A paused or overloaded machine still accepts connections, and may execute a request much later. So a node must pass
//! a health check before it gets a request. Until then, the client can safely try another node.

use super::credentials::{Channel, Credentials};
use super::dial::Dialer;
use crate::error::{Attempt, Error as Failed, TIMEOUT_PREFIX};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hyper_util::rt::TokioIo;
use mks_proto::address::client_address;
use mks_proto::v1::kv_client::KvClient;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;
use tonic::{Code, ConnectError, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// How long one node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node may take to accept a connection and answer the health check.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// If a node has not answered after this time, the client tries the next address in parallel.
const NEXT_AFTER: Duration = Duration::from_secs(1);
/// The client sends an HTTP/2 ping after this time without data, while a request is open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The client closes the connection if a ping is not answered within this time.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that was idle for this time is not reused. Its node may have been paused since, and must pass a new
/// health check.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// Size limit of a response. The results of a batch can exceed tonic's default of 4 MiB.
pub(crate) const ANSWER_BYTES_MAX: usize = 1 << 30;

/// Parses and normalizes node addresses from user input. Each text may hold several addresses, separated by white
/// space.
pub(crate) fn addresses<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> Result<Vec<String>, Failed> {
    let mut addresses = Vec::new();
    for text in texts {
        for typed in text.as_ref().split_whitespace() {
            let wrong = |reason| {
                format!("{typed:?} is not the address of a node: {reason}\nuse HOST:PORT, as in 127.0.0.1:7400")
            };
            addresses.push(client_address(typed).map_err(|reason| Failed::Address(wrong(reason)))?);
        }
    }
    if addresses.is_empty() {
        return Err(Failed::Address("no node address is given; name one as HOST:PORT".into()));
    }
    Ok(addresses)
}

/// Connects to one node, and returns when the node has answered a health check.
///
/// # Errors
/// Returns the reason as text. The node has received no request other than the health check.
pub async fn connect(address: &str, credentials: &Credentials) -> Result<Channel, String> {
    connect_within(ANSWER_TIMEOUT, address, &Dialer::new(credentials.clone())).await
}

async fn connect_within(limit: Duration, address: &str, dialer: &Arc<Dialer>) -> Result<Channel, String> {
    let answered = async {
        let channel = lazy_channel(address, dialer, Arc::default())?;
        match HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await {
            Err(status) if is_connection_lost(&status) => Err(root_cause(&status)),
            // Any response proves that the node is alive. A node that is not ready reports the reason on the real
            // request.
            Ok(_) | Err(_) => Ok(channel),
        }
    };
    timeout(limit, answered).await.unwrap_or_else(|_| {
        let seconds = limit.as_millis() as f64 / 1e3;
        Err(format!("{TIMEOUT_PREFIX} {seconds} s; its machine may be paused, overloaded, or behind a firewall"))
    })
}

/// A channel that connects on its first call, and again after its connection has broken, which sets `has_ended`.
pub(crate) fn lazy_channel(address: &str, dialer: &Arc<Dialer>, has_ended: Arc<AtomicBool>) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| root_cause(&error))?;
    let endpoint = endpoint.http2_keep_alive_interval(KEEP_ALIVE_INTERVAL).keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    let target = (address.to_owned(), Arc::clone(dialer), has_ended);
    let connector = tower::service_fn(move |_| {
        let (address, dialer, has_ended) = target.clone();
        async move { dialer.open(&address, has_ended).await.map(TokioIo::new) }
    });
    let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).connect_with_connector_lazy(connector);
    Ok(Channel::new(channel, dialer.credentials.bearer.clone()))
}

/// A client of the service `Kv` that accepts responses of up to 1 GiB.
#[must_use]
pub fn kv_client(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

/// The connection to the node that answered last.
#[derive(Debug, Default)]
pub(crate) struct CachedConnection {
    last: Mutex<Option<Connection>>,
    was_ever_set: AtomicBool,
}

#[derive(Debug)]
struct Connection {
    address: String,
    channel: Channel,
    used: Instant,
}

impl CachedConnection {
    /// The address and the connection, unless it was idle for too long.
    pub(crate) fn get(&self) -> Option<(String, Channel)> {
        let cached = self.last.lock();
        let recent = cached.as_ref().filter(|cached| cached.used.elapsed() < IDLE_MAX)?;
        Some((recent.address.clone(), recent.channel.clone()))
    }

    pub(crate) fn set(&self, address: &str, channel: Channel) {
        *self.last.lock() = Some(Connection { address: address.to_owned(), channel, used: Instant::now() });
        self.was_ever_set.store(true, Ordering::Relaxed);
    }

    pub(crate) fn address(&self) -> Option<String> {
        Some(self.last.lock().as_ref()?.address.clone())
    }

    pub(crate) fn was_ever_set(&self) -> bool {
        self.was_ever_set.load(Ordering::Relaxed)
    }

    pub(crate) fn clear(&self) {
        *self.last.lock() = None;
    }
}

/// Iterates over the reachable nodes for one request. Open connections come first, then the other addresses in order.
#[derive(Debug)]
pub(crate) struct NodeSearch<'a> {
    open: VecDeque<(&'a str, Channel)>,
    untried: VecDeque<&'a str>,
    /// The failed attempts so far.
    pub(crate) tries: Vec<Attempt>,
}

impl<'a> NodeSearch<'a> {
    pub(crate) fn new<'b>(addresses: &'a [String], open: impl Iterator<Item = (&'b str, &'b Channel)>) -> Self {
        let mut untried: VecDeque<_> = addresses.iter().map(String::as_str).collect();
        let open = open.filter_map(|(address, channel)| {
            let at = untried.iter().position(|untried| *untried == address)?;
            Some((untried.remove(at)?, channel.clone()))
        });
        Self { open: open.collect(), untried, tries: Vec::new() }
    }

    /// Whether an address is left to try.
    pub(crate) fn has_more(&self) -> bool {
        !self.open.is_empty() || !self.untried.is_empty()
    }

    /// The next node that answers; `None` when all addresses were tried. No connection is awaited after `end`.
    pub(crate) async fn next(&mut self, dialer: &Arc<Dialer>, end: Option<Instant>) -> Option<(&'a str, Channel)> {
        if let Some(open) = self.open.pop_front() {
            return Some(open);
        }
        // Nearly all requests find an open connection, and need no room for this future.
        Box::pin(self.connect_next(dialer, end)).await
    }

    async fn connect_next(&mut self, dialer: &Arc<Dialer>, end: Option<Instant>) -> Option<(&'a str, Channel)> {
        let mut begun = Vec::new();
        let mut under_way = FuturesUnordered::new();
        loop {
            if let Some(address) = self.untried.pop_front() {
                begun.push(address);
                let limit = end.map_or(ANSWER_TIMEOUT, |end| ANSWER_TIMEOUT.min(end - Instant::now()));
                under_way.push(async move { (address, connect_within(limit, address, dialer).await) });
            }
            let first = if self.untried.is_empty() {
                under_way.next().await
            } else {
                match timeout(NEXT_AFTER, under_way.next()).await {
                    Ok(first) => first,
                    Err(_) => continue,
                }
            };
            let (address, connected) = first?;
            begun.retain(|other| *other != address);
            match connected {
                Ok(channel) => {
                    // If this node does not serve the request, the nodes that were still connecting are tried next.
                    begun.into_iter().rev().for_each(|slower| self.untried.push_front(slower));
                    return Some((address, channel));
                }
                Err(reason) => self.tries.push(Attempt { address: address.to_owned(), reason, detail: None }.logged()),
            }
        }
    }
}

/// Whether `status` comes from a transport failure, and not from a node.
pub(crate) fn is_connection_lost(status: &Status) -> bool {
    mks_proto::detail_of(status).is_none() && (status.code() == Code::Unavailable || status.source().is_some())
}

/// Whether the request was never sent: its connection could not be established, or closed before it took the request.
pub(crate) fn is_unsent(status: &Status) -> bool {
    let mut at = status.source();
    while let Some(error) = at {
        if error.is::<ConnectError>() || error.downcast_ref().is_some_and(hyper::Error::is_canceled) {
            return true;
        }
        at = error.source();
    }
    false
}

/// The message of the root cause of `error`, which is the most specific one.
pub(crate) fn root_cause(error: &dyn Error) -> String {
    let mut at = error;
    while let Some(source) = at.source() {
        at = source;
    }
    at.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::PutRequest;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_request_to_a_port_that_is_closed_was_not_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        drop(listener);
        let channel = Endpoint::from_shared(address).unwrap().connect_lazy();
        let status = KvClient::new(channel).put(PutRequest::default()).await.unwrap_err();
        assert!(is_unsent(&status), "{status:?}");
        assert!(!is_unsent(&Status::unavailable("connection reset")));
    }

    #[test]
    fn addresses_from_user_input_are_normalized() {
        let typed = ["http://a:1/".to_owned(), " b  c:3 ".to_owned(), String::new()];
        assert_eq!(addresses(&typed).unwrap(), ["a:1", "b:7400", "c:3"]);
        for typed in [vec![String::new()], vec!["a:1".to_owned(), "b:http".to_owned()]] {
            let error = addresses(&typed).unwrap_err();
            assert!(matches!(&error, Failed::Address(text) if text.contains("HOST:PORT")), "{error}");
        }
    }
}
