//! Foresees the requests that a change of the configuration would stop.

use crate::service::AdminService;
use mks_format::fault::Fault;
use mks_logic::cluster::{Entry, Loss, State};
use mks_logic::coordinator::availability::Availability;
use mks_logic::model::id::NodeId;
use mks_runtime::service::status::reachable_members;
use std::collections::BTreeSet;
use std::sync::Arc;

impl AdminService {
    /// One sentence for each keyspace whose requests `entries` would stop.
    pub(in crate::service) async fn outages(
        &self,
        state: &Arc<State>,
        entries: Vec<Entry>,
    ) -> Result<Vec<String>, Fault> {
        let (before, reached) = (Arc::clone(state), reachable_members(&self.handle, state));
        let me = self.handle.node;
        self.compute_plan(move || {
            let mut after = State::clone(&before);
            // The proposal reports a refusal.
            if entries.iter().any(|entry| after.apply(entry).is_err()) {
                return Ok(Vec::new());
            }
            Ok([of_lost_majorities(&before, &after), of_missing_members(&before, &after, me, &reached)].concat())
        })
        .await
    }
}

fn of_lost_majorities(before: &State, after: &State) -> Vec<String> {
    let new = after.losses.open.iter().filter(|(id, loss)| before.losses.open.get(id) != Some(loss));
    let describe = |(id, loss): (_, &Loss)| {
        let name = &after.keyspaces.get(id).filter(|keyspace| keyspace.is_linearizable())?.name;
        Some(format!(
            "keyspace {name:?} loses the majority of the owners of {} partitions. Its requests fail there until you \
             restore it, or run `mks keyspace accept-loss {name}`",
            loss.partitions.len()
        ))
    };
    new.filter_map(describe).collect()
}

fn of_missing_members(before: &State, after: &State, me: NodeId, reached: &BTreeSet<NodeId>) -> Vec<String> {
    let missing = after.members.keys().filter(|node| after.has_living(**node) && !reached.contains(node));
    let missing = Vec::from_iter(missing.map(NodeId::to_string)).join(" and ");
    if missing.is_empty() {
        return Vec::new();
    }
    let stopped = Availability { home: before.regions.of(me), reached }.new_outages(before, after);
    let describe = |(id, partitions)| {
        Some(format!(
            "with this change, requests to keyspace {:?} will fail in {partitions} of {} partitions that work now, for \
             as long as {me} does not reach {missing}",
            after.keyspaces.get(&id)?.name,
            after.partitions().count()
        ))
    };
    stopped.into_iter().filter_map(describe).collect()
}
