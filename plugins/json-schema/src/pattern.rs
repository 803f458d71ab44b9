//! Matches regular expressions within the time and the memory of a call.
//!
//! `regress` backtracks: `[ab]*c` takes quadratic time, and `(a|b)*` fills 256 MiB on 800 KB. So it gets only the
//! patterns that an automaton can't match.

mod syntax;
mod automaton;

use automaton::Automaton;
use regress::{Flags, Regex};
use std::cell::OnceCell;
use syntax::Tree;

/// The entries that the backtracking stack may have. One takes 20 bytes, and up to 80 with the stack's growth. By
/// default, a call has 16 MiB and 1 KiB for each byte of its input, up to 256 MiB.
const ENTRIES_MIN: usize = 1 << 17;
const ENTRIES_PER_BYTE: usize = 12;
const ENTRIES_MAX: usize = 2_000_000;

#[derive(Debug)]
pub(crate) struct Pattern {
    pub(crate) source: String,
    unicode: bool,
    regex: Regex,
    /// The longest string on which backtracking has enough memory.
    pub(crate) backtracking_bytes_max: usize,
    automaton: OnceCell<Option<Automaton>>,
}

impl Pattern {
    pub(crate) fn new(source: &str, unicode: bool) -> Result<Self, regress::Error> {
        let regex = Regex::with_flags(source, Flags { unicode, ..Flags::default() })?;
        let needed = Tree::parse(source, unicode).entries_per_byte();
        let limits =
            [ENTRIES_MAX.checked_div(needed), ENTRIES_MIN.checked_div(needed.saturating_sub(ENTRIES_PER_BYTE))];
        let backtracking_bytes_max = limits.into_iter().flatten().min().unwrap_or(usize::MAX);
        Ok(Self { source: source.into(), unicode, regex, backtracking_bytes_max, automaton: OnceCell::new() })
    }

    /// Whether the pattern matches anywhere in `text`. Returns `None` if `text` is too long to tell.
    pub(crate) fn matches(&self, text: &str) -> Option<bool> {
        let found = self.automaton().and_then(|automaton| automaton.matches(text));
        found.or_else(|| (text.len() <= self.backtracking_bytes_max).then(|| self.regex.find(text).is_some()))
    }

    fn automaton(&self) -> Option<&Automaton> {
        self.automaton.get_or_init(|| Automaton::new(&Tree::parse(&self.source, self.unicode), self.unicode)).as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_group_limits_backtracking() {
        let limit = |source| Pattern::new(source, true).unwrap().backtracking_bytes_max;
        assert_eq!(["(a|b)*", "x(?=(a|b){2,})"].map(limit), [400_000; 2]);
        assert_eq!(["[ab]*", r"\(a\)*[()*]", r"(\.\d+){3}"].map(limit), [usize::MAX; 3]);
    }

    #[test]
    fn the_automaton_agrees_with_backtracking() {
        let atoms =
            r"a ü . \w \x61 \u00fc \u{61} \p{L} \cJ [^a] [\]a] [] \_ { (a|ü) (?:a|) (?<n>a*]?) (\ba|\B.) (^a|.$)";
        let letters = ["", "a", "ü", "]", "\n", "_", "{"];
        let texts = letters.map(|one| letters.map(|two| [format!("{one}{two}"), format!("a{one}{two}")]));
        for atom in atoms.split(' ') {
            for count in ["", "*", "+?", "?", "{2}", "{2,}", "{1,2}"] {
                for source in [format!("^{atom}{count}$"), format!("{atom}{count}a|__")] {
                    let pattern = Pattern::new(&source, true).or_else(|_| Pattern::new(&source, false)).unwrap();
                    for text in texts.as_flattened().as_flattened() {
                        let found = pattern.automaton().expect(&source).matches(text);
                        assert_eq!(found, Some(pattern.regex.find(text).is_some()), "{source} on {text:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn patterns_that_would_backtrack_for_hours_get_a_verdict() {
        let matches = |source, text: String| Pattern::new(source, true).unwrap().matches(&text);
        assert_eq!(matches(r"^(\w+\s?)*$", "a".repeat(100) + "!"), Some(false));
        assert_eq!(matches("[ab]*[ab]*c$", "ab".repeat(50_000) + "xc"), Some(true));
    }

    #[test]
    fn some_patterns_have_no_automaton() {
        for source in ["(?=a)", "(?<!a)b", r"(a)\1", r"(?<n>a)\k<n>", r"\ud83d\ude00", "(a{999}){999}"] {
            assert!(Pattern::new(source, true).unwrap().automaton().is_none(), "{source}");
        }
    }
}
