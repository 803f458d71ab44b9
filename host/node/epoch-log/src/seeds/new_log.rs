//! Moves a survivor from the epoch log that has lost its majority to the log of a recovery.
//!
//! A running process only stores the first state of that log. The next process installs it before Raft starts.

use crate::codec::{decode, encode};
use crate::identity::Identity;
use crate::storage::{AppliedState, LogCopy, Vote};
use crate::wire::{Kind, RecoveryCall, Wire};
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_logic::port::{Change, Durability, Store, StoreError, Table};
use std::time::Duration;

const KEY: &str = "recovery";
/// The timeout of a call that carries a state, which has up to 2 MiB.
pub(crate) const STATE_WAIT: Duration = Duration::from_secs(10);

/// Whether `state` is of a later log than `log`, and waits for this survivor. One that the new log has admitted must
/// never start in it again, because it would forget its votes.
pub(crate) fn waits_for(state: &State, log: u128, node: NodeId, directory: u128) -> bool {
    state.generation.earlier_logs.contains(&log)
        && state.awaits_survivor(node)
        && state.members[&node].directory == directory
}

/// Asks the node at `address` for the state of a later log that waits for this node.
pub(crate) async fn ask(wire: &dyn Wire, address: &str, identity: &Identity) -> Option<AppliedState> {
    let Identity { node, directory, cluster: log, .. } = *identity;
    let body = encode("control message", &RecoveryCall::Follow { log, node, directory }).ok()?;
    let answer = wire.call(address, Kind::Recovery, body, STATE_WAIT).await.ok()?;
    AppliedState::decode(&decode::<Option<Vec<u8>>>("control answer", &answer).ok()??).ok()
}

/// Makes the next process start from `first`.
pub(crate) fn order(store: &dyn Store, first: &AppliedState) -> Result<(), StoreError> {
    let put = Change::Put { table: Table::Meta, key: KEY.into(), value: first.encode()?.into() };
    store.apply(vec![put], Durability::Sync)
}

/// Whether an earlier process has left an order, which replaces the whole log.
pub(crate) fn is_ordered(store: &dyn Store) -> Result<bool, StoreError> {
    Ok(store.get(Table::Meta, KEY.as_bytes())?.is_some())
}

/// Carries out the order of an earlier process, if there is one. After a crash in between, it does all steps again.
pub(crate) fn install(store: &dyn Store, identity: Identity) -> Result<Identity, StoreError> {
    let Some(bytes) = store.get(Table::Meta, KEY.as_bytes())? else { return Ok(identity) };
    let applied = AppliedState::decode(&bytes)?;
    let identity = Identity { cluster: applied.state.log_id(), founder: false, ..identity };
    let leader = applied.applied.unwrap_or_default().leader_id;
    LogCopy { applied, entries: Vec::new() }.restore(store, Vote::new(leader.term, leader.node_id))?;
    identity.save(store)?;
    store.apply(vec![Change::Delete { table: Table::Meta, key: KEY.into() }], Durability::Sync)?;
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Machine;

    #[tokio::test]
    async fn an_order_keeps_its_format_and_is_carried_out_once() {
        let options = mks_store::Options { engine: mks_store::Engine::Memory, ..mks_store::Options::default() };
        let store = mks_store::open(&options).unwrap();
        // Level 8, entry 9 of term 1 and node 1, no voters, and cluster 5.
        let value = bytes::Bytes::from_static(&[8, 8, 1, 1, 1, 9, 0, 0, 0, 5]);
        store.apply(vec![Change::Put { table: Table::Meta, key: "recovery".into(), value }], Durability::Sync).unwrap();
        let old = Identity { node: NodeId(1), directory: 2, cluster: 3, founder: true };
        assert_eq!(install(&*store, old.clone()), Ok(Identity { cluster: 5, founder: false, ..old }));
        assert_eq!(install(&*store, old.clone()), Ok(old));
        assert_eq!(Machine::open(store).await.unwrap().watch().borrow().cluster, 5);
    }
}
