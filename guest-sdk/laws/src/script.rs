//! Parses scripts: histories that an author wrote, or that a failed check printed. `docs/plugins/test.md` describes the
//! notation.

use crate::data_type::Operation;
use crate::history::{CLOCK_START, Delivery, History, MILLISECOND, REPLICAS_MAX, Step, name};
use crate::literal;
use crate::record::Version;
use std::collections::BTreeMap;
use std::fmt;

/// The most steps in a script.
const STEPS_MAX: usize = 10_000;

/// The text of a history, and access to the files that it names.
#[expect(missing_debug_implementations, reason = "a closure has none")]
pub struct Script<'a> {
    /// One step in each line.
    pub text: &'a str,
    /// Reads the file of a value that is written as `@PATH`.
    pub read_file: &'a dyn Fn(&str) -> Result<Vec<u8>, String>,
}

/// A line of a script that can't be understood.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScriptError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong, and what to write instead.
    pub reason: String,
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason)
    }
}

impl std::error::Error for ScriptError {}

pub(crate) enum Action<W> {
    Step(Step<W>),
    /// Asserts the values that a client reads at a replica.
    Shows {
        at: u8,
        values: Vec<Vec<u8>>,
    },
    /// Sets the question for all later views.
    Ask(Vec<u8>),
}

pub(crate) struct Line<'a, W> {
    pub(crate) number: usize,
    pub(crate) text: &'a str,
    pub(crate) action: Action<W>,
}

pub(crate) struct Parsed<'a, W> {
    pub(crate) lines: Vec<Line<'a, W>>,
    /// The writes and messages among the lines.
    pub(crate) history: History<W>,
    /// The writes to other keys, whose conflicts share a batch with the conflict of the history.
    pub(crate) other_keys: BTreeMap<u64, Vec<W>>,
}

/// A write as a script has it. Data types and resolvers have different ones.
pub(crate) trait Write: Clone {
    const IS_OPERATION: bool;

    /// Parses what follows the replica's name. `earlier` holds the previous writes to the same key.
    fn parse(script: &Script<'_>, at: u8, text: &str, earlier: &[Self]) -> Result<Self, String>;
}

impl<'a> Script<'a> {
    pub(crate) fn parse<W: Write>(&self) -> Result<Parsed<'a, W>, ScriptError> {
        let mut parser =
            Parser { script: self, replicas: 1, messages: 0, writes: Vec::new(), other_keys: BTreeMap::new() };
        let mut lines = Vec::new();
        let text = self.text.trim_start_matches('\u{feff}');
        let numbered = (1..).zip(text.lines().flat_map(|line| line.split('\r')).map(str::trim));
        for (count, (number, text)) in numbered.filter(|(_, text)| !uncommented(text).is_empty()).enumerate() {
            let error = |reason| ScriptError { line: number, reason };
            if count == STEPS_MAX {
                return Err(error(format!("a script may have {STEPS_MAX} steps; split it")));
            }
            lines.extend(parser.line(text).map_err(error)?.map(|action| Line { number, text, action }));
        }
        if parser.writes.is_empty() {
            let example = if W::IS_OPERATION { "A applies OPERATION" } else { "A writes VALUE" };
            return Err(ScriptError { line: 1, reason: format!("the script has no write; begin with `{example}`") });
        }
        let steps = lines.iter().filter_map(|line| match &line.action {
            Action::Step(step) => Some(step.clone()),
            Action::Shows { .. } | Action::Ask(_) => None,
        });
        let history = History { replicas: parser.replicas, steps: steps.collect() };
        Ok(Parsed { lines, history, other_keys: parser.other_keys })
    }

    /// Reads a value, and returns it with the text after it. A value without quotes ends with the line.
    fn value<'t>(&self, text: &'t str) -> Result<(Vec<u8>, &'t str), String> {
        if let Some((bytes, rest)) = literal::read(text)? {
            return Ok((bytes, rest.trim_start()));
        }
        if uncommented(text).is_empty() {
            return Err("a value is missing; write \"\" for an empty one".into());
        }
        if text.starts_with(':') {
            return Err("it is unclear whether `:` belongs to the value; remove it, or put the value in quotes".into());
        }
        if let Some(sign) = [" #", "\t#", "(dot ", "(clock ", " later)"].iter().find(|sign| text.contains(**sign)) {
            return Err(format!(
                "it is unclear whether `{}` belongs to the value; put the value in quotes",
                sign.trim()
            ));
        }
        let bytes = text.strip_prefix('@').map_or_else(|| Ok(text.into()), self.read_file)?;
        Ok((bytes, ""))
    }

    /// Reads `nothing`, or values with commas between them.
    fn values(&self, mut text: &str) -> Result<Vec<Vec<u8>>, String> {
        let mut values = Vec::new();
        if uncommented(text) == "nothing" {
            return Ok(values);
        }
        loop {
            let (value, rest) = self.value(text)?;
            values.push(value);
            match rest.strip_prefix(',') {
                Some(more) => text = more.trim_start(),
                None => return end(rest).map(|()| values),
            }
        }
    }
}

struct Parser<'a, W> {
    script: &'a Script<'a>,
    replicas: u8,
    messages: usize,
    writes: Vec<W>,
    other_keys: BTreeMap<u64, Vec<W>>,
}

impl<W: Write> Parser<'_, W> {
    /// Parses a line. Returns `None` for one that only sets the scene.
    fn line(&mut self, text: &str) -> Result<Option<Action<W>>, String> {
        match word(text) {
            ("replicas", count) => {
                let count = uncommented(count).parse().ok().filter(|count| (1..=REPLICAS_MAX).contains(count));
                self.replicas = self.replicas.max(count.ok_or("a history has 1 to 5 replicas")?);
                Ok(None)
            }
            ("key", rest) if !W::IS_OPERATION => {
                let (key, write) = word(rest);
                let earlier = self.other_keys.entry(number(key)?).or_default();
                earlier.push(W::parse(self.script, 0, write, earlier)?);
                Ok(None)
            }
            ("ask", _) if !W::IS_OPERATION => Err("only data types take questions, and this is a resolver".into()),
            ("ask", rest) => {
                let (question, rest) = self.script.value(rest)?;
                end(rest).map(|()| Some(Action::Ask(question)))
            }
            ("message", rest) => self.redelivery(uncommented(rest)).map(|step| Some(Action::Step(step))),
            (replica, rest) => {
                let at = self.replica(replica)?;
                self.action_at(at, rest).map(Some)
            }
        }
    }

    fn action_at(&mut self, at: u8, text: &str) -> Result<Action<W>, String> {
        if let Some(rest) = text.strip_prefix("->") {
            return self.send(at, uncommented(rest)).map(Action::Step);
        }
        if let ("shows", rest) = word(text) {
            return Ok(Action::Shows { at, values: self.script.values(rest)? });
        }
        let write = W::parse(self.script, at, text, &self.writes)?;
        self.writes.push(write.clone());
        Ok(Action::Step(Step::Write { at, write }))
    }

    fn send(&mut self, from: u8, text: &str) -> Result<Step<W>, String> {
        let (to, rest) = word(text);
        let to = self.replica(to)?;
        let delivery = match rest.trim_start_matches(',').trim_start() {
            "" => Delivery::Arrives,
            "lost" | "lost on the way" => Delivery::Lost,
            _ => return Err("write a message as `A -> B`, or as `A -> B, lost`".into()),
        };
        if from == to {
            return Err("a replica sends no message to itself".into());
        }
        self.messages += 1;
        Ok(Step::Send { from, to, delivery })
    }

    fn redelivery(&mut self, text: &str) -> Result<Step<W>, String> {
        let (message, rest) = word(text);
        let to = rest.trim_start_matches("comes late or again").trim_start().strip_prefix("->");
        let to = self.replica(to.ok_or("write a late message as `message 1 -> B`")?.trim_start())?;
        let message: usize = number(message)?;
        if !(1..=self.messages).contains(&message) {
            return Err(format!("there is no message {message}; the lines above send {}", self.messages));
        }
        Ok(Step::Redeliver { message: message - 1, to })
    }

    fn replica(&mut self, word: &str) -> Result<u8, String> {
        let replica = (0..REPLICAS_MAX).find(|replica| word.chars().eq([name(*replica)]));
        let replica = replica.ok_or_else(|| format!("{} is no replica; use A, B, C, D or E", excerpt(word)))?;
        self.replicas = self.replicas.max(replica + 1);
        Ok(replica)
    }
}

impl Write for Operation {
    const IS_OPERATION: bool = true;

    fn parse(script: &Script<'_>, _: u8, text: &str, _: &[Self]) -> Result<Self, String> {
        let ("applies", rest) = word(text) else {
            return Err(format!("{} is no step of a data type; use `applies`, `shows` or `->`", excerpt(text)));
        };
        let (op, rest) = script.value(rest)?;
        let later = match notes(rest)?[..] {
            [] => MILLISECOND,
            [(ticks, "ticks later" | "tick later")] => number(ticks)?,
            _ => return Err("write the time of an operation as `(2 ticks later)`".into()),
        };
        Ok(Self { op, later })
    }
}

impl Write for Version {
    const IS_OPERATION: bool = false;

    fn parse(script: &Script<'_>, at: u8, text: &str, earlier: &[Self]) -> Result<Self, String> {
        let (verb, rest) = word(text);
        let (value, mut rest) = match verb {
            "writes" => script.value(rest)?,
            "deletes" => (Vec::new(), rest),
            _ => {
                let text = excerpt(text);
                return Err(format!("{text} is no step of a resolver; use `writes`, `deletes`, `shows` or `->`"));
            }
        };
        let tombstone = verb == "deletes";
        let mut size = u32::try_from(value.len()).map_err(|_| "the value is too large")?;
        let declared = rest.strip_prefix("and more,").and_then(|more| more.split_once("bytes"));
        if let (Some((declared, after)), false) = (declared, tombstone) {
            let declared: u32 = number(declared.trim())?;
            if declared < size {
                return Err(format!("the value already has more than {declared} bytes"));
            }
            (size, rest) = (declared, after);
        }
        let counter = earlier.iter().map(|version| version.counter).max().unwrap_or(0).saturating_add(1);
        let written = earlier.last().map_or(CLOCK_START, |version| version.written.saturating_add(MILLISECOND));
        let mut version = Self { node: u64::from(at) + 1, incarnation: 1, counter, written, tombstone, value, size };
        for note in notes(rest)? {
            match note {
                ("clock", clock) => version.written = number(clock)?,
                ("dot", text) => [version.node, version.incarnation, version.counter] = dot(text)?,
                _ => return Err("write the details of a version as `(dot 1.1.7, clock 20)`".into()),
            }
        }
        if earlier.iter().any(|other| other.dot() == version.dot()) {
            return Err("an earlier write has the same dot; each write needs its own".into());
        }
        Ok(version)
    }
}

fn dot(text: &str) -> Result<[u64; 3], String> {
    match text.split('.').map(number).collect::<Result<Vec<u64>, _>>()?[..] {
        // Node 0 marks merged versions.
        [node, incarnation, counter] if node > 0 => Ok([node, incarnation, counter]),
        _ => Err("write a dot as NODE.INCARNATION.COUNTER, with a node above 0".into()),
    }
}

/// Reads the optional parentheses at the end of a line. Returns the first word and the rest of each item in them.
fn notes(text: &str) -> Result<Vec<(&str, &str)>, String> {
    match uncommented(text).strip_prefix('(').and_then(|text| text.strip_suffix(')')) {
        Some(items) => Ok(items.split(',').map(|item| word(item.trim())).collect()),
        None => end(text).map(|()| Vec::new()),
    }
}

fn end(rest: &str) -> Result<(), String> {
    match uncommented(rest) {
        "" => Ok(()),
        rest => Err(format!("the line should end before {}", excerpt(rest))),
    }
}

/// Splits the leading letters and digits off `text`.
fn word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric()).unwrap_or(text.len()));
    (word, rest.trim_start())
}

fn uncommented(text: &str) -> &str {
    text.split_once('#').map_or(text, |(before, _)| before).trim()
}

fn number<N: std::str::FromStr>(text: &str) -> Result<N, String> {
    text.parse().map_err(|_| format!("{} is no whole number, or too large", excerpt(text)))
}

fn excerpt(text: &str) -> String {
    literal::abbreviated(text.as_bytes(), 30)
}
