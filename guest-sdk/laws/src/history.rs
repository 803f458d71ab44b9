//! Generates and runs histories: sequences of writes at replicas, and of messages that may be lost, delayed or
//! duplicated.

use crate::random::Random;

pub(crate) const REPLICAS_MAX: u8 = 5;
/// The first timestamp in a generated test history: 48 bits of milliseconds, then a 16-bit counter.
///
/// Like a real timestamp, it is too large to be exact as a 64-bit float. So the tests catch plugins that convert
/// timestamps to floats.
pub const CLOCK_START: u64 = 1_800_000_000_000 << 16;
/// The names of the replicas in a printed history.
const NAMES: [char; REPLICAS_MAX as usize] = ['A', 'B', 'C', 'D', 'E'];

/// One event in a test history: a write, or a message between replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step<W> {
    /// A client writes at a replica.
    Write { at: u8, write: W },
    /// A replica sends its whole state to another replica.
    Send { from: u8, to: u8, delivery: Delivery },
    /// Delivers an earlier message, to simulate a duplicate or a delay. `message` is an index into all sent messages.
    Redeliver { message: u8, to: u8 },
}

/// Whether a message reaches its destination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Delivery {
    Arrives,
    Lost,
}

/// A sequence of events among a fixed number of replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct History<W> {
    pub(crate) replicas: u8,
    pub(crate) steps: Vec<Step<W>>,
}

pub(crate) fn name(replica: u8) -> char {
    NAMES.get(usize::from(replica)).copied().unwrap_or('?')
}

impl<W> History<W> {
    /// Generates a test history of one to three phases. Each phase randomly splits the replicas into two groups, and
    /// messages between the groups are lost.
    pub(crate) fn generate(random: &mut Random, mut write: impl FnMut(&mut Random, u8) -> W) -> Self {
        let replicas = to_u8(3 + random.below(u64::from(REPLICAS_MAX) - 2));
        let mut steps = Vec::new();
        let mut messages = 0;
        for _ in 0..=random.below(3) {
            let groups: Vec<u64> = (0..replicas).map(|_| random.below(2)).collect();
            for _ in 0..2 + random.below(3) {
                let (at, to) = (to_u8(random.below(replicas.into())), to_u8(random.below(replicas.into())));
                if steps.is_empty() || random.below(5) < 2 {
                    steps.push(Step::Write { at, write: write(random, at) });
                } else if messages > 0 && random.one_in(5) {
                    steps.push(Step::Redeliver { message: to_u8(random.below(messages)), to });
                } else if at != to {
                    let apart = groups[usize::from(at)] != groups[usize::from(to)];
                    steps.push(Step::Send {
                        from: at,
                        to,
                        delivery: if apart { Delivery::Lost } else { Delivery::Arrives },
                    });
                    messages += 1;
                }
            }
        }
        Self { replicas, steps }
    }

    /// Iterates over the writes in order, each with the index of its replica.
    pub(crate) fn writes(&self) -> impl Iterator<Item = (u8, &W)> {
        self.steps.iter().filter_map(|step| match step {
            Step::Write { at, write } => Some((*at, write)),
            Step::Send { .. } | Step::Redeliver { .. } => None,
        })
    }

    /// Formats the history with one step per line.
    pub(crate) fn show(&self, write: impl Fn(&W) -> String) -> String {
        let line = |step: &Step<W>| match step {
            Step::Write { at, write: what } => format!("{} {}\n", name(*at), write(what)),
            Step::Send { from, to, delivery: Delivery::Arrives } => format!("{} -> {}\n", name(*from), name(*to)),
            Step::Send { from, to, delivery: Delivery::Lost } => {
                format!("{} -> {}, lost on the way\n", name(*from), name(*to))
            }
            Step::Redeliver { message, to } => {
                format!("message {} comes late or again -> {}\n", message + 1, name(*to))
            }
        };
        self.steps.iter().map(line).collect()
    }
}

/// Converts the index of a replica or a message to `u8`. Generated test histories have no index above 255.
fn to_u8(number: u64) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}

/// A set of simulated replicas on which a test runs a sequence of writes and replication messages. `W` is the type of a
/// write.
pub(crate) trait Simulation<W> {
    type Message: Clone;
    type Error;
    fn write(&mut self, at: u8, write: &W) -> Result<(), Self::Error>;
    fn message(&self, from: u8) -> Self::Message;
    fn receive(&mut self, to: u8, message: &Self::Message) -> Result<(), Self::Error>;

    /// Runs all steps, then exchanges states until every replica has received every write.
    fn run(&mut self, history: &History<W>) -> Result<(), Self::Error> {
        let mut messages: Vec<Self::Message> = Vec::new();
        for step in &history.steps {
            match step {
                Step::Write { at, write } => self.write(*at, write)?,
                Step::Send { from, to, delivery } => {
                    let message = self.message(*from);
                    if *delivery == Delivery::Arrives {
                        self.receive(*to, &message)?;
                    }
                    messages.push(message);
                }
                Step::Redeliver { message, to } => {
                    if let Some(message) = messages.get(usize::from(*message)).cloned() {
                        self.receive(*to, &message)?;
                    }
                }
            }
        }
        // Replica 0 collects the states of all other replicas in reverse order, then sends its state to each of them.
        let last = history.replicas.saturating_sub(1);
        for other in (1..=last).rev() {
            let message = self.message(other);
            self.receive(0, &message)?;
        }
        for other in 1..=last {
            let message = self.message(0);
            self.receive(other, &message)?;
        }
        Ok(())
    }
}
