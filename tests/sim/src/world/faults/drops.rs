//! Simulates an operator who repeatedly creates and drops a temporary keyspace.
//!
//! Clients write to that keyspace, also through nodes that have not applied the drop. The history does not record these
//! writes.

use crate::clients::operators::{TEMP_KEYSPACE, TEMP_TICKETS};
use crate::mocks::plugins::LWW_PLUGIN;
use crate::mutation::Mutation;
use crate::world::World;
use crate::world::event::Event;
use mks_logic::cluster::{Entry, Keyspace, KeyspaceMode};
use mks_logic::model::id::{Key, KeyspaceId, NodeId};
use mks_logic::port::Role;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;

/// The number of keys in the temporary keyspace.
const KEYS: u64 = 12;
/// The number of concurrent writes that the simulator sends to the temporary keyspace at a time.
const WRITES: u64 = 5;

pub(crate) fn temp_key(keyspace: KeyspaceId, number: u64) -> Key {
    Key { keyspace, partition_key: format!("trial {number}").into(), sort_key: "".into() }
}

impl World {
    /// The keys of the temporary keyspace that `node` knows.
    pub(crate) fn temp_keys(&self, node: NodeId) -> impl Iterator<Item = Key> {
        let keyspace = self.sim.machine(node).state.keyspace(TEMP_KEYSPACE).map(|(id, _)| id);
        keyspace.into_iter().flat_map(|keyspace| (0..KEYS).map(move |number| temp_key(keyspace, number)))
    }

    /// Creates the temporary keyspace, or sometimes drops and recreates it. Then sends writes to the keyspace.
    pub(crate) fn churn_keyspace(&mut self, number: u64) {
        let state = &self.sim.log.state;
        let known = state.keyspace(TEMP_KEYSPACE).map(|(id, _)| id);
        let latest = KeyspaceId(state.keyspace_next - 1);
        // The id of the latest temporary keyspace, even if it was dropped. Used to simulate late writes.
        let late_id = (known == Some(latest) || state.is_dropped(latest)).then_some(latest);
        if known.is_none() {
            self.propose(self.create_temp_entry());
        } else if number.is_multiple_of(3) {
            self.recreate_temp(number);
        }
        for i in 0..WRITES {
            let node = NodeId(1 + (number >> 16).wrapping_add(i) % self.sim.plan.machines());
            // Use the keyspace id that this node knows. If it knows none, use the latest id, to simulate a write that
            // was in flight during a drop.
            let resolved = self.sim.machine(node).state.keyspace(TEMP_KEYSPACE).map(|(id, _)| id);
            let Some(keyspace) = resolved.or(late_id) else { continue };
            let key = temp_key(keyspace, (number >> 8).wrapping_add(i) % KEYS);
            let value = (number ^ i).to_be_bytes().to_vec().into();
            let request =
                Request { quorum: i.is_multiple_of(2).then_some(1), ..Request::new(Operation::Put { key, value }) };
            let ticket = Ticket(TEMP_TICKETS + self.sim.now_us * WRITES + i);
            self.step(node, Input::Client { ticket, request });
        }
    }

    /// Drops the temporary keyspace and recreates it with the same name. In half of the cases, one node receives these
    /// changes late.
    fn recreate_temp(&mut self, number: u64) {
        let plan = &self.sim.plan;
        let lagging = NodeId(1 + (number >> 24) % plan.machines());
        let until = self.sim.now_us + 3 * plan.every_us;
        let again_us = 3 * plan.lag_us;
        if number >> 40 & 1 == 1 {
            let machine = self.machine(lagging);
            machine.log_lag_until = machine.log_lag_until.max(until);
        }
        self.propose(Entry::DropKeyspace { keyspace: TEMP_KEYSPACE.into(), seen: None });
        self.schedule(again_us, Event::Propose(Box::new(self.create_temp_entry())));
    }

    fn create_temp_entry(&self) -> Entry {
        let (n, r, w) = self.sim.plan.quorums;
        let keyspace = Keyspace {
            name: TEMP_KEYSPACE.into(),
            n,
            r,
            w,
            durability: self.sim.plan.durability,
            ttl_ms: 0,
            resolver: "lww".into(),
            resolver_hash: LWW_PLUGIN,
            mode: if self.sim.plan.has_transactions() { KeyspaceMode::Linearizable } else { KeyspaceMode::Plain },
            quarantined: false,
            role: Role::Resolver,
        };
        Entry::CreateKeyspace { keyspace }
    }

    /// Injects the bug [`Mutation::DropWithNotes`]: reports for every member that its pivots are settled.
    pub(crate) fn drop_without_waiting(&mut self) {
        let state = &self.sim.log.state;
        let is_injected = self.sim.plan.mutation == Some(Mutation::DropWithNotes);
        let Some(keyspace) = state.pending_drops.keys().copied().find(|_| is_injected) else { return };
        let epoch = state.epoch;
        for node in (1..=self.sim.plan.machines()).map(NodeId) {
            self.append(Entry::PivotsSettled { node, keyspace, epoch });
        }
    }

    /// Injects the bug [`Mutation::NameFreedEarly`]: confirms a keyspace drop for every member, even for members that
    /// have not applied the drop.
    pub(crate) fn free_name_early(&mut self) {
        if self.sim.plan.mutation != Some(Mutation::NameFreedEarly) {
            return;
        }
        let Some(held) = self.sim.log.state.held_names.get(TEMP_KEYSPACE).cloned() else { return };
        for node in held.waits {
            self.propose(Entry::DropsApplied { node, epoch: held.dropped_in });
        }
    }
}
