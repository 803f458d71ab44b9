//! Simulates an operator who sets, changes and removes the validators of the workload's keyspaces. Also injects the
//! deliberate bugs of validators.

use crate::clients::{number, parts};
use crate::fault::Fault;
use crate::history::Action;
use crate::mocks::inspectors::{VALIDATORS, is_valid};
use crate::mocks::log::{self, KEYSPACE, NEIGHBOUR};
use crate::mutation::Mutation;
use crate::world::World;
use crate::world::event::{Event, FaultEnd};
use mks_logic::cluster::{Entry, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::job::{Hint, HintJob, HintOutcome, HintWork};
use mks_logic::protocol::message::Message;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;
use mks_logic::replica::hint;
use std::sync::Arc;

impl World {
    /// Takes one random step of the operator. Its entries commit at once, because an alteration is refused if another
    /// epoch has begun meanwhile. Nodes still hear of them late.
    pub(crate) fn change_validator(&mut self, node: NodeId, lasts: u64, number: u64) {
        let plugin = VALIDATORS[(number >> 40) as usize % VALIDATORS.len()];
        let is_neighbour = self.sim.plan.neighbour && number >> 50 & 1 == 1;
        match (number >> 32) % 10 {
            0..6 => {
                log::install_validator(&self.sim.log.state, plugin).into_iter().for_each(|entry| self.append(entry));
                self.alter_validator(is_neighbour, Some(plugin));
            }
            6..8 => self.alter_validator(is_neighbour, None),
            8 => self.append(Entry::RemovePlugin { plugin }),
            _ => {
                self.append(Entry::QuarantinePlugin { plugin, node, reason: "injected fault".into() });
                self.schedule(lasts / 2, Event::FaultEnd(FaultEnd::ValidatorQuarantine));
            }
        }
    }

    fn alter_validator(&mut self, is_neighbour: bool, validator: Option<ResolverHash>) {
        let id = if is_neighbour { NEIGHBOUR } else { KEYSPACE };
        let state = Arc::clone(&self.sim.log.state);
        self.append(Entry::AlterValidated { keyspace: state.keyspaces[&id].clone(), seen: state.epoch, validator });
        if self.sim.log.state.validators != state.validators {
            self.report.count_inspection("changes of a validator", 1);
        }
    }

    /// Counts the refusals in a reply of `node` by their paths, and the acknowledged puts that are invalid by now.
    pub(crate) fn count_verdicts(&mut self, node: NodeId, request: &Request, reply: &Reply) {
        if !self.sim.plan.faults.has(Fault::Validator)
            || !matches!(request.operation, Operation::Put { .. } | Operation::Batch { .. })
        {
            return;
        }
        let replies = if let Ok(Answer::Batch { replies }) = reply { replies } else { std::slice::from_ref(reply) };
        let refusals = replies.iter().filter(|reply| matches!(reply, Err(OpError::ValueRefused { .. }))).count();
        let paths = [
            ("refusals", true),
            ("refusals in batches", matches!(request.operation, Operation::Batch { .. })),
            ("refusals of sloppy puts", request.sloppy),
            ("refusals in sessions", self.sessions.token(0).is_some() && self.sim.plan.paxos.is_none()),
            ("refusals of retries", matches!(reply, Err(OpError::ValueRefused { retried: true, .. }))),
            ("refusals of conditional puts", request.condition.is_some()),
            ("refusals of puts that keep a lifetime", request.keeps_ttl),
        ];
        for (path, _) in paths.into_iter().filter(|(_, is_taken)| *is_taken) {
            self.report.count_inspection(path, refusals);
        }
        let state = &self.sim.machine(node).state;
        for ((key, action), reply) in parts(request).into_iter().zip(replies) {
            let is_invalid = matches!(action, Action::Write(Some(value)) if !is_valid(state, key.keyspace, value));
            self.report
                .count_inspection("acknowledgements from before a rule", usize::from(is_invalid && reply.is_ok()));
        }
    }

    /// Counts the loaded hints whose values are invalid by now. The bug [`Mutation::HintValidated`] drops them.
    pub(crate) fn inspect_hints(&mut self, id: NodeId, job: &HintJob, outcome: &mut HintOutcome) {
        let HintOutcome::Loaded { hints, .. } = outcome else { return };
        let machine = self.sim.machine(id);
        let is_invalid = |hint: &Hint| {
            hint.version.value.as_ref().is_some_and(|value| !is_valid(&machine.state, hint.key.keyspace, number(value)))
        };
        self.report.count_inspection("hints from before a rule", hints.iter().filter(|hint| is_invalid(hint)).count());
        if self.sim.plan.mutation == Some(Mutation::HintValidated) {
            let work = HintWork::Drop(hints.extract_if(.., |hint| is_invalid(hint)).map(|hint| hint.id).collect());
            hint::work(&machine.disk, &[HintJob { job: job.job, work }]);
        }
    }

    /// Applies the deliberate bugs with which a put passes for validated.
    pub(crate) fn skip_validator(&self, id: NodeId, input: &mut Input) {
        let request = match (self.sim.plan.mutation, input) {
            (Some(Mutation::ConditionUnvalidated), Input::Client { request, .. }) if request.condition.is_some() => {
                request
            }
            (Some(Mutation::ForwardUnvalidated), Input::Peer { message: Message::Forward { request, .. }, .. }) => {
                request
            }
            _ => return,
        };
        request.validated_by = self.sim.machine(id).state.validators.get(&KEYSPACE).copied().map(Box::new);
    }

    /// Injects the bug [`Mutation::RemovedValidatorAsked`] into the state that a node gets.
    pub(crate) fn keep_validator(&self, id: NodeId, state: &mut Arc<State>) {
        if self.sim.plan.mutation != Some(Mutation::RemovedValidatorAsked) {
            return;
        }
        let mut earlier = self.sim.log.states[..self.sim.machine(id).applied].iter().rev();
        if let Some(latest) = earlier.find(|state| !state.validators.is_empty()) {
            Arc::make_mut(state).validators = latest.validators.clone();
        }
    }
}
