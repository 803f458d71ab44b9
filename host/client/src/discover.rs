//! Cluster discovery: polls the members and the ring, and keeps a connection to each member.

use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::Error;
use crate::message::request_id::random;
use crate::transport::link::Link;
use crate::transport::region::{Survey, is_unknown_region};
use crate::transport::routes::{KeyspaceKind, Placement, Routes, Stage};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{KeyspaceResponse, MemberStatus, RingRequest, RingResponse, StatusRequest};
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How often a client in use refreshes the members and the ring, and opens missing connections.
const REFRESH_PERIOD: Duration = Duration::from_secs(3);
/// The shortest time between two refreshes. A request in a keyspace that the client does not know asks for one early.
const REFRESH_GAP: Duration = Duration::from_millis(100);
/// A member that takes longer to connect is left out until the next refresh.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);
/// A refresh that takes longer starts again, because its node may have frozen.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a first look at the cluster that has failed, and after one that a proxy has denied.
const FAILED_PAUSE: Duration = Duration::from_millis(500);
const DENIED_PAUSE: Duration = Duration::from_mins(5);

impl Client {
    /// Connects to the cluster of these nodes, `HOST:PORT` each. The client sends requests to the owners of their keys,
    /// and tracks membership changes until its last clone is dropped. If an owner is unreachable at its advertised
    /// address, the client uses another node.
    ///
    /// In a cluster with regions, the client uses only the region of the first address that answers.
    ///
    /// # Errors
    /// When an address is invalid, no node answers, or the cluster is still forming.
    pub async fn connect<T: AsRef<str>>(nodes: impl IntoIterator<Item = T>) -> Result<Self, Error> {
        Self::new(nodes)?.discover().await
    }

    /// Fetches the ring and connects to all members, like [`Self::connect`], with this client's addresses and
    /// credentials.
    ///
    /// # Errors
    /// When no node answers or accepts the credentials, or the cluster is still forming. Also when the cluster has
    /// regions, but not that of [`Self::with_region`].
    pub async fn discover(self) -> Result<Self, Error> {
        let client = self.pipelined();
        let (discovery, Fetched { mut routes, members }) = Discovery::begin(&client, &Routes::default()).await?;
        routes.home.check()?;
        for (node, link) in join_all(members.into_iter().map(|member| discovery.link(member))).await {
            if let Some(link) = link {
                routes.add(node, link);
            }
        }
        Ok(client.following(routes, |sender| async move { discovery.follow(&sender, Vec::new()).await }))
    }

    /// Like [`Self::discover`], but sends nothing before the first request, and never fails. While the cluster can't be
    /// reached, or a proxy denies the service `Admin`, requests go to the client's addresses.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn discover_on_use(self) -> Self {
        let client = self.pipelined();
        let may_be_abroad = client.addresses().len() > 1 || !client.configured_region.is_empty();
        let stage = if may_be_abroad { Stage::Awaited } else { Stage::Unknown };
        let routes = Routes { stage, rotation: random() as usize, ..Routes::default() };
        let mut seeds = client.clone();
        seeds.routes = None;
        client.following(routes, |sender| Discovery::run_on_use(seeds, sender))
    }

    /// Lets a task keep the routes current, until the client is closed or its last clone is dropped.
    fn following<F>(mut self, routes: Routes, follow: impl FnOnce(watch::Sender<Arc<Routes>>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, receiver) = watch::channel(Arc::new(routes));
        let (follow, closed) = (follow(sender.clone()), self.dialer.closed());
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = closed => {}
                () = follow => {}
            }
        });
        self.routes = Some(receiver);
        self
    }

    /// Sends a request. If a node refuses the client's region as removed, waits for the next region and sends it again.
    /// `is_named` says that the request has a region of its own.
    pub(crate) async fn follow_region<R: Clone, T, F>(
        &self,
        is_named: bool,
        request: R,
        send: impl Fn(R) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.await_routes().await?;
        let spare = if is_named { None } else { self.region().map(|region| (region, request.clone())) };
        let error = match send(request).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let Some((region, request)) = spare else { return Err(error) };
        // A write returns a refusal only if none of its attempts can have had an effect.
        if is_unknown_region(&error) && self.wait_for_other_region(&region).await {
            return Box::pin(send(request)).await;
        }
        Err(error)
    }

    /// Asks for a refresh. Returns whether the client has left the region `removed` in time.
    async fn wait_for_other_region(&self, removed: &str) -> bool {
        let Some(mut routes) = self.routes.clone() else { return false };
        routes.borrow().outdated.notify_one();
        let wait_max = self.deadline_ms.map_or(REFRESH_TIMEOUT, Duration::from_millis).min(REFRESH_TIMEOUT);
        let left = async move { routes.wait_for(|latest| latest.home.name != removed).await.is_ok() };
        timeout(wait_max, left).await.unwrap_or(false)
    }
}

/// The cluster as one node has described it.
struct Description {
    keyspaces: Vec<KeyspaceResponse>,
    ring: RingResponse,
    members: Vec<MemberStatus>,
}

/// The part of the cluster that the client uses.
struct Fetched {
    /// The routes, without any link.
    routes: Routes,
    /// The members that should have a link.
    members: Vec<MemberStatus>,
}

struct Discovery {
    /// The id of the cluster.
    cluster: String,
    /// A client of the seed addresses. It holds no receiver of the routes, so it does not keep the discovery task
    /// alive.
    seeds: Client,
    /// How many refreshes have asked another region. Its nodes take turns.
    asked_abroad: AtomicUsize,
}

impl Discovery {
    /// Takes the first look at the cluster.
    async fn begin(client: &Client, before: &Routes) -> Result<(Self, Fetched), Error> {
        // The members get links of their own, so those with which this ranks the seeds may close.
        let mut seeds = client.clone();
        (seeds.routes, seeds.timeout, seeds.seeds) = (None, None, Arc::default());
        seeds.turn_to_fastest().await;
        seeds.seeds = Arc::default();
        let cluster = seeds.status().await?.cluster;
        let described = describe(&seeds, before).await?;
        let discovery = Self { cluster, seeds, asked_abroad: AtomicUsize::new(0) };
        let fetched = discovery.locate(described, before).await;
        Ok((discovery, fetched))
    }

    /// Tries to look at the cluster while the client is in use. Once that has worked, keeps its routes current.
    async fn run_on_use(client: Client, sender: watch::Sender<Arc<Routes>>) {
        let before = Arc::clone(&sender.borrow());
        let (discovery, Fetched { routes, members }) = loop {
            before.usage.wait().await;
            let pause = match timeout(REFRESH_TIMEOUT, Self::begin(&client, &before)).await {
                Ok(Ok(begun)) => break begun,
                Ok(Err(error)) if error.is_denied() => DENIED_PAUSE,
                _ => FAILED_PAUSE,
            };
            sender.send_modify(|routes| Arc::make_mut(routes).stage = Stage::Unknown);
            sleep(pause).await;
        };
        drop(client);
        sender.send_replace(Arc::new(routes));
        discovery.follow(&sender, members).await;
    }

    /// Refreshes the routes, and connects to members meanwhile. So no refresh waits for a slow member.
    async fn follow(&self, sender: &watch::Sender<Arc<Routes>>, unlinked: Vec<MemberStatus>) {
        let mut refresh = pin!(self.refresh(sender));
        let mut connecting: HashSet<_> = unlinked.iter().map(|member| member.node).collect();
        let mut links: FuturesUnordered<_> = unlinked.into_iter().map(|member| self.link(member)).collect();
        loop {
            tokio::select! {
                unlinked = &mut refresh => {
                    let new = unlinked.into_iter().filter(|member| connecting.insert(member.node));
                    links.extend(new.map(|member| self.link(member)));
                    refresh.set(self.refresh(sender));
                }
                Some((node, link)) = links.next() => {
                    connecting.remove(&node);
                    if let Some(link) = link {
                        sender.send_modify(|routes| Arc::make_mut(routes).add(node, link));
                    }
                }
            }
        }
    }

    /// Waits until a refresh is due, and publishes new routes. Returns the members that have no link.
    async fn refresh(&self, sender: &watch::Sender<Arc<Routes>>) -> Vec<MemberStatus> {
        let latest = || Arc::clone(&sender.borrow());
        sleep(REFRESH_GAP).await;
        let _ = timeout(REFRESH_PERIOD.saturating_sub(REFRESH_GAP), latest().outdated.notified()).await;
        latest().usage.wait().await;
        let mut client = self.seeds.clone();
        // Use the discovered nodes too, because all seed nodes may have left the cluster. That is no use of the client.
        client.routes = Some(watch::channel(Arc::new(Routes { usage: Arc::default(), ..Routes::clone(&latest()) })).1);
        // The user's requests must not lead the refresh to a slow node.
        client.cached = Arc::default();
        client.turn_to_fastest().await;
        let described = match timeout(REFRESH_TIMEOUT, describe(&client, &latest())).await {
            Ok(Ok(described)) => Some(described),
            _ => timeout(REFRESH_TIMEOUT, self.ask_abroad(&latest())).await.ok().flatten(),
        };
        let Some(described) = described else { return Vec::new() };
        let Fetched { mut routes, members } = self.locate(described, &latest()).await;
        let before = latest();
        let mut unlinked = Vec::new();
        for member in members {
            match before.links.get(&member.node).filter(|link| link.address == member.client_address && link.is_open())
            {
                Some(link) => routes.add(member.node, link.clone()),
                None => unlinked.push(member),
            }
        }
        sender.send_replace(Arc::new(routes));
        unlinked
    }

    /// Asks a node of another region. If the client's region was removed, none of its own nodes is left to say so.
    async fn ask_abroad(&self, before: &Routes) -> Option<Description> {
        let abroad = &before.home.abroad;
        let turn = self.asked_abroad.fetch_add(1, Ordering::Relaxed).checked_rem(abroad.len())?;
        let client = self.seeds.at([&abroad[turn]]).ok()?;
        if client.status().await.ok()?.cluster != self.cluster {
            return None;
        }
        describe(&client, before).await.ok()
    }

    /// Finds the client's region, and leaves out the nodes of others.
    async fn locate(&self, Description { keyspaces, ring, mut members }: Description, before: &Routes) -> Fetched {
        let (configured, seeds) = (&self.seeds.configured_region, self.seeds.addresses());
        let fallback = &self.seeds.fallback_region;
        let survey = Survey { configured, fallback, seeds, members: &members, source: &ring.region };
        let home = before.home.next(survey, |seed| self.node_at(seed)).await;
        members.retain(|member| home.includes(member));
        // Skip members that gossip reports as down, unless the reporting node is itself in a minority partition.
        let is_majority = 2 * members.iter().filter(|member| member.alive).count() > members.len();
        members.retain(|member| member.alive || !is_majority);
        let keyspaces = keyspaces.into_iter().filter_map(placement).collect();
        let (addresses, links) = (home.seeds.clone(), HashMap::new());
        let routes = Routes { stage: Stage::Known, addresses, home, ring, keyspaces, links, ..before.clone() };
        Fetched { routes, members }
    }

    /// The member that answers at an address.
    async fn node_at(&self, address: &str) -> Option<u64> {
        let client = self.seeds.at([address]).ok()?;
        let status = timeout(LINK_TIMEOUT, client.status()).await.ok()?.ok()?;
        (status.cluster == self.cluster).then_some(status.node)
    }

    /// Connects to a member. Returns its id, and its link if it has answered in time.
    async fn link(&self, member: MemberStatus) -> (u64, Option<Link>) {
        let open = async {
            let link = Link::new(&member.client_address, &self.seeds.dialer, true)?;
            // Behind a tunnel or NAT, the advertised address may lead to a node of another cluster.
            let status = AdminClient::new(link.channel.clone()).status(StatusRequest {}).await.ok()?.into_inner();
            if status.cluster != self.cluster || status.node != member.node || !status.ready {
                return None;
            }
            link.pipeline.as_ref()?.open().await;
            Some(link)
        };
        (member.node, timeout(LINK_TIMEOUT, open).await.ok().flatten())
    }
}

async fn describe(client: &Client, before: &Routes) -> Result<Description, Error> {
    let keyspaces = client.list_keyspaces_of_last_node().await?;
    let ring = if keyspaces.iter().any(|keyspace| keyspace.epoch == before.ring.epoch) && before.ring.change.is_none() {
        before.ring.clone()
    } else {
        client.admin(Retry::Read, |mut admin| async move { admin.ring(RingRequest::default()).await }).await?
    };
    Ok(Description { keyspaces, ring, members: client.members().await? })
}

fn placement(KeyspaceResponse { id, keyspace, .. }: KeyspaceResponse) -> Option<(String, Placement)> {
    let keyspace = keyspace?;
    let kind = if keyspace.linearizable() { KeyspaceKind::Linearizable } else { KeyspaceKind::Plain };
    Some((keyspace.name, Placement { id, copies: keyspace.n? as usize, kind }))
}
