//! Generates and runs histories: sequences of writes at replicas, and of messages that may be lost, delayed or
//! duplicated.

use crate::random::Random;

pub(crate) const REPLICAS_MAX: u8 = 5;
/// The first timestamp in a generated test history: 48 bits of milliseconds, then a 16-bit counter.
///
/// Like a real timestamp, it is too large to be exact as a 64-bit float. So the tests catch plugins that convert
/// timestamps to floats.
pub const CLOCK_START: u64 = 1_800_000_000_000 << 16;
/// One millisecond in clock ticks: the time between two writes of a script, unless it names another.
pub(crate) const MILLISECOND: u64 = 1 << 16;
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
    Redeliver { message: usize, to: u8 },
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
    /// messages between the groups are lost. The history begins with `first_writes` writes.
    pub(crate) fn generate(
        random: &mut Random,
        first_writes: usize,
        mut write: impl FnMut(&mut Random, u8) -> W,
    ) -> Self {
        let replicas = to_u8(3 + random.below(u64::from(REPLICAS_MAX) - 2));
        let mut steps = Vec::new();
        let mut messages = 0;
        for _ in 1..first_writes {
            let at = to_u8(random.below(replicas.into()));
            steps.push(Step::Write { at, write: write(random, at) });
        }
        for _ in 0..=random.below(3) {
            let groups: Vec<u64> = (0..replicas).map(|_| random.below(2)).collect();
            for _ in 0..2 + random.below(3) {
                let (at, to) = (to_u8(random.below(replicas.into())), to_u8(random.below(replicas.into())));
                if steps.len() < first_writes || random.below(5) < 2 {
                    steps.push(Step::Write { at, write: write(random, at) });
                } else if messages > 0 && random.one_in(5) {
                    steps.push(Step::Redeliver { message: to_u8(random.below(messages)).into(), to });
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

    /// The messages that end every history. Replica 0 collects the states of all others in reverse order, then sends
    /// its state to each of them.
    pub(crate) fn final_exchange(&self) -> impl Iterator<Item = Step<W>> {
        let send = |from, to| Step::Send { from, to, delivery: Delivery::Arrives };
        let others = 1..self.replicas;
        others.clone().rev().map(move |other| send(other, 0)).chain(others.map(move |other| send(0, other)))
    }

    /// Formats the history as a script.
    pub(crate) fn show(&self, write: impl Fn(&W) -> String) -> String {
        let mut lines = Vec::new();
        let mut messages = 0;
        let mut named = 1;
        for step in &self.steps {
            match step {
                Step::Send { .. } => messages += 1,
                // Shrinking has removed the message, so this step does nothing.
                Step::Redeliver { message, .. } if *message >= messages => continue,
                Step::Write { .. } | Step::Redeliver { .. } => {}
            }
            named = named.max(step.highest_replica() + 1);
            lines.push(step.show(&write) + "\n");
        }
        if named < self.replicas {
            lines.insert(0, format!("replicas {}\n", self.replicas));
        }
        lines.concat()
    }
}

impl<W> Step<W> {
    pub(crate) fn highest_replica(&self) -> u8 {
        match *self {
            Self::Write { at, .. } | Self::Redeliver { to: at, .. } => at,
            Self::Send { from, to, .. } => from.max(to),
        }
    }

    pub(crate) fn show(&self, write: impl Fn(&W) -> String) -> String {
        match self {
            Self::Write { at, write: what } => format!("{} {}", name(*at), write(what)),
            Self::Send { from, to, delivery: Delivery::Arrives } => format!("{} -> {}", name(*from), name(*to)),
            Self::Send { from, to, delivery: Delivery::Lost } => {
                format!("{} -> {}, lost on the way", name(*from), name(*to))
            }
            Self::Redeliver { message, to } => format!("message {} comes late or again -> {}", message + 1, name(*to)),
        }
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
        let mut messages = Vec::new();
        history.steps.iter().try_for_each(|step| self.step(step, &mut messages))?;
        history.final_exchange().try_for_each(|step| self.step(&step, &mut messages))
    }

    /// Runs one step. `messages` collects all that were sent.
    fn step(&mut self, step: &Step<W>, messages: &mut Vec<Self::Message>) -> Result<(), Self::Error> {
        match step {
            Step::Write { at, write } => self.write(*at, write),
            Step::Send { from, to, delivery } => {
                let message = self.message(*from);
                if *delivery == Delivery::Arrives {
                    self.receive(*to, &message)?;
                }
                messages.push(message);
                Ok(())
            }
            Step::Redeliver { message, to } => messages.get(*message).map_or(Ok(()), |sent| self.receive(*to, sent)),
        }
    }
}
