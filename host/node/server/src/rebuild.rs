//! Decides when this node rebuilds its store, and tells the cluster what the new store lacks.
//!
//! A process never rebuilds the store that it has open. It writes an order, and ends with [`Restart`].
//! `docs/design/rebuilds.md` describes all steps.

mod brakes;
mod turn;

use super::ending::{Expelled, Insecure, Restart};
use anyhow::{Context as _, anyhow};
use brakes::Brake;
use mks_epoch_log::{EpochLog as _, ProposeError, RaftLog, StartError, Wire};
use mks_logic::cluster::{RebuildScope, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Store, StoreError};
use mks_logic::salvage::{Salvage, Sifted};
use mks_os::clock::wall_ms;
use mks_os::lifecycle::Lifecycle;
use mks_runtime::service::handle::Handle;
use mks_settings::Config;
use mks_store::rebuild::{Order, damaged_stores, remove_damaged_stores};
use mks_store::{Engine, OpenError, Options};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};
use turn::Turn;

const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Rebuilder {
    node: NodeId,
    data_dir: PathBuf,
    store: Options,
    seeds: Vec<String>,
    drain: Duration,
    lifecycle: Arc<Lifecycle>,
}

fn requested(is_outdated: bool) -> Order {
    Order { reason: "an operator has asked for it".into(), is_requested: true, is_outdated }
}

/// Orders the rebuild of a stopped node's store. The caller holds the lock of the data directory.
///
/// # Errors
/// If the cluster's level or the free space allows no rebuild, or the order can't be written.
pub fn order_by_hand(config: &Config, store: &Options) -> anyhow::Result<()> {
    let directory = &store.directory;
    mks_epoch_log::stored_state(&config.node.data_dir).map_or(Ok(()), |state| state.check_can_rebuild())?;
    if directory.exists() {
        mks_store::rebuild::check_space(store)?;
    }
    let order = requested(Order::read(directory).is_some_and(|earlier| earlier.is_outdated));
    let written = brakes::record(&config.node.data_dir, &order).and_then(|()| order.write(directory));
    written.with_context(|| format!("can't write to {}", directory.display()))
}

/// The damage that has made a start fail, and whether the store is outdated although it passes its own checks.
fn damage_in(error: &anyhow::Error) -> Option<(String, bool)> {
    if let Some(OpenError::Corrupt { why, .. }) = error.downcast_ref() {
        return Some((why.clone(), false));
    }
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(StoreError::Corrupt(why)), _) | (_, Some(StartError::Store(StoreError::Corrupt(why)))) => {
            Some((why.clone(), true))
        }
        _ => None,
    }
}

/// The rebuild that a running node needs.
fn due_order(handle: &Handle, state: &State) -> Option<Order> {
    if state.rebuilds.requested.contains(&handle.node) {
        return Some(requested(false));
    }
    let scrubbed = || {
        turn::blocks_rebuilds(handle)
            .then(|| "a damaged record can't be restored, because no other replica is complete".to_owned())
    };
    // A crash may have come between the turn and its order.
    let interrupted = || state.rebuilds.turns.contains(&handle.node).then(|| "a rebuild was interrupted".to_owned());
    let reason = handle.store_stats().damage.or_else(scrubbed).or_else(interrupted)?;
    Some(Order { reason, is_requested: false, is_outdated: false })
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

    fn write_order(&self, order: &Order) -> Result<Restart, Brake> {
        let written = brakes::record(&self.data_dir, order).and_then(|()| order.write(&self.store.directory));
        written.map_err(Brake::Unwritable)?;
        warn!(reason = order.reason, "this node restarts to rebuild its store");
        Ok(Restart)
    }

    /// Orders a rebuild if the node has failed because its store is damaged, or was refused although an operator has
    /// asked for one. Returns the error with which the process ends.
    pub(super) async fn after_failure(&self, error: anyhow::Error, wire: &dyn Wire) -> anyhow::Error {
        if error.is::<Restart>() || error.is::<Insecure>() || self.directory().is_none() {
            return error;
        }
        let state = self.on_disk(|this| mks_epoch_log::stored_state(&this.data_dir)).await;
        let is_refused =
            error.is::<Expelled>() || matches!(error.downcast_ref(), Some(StartError::ClusterExists { .. }));
        let order = match is_refused {
            true => self.order_after_refusal(wire, state.as_deref()).await,
            false => self.order_after_damage(&error).await,
        };
        let Some(mut order) = order else { return error };
        // A request releases the brakes.
        order.is_requested = is_refused || self.is_requested(wire, state.as_deref()).await;
        let failure = if is_refused { error.to_string() } else { format!("the store is damaged: {}", order.reason) };
        let ordered = self.on_disk(move |this| {
            brakes::check(this.node, &this.data_dir, &this.store, state.as_deref(), &order)?;
            if is_refused {
                mks_epoch_log::forget_vote(&this.data_dir).map_err(Brake::Unwritable)?;
            }
            this.write_order(&order)
        });
        ordered.await.map_or_else(|brake| anyhow!("{failure}. {brake}"), Into::into)
    }

    async fn is_requested(&self, wire: &dyn Wire, state: Option<&State>) -> bool {
        mks_epoch_log::is_rebuild_requested(wire, self.node, &self.seeds, state).await
    }

    async fn order_after_refusal(&self, wire: &dyn Wire, state: Option<&State>) -> Option<Order> {
        let salvage = self.on_disk(|this| Salvage::read(&*this.lifecycle.opened.get()?.store).ok()?).await;
        let is_requested = match salvage {
            // A second rebuild would be refused in the same way.
            Some(Salvage { scope: RebuildScope::Everything, .. }) => false,
            Some(Salvage { is_requested: true, .. }) => true,
            _ => self.is_requested(wire, state).await,
        };
        is_requested.then(|| requested(true))
    }

    async fn order_after_damage(&self, error: &anyhow::Error) -> Option<Order> {
        let found = self
            .on_disk(|Self { lifecycle, .. }| lifecycle.opened.get()?.store.find_damage(&|| !lifecycle.is_draining()));
        let (reason, is_outdated) = found.await.map(|reason| (reason, false)).or_else(|| damage_in(error))?;
        (!self.lifecycle.is_draining()).then_some(Order { reason, is_requested: false, is_outdated })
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
        let mut turn = Turn::default();
        loop {
            sleep(CHECK_EVERY).await;
            let state = handle.state.load_full();
            if has_damaged_stores && !state.needs_damaged_store(self.node) {
                has_damaged_stores = false;
                self.remove_damaged_stores().await;
            }
            let outcome = match due_order(handle, &state) {
                Some(order) if !self.lifecycle.is_draining() => {
                    self.order_in_turn(handle, state, order, &mut turn).await.map(Some)
                }
                _ => Ok(None),
            };
            let held = outcome.as_ref().err().map(|brake| Arc::new(brake.to_string()));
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
        turn: &mut Turn,
    ) -> Result<Restart, Brake> {
        let (known, mut checked) = (Arc::clone(&state), order.clone());
        // The other members wait for a node that has its turn, so only a lack of space may hold it back.
        checked.is_requested |= state.rebuilds.turns.contains(&self.node);
        self.on_disk(move |this| brakes::check(this.node, &this.data_dir, &this.store, Some(&known), &checked)).await?;
        turn.take(handle, &state, order.is_requested).await?;
        self.on_disk(move |this| this.write_order(&order)).await
    }
}
