//! Starts the requests of clients: the node admits each, and then coordinates it or forwards it to an owner.

mod routing;
mod restore;
mod losses;
mod batch;
pub(crate) mod validation;
mod entry;

use super::dedup::{DedupResult, Retried};
use super::plugin::PluginCall;
use super::write::Update;
use crate::coordinator::quorum::QuorumOptions;
use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::model::kind::KeyspaceKind;
use crate::model::time::Hlc;
use crate::node::{Client, Node, Step};
use crate::port::{ResolverHash, Role};
use crate::protocol::error::OpError;
use crate::protocol::job::ApplyAction;
use crate::protocol::operation::Operation;
use crate::protocol::reach::Reach;
use crate::protocol::request::{Request, Turn};
use crate::protocol::session::SessionQuorum;
use alloc::collections::{BTreeMap, BTreeSet};

/// For the puts of a request, by their index: the validator that has accepted the value, or why none has.
type Verdicts = BTreeMap<u32, Result<ResolverHash, OpError>>;

/// Which node coordinates a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Route {
    /// This node coordinates the request.
    Local,
    /// This node forwards the request to an owner of the given partition in the given keyspace.
    Forward((KeyspaceId, PartitionId)),
}

impl Node {
    /// Starts a write once the replicas have answered about its earlier attempts.
    pub(super) fn start_checked_write(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        request: Request,
        key: Key,
        write: Retried,
        dedup: DedupResult,
    ) -> Result<(), OpError> {
        match write {
            Retried::Put(value) => {
                self.start_write(step, client, &request, &key, value.map_or(Update::Delete, Update::Put), Some(dedup))
            }
            Retried::Apply(action) => {
                self.check_capacity(1)?;
                self.start_plugin_op(step, client, request, key, PluginCall::Apply(action, Some(dedup)))
            }
        }
    }

    /// Starts a client request that has passed its checks. If this returns `Ok`, the caller must not reply to the
    /// client. Either the reply was already sent, or a running operation will send it.
    pub(super) fn start_request(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        mut request: Request,
    ) -> Result<(), OpError> {
        // No other node takes a copy from a member that was declared dead, so it must acknowledge nothing.
        if self.view.is_left_behind() || self.view.state.is_declared_dead(self.view.me) {
            return Err(OpError::NoOwner);
        }
        if self.needs_validation(&request) {
            self.start_validation(step, (waiter, deadline), request);
            return Ok(());
        }
        if matches!(request.operation, Operation::Transaction { .. }) {
            self.start_transaction(step, (waiter, deadline), request);
            return Ok(());
        }
        if request.origin.restores() && !matches!(request.reach, Reach::Named(_)) {
            request.reach = Reach::All;
        }
        if request.session.is_some()
            && request.operation.reads()
            && let Some(place) = request.operation.place(self.view.state.partition_bits)
        {
            let options = self.options_in_session(&request, place, request.quorum);
            request.quorum = options.quorum;
            request.reach = options.reach;
        }
        if self.follows_delete_abroad(&request) {
            request.reach = Reach::All;
        }
        // A watch follows the owners of its own region. The writes of other regions arrive there.
        if matches!(request.operation, Operation::Watch(_)) {
            request.reach = Reach::Own;
        }
        if let Some(key) = self.linearizable_key(&request).cloned() {
            return self.start_linearizable(step, (waiter, deadline), request, key);
        }
        if let Route::Forward(place) = self.route(step, waiter, &request)? {
            return self.forward(step, (waiter, deadline), request, place, BTreeSet::new());
        }
        if self.key_of_plain_write(&request).is_some() {
            return self.start_plain_write(step, (waiter, deadline), request);
        }
        self.start_operation(step, (waiter, deadline), &request)
    }

    /// Starts a request that this node coordinates, outside linearizable keyspaces.
    pub(super) fn start_operation(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        request: &Request,
    ) -> Result<(), OpError> {
        if let (Turn::Retry { fence }, Some(key)) = (request.turn, request.operation.key()) {
            self.note_unknown_outcome(client.0, request);
            return self.start_plugin_op(step, client, request.clone(), key.clone(), PluginCall::Retry { fence });
        }
        match &request.operation {
            Operation::Put { key, value } if self.is_crdt(key) => {
                self.start_apply(step, client, request, key, ApplyAction::Put(value.clone()))
            }
            Operation::Touch { key } if self.is_crdt(key) => {
                self.start_apply(step, client, request, key, ApplyAction::Touch)
            }
            Operation::Put { key, value } if request.keeps_ttl => {
                self.start_lifetime_write(step, client, request, key, Some(value))
            }
            Operation::Touch { key } => self.start_lifetime_write(step, client, request, key, None),
            Operation::Put { key, value } => self.start_put(step, client, request, key, Some(value.clone())),
            Operation::Delete { key } if self.is_typed_write(request) => {
                self.start_apply(step, client, request, key, ApplyAction::Delete)
            }
            Operation::Delete { key } => self.start_put(step, client, request, key, None),
            Operation::Get { key } => self.start_get(step, client, request, key),
            Operation::Apply { key, operation } => {
                self.start_apply(step, client, request, key, ApplyAction::Operate(operation.clone()))
            }
            Operation::PutState { key, state } => {
                let action = if request.condition.is_some() { ApplyAction::Fill } else { ApplyAction::Replace };
                self.start_apply(step, client, request, key, action(state.clone()))
            }
            Operation::View { key, query } => {
                self.start_plugin_op(step, client, request.clone(), key.clone(), PluginCall::View(query.clone()))
            }
            Operation::Batch { items } => {
                self.start_batch(step, client, request, items, Verdicts::new());
                Ok(())
            }
            Operation::List(listing) => self.start_list(step, client, request, listing),
            Operation::Watch(poll) => self.start_watch(step, client, request, poll),
            Operation::Pack(pack) => {
                self.start_pack(step, client, pack);
                Ok(())
            }
            Operation::Transaction { .. } | Operation::Step(_) => {
                Err(OpError::Invalid("a transaction needs linearizable keyspaces; nothing was done".into()))
            }
        }
    }

    /// Whether a put may follow an erasing delete that its session has made in another region. The owners at home could
    /// still have the deleted value, and let it win.
    fn follows_delete_abroad(&self, request: &Request) -> bool {
        let (Operation::Put { key, .. }, Some(session)) = (&request.operation, &request.session) else { return false };
        let erases = self.view.keyspace(key.keyspace).is_ok_and(|known| known.kind() == KeyspaceKind::ErasingResolver);
        erases && !request.sloppy && session.has_left(request.reach.home(&self.view.state, self.view.me))
    }

    /// The quorum with which a read for `request` meets the guarantees of its session, if it has one.
    pub(crate) fn options_in_session(
        &self,
        request: &Request,
        place: (KeyspaceId, PartitionId),
        asked: Option<u8>,
    ) -> QuorumOptions {
        let (state, reach) = (&self.view.state, request.reach);
        let Some(session) = &request.session else { return QuorumOptions { quorum: asked, zones_min: None, reach } };
        let SessionQuorum { quorum, needs_all_regions } =
            session.read_quorum(state, place, request.operation.key(), asked, reach.home(state, self.view.me));
        QuorumOptions { quorum, zones_min: None, reach: if needs_all_regions { Reach::All } else { reach } }
    }

    /// The timestamp that a read of `key` must find for the client's session. Zero if the request has no session token.
    pub(crate) fn session_timestamp(&self, request: &Request, key: &Key) -> Hlc {
        request.session.as_ref().map_or(Hlc::ZERO, |session| session.timestamp_min(&self.view.state, key))
    }

    fn start_get(&mut self, step: &mut Step<'_>, client: Client, request: &Request, key: &Key) -> Result<(), OpError> {
        let role = self.view.keyspace(key.keyspace)?.policy().role;
        if role == Role::DataType {
            return self.start_plugin_op(step, client, request.clone(), key.clone(), PluginCall::Get);
        }
        // A restore compares the siblings with those of its backup, which a merge would hide.
        let wants_siblings = role == Role::ReadMerger && request.origin.restores();
        if role.sees_values() && !wants_siblings {
            return self.start_plugin_op(step, client, request.clone(), key.clone(), PluginCall::Merge);
        }
        let timestamp_min = self.session_timestamp(request, key);
        self.start_read(step, client, key.clone(), QuorumOptions::of(request), timestamp_min)
    }
}
