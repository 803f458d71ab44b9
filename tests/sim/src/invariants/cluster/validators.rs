//! Checks that each node obeys the validator that it has heard of.
//!
//! - A node acknowledges a put only if its value was valid for that node while the put was there.
//! - No node stores or replicates a value, unless it was valid for a node that a client has sent it to.
//! - A refused value was invalid for some node while the put was there.
//! - No node stores or replicates a value if the reply to each attempt says that it has written nothing.
//! - A process that has acknowledged a put never denies that an earlier attempt may have written it.
//!
//! The invariants `handover` and `convergence` check that a new validator strands no earlier write.

use crate::clients::{number, numbers};
use crate::fault::Fault;
use crate::invariants::{Invariant, Verdict, write_of};
use crate::mocks::inspectors::is_valid;
use crate::mocks::machine::Machine;
use crate::sim_state::SimState;
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::model::limits::Limits;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::job::{Done, HintJob, HintWork, Job, JobId, Outcome};
use mks_logic::protocol::message::{Message, Tag, WriteOutcome};
use mks_logic::protocol::operation::Operation;
use std::collections::{BTreeMap, BTreeSet};

/// Who waits for the reply to a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Sender {
    Client(Ticket),
    /// The node that has forwarded the request.
    Peer(NodeId, Tag),
}

/// One put of a request.
#[derive(Clone, Copy, Debug)]
struct Put {
    /// Its index in a batch, or 0.
    item: usize,
    keyspace: KeyspaceId,
    value: u64,
}

/// What has become of one value, in all attempts to put it.
#[derive(Debug, Default)]
struct Fate {
    valid_for: BTreeSet<NodeId>,
    invalid_for: BTreeSet<NodeId>,
    /// Whether the value was valid for a node that a client has sent it to.
    has_passed: bool,
    /// The number of the client's attempts, without those whose reply says that they have written nothing.
    possible_writes: u32,
    /// The number of messages and disk jobs with the value, without the jobs that a disk has refused.
    writes: u32,
    /// The boot ids of the processes that have acknowledged the put to its client.
    acked_by: BTreeSet<u128>,
}

#[derive(Debug, Default)]
pub(crate) struct Validators {
    /// The puts of the requests without a reply, by the boot id of the process that has them.
    open: BTreeMap<(u128, Sender), Vec<Put>>,
    fates: BTreeMap<u64, Fate>,
    /// The values of the running write jobs, by the boot id of their process.
    jobs: BTreeMap<(u128, JobId), Vec<u64>>,
}

fn puts(operation: &Operation) -> Vec<Put> {
    match operation {
        Operation::Put { key, value } => vec![Put { item: 0, keyspace: key.keyspace, value: number(value) }],
        Operation::Batch { items } => {
            let put = |item: usize| {
                Some(Put { item, keyspace: items[item].key.keyspace, value: number(items[item].value.as_ref()?) })
            };
            (0..items.len()).filter_map(put).collect()
        }
        _ => Vec::new(),
    }
}

/// The version that an effect sends to an owner, or stores in a record or a hint.
fn written_version(effect: &Effect) -> Option<&Version> {
    match effect {
        Effect::Disk(Job::Hint(HintJob { work: HintWork::Keep(hint, _), .. })) => Some(&hint.version),
        _ => write_of(effect).map(|(_, version, _)| version),
    }
}

impl Fate {
    /// Notes whether the value is valid for `machine` now.
    fn judge(&mut self, machine: &Machine, sender: Sender, put: Put) {
        if is_valid(&machine.state, put.keyspace, put.value) {
            self.valid_for.insert(machine.id);
            self.has_passed |= matches!(sender, Sender::Client(_));
        } else {
            self.invalid_for.insert(machine.id);
        }
    }

    fn replied(&mut self, sim: &SimState, machine: &Machine, sender: Sender, reply: &Reply) -> Result<(), &str> {
        // A linearizable key has its own record of attempts, and a first attempt may arrive after its retry.
        let remembers_ids =
            sim.plan.paxos.is_none() && sim.plan.limits.request_ids_max == Limits::default().request_ids_max;
        match (reply, sender) {
            (Ok(_), _) if !self.valid_for.contains(&machine.id) => return Err("it is invalid there"),
            (Ok(_), Sender::Client(_)) => _ = self.acked_by.insert(machine.boot_id),
            (Err(OpError::ValueRefused { .. }), _) if self.invalid_for.is_empty() => return Err("it is valid"),
            (Err(OpError::ValueRefused { retried: false, .. }), Sender::Client(_))
                if remembers_ids && self.acked_by.contains(&machine.boot_id) =>
            {
                return Err("it has acknowledged an earlier attempt");
            }
            (Err(OpError::ValueRefused { retried: false, .. } | OpError::Inspector { .. }), Sender::Client(_)) => {
                self.possible_writes -= 1;
            }
            _ => {}
        }
        self.check_written()
    }

    fn check_written(&self) -> Result<(), &str> {
        match self {
            Self { writes: 1.., has_passed: false, .. } => Err("it is written although it is invalid"),
            Self { writes: 1.., possible_writes: 0, .. } => Err("it is written although each reply denies that"),
            _ => Ok(()),
        }
    }
}

impl Validators {
    fn check_reply(&mut self, sim: &SimState, node: NodeId, sender: Sender, reply: &Reply) -> Verdict {
        let machine = sim.machine(node);
        for Put { item, value, .. } in self.open.remove(&(machine.boot_id, sender)).unwrap_or_default() {
            sim.count_checks(1);
            let reply = if let Ok(Answer::Batch { replies }) = reply { &replies[item] } else { reply };
            let verdict = self.fates.entry(value).or_default().replied(sim, machine, sender, reply);
            verdict.map_err(|why| format!("{node} answers the put of {value} with {reply:?}, but {why}"))?;
        }
        Ok(())
    }

    fn check_write(&mut self, machine: &Machine, effect: &Effect) -> Verdict {
        let (node, Some(version)) = (machine.id, written_version(effect)) else { return Ok(()) };
        for value in numbers(version.value.as_deref().unwrap_or_default()) {
            let Some(fate) = self.fates.get_mut(&value) else { continue };
            fate.writes += 1;
            if let Effect::Disk(Job::Write(write)) = effect {
                self.jobs.entry((machine.boot_id, write.job)).or_default().push(value);
            }
            fate.check_written().map_err(|why| format!("{node} has the value {value}: {why}"))?;
        }
        Ok(())
    }

    fn end_job(&mut self, machine: &Machine, done: &Done) {
        let values = self.jobs.remove(&(machine.boot_id, done.job)).unwrap_or_default();
        if matches!(done.outcome, Outcome::Written(WriteOutcome::Refused(_))) {
            values.into_iter().for_each(|value| self.fates.entry(value).or_default().writes -= 1);
        }
    }
}

impl Invariant for Validators {
    fn name(&self) -> &'static str {
        "validators"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        let (sender, request) = match input {
            _ if !sim.plan.faults.has(Fault::Validator) => return Ok(()),
            Input::Client { ticket, request } => (Sender::Client(*ticket), request),
            Input::Peer { from, message: Message::Forward { tag, request, .. }, .. } => {
                (Sender::Peer(*from, *tag), &**request)
            }
            Input::Done(done) => {
                self.end_job(sim.machine(node), done);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let machine = sim.machine(node);
        let puts = puts(&request.operation);
        for put in &puts {
            let fate = self.fates.entry(put.value).or_default();
            fate.possible_writes += u32::from(matches!(sender, Sender::Client(_)));
            fate.judge(machine, sender, *put);
        }
        self.open.insert((machine.boot_id, sender), puts);
        Ok(())
    }

    /// A put that waits for a validator may meet the next one too.
    fn applied(&mut self, sim: &SimState, node: NodeId) -> Verdict {
        let machine = sim.machine(node);
        for ((_, sender), puts) in self.open.iter().filter(|((boot_id, _), _)| *boot_id == machine.boot_id) {
            puts.iter().for_each(|put| self.fates.entry(put.value).or_default().judge(machine, *sender, *put));
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        if !sim.plan.faults.has(Fault::Validator) {
            return Ok(());
        }
        effects.iter().try_for_each(|effect| match effect {
            Effect::Reply { ticket, reply } => self.check_reply(sim, node, Sender::Client(*ticket), reply),
            Effect::Send { to, message: Message::Forwarded { tag, reply } } => {
                self.check_reply(sim, node, Sender::Peer(*to, *tag), reply)
            }
            _ => self.check_write(sim.machine(node), effect),
        })
    }
}
