//! A member that hears no leader fetches the cluster state from a member that has applied more of the log.
//!
//! Owners serve no requests of a later epoch. So without this, a member that missed an epoch before a cut would block
//! the quorums of its neighbors until the cut heals.

use super::admission::is_granted;
use crate::network::LEARNER_HEARTBEAT;
use crate::shared::SharedLog;
use crate::storage::{AppliedState, blocking};
use crate::wire::{Fetch, Kind};
use anyhow::Context as _;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mks_logic::cluster::{Entry, Refusal, State};
use mks_logic::model::id::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tracing::{debug, info};

/// The pause between two rounds of probes.
const PAUSE: Duration = Duration::from_millis(500);
/// The most members that one round probes. The next round continues with the following ones.
const PROBES_MAX: usize = 16;
/// The timeout for fetching a state, which has up to 2 MiB.
const FETCH_WAIT: Duration = Duration::from_secs(10);

/// Looks for a later cluster state whenever the leader is silent, until the task is aborted.
pub(crate) async fn run(core: Arc<SharedLog>) {
    let mut last_probed = core.options.node;
    loop {
        sleep(PAUSE).await;
        if !is_due(&core) {
            continue;
        }
        let members = members_after(&core, last_probed);
        last_probed = members.last().copied().unwrap_or(last_probed);
        let mut answers: FuturesUnordered<_> = members.into_iter().map(|node| if_ahead(&core, node)).collect();
        while let Some(answer) = answers.next().await {
            let Some(node) = answer else { continue };
            if let Err(error) = fetch(&core, node).await {
                debug!(%node, %error, "can't adopt the newer cluster state of another member");
            }
        }
    }
}

fn is_due(core: &SharedLog) -> bool {
    let misses_heartbeat = !core.is_leader() && core.silence() > LEARNER_HEARTBEAT + 2 * PAUSE;
    (misses_heartbeat || core.leader().is_none()) && !core.is_stalled()
}

pub(super) fn members_after(core: &SharedLog, last: NodeId) -> Vec<NodeId> {
    let state = core.state.borrow();
    let others = state.members.keys().copied().filter(|node| *node != core.options.node && state.has_living(*node));
    let (earlier, later): (Vec<_>, Vec<_>) = others.partition(|node| *node <= last);
    later.into_iter().chain(earlier).take(PROBES_MAX).collect()
}

/// Returns `node` if it has a later state than this node.
async fn if_ahead(core: &SharedLog, node: NodeId) -> Option<NodeId> {
    let view = core.probe(node).await?.view?;
    (view.applied > core.machine.latest().applied).then_some(node)
}

async fn fetch(core: &SharedLog, from: NodeId) -> anyhow::Result<()> {
    let address = core.address_of(from).context("it has no address")?;
    let request = Fetch { cluster: *core.cluster.borrow(), to: from, message: core.options.node };
    let bytes: Option<Vec<u8>> = core.call(&address, Kind::Fetch, &request, FETCH_WAIT).await?;
    // The other member has applied more of the log, and no entry but a removal ends a membership.
    if bytes.is_none() && core.state.borrow().members.contains_key(&core.options.node) {
        core.options.marks.note_removal();
    }
    let fetched = AppliedState::decode(&bytes.context("it says that this node is not a member")?)?;
    anyhow::ensure!(fetched.state.level <= core.options.level, "this release does not support its level");
    check_admissible(core, &fetched.state)?;
    let epoch = fetched.state.epoch.0;
    let machine = core.machine.clone();
    if blocking(&core.options.store, move |_| machine.adopt(fetched)).await? {
        info!(%from, epoch, "this node has no contact with a leader, and has adopted a newer cluster state from \
                             another member");
    }
    Ok(())
}

/// Checks that a leader with `state` would admit this process. An old copy of a data directory must stay in its epoch,
/// where the other members ignore it.
fn check_admissible(core: &SharedLog, state: &State) -> Result<(), Refusal> {
    if is_granted(core, &core.state.borrow()) || is_granted(core, state) {
        return Ok(());
    }
    let open = Entry::Open {
        node: core.options.node,
        directory: core.identity().directory,
        boot_id: core.boot_id,
        addresses: core.options.addresses.clone(),
        zone: core.options.zone.clone(),
        weight: core.options.weight,
        boot_ids: core.boot_ids.clone(),
    };
    state.clone().apply(&open).map(drop)
}
