//! Coordinates requests that need the keyspace's plugin: operations on data types, views, and reads that merge values.
//!
//! Each request starts with a read of R owners. An operation is applied to the versions of that read and to this node's
//! own record. The read contains all acknowledged writes, so a removal covers elements that were added through any
//! node. The local record contains all earlier operations of this node.
//!
//! No plugin runs in this module, because a call may be slow. The writer thread applies operations
//! ([`crate::replica`]). Calls for readers go through [`Job::Ask`].
//!
//! If a read-time resolver fails, the reader gets the siblings. If a write-time resolver is late or has no capacity,
//! the read fails. Clients of such keyspaces expect no siblings, so a concurrent delete could not be shown.

use super::dedup::Recalled;
use super::write::{Basis, Update};
use crate::cluster::Keyspace;
use crate::model::context::Context;
use crate::model::id::Key;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::{Version, value_digest};
use crate::node::{Client, JobFor, Kind, Node, Op, Step, Waiter};
use crate::port::{Merged, Policy, ResolveError, ResolverHash, Role, TypeError};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{AskJob, Job, Question, Told};
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::replica;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A request that needs the keyspace's plugin.
#[derive(Debug)]
pub(crate) struct GuestOp {
    request: Request,
    key: Key,
    call: PluginCall,
    begun: MonoUs,
    /// Set while the plugin runs, after the quorum read.
    thinks: Option<Thinks>,
}

/// What the keyspace's plugin does with the result of the quorum read.
#[derive(Debug)]
pub(crate) enum PluginCall {
    /// The resolver merges the siblings for a get.
    Merge,
    /// The data type answers this query.
    View(Bytes),
    /// The data type applies this operation. For a retry, the replicas have already reported on earlier attempts.
    Apply(Bytes, Option<Recalled>),
}

/// The plugin call that a [`PluginOp`] waits for.
#[derive(Debug)]
enum Thinks {
    View,
    /// The resolver merges these siblings.
    Merge { versions: Vec<Version>, context: Option<Context> },
}

impl GuestOp {
    pub(crate) const fn request(&self) -> &Request {
        &self.request
    }

    /// Whether the quorum read is done and the plugin runs.
    pub(crate) const fn thinks(&self) -> bool {
        self.thinks.is_some()
    }
}

impl Node {
    /// Starts a request that needs the plugin, with a quorum read of its key.
    pub(crate) fn start_guest(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
        call: PluginCall,
    ) -> Result<(), OpError> {
        let keyspace = self.keyspace(key.keyspace)?;
        quarantine(keyspace)?;
        let quorum = if request.operation.reads() { (request.quorum, request.node_confirms) } else { (None, None) };
        let merges = matches!(call, PluginCall::Merge);
        let read =
            self.read_op(key.clone(), quorum)?.began((step.now.mono_us, self.state.epoch)).telling_deletes(merges);
        let (tag, bytes) = (self.tag(), request.bytes());
        let kind = Kind::Guest(GuestOp { request, key, call, begun: step.now.mono_us, thinks: None });
        self.insert(tag, Op { waiter, deadline, bytes, kind });
        self.begin_read(step, Op { waiter: Waiter::Guest(tag), deadline, bytes: 0, kind: Kind::Read(read) });
        Ok(())
    }

    /// Starts the quorum read of an operation on a data type. For a retry, `dedup` reports on the earlier attempts.
    pub(crate) fn read_for_apply(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        request: Request,
        (key, operation): (Key, Bytes),
        recalled: Option<Recalled>,
    ) -> Result<(), OpError> {
        self.start_guest(step, client, request, key, PluginCall::Apply(operation, recalled))
    }

    /// Passes the result of the quorum read on to the plugin.
    pub(crate) fn guest_read(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let Some(Op { kind: Kind::Guest(op), .. }) = self.ops.get(&tag) else { return };
        // The plugin may have been quarantined during the read.
        let (versions, context) = match self.keyspace(op.key.keyspace).and_then(quarantine).and(reply) {
            Ok(Answer::Found { versions, context, .. }) => (versions, context),
            // A read has no other kind of answer.
            Ok(_) => return self.turn_away(step, tag),
            Err(error) => return self.finish(step, tag, Err(error)),
        };
        match &op.call {
            PluginCall::View(text) => self.view(step, tag, versions, text.clone()),
            PluginCall::Merge => self.merge(step, tag, versions, context),
            PluginCall::Apply(operation, recalled) => {
                let basis = Basis { versions, context: context.unwrap_or_default(), recalled: recalled.clone() };
                self.apply(step, tag, operation.clone(), basis);
            }
        }
    }

    /// Turns an operation on a data type into a write, after its quorum read.
    fn apply(&mut self, step: &mut Step<'_>, tag: Tag, operation: Bytes, basis: Basis) {
        let Some(Op { waiter, deadline, kind: Kind::Guest(op), .. }) = self.remove(tag) else { return };
        let GuestOp { request, key, begun, .. } = op;
        // During the read, this node may have been paused or partitioned, and a retry may have overtaken the operation.
        let retry = self.must_recall(step, &request, (&key, &operation), begun);
        let started = match retry.filter(|id| basis.recalled.is_none() && self.claims.allows(*id, Hlc::ZERO)) {
            Some(id) => self.start_recall(step, (waiter, deadline), request, (key, operation), id),
            None => {
                let (unknown, update) = (self.unknown_before(&request), Update::Apply(operation, basis));
                self.start_write(step, (waiter, deadline), &request, &key, update).map_err(|e| unsure(unknown, e))
            }
        };
        if let Err(error) = started {
            self.reply(step, waiter, Err(error));
        }
    }

    /// The current conflict policy of the keyspace of a [`PluginOp`].
    fn guest_policy(&self, tag: Tag) -> Option<Policy> {
        let Some(Op { kind: Kind::Guest(op), .. }) = self.ops.get(&tag) else { return None };
        self.state.keyspaces.get(&op.key.keyspace).map(Keyspace::policy)
    }

    /// Calls the data type to answer a query about the states that were read.
    fn view(&mut self, step: &mut Step<'_>, tag: Tag, versions: Vec<Version>, text: Bytes) {
        let states: Vec<Bytes> = versions.into_iter().filter_map(|version| version.value).collect();
        let Some(policy) = self.guest_policy(tag).filter(|_| !states.is_empty()) else {
            return self.finish(step, tag, Ok(Answer::Viewed { answer: None }));
        };
        if self.disk_is_busy() {
            return self.turn_away(step, tag);
        }
        self.think(step, tag, (policy.resolver, Question::View { states, text }), Thinks::View);
    }

    /// Calls the resolver to merge siblings. Replies at once if there is nothing to merge or no active resolver.
    fn merge(&mut self, step: &mut Step<'_>, tag: Tag, versions: Vec<Version>, context: Option<Context>) {
        let policy = self.guest_policy(tag).filter(|policy| policy.role.sees_values());
        let resolver = policy.map_or(ResolverHash::NOBODY, |policy| policy.resolver);
        let has_values = versions.iter().any(|version| !version.is_tombstone());
        let asks = versions.len() > 1 && has_values && resolver != ResolverHash::NOBODY;
        let is_busy = asks && self.disk_is_busy();
        if is_busy && policy.is_some_and(|policy| policy.role == Role::Settler) {
            return self.turn_away(step, tag);
        }
        let Some(Op { kind: Kind::Guest(op), .. }) = self.ops.get(&tag) else { return };
        if !asks || is_busy {
            return self.finish(step, tag, Ok(shown(versions, context)));
        }
        let question = Question::Merge(Box::new(replica::siblings(&op.key, &versions)));
        self.think(step, tag, (resolver, question), Thinks::Merge { versions, context });
    }

    /// Starts the job that calls the plugin.
    fn think(&mut self, step: &mut Step<'_>, tag: Tag, (code, question): (ResolverHash, Question), thinks: Thinks) {
        let Some(Op { bytes, deadline: until, kind: Kind::Guest(op), .. }) = self.ops.get_mut(&tag) else { return };
        let (key, until) = (op.key.clone(), *until);
        op.thinks = Some(thinks);
        let held = *bytes + question.bytes();
        if !self.holds(tag, held) {
            return self.turn_away(step, tag);
        }
        let job = self.job(JobFor::Own(tag));
        step.out.push(Effect::Disk(Job::Ask(AskJob { job, key, code, question, until })));
    }

    /// Handles the result of a plugin call, and replies.
    pub(crate) fn told(&mut self, step: &mut Step<'_>, tag: Tag, told: Told) {
        if let Some(Op { kind: Kind::List(_), .. }) = self.ops.get(&tag) {
            return self.list_told(step, tag, told);
        }
        let by_owners = self.guest_policy(tag).is_some_and(|policy| policy.role == Role::Settler);
        let Some(Op { kind: Kind::Guest(op), .. }) = self.ops.get_mut(&tag) else { return };
        let reply = match (op.thinks.take(), told) {
            // This node has no memory to run the plugin now. The same request may succeed a moment later.
            (Some(Thinks::View), Told::View(Err(TypeError::NoRoom(_)))) => return self.turn_away(step, tag),
            (Some(Thinks::Merge { .. }), Told::Merge(Err(ResolveError::NoRoom(_)))) if by_owners => {
                return self.turn_away(step, tag);
            }
            (Some(Thinks::View), Told::View(Ok(answer))) => Ok(Answer::Viewed { answer: Some(answer) }),
            (Some(Thinks::View), Told::View(Err(error))) => Err(OpError::Type { error }),
            (Some(Thinks::Merge { versions, context }), Told::Merge(Ok(merged))) => {
                Ok(shown(settled(versions, merged), context))
            }
            (Some(Thinks::Merge { versions, context }), _) => Ok(shown(versions, context)),
            _ => return,
        };
        self.finish(step, tag, reply);
    }

    /// Handles a plugin call that missed the deadline.
    pub(crate) fn thought_too_long(&mut self, step: &mut Step<'_>, tag: Tag) {
        let settled = self.guest_policy(tag).is_some_and(|policy| policy.role == Role::Settler);
        let Some(Op { kind: Kind::Guest(op), .. }) = self.ops.get_mut(&tag) else { return };
        let reply = match op.thinks.take() {
            Some(Thinks::Merge { .. }) if settled => return self.turn_away(step, tag),
            Some(Thinks::Merge { versions, context }) => Ok(shown(versions, context)),
            _ => Err(OpError::Type { error: TypeError::Failed("it did not answer before the deadline".into()) }),
        };
        self.finish(step, tag, reply);
    }

    /// The "outcome unknown" error for an operation of which this node has seen an earlier attempt. `None` otherwise.
    pub(crate) fn unknown_before(&self, request: &Request) -> Option<OpError> {
        let id = request.request_id.filter(|_| matches!(request.operation, Operation::Apply { .. }))?;
        // A request that is marked as a retry is deduplicated by any node, so its client may safely try another one.
        let known = !request.retried && (self.memory.knows(id) || self.handed.to(id).is_some());
        known.then(|| self.forward_unknown(request))
    }

    /// Where an earlier attempt of the operation ran, if this node has seen one and cannot serve the retry itself.
    pub(crate) fn done_before(&self, request: &Request, is_owner: bool) -> Option<Before> {
        let id = request.request_id.filter(|_| matches!(request.operation, Operation::Apply { .. }))?;
        let handed = self.handed.to(id).map(|_| Before::Handed);
        handed.or_else(|| (!is_owner && self.memory.knows(id)).then_some(Before::Here))
    }
}

/// Returns `unknown`, if set, instead of an error that implies that nothing was written. After such an error the client
/// would try another node, which would apply the operation a second time.
pub(crate) fn unsure(unknown: Option<OpError>, error: OpError) -> OpError {
    let denies = matches!(
        error,
        OpError::Busy { .. }
            | OpError::ClockOff { .. }
            | OpError::NotAdmitted
            | OpError::NotNamed { .. }
            | OpError::NoOwner
            | OpError::Type { .. }
            | OpError::Timeout { write: false, .. }
            | OpError::QuorumLost { write: false, .. }
    );
    unknown.filter(|_| denies).unwrap_or(error)
}

/// Fails if the keyspace's data type is quarantined.
pub(crate) fn quarantine(keyspace: &Keyspace) -> Result<(), OpError> {
    let asked = !keyspace.typed() || !keyspace.quarantined;
    let error = || OpError::Type { error: TypeError::Quarantined(keyspace.resolver.clone()) };
    if asked { Ok(()) } else { Err(error()) }
}

/// The answer to a get: the versions without tombstones.
fn shown(versions: Vec<Version>, context: Option<Context>) -> Answer {
    let versions = versions.into_iter().filter(|version| !version.is_tombstone()).collect();
    Answer::Found { versions, context, latest: Hlc::ZERO }
}

/// Applies a resolver's output to the siblings. A merged value gets their latest timestamp and their earliest expiry.
/// An invalid output leaves the siblings unchanged.
pub(crate) fn settled(versions: Vec<Version>, merged: Merged) -> Vec<Version> {
    match merged {
        Merged::Value(value) => {
            let latest = versions.iter().max_by_key(|version| version.stamp()).cloned();
            let ends = versions.iter().map(|version| version.expires_ms).filter(|ends| *ends > 0).min();
            let digest = value_digest(Some(&value));
            let merge = |latest| Version { value: Some(value), digest, expires_ms: ends.unwrap_or(0), ..latest };
            latest.map(merge).into_iter().collect()
        }
        Merged::Kept(rows) => {
            let kept: Option<Vec<Version>> = rows.iter().map(|row| versions.get(*row as usize).cloned()).collect();
            kept.filter(|kept| !kept.is_empty()).unwrap_or(versions)
        }
    }
}

/// Where an earlier attempt of an operation ran.
pub(crate) enum Before {
    /// On the owner that this node forwarded it to.
    Handed,
    /// On this node, when it still was an owner.
    Here,
}
