//! Gathers the facts from which [`Order`] decides about a rebuild, and tells the cluster what the new store lacks.
//!
//! A process never rebuilds the store that it has open. It writes an order, and ends with [`Restart`].
//! `docs/design/rebuilds.md` describes all steps.

mod history;

use super::ending::{Expelled, Insecure, Restart};
use anyhow::{Context as _, anyhow};
use mks_epoch_log::{EpochLog as _, ProposeError, RaftLog, StartError, Wire};
use mks_format::warning::Code;
use mks_logic::cluster::{Entry, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Store, StoreError};
use mks_logic::salvage::order::{Brake, Failure, Health, Order};
use mks_logic::salvage::turn::{Peers, Turn};
use mks_logic::salvage::{Salvage, Sifted};
use mks_os::clock::wall_ms;
use mks_os::lifecycle::Lifecycle;
use mks_runtime::service::handle::Handle;
use mks_settings::Config;
use mks_store::rebuild::{check_space, damaged_stores, order, read_damaged, remove_damaged_stores};
use mks_store::{Adapters, Engine, OpenError, Options};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The status of a node with a new store, before and after its epoch log has started.
pub(super) const AWAITS_LOG: &str = "this node has lost its epoch log, and waits for a majority of the other voters. If \
                                     they will never return, stop it, run `mks storage rebuild --lost-majority`, start \
                                     it, and run `mks recover`";
pub(super) const AWAITS_RECORD: &str = "this node has a new store, and waits for the epoch log to record its rebuild";

#[derive(Clone)]
pub(super) struct Rebuilder {
    node: NodeId,
    data_dir: PathBuf,
    store: Options,
    seeds: Vec<String>,
    drain: Duration,
    lifecycle: Arc<Lifecycle>,
}

/// Why a rebuild does not begin.
#[derive(Debug, thiserror::Error)]
enum Held {
    #[error(transparent)]
    Brake(#[from] Brake),
    #[error("The node can't be rebuilt, because the `memory` engine has no files. Replace the node")]
    InMemory,
    #[error(
        "The rebuild waits for disk space: {0}. Free some space, or give the node an empty disk and run `mks node rebuild`"
    )]
    NoSpace(OpenError),
    #[error("The file that requests the rebuild can't be written: {0}. Check the disk")]
    Unwritable(io::Error),
    #[error("The rebuild waits for the epoch log: {0}")]
    NoTurn(ProposeError),
}

/// Orders the rebuild of a stopped node's store. The caller holds the lock of the data directory.
///
/// With `has_lost_majority`, the node starts without a leader of the epoch log even if it has lost its vote.
///
/// # Errors
/// If the cluster's level or the free space allows no rebuild, or the order can't be written.
pub fn order_by_hand(
    config: &Config,
    store: &Options,
    adapters: &Adapters,
    has_lost_majority: bool,
) -> anyhow::Result<()> {
    let (data_dir, directory) = (&config.node.data_dir, &store.directory);
    if directory.exists() && mks_epoch_log::stored_state(data_dir).is_none() {
        let order = Order::by_hand(None, config.node.id, None);
        read_damaged(store, adapters, &order, |old| mks_epoch_log::restore_member_files(data_dir, old))??;
    }
    let state = mks_epoch_log::stored_state(data_dir);
    state.as_deref().map_or(Ok(()), State::check_can_rebuild)?;
    if directory.exists() {
        check_space(store)?;
    }
    if has_lost_majority {
        mks_epoch_log::assume_vote(data_dir)?;
    }
    let order = Order::by_hand(state.as_deref(), config.node.id, order::read(directory).as_ref());
    let written = history::record(data_dir, &order).and_then(|()| order::write(&order, directory));
    written.with_context(|| format!("can't write to {}", directory.display()))
}

/// The members that are alive and linked with this node, apart from itself.
fn linked_peers(handle: &Handle) -> Vec<NodeId> {
    handle.view.load().peers.iter().filter(|peer| peer.is_reachable()).map(|peer| peer.node).collect()
}

fn health(handle: &Handle, state: &State) -> Health {
    let linked = linked_peers(handle);
    Health {
        damage: handle.store_stats().damage,
        blocks_rebuilds: handle.view.load().scrub.stats.needs_rebuild,
        is_accepted_by_all: state.members.keys().all(|node| *node == handle.node || linked.contains(node)),
    }
}

async fn peers(handle: &Handle, state: &State) -> Peers {
    let linked = linked_peers(handle);
    let is_down = |node: &NodeId| state.has_living(*node) && !linked.contains(node);
    let down = handle.view.load().peers.iter().map(|peer| peer.node).find(is_down);
    let mut warnings = Vec::new();
    if let Some(other) = state.rebuilds.others_at_work(handle.node).next().and_then(|node| state.members.get(&node)) {
        warnings = handle.reports.report(&other.addresses.peer).await.map(|report| report.warnings).unwrap_or_default();
    }
    Peers {
        down,
        is_rebuild_failing: warnings.iter().any(|warning| warning.code == Code::MoveFails.word()),
        is_rebuild_blocked: handle.view.load().scrub.stats.needs_rebuild,
    }
}

impl Rebuilder {
    pub(super) fn new(config: &Config, store: &Options, lifecycle: Arc<Lifecycle>) -> Self {
        Self {
            node: config.node.id,
            data_dir: config.node.data_dir.clone(),
            store: store.clone(),
            seeds: config.cluster.join.clone(),
            drain: Duration::from_millis(config.node.drain_ms),
            lifecycle,
        }
    }

    /// The directory for the files that a rebuild needs. `None` if the store is in memory.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        (self.store.engine != Engine::Memory).then(|| self.data_dir.clone())
    }

    /// Runs `work`, which uses the disk, on a blocking thread.
    async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let this = self.clone();
        spawn_blocking(move || work(&this)).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    fn check(&self, order: &Order, state: Option<&State>) -> Result<(), Held> {
        if self.store.engine == Engine::Memory {
            return Err(Held::InMemory);
        }
        order.check(state, self.node, &history::times_ms(&self.data_dir), wall_ms())?;
        check_space(&self.store).map_err(Held::NoSpace)
    }

    fn write_order(&self, order: &Order) -> Result<Restart, Held> {
        let written = history::record(&self.data_dir, order).and_then(|()| order::write(order, &self.store.directory));
        written.map_err(Held::Unwritable)?;
        warn!(reason = order.reason, "this node restarts to rebuild its store");
        Ok(Restart)
    }

    /// Orders a rebuild if one can help against `error`. Returns the error with which the process ends.
    pub(super) async fn after_failure(&self, error: anyhow::Error, wire: &dyn Wire) -> anyhow::Error {
        if error.is::<Restart>() || error.is::<Insecure>() || self.directory().is_none() {
            return error;
        }
        let Some(failure) = self.failure_of(&error).await else { return error };
        let state = self.on_disk(|this| mks_epoch_log::stored_state(&this.data_dir)).await;
        let is_requested = mks_epoch_log::is_rebuild_requested(wire, self.node, &self.seeds, state.as_deref()).await;
        let is_refused = matches!(failure, Failure::Refusal(_));
        let text = match &failure {
            Failure::Damage(why) | Failure::WrongContent(why) => format!("the store is damaged: {why}"),
            Failure::Store { .. } | Failure::Refusal(_) => error.to_string(),
        };
        let Some(order) = Order::after(failure, is_requested, state.as_deref(), self.node) else { return error };
        let ordered = self.on_disk(move |this| {
            this.check(&order, state.as_deref())?;
            if is_refused {
                mks_epoch_log::forget_vote(&this.data_dir).map_err(Held::Unwritable)?;
            }
            this.write_order(&order)
        });
        ordered.await.map_or_else(|held| anyhow!("{text}. {held}"), Into::into)
    }

    /// Classifies the error with which the node has ended. `None` if it has nothing to do with the store.
    async fn failure_of(&self, error: &anyhow::Error) -> Option<Failure> {
        if error.is::<Expelled>() || matches!(error.downcast_ref(), Some(StartError::ClusterExists { .. })) {
            let salvage = self.on_disk(|this| Salvage::read(&*this.lifecycle.opened.get()?.store).ok()?);
            return Some(Failure::Refusal(salvage.await));
        }
        let found = self
            .on_disk(|Self { lifecycle, .. }| lifecycle.opened.get()?.store.find_damage(&|| !lifecycle.is_draining()));
        let of_log = if let Some(StartError::Store(error)) = error.downcast_ref() { Some(error) } else { None };
        let failure = match (found.await, error.downcast_ref(), of_log.or(error.downcast_ref())) {
            (Some(why), ..) => Failure::Damage(why),
            (_, Some(OpenError::Corrupt { why, .. }), _) => Failure::Damage(why.clone()),
            (.., Some(StoreError::Corrupt(why))) => Failure::WrongContent(why.clone()),
            (_, Some(OpenError::Io { .. }), _) | (.., Some(StoreError::Io(_))) => {
                let is_new = |Self { store: Options { directory, .. }, .. }: &Self| {
                    order::read(directory).is_some() || !damaged_stores(directory).is_empty()
                };
                Failure::Store { is_new: self.on_disk(is_new).await }
            }
            _ => return None,
        };
        (!self.lifecycle.is_draining()).then_some(failure)
    }

    /// Reports what a new store lacks, and withholds the records that it must not serve.
    pub(super) async fn begin(&self, salvage: Salvage, log: &RaftLog, store: &Arc<dyn Store>) -> anyhow::Result<()> {
        let mut states = log.watch();
        let is_admitted =
            |state: &Arc<State>| state.members.get(&self.node).is_some_and(|me| me.boot_id == log.boot_id());
        states.wait_for(is_admitted).await.context("the epoch log has stopped")?;
        states.borrow().check_can_rebuild().map_err(|refusal| Expelled(refusal.to_string()))?;
        loop {
            let entry = salvage.begin_entry(self.node, log.boot_id(), wall_ms());
            match log.propose(entry.signed(self.node.to_string(), wall_ms())).await {
                Ok(_) => break,
                Err(ProposeError::Refused(refusal)) => return Err(Expelled(refusal.to_string()).into()),
                Err(_) => sleep(CHECK_EVERY).await,
            }
        }
        let (state, store) = (states.borrow().clone(), Arc::clone(store));
        let partitions = state.rebuilds.running(self.node).map_or(0, |rebuild| rebuild.waits.len());
        let sifted = self.on_disk(move |this| salvage.finish(&*store, &state, this.node)).await;
        let Sifted { withheld, unchecked } = sifted.context("can't finish the new store")?;
        info!(partitions, withheld, "the rebuild has begun: this node fetches what it lacks from the other owners");
        if unchecked > 0 {
            warn!(
                unchecked,
                "some recovered records can't be checked against a complete replica, so deleted keys may reappear"
            );
        }
        self.lifecycle.copying.store(None);
        Ok(())
    }

    /// Watches a running node until it has ordered a rebuild. Also deletes the stores that are no longer needed.
    pub(super) async fn until_due(&self, handle: &Handle) -> Restart {
        let mut has_damaged_stores = !self.on_disk(|this| damaged_stores(&this.store.directory)).await.is_empty();
        let (mut turn, began) = (Turn::default(), Instant::now());
        loop {
            sleep(CHECK_EVERY).await;
            let state = handle.state.load_full();
            if has_damaged_stores && !state.needs_damaged_store(self.node) {
                has_damaged_stores = false;
                self.remove_damaged_stores().await;
            }
            let outcome = match Order::due(&state, self.node, health(handle, &state)) {
                Some(order) if !self.lifecycle.is_draining() => {
                    self.order_in_turn(handle, state, order, (&mut turn, began)).await.map(Some)
                }
                _ => Ok(None),
            };
            let held = outcome.as_ref().err().map(|held| Arc::new(held.to_string()));
            if let (Some(why), None) = (&held, self.lifecycle.rebuild_held.swap(held.clone())) {
                warn!("{why}");
            }
            if let Ok(Some(restart)) = outcome {
                self.lifecycle.drain();
                sleep(self.drain).await;
                return restart;
            }
        }
    }

    async fn remove_damaged_stores(&self) {
        match self.on_disk(|this| remove_damaged_stores(&this.store.directory)).await {
            Ok(()) => info!("the rebuild has ended, and the old store is deleted"),
            Err(error) => warn!(%error, "the old store can't be deleted; the next start tries again"),
        }
    }

    async fn order_in_turn(
        &self,
        handle: &Handle,
        state: Arc<State>,
        order: Order,
        (turn, began): (&mut Turn, Instant),
    ) -> Result<Restart, Held> {
        let (known, mut checked) = (Arc::clone(&state), order.clone());
        // The other members wait for a node that has its turn, so only a lack of space may hold it back.
        checked.is_requested |= state.rebuilds.turns.contains(&self.node);
        self.on_disk(move |this| this.check(&checked, Some(&known))).await?;
        let peers = peers(handle, &state).await;
        if let Some(change) =
            turn.take(&state, self.node, order.is_requested, peers, began.elapsed().as_micros() as u64)?
        {
            handle.epoch_log.propose(Entry::Rebuild { change }).await.map_err(Held::NoTurn)?;
        }
        self.on_disk(move |this| this.write_order(&order)).await
    }
}
