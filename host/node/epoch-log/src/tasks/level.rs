//! Raises the cluster's feature level ([`mks_logic::cluster::LEVEL`]). The leader queries the level of every member's
//! release, and proposes the highest level that all of them support. While the level is too low to serve, every member
//! asks, so that it can tell its operator for whom it waits.

use crate::interface::Behind;
use crate::shared::{SharedLog, wait_for_change};
use crate::wire::{Release, request_status};
use futures_util::future::join_all;
use mks_logic::cluster::{Entry, MemberState, SERVING_LEVEL, State};
use mks_logic::model::id::NodeId;
use mks_os::clock::wall_ms;
use mks_pacing::Backoff;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// The longest pause between the leader's checks of whether all members support a newer protocol version.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for querying the feature level of one member.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// The backoff between the leader's attempts to ask all members which protocol version they support: first the initial
/// delay, then the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Each member's boot id, which changes at every restart. Dead members are left out, because new features don't wait
/// for them.
type MemberBootIds = BTreeMap<NodeId, u128>;

/// While this node is the leader, tries to raise the cluster's feature level. Ends when the cluster has the highest
/// level that this release supports.
pub(crate) async fn run(core: Arc<SharedLog>) {
    let mut state = core.state.clone();
    let mut asked = MemberBootIds::new();
    let mut next = Instant::now();
    let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
    loop {
        let now = Arc::clone(&state.borrow_and_update());
        if now.level >= core.options.level {
            return;
        }
        let members = boot_ids(&now);
        if members != asked {
            asked = members;
            next = Instant::now();
            backoff.reset();
        }
        let asks = core.is_leader() || now.awaits_upgrade();
        if asks && Instant::now() >= next {
            let releases = query_releases(&core, &now).await;
            if core.is_leader()
                && let Some(entry) = now.level_entry(|node, boot_id| supports(&releases, node, boot_id))
            {
                raise(&core, entry).await;
            }
            report(&core, &now, &releases);
            next = Instant::now() + backoff.next_pause();
        }
        let until = if asks { next.min(Instant::now() + POLL_INTERVAL) } else { Instant::now() + POLL_INTERVAL };
        wait_for_change(&mut state, until).await;
    }
}

fn boot_ids(state: &State) -> MemberBootIds {
    let living = state.members.iter().filter(|(_, member)| member.state != MemberState::Dead);
    living.map(|(node, member)| (*node, member.boot_id)).collect()
}

/// Asks each member that is not dead which feature level its software release supports. The result omits members that
/// don't respond.
async fn query_releases(core: &SharedLog, state: &State) -> BTreeMap<NodeId, Release> {
    let query = async |node: NodeId| {
        if node == core.options.node {
            return Some((node, core.release()));
        }
        let address = core.discovered.address(state, node)?;
        let (status, process) = request_status(core.options.wire.as_ref(), &address, ANSWER_WAIT).await.ok()?;
        (status.node == node && status.cluster == state.log_id()).then_some((node, process.release))
    };
    join_all(boot_ids(state).into_keys().map(query)).await.into_iter().flatten().collect()
}

/// Returns the highest protocol version that `node` supports, or `None` if its current process (`boot_id`) has not
/// reported one.
fn supports(releases: &BTreeMap<NodeId, Release>, node: NodeId, boot_id: u128) -> Option<u32> {
    releases.get(&node).filter(|release| release.boot_id == boot_id).map(|release| release.level)
}

async fn raise(core: &SharedLog, entry: Entry) {
    match core.write(entry.signed(core.options.node.to_string(), wall_ms())).await {
        Ok((Ok(_), _)) => {
            info!(level = core.state.borrow().level, "the feature level has risen, because all members support it")
        }
        Ok((Err(refusal), _)) => debug!("the feature level was not raised: {refusal}"),
        Err(_) => debug!("the feature level was not raised yet: the change was not confirmed"),
    }
}

/// Records the members that keep the level from rising, and logs them when they change.
fn report(core: &SharedLog, state: &State, releases: &BTreeMap<NodeId, Release>) {
    let behind = |node: NodeId| match releases.get(&node) {
        Some(release) => (release.level <= state.level.max(SERVING_LEVEL - 1)).then_some((node, Behind::OlderRelease)),
        None => Some((node, Behind::Silent)),
    };
    let behind = Vec::from_iter(boot_ids(state).into_keys().filter_map(behind));
    let before = std::mem::replace(&mut *core.behind.lock(), behind.clone());
    if behind.is_empty() || behind == before || state.ring.is_none() {
        return;
    }
    let (level, supported, members) = (state.level, core.options.level, Behind::describe(&behind));
    if state.awaits_upgrade() {
        warn!(level, supported, "this node serves only once all members run 0.4.0 or later: {members}");
    } else {
        info!(level, supported, "features of newer releases stay off until all members support them: {members}");
    }
}
