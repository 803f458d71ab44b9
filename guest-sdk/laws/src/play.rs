//! Plays a script, and reports what each replica shows after each step.
//!
//! The steps make only the calls that nodes would make, so a plugin prints each line once. The checker then runs the
//! same history again, with all the calls that the laws need.

use crate::data_type::{self, DataType, Operation, Timeline};
use crate::history::{Delivery, Simulation, Step, name};
use crate::law::{Law, Life, Violation, failed};
use crate::record::Version;
use crate::resolver::{self, Resolver};
use crate::script::{Action, Line, Parsed, Script, ScriptError};

/// What a client reads at a replica: no value, one value, or siblings. An error is a refused question.
pub type View = Result<Vec<Vec<u8>>, String>;

/// A step of a script, and the replicas after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Played {
    /// The number of the script's line. `None` for a message of the final exchange, which brings each write to all
    /// replicas.
    pub line: Option<usize>,
    /// The step, as the script has it.
    pub text: String,
    pub outcome: Outcome,
    /// The name and the view of each replica.
    pub views: Vec<(char, View)>,
}

/// How a step of a script ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The step was carried out.
    Done,
    /// The data type applied the operation, with this reply to the client.
    Replied(Vec<u8>),
    /// The data type refused the operation, for this reason.
    Refused(String),
    /// The replica shows what the script expects.
    Expected,
    /// The replica shows this instead of what the script expects.
    Unexpected(View),
    /// A call failed for this reason. No further step is played.
    Failed(String),
}

/// Plays a script with a data type, and calls `report` after each step. Returns the broken law, if any.
///
/// # Errors
/// The first line that can't be understood. No step was played.
pub fn play_data_type(
    data_type: &impl DataType,
    script: &Script<'_>,
    report: impl FnMut(Played),
) -> Result<Option<Violation>, ScriptError> {
    let parsed = script.parse()?;
    let states = vec![None; parsed.history.replicas.into()];
    let replicas = TypedReplicas { data_type, states, timeline: Timeline::of(data_type), outcome: Outcome::Done };
    let played = play(replicas, &parsed, report);
    Ok(data_type::run(data_type, &parsed.history).and(played).err())
}

/// Plays a script with a resolver, and calls `report` after each step. Returns the broken law, if any.
///
/// # Errors
/// The first line that can't be understood. No step was played.
pub fn play_resolver(
    resolver: &impl Resolver,
    script: &Script<'_>,
    report: impl FnMut(Played),
) -> Result<Option<Violation>, ScriptError> {
    let parsed = script.parse::<Version>()?;
    let is_partial = |line: &&Line<'_, Version>| match &line.action {
        Action::Step(Step::Write { write, .. }) => write.size as usize > write.value.len(),
        _ => false,
    };
    let unusable = if resolver.sees_values() { parsed.lines.iter().find(is_partial) } else { None };
    if let Some(line) = unusable {
        let reason = "this resolver reads values; write the whole value instead of `and more`".into();
        return Err(ScriptError { line: line.number, reason });
    }
    let checker = resolver::Checker::new(resolver);
    let played = play(resolver::Replicas::new(&checker, parsed.history.replicas), &parsed, report);
    let mut others: Vec<_> = parsed.other_keys.into_values().filter(|versions| versions.len() > 1).collect();
    others.iter_mut().for_each(|versions| versions.sort_by_key(Version::dot));
    Ok(checker.run(&parsed.history, &others).and(played).err())
}

/// Simulated replicas that clients can read.
trait Readable<W>: Simulation<W, Error = Violation> {
    fn view(&self, at: u8, question: &[u8]) -> Result<View, Violation>;

    /// Takes the outcome of the latest step.
    fn take_outcome(&mut self) -> Outcome {
        Outcome::Done
    }
}

fn play<W>(
    replicas: impl Readable<W>,
    parsed: &Parsed<'_, W>,
    mut report: impl FnMut(Played),
) -> Result<(), Violation> {
    let views = (0..parsed.history.replicas).map(|replica| (name(replica), Ok(Vec::new()))).collect();
    let mut player = Player { replicas, messages: Vec::new(), question: Vec::new(), views };
    let mut perform = |line, text, action: &Action<W>| {
        let performed = player.perform(action);
        let outcome = performed.clone().unwrap_or_else(|violation| Outcome::Failed(violation.reason));
        report(Played { line, text, outcome, views: player.views.clone() });
        performed.map(drop)
    };
    for Line { number, text, action } in &parsed.lines {
        perform(Some(*number), (*text).to_owned(), action)?;
    }
    parsed
        .history
        .final_exchange()
        .try_for_each(|step| perform(None, step.show(|_| String::new()), &Action::Step(step)))
}

struct Player<W, R: Readable<W>> {
    replicas: R,
    messages: Vec<R::Message>,
    question: Vec<u8>,
    views: Vec<(char, View)>,
}

impl<W, R: Readable<W>> Player<W, R> {
    fn perform(&mut self, action: &Action<W>) -> Result<Outcome, Violation> {
        match action {
            Action::Step(step) => {
                self.replicas.step(step, &mut self.messages)?;
                match *step {
                    Step::Send { delivery: Delivery::Lost, .. } => {}
                    Step::Write { at, .. } | Step::Send { to: at, .. } | Step::Redeliver { to: at, .. } => {
                        self.views[usize::from(at)].1 = self.replicas.view(at, &self.question)?;
                    }
                }
                Ok(self.replicas.take_outcome())
            }
            Action::Ask(question) => {
                self.question.clone_from(question);
                for (at, (_, view)) in (0..).zip(&mut self.views) {
                    *view = self.replicas.view(at, question)?;
                }
                Ok(Outcome::Done)
            }
            Action::Shows { at, values } => {
                let (_, view) = &self.views[usize::from(*at)];
                let is_expected = view.as_deref().map(sorted) == Ok(sorted(values));
                Ok(if is_expected { Outcome::Expected } else { Outcome::Unexpected(view.clone()) })
            }
        }
    }
}

fn sorted(siblings: &[Vec<u8>]) -> Vec<&Vec<u8>> {
    let mut sorted: Vec<_> = siblings.iter().collect();
    sorted.sort();
    sorted
}

impl<R: Resolver> Readable<Version> for resolver::Replicas<'_, R> {
    fn view(&self, at: u8, _: &[u8]) -> Result<View, Violation> {
        self.read(at).map(Ok)
    }
}

/// The replicas of a data type, without the checks of the laws.
struct TypedReplicas<'a, D> {
    data_type: &'a D,
    states: Vec<Option<Vec<u8>>>,
    timeline: Timeline,
    outcome: Outcome,
}

impl<D: DataType> Simulation<Operation> for TypedReplicas<'_, D> {
    type Message = Option<Vec<u8>>;
    type Error = Violation;

    fn write(&mut self, at: u8, operation: &Operation) -> Result<(), Violation> {
        let held = &mut self.states[usize::from(at)];
        let update = self.timeline.next_update(at, held.as_deref(), operation);
        self.outcome = match self.data_type.update(Life::Fresh, &update).map_err(failed)? {
            Ok(effect) => {
                *held = Some(effect.state);
                effect.reply.map_or(Outcome::Done, Outcome::Replied)
            }
            Err(reason) => Outcome::Refused(reason),
        };
        Ok(())
    }

    fn message(&self, from: u8) -> Option<Vec<u8>> {
        self.states[usize::from(from)].clone()
    }

    fn receive(&mut self, to: u8, message: &Option<Vec<u8>>) -> Result<(), Violation> {
        let Some(theirs) = message else { return Ok(()) };
        let held = &mut self.states[usize::from(to)];
        let refused = |reason| Violation { law: Law::Validity, reason: format!("merge refuses: {reason}") };
        *held = Some(match held.as_deref().filter(|ours| ours != theirs) {
            Some(ours) => self.data_type.merge(Life::Fresh, &[ours, theirs]).map_err(failed)?.map_err(refused)?,
            None => theirs.clone(),
        });
        Ok(())
    }
}

impl<D: DataType> Readable<Operation> for TypedReplicas<'_, D> {
    fn view(&self, at: u8, question: &[u8]) -> Result<View, Violation> {
        let Some(state) = &self.states[usize::from(at)] else { return Ok(Ok(Vec::new())) };
        Ok(self.data_type.query(Life::Fresh, state, question).map_err(failed)?.map(|answer| vec![answer]))
    }

    fn take_outcome(&mut self) -> Outcome {
        std::mem::replace(&mut self.outcome, Outcome::Done)
    }
}
