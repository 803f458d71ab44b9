//! Finds the structure of a pattern that `regress` has accepted. That crate keeps its own syntax tree private.

/// A group with at most this many repetitions needs little memory on any string.
const FEW_REPETITIONS: usize = 16;

/// A condition on the characters around a position.
#[derive(Clone, Copy, Debug)]
pub(super) enum Anchor {
    Start,
    End,
    Boundary,
    NoBoundary,
}

#[derive(Debug)]
pub(super) enum Tree {
    /// A pattern for one character, such as `a`, `\d` or `[^x]`.
    Class(String),
    Anchor(Anchor),
    Sequence(Vec<Tree>),
    Choice(Vec<Tree>),
    Capture(Box<Tree>),
    Repeat {
        body: Box<Tree>,
        min: usize,
        max: Option<usize>,
    },
    /// What only backtracking can match, such as a lookahead or a backreference.
    Other(Vec<Tree>),
}

impl Tree {
    pub(super) fn parse(pattern: &str, unicode: bool) -> Self {
        Parser { rest: pattern, unicode }.choice()
    }

    /// Estimates from above how many entries the backtracking stack of `regress` gains for each byte of a string.
    pub(super) fn entries_per_byte(&self) -> usize {
        match self {
            Self::Class(_) | Self::Anchor(_) => 0,
            Self::Repeat { body, .. } if matches!(**body, Self::Class(_)) => 0,
            Self::Repeat { max, .. } if max.is_none_or(|max| max > FEW_REPETITIONS) => self.entries(0),
            Self::Repeat { body, .. } | Self::Capture(body) => body.entries_per_byte(),
            Self::Sequence(parts) | Self::Choice(parts) | Self::Other(parts) => {
                parts.iter().map(Self::entries_per_byte).max().unwrap_or(0)
            }
        }
    }

    /// The entries of one pass. Each of the enclosing `loops` saves each capture.
    fn entries(&self, loops: usize) -> usize {
        let sum = |parts: &[Self]| parts.iter().map(|part| part.entries(loops)).sum::<usize>();
        match self {
            Self::Class(_) | Self::Anchor(_) => 0,
            Self::Sequence(parts) | Self::Other(parts) => sum(parts),
            Self::Choice(parts) => parts.len() - 1 + sum(parts),
            Self::Capture(body) => 1 + loops + body.entries(loops),
            Self::Repeat { body, .. } => 2 + body.entries(loops + 1),
        }
    }
}

struct Parser<'p> {
    rest: &'p str,
    unicode: bool,
}

impl Parser<'_> {
    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self) -> Option<char> {
        self.rest.chars().next().inspect(|first| self.rest = &self.rest[first.len_utf8()..])
    }

    /// Skips all up to the first of `ends` that has no backslash, and that one too.
    fn skip_through(&mut self, ends: &[char]) {
        while let Some(character) = self.take().filter(|character| !ends.contains(character)) {
            if character == '\\' {
                self.take();
            }
        }
    }

    fn choice(&mut self) -> Tree {
        let mut alternatives = vec![self.sequence()];
        while self.eat("|") {
            alternatives.push(self.sequence());
        }
        Tree::Choice(alternatives)
    }

    fn sequence(&mut self) -> Tree {
        let mut parts = Vec::new();
        while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
            let atom = self.atom();
            parts.push(match self.quantifier() {
                Some((min, max)) => Tree::Repeat { body: Box::new(atom), min, max },
                None => atom,
            });
        }
        Tree::Sequence(parts)
    }

    fn quantifier(&mut self) -> Option<(usize, Option<usize>)> {
        let count = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse().unwrap_or(usize::MAX))
        };
        let (range, rest) = match self.rest.split_at_checked(1)? {
            ("*", rest) => ("0,", rest),
            ("+", rest) => ("1,", rest),
            ("?", rest) => ("0,1", rest),
            ("{", rest) => rest.split_once('}')?,
            _ => return None,
        };
        let (min, max) = range.split_once(',').unwrap_or((range, range));
        let counts = (count(min)?, if max.is_empty() { None } else { Some(count(max)?) });
        // A lazy quantifier matches the strings that a greedy one does.
        self.rest = rest.strip_prefix('?').unwrap_or(rest);
        Some(counts)
    }

    fn atom(&mut self) -> Tree {
        let start = self.rest;
        match self.take() {
            Some('(') => return self.group(),
            Some('^') => return Tree::Anchor(Anchor::Start),
            Some('$') => return Tree::Anchor(Anchor::End),
            Some('\\') if self.eat("b") => return Tree::Anchor(Anchor::Boundary),
            Some('\\') if self.eat("B") => return Tree::Anchor(Anchor::NoBoundary),
            Some('\\') if !self.skip_escape() => return Tree::Other(Vec::new()),
            Some('[') => self.skip_through(&[']']),
            _ => {}
        }
        Tree::Class(start[..start.len() - self.rest.len()].into())
    }

    /// Skips what follows a backslash. Returns whether it surely stands for one character.
    fn skip_escape(&mut self) -> bool {
        match self.take() {
            Some('p' | 'P' | 'u') if self.unicode && self.eat("{") => {
                self.skip_through(&['}']);
                true
            }
            Some('u') => self.skip_code_point(4),
            Some('x') => self.skip_code_point(2),
            Some('c') => self.rest.starts_with(|letter: char| letter.is_ascii_alphabetic()) && self.take().is_some(),
            Some('0') => self.unicode,
            Some('1'..='9' | 'k') => false,
            _ => true,
        }
    }

    fn skip_code_point(&mut self, digits: usize) -> bool {
        let is_valid =
            |hex: &str| !hex.starts_with('+') && u32::from_str_radix(hex, 16).ok().and_then(char::from_u32).is_some();
        self.rest.get(..digits).is_some_and(|hex| is_valid(hex) && self.eat(hex))
    }

    fn group(&mut self) -> Tree {
        let is_lookbehind = self.rest.starts_with("?<=") || self.rest.starts_with("?<!");
        let group = if self.eat("?:") {
            self.choice()
        } else if !is_lookbehind && self.eat("?<") {
            self.skip_through(&['>']);
            Tree::Capture(Box::new(self.choice()))
        } else if self.eat("?") {
            self.skip_through(&['=', '!', ':']);
            Tree::Other(vec![self.choice()])
        } else {
            Tree::Capture(Box::new(self.choice()))
        };
        self.eat(")");
        group
    }
}
