//! Resolves the names of other nodes, and keeps the last answer for each name.
//!
//! Nodes use that answer while DNS is slow or down. It may be outdated, which is safe: streams and Raft messages name
//! the node that they are for, and every other node rejects them.

use mks_tls::Stream;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::thread;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long callers wait for a lookup before they use the last answer.
const WAIT_KNOWN: Duration = Duration::from_millis(500);
/// How long a caller waits if the name has no answer yet. It is below the timeout of a connect, so that the error names
/// the cause.
const WAIT_UNKNOWN: Duration = Duration::from_millis(1_500);
/// A lookup is repeated after this time without an answer. The C library takes 5 s to notice a lost query.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

static NAMES: DnsCache = DnsCache::new(|name| name.to_socket_addrs().map(Iterator::collect));

/// The addresses of `HOST:PORT`.
///
/// # Errors
/// If no lookup of this name has succeeded so far. A slow lookup goes on, and later calls get its answer.
pub async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    match name.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => NAMES.resolve(name).await,
    }
}

/// Connects to `HOST:PORT`.
///
/// # Errors
/// If the name can't be [resolved](resolve), or none of its addresses accepts the connection.
pub async fn connect(name: &str) -> io::Result<TcpStream> {
    let socket = Stream::socket(&resolve(name).await?[..]).await?;
    if let Some(entry) = NAMES.known.lock().get(name) {
        entry.send_if_modified(|entry| {
            entry.reached = socket.peer_addr().ok();
            false
        });
    }
    Ok(socket)
}

/// The address of the name `HOST:PORT` that has accepted the latest connection.
pub fn reached(name: &str) -> Option<SocketAddr> {
    NAMES.known.lock().get(name)?.borrow().reached
}

/// How often the addresses of `HOST:PORT` have changed. A connection from before a change may lead to another node.
pub fn changes(name: &str) -> u64 {
    NAMES.known.lock().get(name).map_or(0, |entry| entry.borrow().changes)
}

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

struct DnsCache {
    lookup: Lookup,
    known: Mutex<BTreeMap<String, watch::Sender<CachedName>>>,
}

/// What is known of one name. Receivers are notified when a lookup ends.
#[derive(Default)]
struct CachedName {
    /// The answer of the last lookup that succeeded.
    addresses: Option<Vec<SocketAddr>>,
    /// The address that has accepted the latest connection.
    reached: Option<SocketAddr>,
    /// How many answers had other addresses than the one before.
    changes: u64,
    /// The error of the last lookup, if it failed.
    error: Option<String>,
    /// When the lookups started that callers wait for.
    pending: Option<PendingLookup>,
}

#[derive(Clone, Copy)]
struct PendingLookup {
    first: Instant,
    latest: Instant,
}

impl DnsCache {
    const fn new(lookup: Lookup) -> Self {
        Self { lookup, known: Mutex::new(BTreeMap::new()) }
    }

    async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let (mut entry, deadline) = self.ask(name, Instant::now())?;
        let has_ended = timeout_at(deadline, entry.changed()).await.is_ok();
        let CachedName { addresses, error, .. } = &*entry.borrow();
        addresses.clone().ok_or_else(|| match error {
            Some(error) if has_ended => io::Error::other(error.clone()),
            _ => io::Error::new(ErrorKind::TimedOut, "the name server has not answered yet"),
        })
    }

    /// Starts a lookup unless a recent one is pending. Returns the name's entry, and until when to wait for a change.
    fn ask(&self, name: &str, now: Instant) -> io::Result<(watch::Receiver<CachedName>, Instant)> {
        let entry = self.known.lock().entry(name.into()).or_default().clone();
        let receiver = entry.subscribe();
        let mut starts = false;
        let mut deadline = now;
        entry.send_if_modified(|CachedName { addresses, pending, .. }| {
            starts = pending.is_none_or(|pending| now >= pending.latest + REPEAT_AFTER);
            let pending = pending.get_or_insert(PendingLookup { first: now, latest: now });
            if starts {
                pending.latest = now;
            }
            deadline = if addresses.is_some() { pending.first + WAIT_KNOWN } else { now + WAIT_UNKNOWN };
            false
        });
        if starts {
            // A lookup can't be cancelled, and tokio's runtime would wait for its own threads when the node stops.
            let lookup = self.lookup;
            let name = name.to_owned();
            thread::Builder::new().name("mks-dns".into()).spawn(move || {
                let answer = lookup(&name);
                entry.send_modify(|entry| entry.record(&name, answer));
            })?;
        }
        Ok((receiver, deadline))
    }
}

impl CachedName {
    fn record(&mut self, name: &str, answer: io::Result<Vec<SocketAddr>>) {
        self.pending = None;
        match answer {
            Ok(addresses) => {
                // Name servers rotate the order of the addresses.
                let differs = |last: &Vec<_>| BTreeSet::from_iter(last) != BTreeSet::from_iter(&addresses);
                self.changes += u64::from(self.addresses.as_ref().is_some_and(differs));
                self.addresses = Some(addresses);
                self.error = None;
            }
            Err(error) => {
                if self.addresses.is_some() && self.error.is_none() {
                    tracing::info!(name, %error, "can't resolve the name of a node, so its last address stays in use");
                }
                self.error = Some(error.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU16, Ordering};

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    /// Waits for a new lookup without a deadline, and returns what callers then get.
    async fn after_lookup(names: &DnsCache) -> Option<Vec<SocketAddr>> {
        let (mut entry, _) = names.ask("node:1", Instant::now()).unwrap();
        entry.changed().await.unwrap();
        entry.borrow().addresses.clone()
    }

    #[tokio::test]
    async fn a_new_answer_replaces_the_last_one_and_an_error_does_not() {
        static CALLS: AtomicU16 = AtomicU16::new(0);
        let names = DnsCache::new(|_| match CALLS.fetch_add(1, Ordering::Relaxed) {
            call @ (1 | 3) => Ok(at(call)),
            _ => Err(io::Error::other("unknown name")),
        });
        for expected in [None, Some(at(1)), Some(at(1)), Some(at(3))] {
            assert_eq!(after_lookup(&names).await, expected);
        }
        assert_eq!(names.resolve("node:1").await.unwrap(), at(3));
    }

    #[test]
    fn only_other_addresses_count_as_a_change() {
        let mut name = CachedName::default();
        for (ports, changes) in [([1, 2], 0), ([2, 1], 0), ([2, 3], 1), ([2, 3], 1)] {
            name.record("node:1", Ok(ports.map(at).concat()));
            assert_eq!(name.changes, changes);
        }
    }

    #[tokio::test]
    async fn callers_share_a_hanging_lookup_and_wait_for_it_only_once() {
        let names = DnsCache::new(|_| {
            loop {
                thread::park();
            }
        });
        assert_eq!(names.resolve("node:1").await.unwrap_err().kind(), ErrorKind::TimedOut);
        let entry = names.known.lock()["node:1"].clone();
        entry.send_modify(|entry| entry.record("node:1", Ok(at(1))));

        // Each running lookup has a sender.
        let (begun, senders) = (Instant::now(), entry.sender_count());
        for (after, lookups) in [(Duration::ZERO, 1), (WAIT_KNOWN, 1), (REPEAT_AFTER, 2), (REPEAT_AFTER, 2)] {
            let (_, deadline) = names.ask("node:1", begun + after).unwrap();
            assert_eq!((deadline, entry.sender_count() - senders), (begun + WAIT_KNOWN, lookups));
        }
        assert_eq!(names.resolve("node:1").await.unwrap(), at(1));
    }
}
