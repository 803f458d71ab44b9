//! Starts and stops Raft and the background tasks of the epoch log, and implements [`EpochLog`] with them.

use super::identity::member_file::MemberFile;
use super::identity::{Identity, add_boot_id, random_id};
use super::interface::{EpochLog, Fence, LogStatus, ProposeError, RecoveryRequest, Survey};
use super::leadership::Leadership;
use super::network::discovered::DiscoveredAddresses;
use super::network::{LastContact, Network};
use super::options::{Options, StartError, Timing};
use super::propose::CONFIRM_WAIT;
use super::seeds::{self, new_log, restore::restore};
use super::serve::SERVED_MAX;
use super::shared::SharedLog;
use super::storage::{AppliedState, LogStore, Machine, VoteFile, stored_level};
use super::tasks::fence::watch_fences;
use super::tasks::{admission, catch_up, election, level, rebuilds, reconcile, recovery};
use super::wire::{Kind, ServeError};
use crate::marks::save_history;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_format::fault::Fault;
use mks_logic::cluster::{Applied, BootIds, Entry, State};
use mks_logic::model::id::NodeId;
use openraft::{BasicNode, Config, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

/// The size of one snapshot chunk on the wire.
const SNAPSHOT_PIECE_BYTES: u64 = 1 << 20;
/// Raft takes a snapshot every `SNAPSHOT_EVERY` log entries, but keeps the last `ENTRIES_KEPT` entries for lagging
/// followers.
const SNAPSHOT_EVERY: u64 = 500;
const ENTRIES_KEPT: u64 = 200;

/// Implements [`EpochLog`] with Raft. It runs until [`RaftLog::shutdown`] is called or it is dropped.
pub struct RaftLog {
    core: Arc<SharedLog>,
    tasks: Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for RaftLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftLog").field("node", &self.core.options.node).finish_non_exhaustive()
    }
}

impl RaftLog {
    /// Starts Raft, and creates, joins or rejoins a cluster. The caller must route calls from other nodes to
    /// [`RaftLog::serve`].
    ///
    /// Joining continues in the background. Until it succeeds, the cluster state is the one on disk.
    /// [`RaftLog::fenced`] reports a permanent rejection.
    ///
    /// # Errors
    /// After a [`StartError`], no task is left running.
    pub async fn start(options: Options) -> Result<Arc<Self>, StartError> {
        let needs_log = options.has_lost_log && !new_log::is_ordered(options.store.as_ref())?;
        let lost_up_to = if needs_log { restore(&options).await? } else { None };
        let level = stored_level(options.store.as_ref())?;
        let supported = options.level;
        if level > supported {
            return Err(StartError::OldRelease { level, supported });
        }
        let identity = Identity::open(options.store.as_ref(), options.node)?;
        let identity = new_log::install(options.store.as_ref(), identity)?;
        let log = LogStore::open(Arc::clone(&options.store)).await?;
        let machine = Machine::open(Arc::clone(&options.store)).await?;
        let state = machine.watch();
        let boot_id = random_id()?;
        let is_accepted = options.accept_old_copy || options.has_lost_log;
        let history = options.marks.load(&*options.store, identity.directory, boot_id, is_accepted)?;
        let identity = check_start(&options, identity, machine.latest()).await?;
        save_history(options.store.as_ref(), &history)?;
        let boot_ids = add_boot_id(options.store.as_ref(), boot_id, state.borrow().epoch)?;
        // A store that has lost its log can't show which process ran last. It counts only after its rebuild.
        let boot_ids = if options.has_lost_log { BootIds::default() } else { boot_ids };
        let vote_file = Arc::new(VoteFile::new(options.directory.clone(), machine.image().applied));
        let log = log.with_vote_file(Arc::clone(&vote_file), lost_up_to).await?;
        let cluster = watch::Sender::new(identity.cluster);
        let metrics = Arc::new(OnceLock::new());
        let leadership = Leadership::default();
        let discovered = Arc::<DiscoveredAddresses>::default();
        let last_contact = Arc::<LastContact>::default();
        let network = Network::new(
            Arc::clone(&options.wire),
            cluster.subscribe(),
            state.clone(),
            Arc::clone(&metrics),
            Arc::clone(&discovered),
            Arc::clone(&last_contact),
            leadership.gives_way.subscribe(),
        );
        let config = config(options.timing)?;
        let raft = Raft::new(options.node.0, Arc::new(config), network, log, machine.clone())
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        metrics.get_or_init(|| raft.metrics());
        if identity.founder && !raft.is_initialized().await.map_err(|error| StartError::Raft(error.to_string()))? {
            let first = BasicNode::new(options.addresses.peer.clone());
            let members = std::collections::BTreeMap::from([(options.node.0, first)]);
            raft.initialize(members).await.map_err(|error| StartError::Raft(error.to_string()))?;
            info!(cluster = format!("{:032x}", identity.cluster), "creating a cluster");
        }
        let core = Arc::new(SharedLog {
            member_file: options.directory.clone().map(|directory| Arc::new(MemberFile::new(directory, vote_file))),
            options,
            raft,
            machine,
            leadership,
            state,
            identity: Mutex::new(identity),
            cluster,
            boot_id,
            boot_ids,
            lost_up_to,
            admissions: tokio::sync::Mutex::new(()),
            discovered,
            last_contact,
            fenced: watch::Sender::new(None),
            served: Semaphore::new(SERVED_MAX),
            behind: Mutex::default(),
        });
        Ok(Arc::new(Self { tasks: Mutex::new(spawn_tasks(&core)), core }))
    }

    /// Serves a call from another node. `from` is the caller's address, for logging.
    ///
    /// # Errors
    /// [`ServeError`] if the call is rejected; it then had no effect. The transport should count the error and return
    /// it.
    pub async fn serve(&self, from: &str, kind: u32, body: Bytes) -> Result<Bytes, ServeError> {
        let answer = self.core.serve(Kind::try_from(kind)?, body).await;
        if let Err(error) = &answer {
            tracing::debug!(from, kind, %error, "a control call was refused");
        }
        answer.map(Bytes::from)
    }

    /// Returns the random id that this process chose at startup. The cluster records it when the node joins or rejoins.
    #[must_use]
    pub fn boot_id(&self) -> u128 {
        self.core.boot_id
    }

    /// The identity of the data directory.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.core.identity()
    }

    /// Returns a channel that tells when this process must stop, and why. Once set, its value is never cleared.
    #[must_use]
    pub fn fenced(&self) -> watch::Receiver<Option<Fence>> {
        self.core.fenced.subscribe()
    }

    /// Stops Raft and the background tasks. Every acknowledged entry is already on disk.
    pub async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        if let Err(error) = self.core.raft.shutdown().await {
            warn!(%error, "the epoch log did not stop cleanly");
        }
        rebuilds::save_member_file(&self.core).await;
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
            leader: self.core.leader(),
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |applied| applied.index),
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.learner_ids().map(NodeId).collect(),
            behind: self.core.behind.lock().clone(),
        }
    }

    fn recover(&self, request: RecoveryRequest) -> BoxFuture<'_, Result<Survey, Fault>> {
        Box::pin(recovery::recover(&self.core, request))
    }
}

/// Asks the other nodes whether this one may start. Returns its identity, which is new if it creates a cluster.
async fn check_start(options: &Options, identity: Identity, known: AppliedState) -> Result<Identity, StartError> {
    if identity.cluster != 0 {
        seeds::check_return(options, &identity, &known.state).await?;
    } else if options.bootstrap {
        seeds::check_no_cluster(options).await?;
        if options.needs_access_control && !options.users {
            return Err(StartError::NoUsers);
        }
        let identity = Identity { cluster: random_id()?, founder: true, ..identity };
        identity.save(options.store.as_ref())?;
        return Ok(identity);
    } else if options.join.iter().all(|address| *address == options.addresses.peer) {
        return Err(StartError::NoCluster);
    }
    seeds::access::check(options, identity.cluster, known).await?;
    Ok(identity)
}

fn spawn_tasks(core: &Arc<SharedLog>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(admission::join(Arc::clone(core)));
    tasks.spawn(admission::check_access_control(Arc::clone(core)));
    tasks.spawn(reconcile::run(Arc::clone(core)));
    tasks.spawn(level::run(Arc::clone(core)));
    tasks.spawn(watch_fences(Arc::clone(core)));
    tasks.spawn(election::run(Arc::clone(core)));
    tasks.spawn(election::ping_raft(Arc::clone(core)));
    tasks.spawn(catch_up::run(Arc::clone(core)));
    tasks.spawn(recovery::follow(Arc::clone(core)));
    tasks.spawn(rebuilds::keep_member_file(Arc::clone(core)));
    tasks
}

fn config(timing: Timing) -> Result<Config, StartError> {
    Config {
        cluster_name: "epoch log".to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        // `election::run` begins elections. openraft still uses the minimum as the timeout of a vote request, and
        // refuses candidates for the maximum after a heartbeat.
        enable_elect: false,
        election_timeout_min: timing.election_ms.saturating_sub(1),
        election_timeout_max: timing.election_ms,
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
