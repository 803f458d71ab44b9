//! A Thompson NFA. It follows all paths at once, so its memory does not depend on the string.

use super::syntax::{Anchor, Tree};
use regress::{Flags, Regex};
use std::cell::OnceCell;

/// Limits the size of an automaton. A counted repetition has a copy of its body for each count.
const PARTS_MAX: usize = 50_000;
/// A search gives up after this many steps, which is before the deadline of the call.
const STEPS_PER_BYTE: usize = 256;
const STEPS_MAX: usize = 300_000_000;
/// The cost of asking `regress` about one character.
const LOOKUP_STEPS: usize = 20;

/// A set of characters. `regress` defines it, so that it means the same in every pattern.
#[derive(Debug)]
struct Class {
    source: String,
    regex: Regex,
    ascii: [OnceCell<bool>; 128],
}

#[derive(Clone, Copy, Debug)]
enum State {
    Class { class: usize, next: usize },
    Anchor { anchor: Anchor, next: usize },
    Fork([usize; 2]),
    Match,
}

#[derive(Debug)]
pub(super) struct Automaton {
    states: Vec<State>,
    classes: Vec<Class>,
    start: usize,
    unicode: bool,
    parts_left: usize,
}

impl Automaton {
    /// Returns `None` if the pattern needs backtracking, or is too large.
    pub(super) fn new(tree: &Tree, unicode: bool) -> Option<Self> {
        let mut new =
            Self { states: vec![State::Match], classes: Vec::new(), start: 0, unicode, parts_left: PARTS_MAX };
        new.start = new.add(tree, 0)?;
        Some(new)
    }

    fn push(&mut self, state: State) -> usize {
        self.states.push(state);
        self.states.len() - 1
    }

    /// Adds states that match `tree` and go on to `next`. Returns the first one.
    fn add(&mut self, tree: &Tree, next: usize) -> Option<usize> {
        self.parts_left = self.parts_left.checked_sub(1)?;
        match tree {
            Tree::Class(source) => self.class(source).map(|class| self.push(State::Class { class, next })),
            Tree::Anchor(anchor) => Some(self.push(State::Anchor { anchor: *anchor, next })),
            Tree::Sequence(parts) => parts.iter().try_rfold(next, |next, part| self.add(part, next)),
            Tree::Choice(parts) => {
                let starts: Vec<_> = parts.iter().map(|part| self.add(part, next)).collect::<Option<_>>()?;
                starts.into_iter().reduce(|one, other| self.push(State::Fork([one, other])))
            }
            Tree::Capture(body) => self.add(body, next),
            Tree::Repeat { body, min, max } => {
                let optional = match max {
                    Some(max) => (*min..*max).try_fold(next, |more, _| {
                        self.add(body, more).map(|start| self.push(State::Fork([start, next])))
                    })?,
                    None => {
                        let fork = self.push(State::Match);
                        self.states[fork] = State::Fork([self.add(body, fork)?, next]);
                        fork
                    }
                };
                (0..*min).try_fold(optional, |next, _| self.add(body, next))
            }
            Tree::Other(_) => None,
        }
    }

    fn class(&mut self, source: &str) -> Option<usize> {
        if let Some(known) = self.classes.iter().position(|class| class.source == source) {
            return Some(known);
        }
        let regex = Regex::with_flags(source, Flags { unicode: self.unicode, ..Flags::default() }).ok()?;
        let ascii = std::array::from_fn(|_| OnceCell::new());
        self.classes.push(Class { source: source.into(), regex, ascii });
        Some(self.classes.len() - 1)
    }

    /// Whether the pattern matches anywhere in `text`. Returns `None` if that takes too many steps.
    pub(super) fn matches(&self, text: &str) -> Option<bool> {
        let mut steps_left = text.len().saturating_mul(STEPS_PER_BYTE).clamp(PARTS_MAX, STEPS_MAX);
        let mut visited_at = vec![usize::MAX; self.states.len()];
        let (mut current, mut following) = (Vec::new(), Vec::new());
        let mut before = None;
        for (at, after) in text.chars().map(Some).chain([None]).enumerate() {
            current.push(self.start);
            while let Some(state) = current.pop() {
                if std::mem::replace(&mut visited_at[state], at) == at {
                    continue;
                }
                steps_left = steps_left.checked_sub(1)?;
                match self.states[state] {
                    State::Match => return Some(true),
                    State::Fork(both) => current.extend(both),
                    State::Anchor { anchor, next } => current.extend(holds(anchor, before, after).then_some(next)),
                    State::Class { class, next } => {
                        let Some(character) = after else { continue };
                        let Class { regex, ascii, .. } = &self.classes[class];
                        let cached =
                            ascii.get(character as usize).map(|known| known.get_or_init(|| accepts(regex, character)));
                        let is_member = cached.copied().unwrap_or_else(|| {
                            steps_left = steps_left.saturating_sub(LOOKUP_STEPS);
                            accepts(regex, character)
                        });
                        following.extend(is_member.then_some(next));
                    }
                }
            }
            std::mem::swap(&mut current, &mut following);
            before = after;
        }
        Some(false)
    }
}

fn accepts(regex: &Regex, character: char) -> bool {
    regex.find(character.encode_utf8(&mut [0; 4])).is_some()
}

fn holds(anchor: Anchor, before: Option<char>, after: Option<char>) -> bool {
    let is_word = |side: Option<char>| side.is_some_and(|it| it.is_ascii_alphanumeric() || it == '_');
    match anchor {
        Anchor::Start => before.is_none(),
        Anchor::End => after.is_none(),
        Anchor::Boundary => is_word(before) != is_word(after),
        Anchor::NoBoundary => is_word(before) == is_word(after),
    }
}
