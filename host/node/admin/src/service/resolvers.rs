//! Prepares the owners of a plain keyspace for another resolver.
//!
//! An owner that has missed a write still holds the version that it replaced. The new resolver could prefer that one,
//! and so undo an acknowledged put or delete. So all owners first compare their data under the present resolver, and
//! former owners delete the copies that they have kept.

use super::AdminService;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt};
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Keyspace, PEER_REPAIR_LEVEL, State};
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_proto::v1::RepairProgress;
use mks_runtime::service::repair;
use mks_runtime::service::status::reachable_members;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a call waits for the repair. A client waits about a minute for its answer.
pub(super) const REPAIR_WAIT: Duration = Duration::from_secs(45);

/// Whether the change of the keyspace `id` to `altered` could let a replaced version win.
///
/// Contexts replace the versions of a causal keyspace, and `lww` never prefers an earlier write. In quarantine, all
/// versions stay until the next resolver decides, so a repair would remove none.
pub(super) fn needs_repair(state: &State, id: KeyspaceId, altered: &Keyspace) -> bool {
    let present = &state.keyspaces[&id];
    let is_plain = !altered.is_causal() && !altered.is_linearizable();
    let is_other = altered.resolver != present.resolver && !altered.has_latest_write_resolver();
    is_plain && is_other && !present.quarantined && state.members.len() > 1
}

impl AdminService {
    /// Refuses a change of resolver at once if the repair before it can't succeed.
    pub(super) fn check_can_repair(&self, state: &State, keyspace: &str) -> Result<(), Fault> {
        self.handle.check_level(state, PEER_REPAIR_LEVEL, "that repairs a keyspace before its resolver changes")?;
        let reached = reachable_members(&self.handle, state);
        let Some(node) = holders(state).find(|node| !reached.contains(node)) else { return Ok(()) };
        Err(Fault::new(
            Reason::WrongMemberState,
            format!(
                "{node} is down, and may hold replaced versions that the new resolver would bring back in keyspace \
                 {keyspace:?}. Nothing was changed; start or replace {node} first. If the present resolver is a faulty \
                 plugin, `mks plugin alter NAME --quarantine` lets you change it at once"
            ),
        ))
    }

    /// Lets each member deliver its hints, compare its partitions with the other owners, and delete all others. `left`
    /// tells the operator what state a failure leaves.
    pub(super) async fn repair_all(&self, deadline: Instant, left: &str) -> Result<(), Fault> {
        let repair = async {
            let state = self.await_state(deadline, |state| state.change.is_none() && !state.has_due()).await;
            let state = state.ok_or("partitions are still moving")?;
            let repairs = try_join_all(holders(&state).map(async |node| {
                let repaired = self.repair_on(&state, node).await;
                repaired.map_err(|reason| format!("the repair on {node} has failed: {reason}"))
            }));
            let too_slow = |_| format!("the owners have not finished their repair in {} s", REPAIR_WAIT.as_secs());
            timeout_at(deadline, repairs).await.map_err(too_slow)??;
            let cleaned = self.await_state(deadline, State::has_no_leftovers).await;
            cleaned.ok_or("former owners are still deleting the partitions that they have handed over")?;
            Ok::<(), String>(())
        };
        repair.await.map_err(|problem| {
            let message = format!(
                "{problem}. {left}, and the repairs made so far are kept. Repeat the change when `mks doctor` reports no \
                 problems"
            );
            Fault::new(Reason::Unrepaired, message)
        })
    }

    async fn repair_on(&self, state: &State, node: NodeId) -> Result<(), String> {
        let progress = match node == self.handle.node {
            true => repair::after_hints(self.handle.clone()),
            false => self.handle.reports.repair(&state.members[&node].addresses.peer).await?,
        };
        let last = progress.map(|step| step.map_err(|status| status.message().to_owned()));
        match last.try_fold(None, async |_, step| Ok(Some(step))).await? {
            Some(RepairProgress { left: 0, failed: 0, plugin_drift: 0, .. }) => Ok(()),
            Some(RepairProgress { left: 0, failed, plugin_drift, .. }) => {
                Err(format!("{} comparisons with other owners did not finish", failed + plugin_drift))
            }
            _ => Err("it has stopped".to_owned()),
        }
    }
}

/// The members that may hold records or hints. One that has not been accepted coordinates writes too.
fn holders(state: &State) -> impl Iterator<Item = NodeId> {
    state.members.keys().copied().filter(|node| state.has_living(*node))
}
