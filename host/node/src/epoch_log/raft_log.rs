//! The epoch log itself: starting it, proposing entries, answering other nodes.

use super::addresses::Found;
use super::codec::{decode, encode};
use super::identity::{Identity, add_opening, random_name};
use super::seeds;
use super::serve::SERVED_MAX;
use super::storage::{LogStore, Machine, TypeConfig, blocking, stored_level};
use super::wire::{Heard, Kind, Network, Propose, Proposed, Release, ServeError, Wire, WireError};
use super::{EpochLog, LogStatus, ProposeError};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_logic::cluster::{Addresses, Applied, Entry, Openings, Refusal, Standing, State, VOTERS_MAX};
use mks_logic::id::NodeId;
use mks_logic::port::{ResolverHash, Store, StoreError};
use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, Config, Raft, RaftMetrics, ServerState, SnapshotPolicy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, info, warn};

/// One piece of a snapshot on the wire, bytes.
const SNAPSHOT_PIECE_BYTES: u64 = 1 << 20;
/// Entries between two snapshots, and entries kept behind a snapshot for followers that lag.
const SNAPSHOT_EVERY: u64 = 500;
const ENTRIES_KEPT: u64 = 200;
/// How long a proposal looks for a leader, and waits for its answer.
const LEADER_WAIT: Duration = Duration::from_secs(6);
const CONFIRM_WAIT: Duration = Duration::from_secs(6);
/// A leader that heard no majority for this long takes no proposals.
const QUORUM_SILENCE_MAX_MS: u64 = 3_000;
/// Pause between two looks for a leader.
const RETRY: Duration = Duration::from_millis(100);

/// What a log needs to start.
pub struct Options {
    /// This node.
    pub node: NodeId,
    /// Its store: the log lies in [`mks_logic::port::Table::Log`] and the identity in `Meta`.
    pub store: Arc<dyn Store>,
    /// Calls to other nodes.
    pub wire: Arc<dyn Wire>,
    /// Where this node listens, as other nodes shall call it.
    pub addresses: Addresses,
    /// See [`mks_logic::cluster::Member::zone`].
    pub zone: String,
    /// See [`mks_logic::cluster::Member::weight`].
    pub weight: u32,
    /// With an empty data directory: found a cluster. With any other it has no effect.
    pub bootstrap: bool,
    /// Peer addresses of any nodes of the cluster; our own may be among them. Whoever founds one asks them first.
    pub join: Vec<String>,
    /// Partitions of a cluster that is founded here: 2^bits.
    pub partition_bits: u8,
    /// Members that a cluster founded here waits for before it makes its ring.
    pub expect: u32,
    /// Name and code of the resolver of the first keyspace of a cluster founded here.
    pub resolver: (String, ResolverHash),
    /// How long one slice of writes lasts; the leader ends it.
    pub epoch_period: Duration,
    /// While this node leads, whoever joins a formed cluster is accepted at once.
    pub auto_accept: bool,
    /// A cluster that this node forms enforces rights before it serves.
    pub users: bool,
    /// Raft's clockwork.
    pub timing: Timing,
    /// The highest level that this release supports: [`mks_logic::cluster::LEVEL`], or less in tests of older releases.
    pub level: u32,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").field("node", &self.node).field("join", &self.join).finish_non_exhaustive()
    }
}

/// Raft's clockwork, milliseconds. The defaults bear two busy cores and a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Between two heartbeats. Also what one call to append entries may take.
    pub heartbeat_ms: u64,
    /// Shortest silence after which a follower stands for election.
    pub election_ms: u64,
    /// The silence is drawn from a window this wide.
    pub election_window_ms: u64,
    /// Each rank waits this much longer, so that two nodes seldom stand at the same moment.
    pub stagger_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 200, election_ms: 700, election_window_ms: 300, stagger_ms: 100 }
    }
}

/// Why a log did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The directory is somebody else's.
    #[error(
        "this data directory belongs to node {}, not to node {}; correct --id or --data-dir",
        .directory_of.0, .node.0
    )]
    OtherNode {
        /// Whose it is.
        directory_of: NodeId,
        /// Who we are.
        node: NodeId,
    },
    /// An empty directory, and nothing was said about what to do with it.
    #[error(
        "the data directory is empty and belongs to no cluster. Start the first node with --bootstrap, and all others \
         with --join and the peer address of any node"
    )]
    NoCluster,
    /// The nodes that it was told to join are of another cluster.
    #[error(
        "this data directory belongs to cluster {ours:032x}, but {address} in --join belongs to {theirs:032x}. \
         Correct the addresses; to move the node to that cluster, give it an empty data directory"
    )]
    OtherCluster {
        /// Who said so.
        address: String,
        /// Ours.
        ours: u128,
        /// Theirs.
        theirs: u128,
    },
    /// A second cluster would be founded beside the one that is there.
    #[error(
        "{address} already belongs to the cluster {cluster:032x}, and this data directory is empty: a second cluster \
         would split your data. Start without --bootstrap to join it. If this node has lost its disk, also give it a \
         new --id and --data-dir, then replace the old node (mks node replace)"
    )]
    AlreadyFounded {
        /// Who said so.
        address: String,
        /// Which one.
        cluster: u128,
    },
    /// Nobody can tell whether a second cluster would be founded: the key of the first may have gone with a lost disk.
    #[error(
        "{address} does not tell this node whether a cluster exists ({reason}), so this node creates none. Give it \
         the key of the cluster (--key-file), or remove the address from --join"
    )]
    NotTold {
        /// Who was asked.
        address: String,
        /// In its words.
        reason: String,
    },
    /// A newer release wrote the directory.
    #[error(
        "this data directory belongs to a cluster at feature level {level}, but this release supports levels up to \
         {supported}. Nothing was changed. Start the release that ran here before, or a newer one"
    )]
    OldRelease {
        /// The level of the cluster.
        level: u32,
        /// The highest level that this release supports.
        supported: u32,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The system gave no random bytes.
    #[error("the operating system returned no random bytes: {0}")]
    Entropy(String),
    /// Raft refused.
    #[error("the epoch log can't start: {0}")]
    Raft(String),
}

/// The epoch log over Raft: see [`EpochLog`]. It runs until [`RaftLog::shutdown`] or until it is dropped.
pub struct RaftLog {
    core: Arc<Core>,
    tasks: Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for RaftLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftLog").field("node", &self.core.options.node).finish_non_exhaustive()
    }
}

/// What the log and its tasks share.
pub(super) struct Core {
    pub(super) options: Options,
    pub(super) raft: Raft<TypeConfig>,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) identity: Mutex<Identity>,
    /// The cluster of [`Self::identity`], for those who wait for it. Zero: none yet.
    pub(super) cluster: watch::Sender<u128>,
    /// Random name of this process's opening of the data directory.
    pub(super) opening: u128,
    /// What the data directory knows of them, this one included.
    pub(super) openings: Openings,
    /// Joins go through the leader one at a time.
    pub(super) admissions: tokio::sync::Mutex<()>,
    /// See [`Found`].
    pub(super) found: Arc<Found>,
    /// See [`Heard`].
    pub(super) heard: Arc<Heard>,
    fenced: watch::Sender<Option<Fence>>,
    pub(super) served: Semaphore,
}

/// Why this process must not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fence {
    /// Its operator asked for it: the node has handed over what it held, and is no member any more.
    #[error("{0} has left this cluster, and other nodes hold all its data. You can delete its data directory")]
    Left(NodeId),
    /// Something is wrong: another process has its id or directory, it was refused, or the log can't go on.
    #[error("{0}")]
    MustStop(String),
}

/// Why a leader's write was not confirmed.
pub(super) enum WriteError {
    /// Not the leader, or without a majority: the entry is not in the log.
    NotNow,
    /// Nobody knows.
    Unconfirmed,
}

impl RaftLog {
    /// Opens the log of a data directory and starts to take part: founds a cluster, joins one, or comes back to its
    /// own.
    ///
    /// Returns at once with the state that the disk holds; joining goes on in the background until it works or is
    /// refused for good, which [`RaftLog::fenced`] tells. Calls from other nodes go to [`RaftLog::serve`].
    ///
    /// # Errors
    /// [`StartError`]; nothing runs then.
    pub async fn start(options: Options) -> Result<Arc<Self>, StartError> {
        let (level, supported) = (stored_level(options.store.as_ref())?, options.level);
        if level > supported {
            return Err(StartError::OldRelease { level, supported });
        }
        let mut identity = Identity::open(options.store.as_ref(), options.node)?;
        if identity.cluster == 0 {
            if options.bootstrap {
                seeds::have_no_cluster(&options).await?;
                identity = Identity { cluster: random_name()?, founder: true, ..identity };
                identity.save(options.store.as_ref())?;
            } else if options.join.iter().all(|address| *address == options.addresses.peer) {
                return Err(StartError::NoCluster);
            }
        } else {
            seeds::are_of(&options, identity.cluster).await?;
        }
        let log = LogStore::open(Arc::clone(&options.store)).await?;
        let machine = Machine::open(Arc::clone(&options.store)).await?;
        let state = machine.watch();
        let opening = random_name()?;
        let openings = add_opening(options.store.as_ref(), opening, state.borrow().epoch)?;
        let cluster = watch::Sender::new(identity.cluster);
        let metrics = Arc::new(OnceLock::new());
        let (wire, found, heard) = (Arc::clone(&options.wire), Arc::<Found>::default(), Arc::<Heard>::default());
        let shared = (Arc::clone(&found), Arc::clone(&heard));
        let network = Network::new(wire, cluster.subscribe(), state.clone(), Arc::clone(&metrics), shared);
        let config = config(&options, &state.borrow())?;
        let raft = Raft::new(options.node.0, Arc::new(config), network, log, machine)
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        metrics.get_or_init(|| raft.metrics());
        if identity.founder && !raft.is_initialized().await.map_err(|error| StartError::Raft(error.to_string()))? {
            let first = BasicNode::new(options.addresses.peer.clone());
            let members = std::collections::BTreeMap::from([(options.node.0, first)]);
            raft.initialize(members).await.map_err(|error| StartError::Raft(error.to_string()))?;
            info!(cluster = format!("{:032x}", identity.cluster), "creating a cluster");
        }
        let core = Arc::new(Core {
            options,
            raft,
            state,
            identity: Mutex::new(identity),
            cluster,
            opening,
            openings,
            admissions: tokio::sync::Mutex::new(()),
            found,
            heard,
            fenced: watch::Sender::new(None),
            served: Semaphore::new(SERVED_MAX),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(super::admission::join(Arc::clone(&core)));
        tasks.spawn(super::steward::run(Arc::clone(&core)));
        tasks.spawn(super::level::run(Arc::clone(&core)));
        tasks.spawn(watch_fences(Arc::clone(&core)));
        Ok(Arc::new(Self { core, tasks: Mutex::new(tasks) }))
    }

    /// Answers a call of another node; `from` is its address, for the log.
    ///
    /// # Errors
    /// [`ServeError`] when the call makes no sense here; nothing changed then. Count it, and tell the caller.
    pub async fn serve(&self, from: &str, kind: u32, body: Bytes) -> Result<Bytes, ServeError> {
        let answer = self.core.serve(Kind::try_from(kind)?, body).await;
        if let Err(error) = &answer {
            tracing::debug!(from, kind, %error, "a control call was refused");
        }
        answer.map(Bytes::from)
    }

    /// Random name of this process's opening of the data directory: compare with
    /// [`mks_logic::cluster::Member::opening`] to know whether our incarnation is granted.
    #[must_use]
    pub fn opening(&self) -> u128 {
        self.core.opening
    }

    /// Who the data directory is.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.core.identity()
    }

    /// `Some` once this process must stop. It never goes back to `None`.
    #[must_use]
    pub fn fenced(&self) -> watch::Receiver<Option<Fence>> {
        self.core.fenced.subscribe()
    }

    /// Stops taking part. What was confirmed is on the disk; nothing else is lost.
    pub async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        tasks.shutdown().await;
        if let Err(error) = self.core.raft.shutdown().await {
            warn!(%error, "the epoch log did not stop cleanly");
        }
    }
}

impl EpochLog for RaftLog {
    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(self.core.propose(entry))
    }

    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.core.state.clone()
    }

    fn status(&self) -> LogStatus {
        let metrics = self.core.metrics();
        let membership = metrics.membership_config.membership();
        LogStatus {
            leader: metrics.current_leader.map(NodeId),
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |applied| applied.index),
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.learner_ids().map(NodeId).collect(),
        }
    }
}

impl Core {
    pub(super) fn metrics(&self) -> RaftMetrics<u64, BasicNode> {
        self.raft.metrics().borrow().clone()
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn release(&self) -> Release {
        Release { opening: self.opening, level: self.options.level }
    }

    /// Remembers the cluster that took us in; from now on Raft's messages of that cluster are taken.
    pub(super) async fn adopt(self: &Arc<Self>, cluster: u128) -> Result<(), StoreError> {
        let identity = Identity { cluster, ..self.identity() };
        let saved = identity.clone();
        blocking(&self.options.store, move |store| saved.save(store)).await?;
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = identity;
        self.cluster.send_replace(cluster);
        Ok(())
    }

    /// This process must stop.
    pub(super) fn fence(&self, fence: Fence) {
        self.fenced.send_if_modified(|fenced| {
            let first = fenced.is_none();
            if first {
                match &fence {
                    Fence::Left(_) => info!("{fence}"),
                    Fence::MustStop(_) => error!("this node must stop: {fence}"),
                }
                *fenced = Some(fence);
            }
            first
        });
    }

    pub(super) fn is_leader(&self) -> bool {
        self.metrics().state == ServerState::Leader
    }

    /// The leader, and where it listens, unless it is this node or unknown.
    pub(super) fn leader_address(&self) -> Option<(NodeId, String)> {
        let metrics = self.metrics();
        let leader = metrics.current_leader.filter(|&leader| leader != self.options.node.0)?;
        let known = self.found.address(&self.state.borrow(), NodeId(leader));
        let first = || metrics.membership_config.membership().get_node(&leader).map(|node| node.addr.clone());
        known.or_else(first).map(|address| (NodeId(leader), address))
    }

    /// Calls another node and reads its answer.
    pub(super) async fn call<A: DeserializeOwned>(
        &self,
        address: &str,
        kind: Kind,
        message: &impl Serialize,
        limit: Duration,
    ) -> Result<A, WireError> {
        let refused = |error: super::codec::CodecError| WireError::Refused(error.to_string());
        let body = encode("control message", message).map_err(refused)?;
        let answer = timeout(limit, self.options.wire.call(address, kind, body, limit));
        decode("control answer", &answer.await.unwrap_or(Err(WireError::Timeout))?).map_err(refused)
    }

    /// Writes an entry as the leader.
    pub(super) async fn write(&self, entry: Entry) -> Result<(Result<Applied, Refusal>, u64), WriteError> {
        let metrics = self.metrics();
        if metrics.state != ServerState::Leader || !has_majority(&metrics) || leaves_too_early(&entry, &metrics) {
            return Err(WriteError::NotNow);
        }
        match timeout(CONFIRM_WAIT, self.raft.client_write(entry)).await {
            Ok(Ok(done)) => Ok((done.data, done.log_id.index)),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(WriteError::NotNow),
            Ok(Err(_)) | Err(_) => Err(WriteError::Unconfirmed),
        }
    }

    async fn propose(&self, entry: Entry) -> Result<Applied, ProposeError> {
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let proposed = if self.is_leader() {
                match self.write(entry.clone()).await {
                    Ok((result, index)) => Proposed::Applied { result, index },
                    Err(WriteError::NotNow) => Proposed::NotNow,
                    Err(WriteError::Unconfirmed) => Proposed::Unconfirmed,
                }
            } else if let Some((to, leader)) = self.leader_address() {
                let message = Propose { cluster: *self.cluster.borrow(), to, message: entry.clone() };
                match self.call(&leader, Kind::Propose, &message, CONFIRM_WAIT + RETRY).await {
                    Ok(proposed) => proposed,
                    Err(WireError::Unreachable { .. } | WireError::Refused(_)) => Proposed::NotNow,
                    Err(WireError::Timeout | WireError::Broken { .. }) => Proposed::Unconfirmed,
                }
            } else {
                Proposed::NotNow
            };
            match proposed {
                Proposed::Applied { result, index } => {
                    let here = self.raft.wait(Some(CONFIRM_WAIT));
                    here.applied_index_at_least(Some(index), "proposed").await.map_err(|_| ProposeError::Timeout)?;
                    return Ok(result?);
                }
                Proposed::Unconfirmed => return Err(ProposeError::Timeout),
                Proposed::NotNow if Instant::now() < deadline => sleep(RETRY).await,
                Proposed::NotNow => {
                    let voters = self.metrics().membership_config.membership().voter_ids().map(NodeId).collect();
                    return Err(ProposeError::NoLeader { voters });
                }
            }
        }
    }
}

fn config(options: &Options, state: &State) -> Result<Config, StartError> {
    let place = state.members.keys().position(|node| *node == options.node);
    let rank = place.map_or(options.node.0 as usize, |place| place) % VOTERS_MAX;
    let timing = options.timing;
    let election_timeout_min = timing.election_ms + timing.stagger_ms * rank as u64;
    Config {
        cluster_name: "epoch log".to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min,
        election_timeout_max: election_timeout_min + timing.election_window_ms,
        install_snapshot_timeout: CONFIRM_WAIT.as_millis() as u64,
        snapshot_max_chunk_size: SNAPSHOT_PIECE_BYTES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT,
        replication_lag_threshold: 2 * SNAPSHOT_EVERY,
        max_payload_entries: 64,
        ..Config::default()
    }
    .validate()
    .map_err(|error| StartError::Raft(error.to_string()))
}

/// Stops the node when it has left, when its directory was opened by another process since, or when Raft can't go on.
async fn watch_fences(core: Arc<Core>) {
    let mut state = core.state.clone();
    let mut metrics = core.raft.metrics();
    let (mut granted, mut leaving) = (false, false);
    loop {
        let fence = fence_by(&core, &state.borrow_and_update(), &mut granted, &mut leaving);
        if let Some(fence) = fence {
            core.fence(fence);
        }
        if let Err(fatal) = &metrics.borrow_and_update().running_state {
            core.fence(Fence::MustStop(format!("the epoch log can't continue: {fatal}")));
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

/// Why the state says that this process must stop. `granted`: it was a member before; `leaving`: it was asked to leave.
fn fence_by(core: &Core, state: &State, granted: &mut bool, leaving: &mut bool) -> Option<Fence> {
    let (node, supported) = (core.options.node, core.options.level);
    if state.level > supported {
        return Some(Fence::MustStop(old_release(node, state.level, supported)));
    }
    let Some(member) = state.members.get(&node) else {
        let removed = state.removed.contains_key(&node);
        let as_asked = *granted && *leaving;
        let fence =
            || if as_asked { Fence::Left(node) } else { Fence::MustStop(Refusal::Removed { node }.to_string()) };
        return removed.then(fence);
    };
    let fence = if member.directory != core.identity().directory {
        Some(Refusal::IdTaken { node })
    } else if *granted && member.opening != core.opening {
        Some(Refusal::Superseded { node })
    } else {
        None
    };
    *granted |= member.opening == core.opening;
    *leaving = member.standing == Standing::Leaving;
    fence.map(|refusal| Fence::MustStop(refusal.to_string()))
}

/// Whether a majority of the voters has answered this leader lately.
pub(super) fn has_majority(metrics: &RaftMetrics<u64, BasicNode>) -> bool {
    let alone = metrics.membership_config.membership().voter_ids().count() == 1;
    alone || metrics.millis_since_quorum_ack.is_some_and(|silence| silence <= QUORUM_SILENCE_MAX_MS)
}

/// A member that leaves stops when it hears that it has left. While it votes, that could cost the log its majority.
fn leaves_too_early(entry: &Entry, metrics: &RaftMetrics<u64, BasicNode>) -> bool {
    match entry {
        Entry::Signed { entry, .. } => leaves_too_early(entry, metrics),
        Entry::Left { node } => metrics.membership_config.membership().voter_ids().any(|voter| voter == node.0),
        _ => false,
    }
}

/// Why a node of an older release can't take part.
pub(super) fn old_release(node: NodeId, level: u32, supported: u32) -> String {
    format!(
        "{node} runs a release that supports feature levels up to {supported}, but the cluster is at level {level}. \
         Nothing was changed. Start {node} with the release of the other members"
    )
}

/// Waits for a change of the state, but not past `deadline`.
pub(super) async fn changed(state: &mut watch::Receiver<Arc<State>>, deadline: Instant) {
    if let Ok(Err(_)) = timeout_at(deadline, state.changed()).await {
        // The log has stopped; whoever waits is about to be stopped as well.
        tokio::time::sleep_until(deadline).await;
    }
}
