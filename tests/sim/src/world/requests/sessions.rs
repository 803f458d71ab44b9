//! Adds session tokens to the clients. After each request, a client also reads a key with R = 1 through a random node.
//!
//! These reads may miss the writes of other clients, so the history does not record them.

use crate::clients::PendingRequest;
use crate::history::{Action, Observed, SessionRead};
use crate::mutation::Mutation;
use crate::plan::{PARTITION_BITS, Plan, part};
use crate::rng::Rng;
use crate::sim_state::SimState;
use crate::world::World;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::reach::Reach;
use mks_logic::protocol::request::Request;
use mks_logic::protocol::session::{KEYS_MAX, Session};
use std::collections::BTreeMap;
use std::ops::Range;

/// The range of request ids that is reserved for the extra reads that test read-your-writes. These reads use R = 1.
pub(crate) const TICKETS: Range<u64> = 1 << 60..1 << 61;

/// The read-your-writes sessions of all simulated clients.
#[derive(Debug)]
pub(crate) struct Sessions {
    rng: Rng,
    /// The session of each client. Empty in runs without session tokens.
    clients: Vec<SessionClient>,
    /// The reads that the simulator has sent to check read-your-writes, in the order of sending.
    reads: Vec<SessionRead>,
}

/// A client's session token, and a reference model of what the token guarantees.
#[derive(Clone, Debug, Default)]
struct SessionClient {
    token: Session,
    /// The most recently used keys, newest first, each with the latest timestamp that the client has seen.
    recent: Vec<(Key, Hlc)>,
    /// For each key, the timestamp of this client's latest write that a quorum of owners has stored durably.
    durable: BTreeMap<Key, Hlc>,
    /// For each key of a data type, the client's acknowledged additions.
    added: BTreeMap<Key, Observed>,
}

impl Sessions {
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed, part::SESSIONS);
        let applies = plan.last_write_wins() || plan.sessions_percent == 100;
        let count = if applies && rng.chance(plan.sessions_percent) { plan.clients } else { 0 };
        Self { rng, clients: vec![SessionClient::default(); count], reads: Vec::new() }
    }

    /// The session token that a client sends with its requests, if the run uses sessions.
    pub(crate) fn token(&self, client: usize) -> Option<Box<Session>> {
        self.clients.get(client).map(|client| Box::new(client.token.clone()))
    }
}

impl SessionClient {
    fn was_used_at(&mut self, sim: &SimState, node: NodeId, reach: Reach) {
        let state = &sim.machine(node).state;
        if sim.plan.mutation != Some(Mutation::SessionRegionForgotten) {
            self.token.was_used_in(state, reach.home(state, node));
        }
    }

    fn seen(&self, key: &Key) -> Option<Hlc> {
        self.recent.iter().find(|(recent, _)| recent == key).map(|(_, latest)| *latest)
    }

    fn note(&mut self, key: &Key, reply: &Reply, plan: &Plan) {
        let latest = match *reply {
            Ok(Answer::Written { written, hints, .. }) => {
                if plan.mutation != Some(Mutation::SessionForgets) {
                    self.token.wrote(key, written);
                }
                if hints == 0 && !plan.loses_power() {
                    self.durable.insert(key.clone(), written);
                }
                written
            }
            Ok(Answer::Found { latest, .. }) => {
                self.token.read(key, latest);
                latest
            }
            _ => return,
        };
        let latest = latest.max(self.seen(key).unwrap_or_default());
        self.recent.retain(|(recent, _)| recent != key);
        self.recent.insert(0, (key.clone(), latest));
        self.recent.truncate(KEYS_MAX);
    }
}

impl World {
    /// Updates the client's session token from a reply. Then tests read-your-writes: sends a read with that token and R
    /// = 1.
    pub(crate) fn continue_session(&mut self, pending: &PendingRequest, answers: &[(usize, Reply)]) {
        let sim = &self.sim;
        let Sessions { rng, clients, reads } = &mut self.sessions;
        if clients.is_empty() {
            return;
        }
        let Some(client) = pending.client else { return };
        let session = &mut clients[client];
        session.was_used_at(sim, pending.node, pending.request.reach);
        // Range reads and scans do not update the session token.
        if !matches!(pending.request.operation, Operation::List(_)) {
            for (event, reply) in answers {
                let event = &sim.history.events[*event];
                session.note(&sim.keys[event.key], reply, &sim.plan);
                if let (Action::Write(Some(value)), Ok(Answer::Applied { hints: 0, .. })) = (&event.action, reply) {
                    session.added.entry(sim.keys[event.key].clone()).or_default().insert(*value);
                }
            }
        }
        let Some(node) = sim.any_running(rng) else { return };
        let any = &sim.keys[rng.below(sim.keys.len() as u64) as usize];
        let key = match pending.request.operation.key() {
            Some(key) if rng.chance(50) => key.clone(),
            _ => any.clone(),
        };
        let promised = session.seen(&key).or_else(|| session.durable.get(&key).copied()).unwrap_or_default();
        let partition = key.place(PARTITION_BITS).partition;
        let below_watermark = sim.machines.iter().all(|machine| promised <= machine.state.watermark(partition).clock);
        let mut token = session.token.clone();
        session.was_used_at(sim, node, Reach::Own);
        let is_purged = sim.keys.iter().position(|known| *known == key).is_some_and(|at| sim.is_purged(at, promised));
        if is_purged && sim.plan.mutation == Some(Mutation::SessionWaitsForPurged) {
            token.read(&key, Hlc::LAST);
        }
        let ticket = Ticket(TICKETS.start + reads.len() as u64);
        let added = session.added.get(&key).cloned().unwrap_or_default();
        reads.push(SessionRead { client, key: key.clone(), promised, below_watermark, added });
        let session = (sim.plan.mutation != Some(Mutation::ViewWithoutSession)).then(|| Box::new(token));
        let read = Request::new(sim.plan.workload.read(key));
        self.submit_soon(node, ticket, Request { quorum: Some(1), session, ..read });
    }

    pub(crate) fn session_read(&mut self, ticket: Ticket, reply: &Reply) {
        let read = self.sessions.reads[(ticket.0 - TICKETS.start) as usize].clone();
        self.check(|invariant, sim| invariant.read_in_session(sim, &read, reply));
        self.sessions.clients[read.client].note(&read.key, reply, &self.sim.plan);
    }
}
