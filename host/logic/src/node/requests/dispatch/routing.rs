//! Chooses the node that coordinates a request.

use super::Route;
use crate::cluster::{Duty, MemberState};
use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::node::{Node, Step, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::operation::{Operation, Target};
use crate::protocol::request::Request;

type Place = (KeyspaceId, PartitionId);

impl Node {
    /// Chooses the coordinator of a request. A request is forwarded at most once: if its receiver is no owner, the two
    /// rings differ, and another hop would not help.
    pub(super) fn route(&self, step: &Step<'_>, waiter: Waiter, request: &Request) -> Result<Route, OpError> {
        let is_forwarded = matches!(waiter, Waiter::Peer { .. });
        match (request.operation.target(), &request.operation) {
            (Target::Key(key, _), operation) if operation.reads() => {
                Ok(self.route_read(request, self.view.place_of(key), is_forwarded))
            }
            (Target::Key(key, _), _) => self.route_write(step, request, key, is_forwarded),
            (Target::Span(_), Operation::Watch(poll)) => self.route_watch(step, poll, is_forwarded),
            (Target::Span(_), Operation::List(listing)) if listing.show.is_stored() => Ok(Route::Local),
            (Target::Span(span), Operation::List(_)) => Ok(self.route_read(request, span.place(), is_forwarded)),
            (Target::Span(span), _) if is_forwarded || self.owns(request, span.place()) => Ok(Route::Local),
            (Target::Span(span), _) => Ok(Route::Forward(span.place())),
            // These are never forwarded as a whole. This node splits them, and then routes each item on its own.
            (Target::Items(_) | Target::Transaction(_), _) => Ok(Route::Local),
        }
    }

    /// Whether this node is an owner in the request's home region.
    pub(crate) fn owns(&self, request: &Request, place: Place) -> bool {
        self.view.owners(place, request.reach).has(self.view.me)
    }

    /// A node also reads keys that it does not own. That saves a hop, and no single owner can delay the read.
    fn route_read(&self, request: &Request, place: Place, is_forwarded: bool) -> Route {
        if is_forwarded || self.owns(request, place) {
            return Route::Local;
        }
        let owners = self.view.owners(place, request.reach);
        let needed = request.quorum.unwrap_or(owners.r);
        // An owner may reach nodes that this one can't. And a joining node may still lack the keyspace's plugin.
        let reachable = owners.read.iter().filter(|owner| self.view.is_reachable(**owner)).count();
        let is_up = self.view.state.members.get(&self.view.me).is_some_and(|me| me.state == MemberState::Up);
        if is_up && reachable >= usize::from(needed) { Route::Local } else { Route::Forward(place) }
    }

    /// An owner coordinates a write itself, and any other node normally forwards it.
    fn route_write(&self, step: &Step<'_>, request: &Request, key: &Key, is_forwarded: bool) -> Result<Route, OpError> {
        // In a causal keyspace only an owner can allocate the dot of a write.
        let needs_owner = self.view.keyspace(key.keyspace)?.policy().kind.is_causal();
        let place = self.view.place_of(key);
        // The owner that has got the first attempt may hang, and no other one knows more than this node.
        if request.retried && !request.may_be_first && !self.passes_writes_on() && self.has_fence(step, request) {
            return Ok(self.route_read(request, place, is_forwarded));
        }
        let is_owner = self.owns(request, place);
        let last = self.attempts.last(request.request_id);
        let owners = || self.view.owners(place, request.reach).all();
        // Fallback nodes can store a sloppy write if no owner is reachable.
        let is_last_resort = || request.sloppy && !owners().iter().any(|owner| self.view.is_reachable(*owner));
        if !is_owner && (needs_owner || !is_forwarded && !is_last_resort()) {
            return if is_forwarded { Err(OpError::NoOwner) } else { Ok(Route::Forward(place)) };
        }
        if self.passes_writes_on() && !is_forwarded {
            return Ok(Route::Forward(place));
        }
        // This node knows the outcome of an attempt that it has coordinated.
        if needs_owner && !last.was_coordinated() {
            self.route_causal(step, request, place, is_forwarded)
        } else {
            Ok(Route::Local)
        }
    }

    /// A causal write waits for its coordinator's own disk. So an owner hands it to another one if that disk is
    /// slow, or in doubt.
    ///
    /// So does a new owner that still fetches the partition. The old owners may not know of the move yet, and would
    /// not ask it for a receipt before they apply a retry.
    fn route_causal(
        &self,
        step: &Step<'_>,
        request: &Request,
        place: Place,
        is_forwarded: bool,
    ) -> Result<Route, OpError> {
        let owners = self.view.owners(place, request.reach);
        let is_slow = self.view.has_slow_disk(step.now.mono_us, owners.read, request.quorum.unwrap_or(owners.w[0]));
        let is_in_doubt = !self.view.may_in(place.1, Duty::Count) && owners.read.len() > 1;
        let is_fetching = !owners.old.contains(&self.view.me) && !owners.read.contains(&self.view.me);
        if !is_forwarded && (is_slow || is_in_doubt || is_fetching && self.has_receipts(request)) {
            Ok(Route::Forward(place))
        } else if is_slow && self.view.is_disk_stalled() {
            Err(OpError::NoDot { refused: "its disk is stalled".into() })
        } else {
            Ok(Route::Local)
        }
    }
}
