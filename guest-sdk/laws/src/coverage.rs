//! Counts what a check has exercised. A plugin that understands none of the generated inputs breaks no law, but that
//! pass says nothing about it.

use crate::law::Passed;
use std::fmt;
use std::ops::AddAssign;

/// What a check that found no violation has exercised.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Coverage {
    /// The numbers of histories, writes and refused operations.
    pub passed: Passed,
    /// The conflicts on which the laws were tested: different states that were merged, or versions that were resolved.
    pub(crate) tested: u64,
    /// The merges of states with different bytes and the same meaning.
    pub(crate) same_meaning: u64,
    /// The conflicts between different values in which a resolver kept all versions.
    pub(crate) undecided: u64,
}

/// Why a check without a violation is no evidence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gap {
    /// The data type accepted no operation.
    AllRefused,
    /// The data type's `meaning` told no two merged states apart.
    OneMeaning,
    /// The resolver reads values, and decided no conflict between different ones.
    AllKept,
    /// No history had a conflict.
    NoConflict,
}

impl Coverage {
    /// Returns why no law was checked, or `None` if the laws were tested on at least one conflict.
    #[must_use]
    pub const fn gap(&self) -> Option<Gap> {
        if self.tested > 0 {
            None
        } else if self.passed.writes > 0 && self.passed.refused == self.passed.writes {
            Some(Gap::AllRefused)
        } else if self.same_meaning > 0 {
            Some(Gap::OneMeaning)
        } else if self.undecided > 0 {
            Some(Gap::AllKept)
        } else {
            Some(Gap::NoConflict)
        }
    }
}

/// For storage plugins, in which every case tests the laws.
impl From<Passed> for Coverage {
    fn from(passed: Passed) -> Self {
        Self { passed, tested: passed.cases.into(), ..Self::default() }
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, Self { passed, tested, same_meaning, undecided }: Self) {
        self.passed.cases += passed.cases;
        self.passed.writes += passed.writes;
        self.passed.refused += passed.refused;
        self.tested += tested;
        self.same_meaning += same_meaning;
        self.undecided += undecided;
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cause, remedy) = match self {
            Self::AllRefused => ("the plugin refused every operation", "Give it valid operations"),
            Self::OneMeaning => (
                "`meaning` told no two states apart",
                "Make it cover the whole state, or give it operations that differ",
            ),
            Self::AllKept => ("the plugin kept all versions of every conflict", "Give it values that it can read"),
            Self::NoConflict => ("no history had a conflict", "Run more histories, or give it inputs that differ"),
        };
        write!(
            f,
            "{cause}, so no law was checked. {remedy}: export a `sample` that works, or use \
             `mks plugin build --values PATH`"
        )
    }
}
