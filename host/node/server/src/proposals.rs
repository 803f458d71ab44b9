//! Submits this node's proposals to the epoch log, one at a time. A failed proposal is not retried here,
//! because the node's state machine (`mks_logic`) makes the proposal again.

use mks_epoch_log::{EpochLog as _, RaftLog};
use mks_logic::cluster::{Entry, MemberState};
use mks_os::clock::wall_ms;
use mks_os::lifecycle::Lifecycle;
use mks_settings::Config;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The maximum number of entries that can wait to be proposed to the epoch log.
const WAITING_MAX: usize = 16;

pub(super) fn start(log: Arc<RaftLog>, config: &Config, lifecycle: Arc<Lifecycle>) -> mpsc::Sender<Entry> {
    let me = config.node.id;
    let drain = Duration::from_millis(config.node.drain_ms);
    let (proposals, mut queue) = mpsc::channel::<Entry>(WAITING_MAX);
    tokio::spawn(async move {
        let mut drains_since = None;
        while let Some(entry) = queue.recv().await {
            let member_state = log.watch().borrow().members.get(&me).map(|member| member.state);
            if member_state != Some(MemberState::Leaving) {
                drains_since = None;
            }
            // Committing `Left` stops this node from serving requests. Delay it by `drain`, so that load balancers
            // first see that the node is not ready.
            let waits = matches!(entry, Entry::Left { .. })
                && !drain.is_zero()
                && drains_since.get_or_insert_with(Instant::now).elapsed() < drain;
            lifecycle.has_handed_over.store(drains_since.is_some(), Ordering::Relaxed);
            if !waits && let Err(error) = log.propose(entry.signed(me.to_string(), wall_ms())).await {
                tracing::debug!(%error, "the epoch log did not accept a report about the partitions of this node");
            }
        }
    });
    proposals
}
