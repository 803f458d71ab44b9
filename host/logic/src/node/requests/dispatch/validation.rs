//! Asks the validator of a keyspace about a client's puts, before any of them starts.
//!
//! The first node asks, and tells an owner which validator has accepted the value. That owner asks again only if it
//! knows another one. Replicas, hints, repairs and restores never ask, so a new rule strands no acknowledged write.
//!
//! The value of a data type is known only when its write is applied, so [`crate::replica`] asks about that.
//!
//! A batch waits for all its verdicts. Its items then start in their order, as they do without a validator.

use super::Verdicts;
use crate::cluster::State;
use crate::coordinator::retry::fingerprint;
use crate::model::id::Key;
use crate::model::impossible::impossible;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::port::{InspectError, InspectedRow, ResolverHash, objection};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, PluginInput, PluginJob, PluginOutput};
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::operation::transaction::ItemAction;
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

/// A put, a batch or a transaction that waits for validators.
#[derive(Debug)]
pub(crate) struct ValidationOp {
    request: Request,
    verdicts: Verdicts,
    /// The validator that is running, and the indexes of the puts that it has got.
    asked: (ResolverHash, Vec<u32>),
}

impl ValidationOp {
    pub(crate) fn timed_out(&self, state: &State) -> OpError {
        let validator = state.describe_inspector("validator", self.asked.0);
        let text = format!(
            "{validator} was still busy with this value or an earlier one at the deadline. Try again later, or with a \
             longer deadline; `mks plugin logs` shows if it exceeds its time limit"
        );
        OpError::Inspector { error: InspectError::NoSpace(text) }
    }
}

/// The keys and values that an operation puts, with the positions of their items.
fn puts(operation: &Operation) -> impl Iterator<Item = (u32, &Key, &Bytes)> {
    let (single, items) = match operation {
        Operation::Put { key, value } => (Some((0, key, value)), &[][..]),
        Operation::Batch { items } => (None, &items[..]),
        _ => (None, &[][..]),
    };
    let of_batch = (0..).zip(items).filter_map(|(at, item)| Some((at, &item.key, item.value.as_ref()?)));
    let items = if let Operation::Transaction { items } = operation { &items[..] } else { &[] };
    let of_transaction = (0..).zip(items).filter_map(|(at, item)| match &item.action {
        ItemAction::Put(value) => Some((at, &item.key, value)),
        _ => None,
    });
    single.into_iter().chain(of_batch).chain(of_transaction)
}

/// The validator that must accept the values of puts in a keyspace, unless that has a data type.
fn validator_of_puts(state: &State, key: &Key) -> Option<ResolverHash> {
    let validator = *state.validators.get(&key.keyspace)?;
    let keyspace = state.keyspaces.get(&key.keyspace)?;
    (!keyspace.typed()).then_some(validator)
}

impl Node {
    /// Whether the request has a put that the validator of its keyspace has not accepted yet.
    pub(super) fn needs_validation(&self, request: &Request) -> bool {
        let state = &self.view.state;
        let is_unchecked = |key: &Key| {
            validator_of_puts(state, key).is_some_and(|validator| Some(&validator) != request.validated_by.as_deref())
        };
        !state.validators.is_empty()
            && !request.origin.restores()
            && puts(&request.operation).any(|(_, key, _)| is_unchecked(key))
    }

    pub(super) fn start_validation(&mut self, step: &mut Step<'_>, (waiter, deadline): Client, request: Request) {
        let tag = self.next_tag();
        let bytes = request.bytes();
        let op = ValidationOp { request, verdicts: Verdicts::new(), asked: (ResolverHash::NONE, Vec::new()) };
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind: OpKind::Validation(Box::new(op)) });
        self.validate_next_keyspace(step, tag);
    }

    /// Asks about the puts of one keyspace. Starts the request if all puts have their verdict.
    fn validate_next_keyspace(&mut self, step: &mut Step<'_>, tag: Tag) {
        let is_busy = self.disk_is_busy();
        let Some(Op { deadline, kind: OpKind::Validation(op), .. }) = self.ops.get_mut(&tag) else {
            return impossible();
        };
        let state = &self.view.state;
        let open = || puts(&op.request.operation).filter(|(at, ..)| !op.verdicts.contains_key(at));
        let Some((key, plugin)) = open().find_map(|(_, key, _)| Some((key.clone(), validator_of_puts(state, key)?)))
        else {
            return self.start_validated(step, tag);
        };
        // Each put has a call of its own, so that a value on which the plugin traps fails no other one.
        let call = |(at, key, value): (u32, &Key, &Bytes)| {
            let rows = alloc::vec![InspectedRow::of(key, value.clone())];
            (at, PluginInput::Inspect { argument: Bytes::new(), rows })
        };
        let (asked, calls): (Vec<u32>, Vec<_>) =
            open().filter(|(_, put, _)| put.keyspace == key.keyspace).map(call).unzip();
        if let Err(error) = state.check_inspector(plugin) {
            op.verdicts.extend(asked.into_iter().map(|at| (at, Err(OpError::Inspector { error: error.clone() }))));
            return self.validate_next_keyspace(step, tag);
        }
        if is_busy {
            return self.reject_busy(step, tag);
        }
        op.asked = (plugin, asked);
        let until = *deadline;
        let job = self.new_read_job(self.view.me, tag);
        step.out.push(Effect::Disk(Job::Plugin(PluginJob {
            job,
            key,
            plugin,
            input: PluginInput::Many(calls),
            until,
        })));
    }

    /// Handles the findings of a validator.
    pub(crate) fn on_validator_output(&mut self, step: &mut Step<'_>, tag: Tag, output: PluginOutput) {
        let busy = self.busy();
        let (Some(Op { kind: OpKind::Validation(op), .. }), PluginOutput::Many(outputs)) =
            (self.ops.get_mut(&tag), output)
        else {
            return impossible();
        };
        let (validator, asked) = &op.asked;
        let mut outputs = outputs.into_iter();
        for at in asked {
            let verdict = match outputs.next() {
                Some(PluginOutput::Inspect(findings)) => match objection(findings) {
                    Ok(None) => Ok(*validator),
                    Ok(Some(reason)) => Err(OpError::ValueRefused { reason, retried: false }),
                    Err(InspectError::NoSpace(why)) => {
                        let error = self.view.state.inspector_not_ready("validator", *validator, &why);
                        Err(OpError::Inspector { error })
                    }
                    Err(error) => Err(OpError::Inspector { error }),
                },
                _ => Err(busy.clone()),
            };
            op.verdicts.insert(*at, verdict);
        }
        self.validate_next_keyspace(step, tag);
    }

    fn start_validated(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { waiter, deadline, kind: OpKind::Validation(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let ValidationOp { request, mut verdicts, .. } = *op;
        // The keyspace may have been altered, dropped or closed meanwhile.
        let started = self.check_request(&request).and_then(|()| match &request.operation {
            Operation::Batch { items } => {
                // So far, the batch has counted as one operation.
                self.check_capacity(self.operations_of(&request))?;
                self.start_batch(step, (waiter, deadline), &request, items, verdicts);
                Ok(())
            }
            Operation::Transaction { .. } => {
                if let Some((at, error)) = verdicts.into_iter().find_map(|(at, verdict)| Some((at, verdict.err()?))) {
                    return Err(with_retry(error, request.retried).of_item(at as usize));
                }
                self.check_capacity(self.operations_of(&request))?;
                self.start_transaction(step, (waiter, deadline), request);
                Ok(())
            }
            _ => match verdicts.remove(&0).transpose() {
                Ok(validator) => {
                    let request = Request { validated_by: validator.map(Box::new), ..request };
                    self.start_request(step, (waiter, deadline), request)
                }
                Err(error) => self.refuse_value(step, waiter, &request, error),
            },
        });
        if let Err(error) = started {
            self.reply(step, waiter, Err(error));
        }
    }

    /// Ends a put that its validator has not accepted. An earlier attempt may have passed before the keyspace got that
    /// validator. If this node has acknowledged it, the put gets that reply again.
    pub(super) fn refuse_value(
        &mut self,
        step: &mut Step<'_>,
        waiter: Waiter,
        request: &Request,
        error: OpError,
    ) -> Result<(), OpError> {
        let Operation::Put { key, value } = &request.operation else { return Err(error) };
        let id = request.request_id;
        if let Some(reply) = id.and_then(|id| self.attempts.reply_of(id, fingerprint(key, Some(value)))) {
            self.reply(step, waiter, reply);
            return Ok(());
        }
        let retried = request.retried || self.attempts.last(id).may_have_written();
        Err(with_retry(error, retried))
    }
}

/// Notes in a validator's refusal whether an earlier attempt may have passed.
fn with_retry(error: OpError, retried: bool) -> OpError {
    if let OpError::ValueRefused { reason, .. } = error { OpError::ValueRefused { reason, retried } } else { error }
}
