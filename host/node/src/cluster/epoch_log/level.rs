//! Raises the cluster's feature level ([`mks_logic::cluster::LEVEL`]). The leader queries the level of every member's
//! release, and proposes the highest level that all of them support.

use super::shared::{Core, changed};
use super::wire::{Release, ask_status};
use crate::os::clock::wall_ms;
use futures_util::future::join_all;
use mks_logic::cluster::{Entry, Standing, State};
use mks_logic::model::id::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{debug, info};

/// The longest time between two checks of whether the members should be queried.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The timeout of a status request.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// The first and the longest pause of the exponential backoff between two rounds of queries.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The boot id of each member that must support a level before the cluster can reach it.
type Openings = BTreeMap<NodeId, u128>;

/// Runs until the cluster has the highest level that this release supports. It acts only while this node is the leader.
pub(super) async fn run(core: Arc<Core>) {
    let mut state = core.state.clone();
    let mut asked = Openings::new();
    let (mut next, mut pause) = (Instant::now(), PAUSE_FIRST);
    let mut reported = String::new();
    loop {
        let now = Arc::clone(&state.borrow_and_update());
        if now.level >= core.options.level {
            return;
        }
        let members = openings(&now);
        if members != asked {
            (asked, next, pause) = (members, Instant::now(), PAUSE_FIRST);
        }
        if core.is_leader() && Instant::now() >= next {
            let releases = ask(&core, &now).await;
            match now.level_entry(|node, opening| supports(&releases, node, opening)) {
                Some(entry) => raise(&core, entry).await,
                None => report(&core, &now, &releases, &mut reported),
            }
            next = Instant::now() + pause;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        let until = if core.is_leader() { next.min(Instant::now() + LOOK_EVERY) } else { Instant::now() + LOOK_EVERY };
        changed(&mut state, until).await;
    }
}

fn openings(state: &State) -> Openings {
    let living = state.members.iter().filter(|(_, member)| member.standing != Standing::Dead);
    living.map(|(node, member)| (*node, member.opening)).collect()
}

/// Queries the releases of all members that are not dead. Members that don't respond are omitted.
async fn ask(core: &Core, state: &State) -> BTreeMap<NodeId, Release> {
    let ask = async |node: NodeId| {
        if node == core.options.node {
            return Some((node, core.release()));
        }
        let address = core.found.address(state, node)?;
        let (status, process) = ask_status(core.options.wire.as_ref(), &address, ANSWER_WAIT).await.ok()?;
        (status.node == node && status.cluster == state.cluster).then_some((node, process.release))
    };
    join_all(openings(state).into_keys().map(ask)).await.into_iter().flatten().collect()
}

/// The level that `node` supports, if the process with `boot_id` responded. The first release sends no boot id, and
/// supports no level.
fn supports(releases: &BTreeMap<NodeId, Release>, node: NodeId, opening: u128) -> Option<u32> {
    releases.get(&node).filter(|release| release.opening == opening).map(|release| release.level)
}

async fn raise(core: &Core, entry: Entry) {
    match core.write(entry.signed(core.options.node.to_string(), wall_ms())).await {
        Ok((Ok(_), _)) => {
            info!(level = core.state.borrow().level, "the feature level has risen, because all members support it")
        }
        Ok((Err(refusal), _)) => debug!("the feature level stays: {refusal}"),
        Err(_) => debug!("the feature level stays: the change was not confirmed"),
    }
}

/// Logs which members keep the level from rising, whenever that list changes.
fn report(core: &Core, state: &State, releases: &BTreeMap<NodeId, Release>, reported: &mut String) {
    // Before the ring is formed, the level matters only with access control, which needs it to form the ring.
    if state.ring.is_none() && !core.options.users {
        return;
    }
    let behind = |node: NodeId| match releases.get(&node) {
        Some(release) => (release.level <= state.level).then(|| format!("{node} runs an older release")),
        None => Some(format!("{node} does not answer")),
    };
    let behind = openings(state).into_keys().filter_map(behind).collect::<Vec<_>>().join(", ");
    if !behind.is_empty() && behind != *reported {
        let (level, supported) = (state.level, core.options.level);
        info!(level, supported, "features of newer releases stay off until all members support them: {behind}");
        *reported = behind;
    }
}
