//! Keeps a node that needs access control out of a cluster that has none.
//!
//! The check comes before Raft starts. So the cluster never admits the process, and does not raise its level for it.

use super::{fetch_state, others};
use crate::options::{Options, StartError};
use crate::storage::AppliedState;
use futures_util::future::join_all;
use mks_logic::cluster::State;
use mks_logic::cluster::access::Mode;
use std::collections::BTreeSet;

/// Whether the cluster has formed, and does not enforce rights.
#[must_use]
pub fn lacks_access_control(state: &State) -> bool {
    state.ring.is_some() && state.access.mode != Mode::On
}

/// Checks the latest cluster state among `stored` and those of the seeds and members that answer. They may have turned
/// access control on while this node was down. `cluster` is zero for a node that has not joined yet.
pub(crate) async fn check(options: &Options, cluster: u128, stored: AppliedState) -> Result<(), StartError> {
    if !options.needs_access_control || stored.state.access.mode == Mode::On {
        return Ok(());
    }
    let members = stored.state.members.iter().filter(|(node, _)| **node != options.node);
    let addresses: BTreeSet<_> =
        members.map(|(_, member)| member.addresses.peer.clone()).chain(others(options)).collect();
    let fetched = join_all(addresses.iter().map(|address| fetch_state(options, address, cluster))).await;
    let latest = fetched.into_iter().flatten().chain([stored]).max_by_key(|known| known.applied);
    match latest.is_some_and(|latest| lacks_access_control(&latest.state)) {
        true => Err(StartError::NoAccessControl),
        false => Ok(()),
    }
}
