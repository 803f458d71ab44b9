//! Chooses the nodes that a request asks first. Any node serves any request, so the choice affects only speed, and
//! whether the retry of a plain write is recognized if its request id is no `UUIDv7`.

use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::{Change, Error};
use crate::transport::budget::Retries;
use crate::transport::connect::kv_client;
use crate::transport::credentials::Channel;
use crate::transport::link::Link;
use crate::transport::ranking::{Prefer, rank, rank_confirmed};
use crate::transport::routes::{Routes, Stage};
use crate::transport::speed::{Estimate, State};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use mks_proto::v1::Key;
use mks_proto::v1::kv_client::KvClient;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Response, Status};

/// TCP, TLS and a probe take three round trips.
const HANDSHAKES_WAIT: Duration = Duration::from_secs(2);
/// The longest time for which requests wait for the client's first look at the cluster.
const ROUTES_WAIT_MAX: Duration = Duration::from_secs(5);

/// What the choice of nodes depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs<'a> {
    pub(crate) key: Option<&'a Key>,
    /// A request id that the caller has chosen, and may have sent before.
    pub(crate) caller_id: Option<&'a [u8]>,
    pub(crate) is_linearizable: bool,
    /// A hedged read can risk a node that may have frozen.
    pub(crate) is_hedged: bool,
}

impl Needs<'_> {
    const fn prefer(&self) -> Prefer {
        // Nodes forward a linearizable request to its first owner. Another process may repeat a caller's id.
        if self.is_linearizable || self.caller_id.is_some() { Prefer::First } else { Prefer::Near }
    }
}

impl Client {
    /// Sends any request to the service `Kv` of the first node that can serve it.
    ///
    /// # Errors
    /// When a node rejects the request, or no node answers. For a change, check [`Error::may_have_happened`].
    pub async fn kv<T, F>(
        &self,
        retry: Retry,
        deadline: Option<Duration>,
        ask: impl Fn(KvClient<Channel>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let routes = self.routes();
        // The client can't see whether a write repeats a request id. So it goes to the node that answered last.
        let links =
            if retry == Retry::Read { self.choose(routes.as_deref(), Needs::default()).await } else { Vec::new() };
        self.dispatch(retry, Change::Data, deadline, &links, |_, channel| ask(kv_client(channel))).await
    }

    /// Sends a read to the best node, as one round of its call. If it is late, a second node gets it too.
    pub(crate) async fn read_hedged<T, F>(
        &self,
        retries: &Retries<'_>,
        key: Option<&Key>,
        deadline: Option<Duration>,
        ask: impl Fn(Channel) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let routes = self.routes();
        let links = self.choose(routes.as_deref(), Needs { key, is_hedged: true, ..Needs::default() }).await;
        let attempt = |_: &str, channel| ask(channel);
        let attempts = pin!(self.dispatch_round(retries, Retry::Read, Change::Data, deadline, &links, attempt));
        match links.first_chunk() {
            Some(&pair @ [_, second]) => {
                self.hedging.read(&self.budget, pair, attempts, || ask(second.channel.clone())).await
            }
            None => attempts.await,
        }
    }

    /// Waits until the client knows its region, if it must. Fails if the client can't serve any request.
    pub(crate) async fn await_routes(&self) -> Result<(), Error> {
        self.check_open()?;
        let Some(routes) = &self.routes else { return Ok(()) };
        if routes.borrow().stage == Stage::Awaited {
            let mut routes = routes.clone();
            routes.borrow().usage.note();
            let limit = self.timeout.map_or(ROUTES_WAIT_MAX, |timeout| ROUTES_WAIT_MAX.min(timeout / 4));
            let _ = Box::pin(timeout(limit, routes.wait_for(|routes| routes.stage != Stage::Awaited))).await;
        }
        routes.borrow().home.check()
    }

    /// Makes the fastest node the one that gets the next call of the service `Admin`.
    pub(crate) async fn turn_to_fastest(&self) {
        let routes = self.routes();
        let links = self.choose(routes.as_deref(), Needs::default()).await;
        if let Some(best) = links.first().filter(|best| best.estimate(Instant::now()).state != State::Down) {
            self.cached.set(&best.address, best.channel.clone());
        }
    }

    /// The nodes to ask first, the best one first. [`Self::dispatch`] finds further nodes, also if this list is empty.
    pub(crate) async fn choose<'a>(&'a self, routes: Option<&'a Routes>, needs: Needs<'_>) -> Vec<&'a Link> {
        let choice = async {
            let members = if let Some(routes) = routes { self.choose_members(routes, needs).await } else { Vec::new() };
            if members.is_empty() && (self.is_pipelined || self.addresses().len() > 1) {
                return Box::pin(self.choose_seeds(routes, needs)).await;
            }
            members
        };
        match self.timeout {
            Some(limit) => timeout(limit / 4, choice).await.unwrap_or_default(),
            None => choice.await,
        }
    }

    async fn choose_members<'a>(&self, routes: &'a Routes, needs: Needs<'_>) -> Vec<&'a Link> {
        let owners = needs.key.map(|key| routes.owners(key)).filter(|owners| !owners.is_empty());
        let mut links = owners.unwrap_or_else(|| routes.members());
        if links.len() < 2 {
            return links;
        }
        let receiver = self.receiver(needs, &links);
        let ranked =
            if needs.is_hedged { rank(&links, needs.prefer()) } else { rank_confirmed(&links, needs.prefer()).await };
        links.clear();
        links.extend(ranked.into_iter().map(|(link, _)| link));
        with_first(receiver, links)
    }

    /// Leaves out the nodes that may have frozen. They must pass a health check before they get a request.
    async fn choose_seeds(&self, routes: Option<&Routes>, needs: Needs<'_>) -> Vec<&Link> {
        let mut links = self.seeds.links(self.addresses(), &self.dialer, self.is_pipelined);
        links.retain(|link| routes.is_none_or(|routes| routes.addresses.contains(&link.address)));
        let receiver = first_where(self.receiver(needs, &links).as_slice(), |node| node.state != State::Down).await;
        if let Some(until) = self.seeds.unranked_until() {
            // A caller's id may come from an earlier `mks` command, so the first address gets its full time.
            if needs.caller_id.is_some() || self.cached.get().is_some() {
                return Vec::from_iter(receiver);
            }
            let serves = |node: Estimate| node.state < State::Failing && !node.is_cut_off;
            if let Ok(Some(first)) = timeout_at(until, first_where(&links, serves)).await {
                return vec![first];
            }
            await_handshakes(&links).await;
        }
        // The first address is not the first owner, so a linearizable request gains nothing by it.
        let prefer = Needs { is_linearizable: false, ..needs }.prefer();
        let ranked = rank_confirmed(&links, prefer).await.into_iter();
        let alive = ranked.filter(|(_, one)| one.state != State::Down && (needs.is_hedged || !one.is_suspected));
        with_first(receiver, alive.map(|(link, _)| link).collect())
    }

    /// The node that got an earlier attempt of the request.
    fn receiver<'a>(&self, needs: Needs<'_>, links: &[&'a Link]) -> Option<&'a Link> {
        self.sent_ids.receiver(needs.caller_id?, links)
    }
}

/// The first of `links` whose node is fit, however slowly it answers probes.
async fn first_where<'a>(links: &[&'a Link], is_fit: fn(Estimate) -> bool) -> Option<&'a Link> {
    for link in links {
        let (_, estimate) = rank_confirmed(&[link], Prefer::First).await.pop()?;
        if is_fit(estimate) {
            return Some(link);
        }
    }
    None
}

/// Waits until one of `links` has connected, or all have failed. On a long link, that takes longer than a probe may.
async fn await_handshakes(links: &[&Link]) {
    let probes = FuturesUnordered::new();
    for link in links {
        link.probe(Instant::now());
        probes.push(async move {
            link.probed().await;
            link.estimate(Instant::now()).state != State::Down
        });
    }
    let _ = timeout(HANDSHAKES_WAIT, probes.any(ready)).await;
}

fn with_first<'a>(first: Option<&'a Link>, mut links: Vec<&'a Link>) -> Vec<&'a Link> {
    if let Some(first) = first {
        links.retain(|link| link.address != first.address);
        links.insert(0, first);
    }
    links
}
