//! Coordinates requests that need the keyspace's plugin: CRDT operations, CRDT queries (views), and reads whose
//! siblings a resolver merges. Touches, puts that keep a lifetime, and retries in plain keyspaces share
//! their first step.
//!
//! Each request starts with a read of R owners. So removing an element from a set works whichever node added it. A CRDT
//! operation also merges in the local record, which has all operations that this node applied earlier.
//!
//! Plugin calls may be slow, so they run elsewhere: operations on the writer thread ([`crate::replica`]), and reads as
//! a [`Job::Plugin`].
//!
//! If a resolver fails during a read, [`replica::visible`] decides between siblings and an error. Under a resolver that
//! merges at write, a timeout or an overload is always an error, because a retry may succeed.

mod lifetimes;
mod retries;

use super::dedup::{DedupResult, Retried};
use super::write::{ApplyInput, Update};
use crate::admission::{SMALL_BYTES, fits};
use crate::cluster::Keyspace;
use crate::coordinator::get::Shown;
use crate::coordinator::quorum::QuorumOptions;
use crate::model::context::Context;
use crate::model::id::{Epoch, Key};
use crate::model::impossible::impossible;
use crate::model::kind::{Feature, WhileFailing};
use crate::model::lineage;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::port::{Merged, Policy, ResolveError, ResolverHash, Role, States, TypeError};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{ApplyAction, Job, PluginInput, PluginJob, PluginOutput};
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::replica;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// A request that needs the keyspace's plugin.
#[derive(Debug)]
pub(crate) struct PluginOp {
    request: Request,
    key: Key,
    call: PluginCall,
    begun: MonoUs,
    /// The epoch in which the request began.
    began: Epoch,
    /// The plugin call that is running. `None` during the quorum read that precedes the call.
    pending: Option<PendingCall>,
}

/// The call to make to the keyspace's plugin once a quorum read has returned the key's versions.
#[derive(Debug)]
pub(crate) enum PluginCall {
    /// The resolver merges the siblings for a get.
    Merge,
    /// A request to run a client's read-only query on a CRDT. Holds the query.
    View(Bytes),
    /// The data type returns the whole value for a get.
    Get,
    /// A request to apply a CRDT operation. For a retry, the `DedupResult` says whether a replica has already applied
    /// it.
    Apply(ApplyAction, Option<DedupResult>),
    /// No call: the value that was read gets a new lifetime.
    Touch,
    /// No call: this value is put with the expiry that was read.
    KeepTtl(Bytes),
    /// No call: the read decides what the retry of a write in a plain keyspace does.
    Retry { fence: Hlc },
}

/// The running plugin call that a client's read waits for.
#[derive(Debug)]
enum PendingCall {
    /// The data type answers a query about these living states.
    View(Rivals),
    /// The resolver plugin is merging these siblings.
    Merge(Rivals),
}

/// What the quorum read of a get has found, as in [`Answer::Found`].
#[derive(Debug)]
struct Rivals {
    versions: Vec<Version>,
    context: Option<Context>,
    latest: Hlc,
}

impl PluginOp {
    /// The epoch in which the request began, if the request is a write.
    pub(crate) fn write_began(&self) -> Option<Epoch> {
        matches!(self.call, PluginCall::Apply(..)).then_some(self.began)
    }

    pub(crate) const fn request(&self) -> &Request {
        &self.request
    }

    /// Whether this client read has finished its quorum read, and now waits for the result of a CRDT or resolver
    /// plugin.
    pub(crate) const fn awaits_plugin(&self) -> bool {
        self.pending.is_some()
    }
}

impl Node {
    /// Starts a CRDT update, a CRDT query, or a get whose siblings a plugin merges. The first step is a quorum read of
    /// the key.
    pub(crate) fn start_plugin_op(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
        call: PluginCall,
    ) -> Result<(), OpError> {
        let keyspace = self.view.keyspace(key.keyspace)?;
        check_quarantine(keyspace)?;
        let (quorum, timestamp_min) = match call {
            PluginCall::Merge | PluginCall::View(_) | PluginCall::Get => (QuorumOptions::of(&request), Hlc::ZERO),
            PluginCall::Apply(..) | PluginCall::Touch | PluginCall::KeepTtl(_) => self.read_in_session(&request, &key),
            PluginCall::Retry { .. } => {
                // The read must meet every write that the owners of a first attempt would have met.
                let (options, timestamp_min) = self.read_in_session(&request, &key);
                let overlapping = (keyspace.r + keyspace.w <= keyspace.n).then_some(keyspace.w);
                (QuorumOptions { quorum: options.quorum.max(overlapping), ..options }, timestamp_min)
            }
        };
        let is_linearizable = self.linearizable_key(&request).is_some();
        let shown = match call {
            PluginCall::Merge => Shown::Rivals,
            PluginCall::Retry { .. } => Shown::Stored,
            _ => Shown::Values,
        };
        let read = self
            .read_op(step.now.mono_us, key.clone(), quorum)?
            .began((step.now.mono_us, self.view.state.epoch))
            .at_least(timestamp_min)
            .showing(shown);
        let tag = self.next_tag();
        let bytes = request.bytes();
        let began = if let PluginCall::Apply(_, Some(dedup)) = &call { dedup.began } else { self.view.state.epoch };
        let kind = OpKind::Plugin(Box::new(PluginOp {
            request,
            key: key.clone(),
            call,
            begun: step.now.mono_us,
            began,
            pending: None,
        }));
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind });
        let waiter = Waiter::Plugin(tag);
        if !is_linearizable {
            self.begin_read(step, Op { waiter, deadline, bytes: 0, kind: OpKind::Read(read) });
        } else if let Err(error) =
            self.start_linearizable(step, (waiter, deadline), Request::new(Operation::Get { key: key.clone() }), key)
        {
            self.reply(step, waiter, Err(error));
        }
        Ok(())
    }

    /// Handles the result of a quorum read: passes the versions to the keyspace's plugin.
    pub(crate) fn on_plugin_read(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let found_bytes = reply.as_ref().map_or(0, Answer::read_bytes);
        self.note_found(tag, found_bytes);
        let Some(Op { kind: OpKind::Plugin(op), .. }) = self.ops.get(&tag) else { return };
        if found_bytes > SMALL_BYTES && !fits(&self.view.limits, self.ops.unreplied_bytes(), found_bytes, true) {
            return self.reject_busy(step, tag);
        }
        // The plugin may have been stopped for repeated failures (quarantined) during the read.
        let (versions, context, latest) =
            match self.view.keyspace(op.key.keyspace).and_then(check_quarantine).and(reply) {
                Ok(Answer::Found { versions, context, latest }) => (versions, context, latest),
                // A successful quorum read always answers `Found`.
                Ok(_) => return impossible(),
                Err(error) => return self.finish(step, tag, Err(error)),
            };
        let is_delete = |version: &Version| version.is_tombstone() || version.is_remains();
        match &op.call {
            PluginCall::View(text) => self.start_view(step, tag, &versions, latest, text.clone()),
            PluginCall::Get => self.start_view(step, tag, &versions, latest, Bytes::new()),
            // A touch of an absent key stores nothing.
            PluginCall::Apply(ApplyAction::Touch, None) if versions.iter().all(is_delete) => {
                self.finish(step, tag, Ok(Answer::Found { versions: Vec::new(), context: None, latest }));
            }
            PluginCall::Merge => self.start_merge(step, tag, Rivals { versions, context, latest }),
            PluginCall::Touch => self.touch(step, tag, versions, latest),
            PluginCall::KeepTtl(value) => self.put_keeping_ttl(step, tag, &versions, value.clone()),
            PluginCall::Retry { fence } => self.retry_after_read(step, tag, *fence, versions),
            PluginCall::Apply(action, dedup) => {
                let context = context.unwrap_or_default();
                let input = ApplyInput { versions, context, began: op.began };
                self.apply_operation(step, tag, action.clone(), input, dedup.clone());
            }
        }
    }

    /// Starts a write of a data type. If it may be a retry, first asks the owners whether they have applied it.
    pub(crate) fn start_apply(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        request: &Request,
        key: &Key,
        action: ApplyAction,
    ) -> Result<(), OpError> {
        let retry = self.receipt_to_find(step, request, key, &action.input(), step.now.mono_us);
        let (request, key) = (request.clone(), key.clone());
        match retry {
            Some(id) => self.start_dedup(step, client, request, key, Retried::Apply(action), id),
            None => self.start_plugin_op(step, client, request, key, PluginCall::Apply(action, None)),
        }
    }

    /// Starts the write of a CRDT operation, once the quorum read has returned the key's current state.
    fn apply_operation(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        action: ApplyAction,
        input: ApplyInput,
        dedup: Option<DedupResult>,
    ) {
        let Some(Op { waiter, deadline, kind: OpKind::Plugin(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let PluginOp { request, key, begun, .. } = *op;
        // Check again whether this CRDT operation is a duplicate. If this node stalled during the quorum read, the
        // client may have retried the operation on another node.
        let retry = self.receipt_to_find(step, &request, &key, &action.input(), begun);
        let started = match retry.filter(|id| dedup.is_none() && self.claims.allows(*id, Hlc::ZERO)) {
            Some(id) => self.start_dedup(step, (waiter, deadline), request, key, Retried::Apply(action), id),
            None => self.start_write(step, (waiter, deadline), &request, &key, Update::Apply(action, input), dedup),
        };
        if let Err(error) = started {
            self.reply(step, waiter, Err(error));
        }
    }

    /// Returns the current conflict policy of the keyspace that the client request `tag` accesses. `None` unless that
    /// request is in progress and needs a CRDT or resolver plugin.
    fn plugin_policy(&self, tag: Tag) -> Option<Policy> {
        let Some(Op { kind: OpKind::Plugin(op), .. }) = self.ops.get(&tag) else { return None };
        self.view.state.keyspaces.get(&op.key.keyspace).map(Keyspace::policy)
    }

    /// Calls the data type plugin to answer a client's query on the CRDT states that a quorum read returned.
    fn start_view(&mut self, step: &mut Step<'_>, tag: Tag, versions: &[Version], latest: Hlc, text: Bytes) {
        let living = lineage::living_states(versions, self.view.time_passed(step.now).unix_ms());
        let states = States::of(&living);
        let read = Rivals { versions: living, context: None, latest };
        let policy = match self.plugin_policy(tag) {
            Some(policy) if !states.is_empty() => policy,
            _ => return self.finish_view(step, tag, read, None),
        };
        if self.disk_is_busy() {
            return self.reject_busy(step, tag);
        }
        self.call_plugin(step, tag, policy.resolver, PluginInput::View { states, text }, PendingCall::View(read));
    }

    /// Replies to a query or a get with the data type's `answer` about the states that were `read`.
    fn finish_view(&mut self, step: &mut Step<'_>, tag: Tag, read: Rivals, answer: Option<Bytes>) {
        let Some(Op { kind: OpKind::Plugin(op), .. }) = self.ops.get(&tag) else { return impossible() };
        let answer = if matches!(op.call, PluginCall::Get) {
            let versions = Vec::from_iter(answer.and_then(|value| lineage::showing(&read.versions, value)));
            Answer::Found { versions, context: None, latest: read.latest }
        } else {
            let revision = read.versions.first().and_then(Version::revision);
            Answer::Viewed { answer, revision, expires_ms: lineage::expires_ms(read.versions.iter()) }
        };
        self.finish(step, tag, Ok(answer));
    }

    /// Calls the resolver to merge siblings. Replies at once if there is nothing to merge or no active resolver.
    fn start_merge(&mut self, step: &mut Step<'_>, tag: Tag, rivals: Rivals) {
        let versions = &rivals.versions;
        let policy = self.plugin_policy(tag).filter(|policy| policy.role.sees_values());
        let resolver = policy.map_or(ResolverHash::NONE, |policy| policy.resolver);
        let wall_ms = self.view.time_passed(step.now).unix_ms();
        let has_values = versions.iter().any(|version| !version.is_absent(wall_ms));
        let needs_merge = versions.len() > 1 && has_values && resolver != ResolverHash::NONE;
        let is_busy = needs_merge && self.disk_is_busy();
        if is_busy && policy.is_some_and(|policy| policy.role == Role::WriteMerger) {
            return self.reject_busy(step, tag);
        }
        if !needs_merge || is_busy {
            let lack = if is_busy { ResolveError::NoSpace(String::new()) } else { ResolveError::Unknown(resolver) };
            return self.finish_merge(step, tag, rivals, Err(lack));
        }
        let (Some(Op { kind: OpKind::Plugin(op), .. }), Some(policy)) = (self.ops.get(&tag), policy) else {
            return impossible();
        };
        let input = PluginInput::merge(policy, &op.key, versions);
        self.call_plugin(step, tag, resolver, input, PendingCall::Merge(rivals));
    }

    /// Answers a get with what the resolver has made of the `rivals`.
    fn finish_merge(&mut self, step: &mut Step<'_>, tag: Tag, rivals: Rivals, merged: Result<Merged, ResolveError>) {
        let Rivals { versions: rivals, context, latest } = rivals;
        let Some(Op { kind: OpKind::Plugin(op), .. }) = self.ops.get(&tag) else { return impossible() };
        let wall_ms = self.view.time_passed(step.now).unix_ms();
        let is_overloaded = matches!(merged, Err(ResolveError::NoSpace(_)));
        let visible = |keyspace: &Keyspace| replica::visible(keyspace.policy(), &op.key, rivals, merged.ok(), wall_ms);
        match self.view.keyspace(op.key.keyspace).and_then(visible) {
            Err(OpError::NoVerdict { .. }) if is_overloaded => self.reject_busy(step, tag),
            values => self.finish(step, tag, values.map(|versions| Answer::Found { versions, context, latest })),
        }
    }

    fn call_plugin(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        plugin: ResolverHash,
        input: PluginInput,
        pending: PendingCall,
    ) {
        let Some(Op { bytes, deadline: until, kind: OpKind::Plugin(op), .. }) = self.ops.get_mut(&tag) else {
            return impossible();
        };
        let key = op.key.clone();
        let until = *until;
        op.pending = Some(pending);
        let held = *bytes + input.bytes();
        if !self.reserve_bytes(tag, held) {
            return self.reject_busy(step, tag);
        }
        let job = self.new_read_job(self.view.me, tag);
        step.out.push(Effect::Disk(Job::Plugin(PluginJob { job, key, plugin, input, until })));
    }

    /// Handles the result of a plugin call, and replies.
    pub(crate) fn on_plugin_output(&mut self, step: &mut Step<'_>, tag: Tag, output: PluginOutput) {
        match self.ops.get(&tag).map(|op| &op.kind) {
            Some(OpKind::List(_)) => return self.on_list_output(step, tag, output),
            Some(OpKind::Validation(_)) => return self.on_validator_output(step, tag, output),
            _ => {}
        }
        let by_owners = self.plugin_policy(tag).is_some_and(|policy| policy.role == Role::WriteMerger);
        let Some(Op { kind: OpKind::Plugin(op), .. }) = self.ops.get_mut(&tag) else { return };
        let output = match &mut op.pending {
            Some(PendingCall::Merge(rivals)) => output.of_last_call(&mut rivals.versions),
            _ => output,
        };
        match (op.pending.take(), output) {
            // This node has no memory to run the plugin now. The same request may succeed a moment later.
            (Some(PendingCall::View(_)), PluginOutput::View(Err(TypeError::NoSpace(_)))) => self.reject_busy(step, tag),
            (Some(PendingCall::Merge(_)), PluginOutput::Merge(Err(ResolveError::NoSpace(_)))) if by_owners => {
                self.reject_busy(step, tag);
            }
            (Some(PendingCall::View(read)), PluginOutput::View(Ok(answer))) => {
                self.finish_view(step, tag, read, Some(answer))
            }
            (Some(PendingCall::View(_)), PluginOutput::View(Err(error))) => self.finish(step, tag, Err(error.into())),
            (Some(PendingCall::Merge(rivals)), PluginOutput::Merge(merged)) => {
                self.finish_merge(step, tag, rivals, merged)
            }
            _ => {}
        }
    }

    /// Handles a plugin call that missed the deadline. That is no failure of the plugin: the call may not have started.
    pub(crate) fn plugin_timed_out(&mut self, step: &mut Step<'_>, tag: Tag) {
        let by_owners = self.plugin_policy(tag).is_some_and(|policy| policy.role == Role::WriteMerger);
        let Some(Op { kind: OpKind::Plugin(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        match op.pending.take() {
            Some(PendingCall::Merge(rivals)) if !by_owners => {
                self.finish_merge(step, tag, rivals, Err(ResolveError::NoSpace(String::new())));
            }
            _ => self.reject_busy(step, tag),
        }
    }
}

/// Fails if the keyspace's data type plugin is quarantined: stopped on all nodes after repeated failures.
pub(crate) fn check_quarantine(keyspace: &Keyspace) -> Result<(), OpError> {
    let usable =
        !keyspace.quarantined || keyspace.kind().while_plugin_fails(Feature::Operation) != WhileFailing::Refused;
    let error = || OpError::Type { error: TypeError::Quarantined(keyspace.resolver.clone()) };
    if usable { Ok(()) } else { Err(error()) }
}
