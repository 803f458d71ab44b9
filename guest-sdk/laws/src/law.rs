//! The properties (laws) that plugins must satisfy, and the options and results of checking them.

use crate::literal::abbreviated;
use std::fmt;
use std::time::Instant;

/// The seed, number of test cases and deadline of a property-based check of a plugin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The seed of the first case. Case `i` uses `seed + i`, so that any case can be rerun alone.
    pub seed: u64,
    /// The number of random test cases to generate.
    pub cases: u32,
    /// The deadline, at which the check stops generating histories or shrinking a counterexample. If `None`, the
    /// checker never reads the clock, so it also works on targets without a clock.
    pub until: Option<Instant>,
}

impl Default for Options {
    fn default() -> Self {
        Self { seed: 1, cases: 1_000, until: None }
    }
}

impl Options {
    /// Returns true if the property test has run past its deadline, `self.until`.
    #[must_use]
    pub fn is_late(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }

    /// Whether the deadline may have caused `violation`. A host fails all calls after it, to end a slow history.
    pub(crate) fn has_cut_short(&self, violation: &Violation) -> bool {
        violation.law == Law::Answer && self.is_late()
    }
}

/// How strict the check of a resolver or a data type is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rigor {
    /// The check of earlier releases, which every plugin in use has passed. It generates words and arbitrary bytes, and
    /// compares the values of a resolver's replicas by their size and first bytes.
    Basic,
    /// Every third history has only JSON objects, and whole values are compared.
    Full,
}

impl Rigor {
    pub(crate) fn is_json(self, seed: u64) -> bool {
        self == Self::Full && seed.is_multiple_of(3)
    }
}

/// Selects whether a call runs in a new or a reused plugin instance. Native code ignores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Life {
    /// The call runs in a newly created plugin instance, as every call on a real node does.
    Fresh,
    /// A plugin instance that has served earlier calls.
    Warm,
}

/// The statistics of a property-based check that found no violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Passed {
    /// The number of random test cases that were run.
    pub cases: u32,
    /// The number of operations that the data type rejected.
    pub refused: u64,
    /// The number of operations or writes that were attempted.
    pub writes: u64,
}

/// A property that a plugin must satisfy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Law {
    /// Every call returns a result that the plugin's WIT contract allows, without a trap or a timeout.
    Answer,
    /// Determinism: equal calls return equal results.
    Function,
    /// Statelessness: a result does not depend on earlier calls to the plugin instance.
    Memory,
    /// A resolver's result for a conflict does not depend on the other conflicts in the same call.
    Batch,
    /// The property that a resolver's two entry points agree on a conflict. One (`by-metadata`) sees only the versions'
    /// metadata, and the other (`by-value`) also sees their values.
    Agreement,
    /// Commutativity: `merge(a, b) = merge(b, a)`.
    Order,
    /// Associativity: `merge(merge(a, b), c) = merge(a, merge(b, c))`.
    Grouping,
    /// Idempotence: `merge(a, a) = a`, so a duplicate has no effect.
    Repetition,
    /// Updates are inflationary: `merge(old, new) = new`.
    Inflation,
    /// The delta of an update contains the whole change: `merge(old, delta) = new`.
    Delta,
    /// A plugin's result may exceed the size of its inputs only by a limited amount.
    Growth,
    /// `validate` accepts every state that the data type produces, and `merge` accepts every state that `validate`
    /// accepts.
    Validity,
    /// `diff` returns everything that a peer is missing, or nothing if the peer is up to date.
    Summary,
    /// Replicas that have received all updates store the same bytes, or states with the same meaning.
    Convergence,
    /// A delete, an expiry or an import changes a data type's value by no more and no less than `removals.wit` says.
    Removal,
    /// A storage engine behaves like a sorted map, including across restarts.
    Map,
    /// A view of a storage engine is a snapshot that later writes do not change.
    View,
    /// After a crash, a storage engine contains a prefix of the written batches, which includes all synced batches.
    Crash,
    /// A value adapter must round-trip every value: encoding and then decoding returns the original bytes.
    Value,
    /// A value adapter that has a secret key must detect tampering. It must reject a stored value that was modified, or
    /// that was copied from another record.
    Seal,
    /// The property that two resolvers give the same result for every conflict. `compare_resolvers` tests it.
    Equivalence,
}

impl Law {
    /// Returns the one-word name of this property, for machine-readable output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Answer => "answer",
            Self::Function => "function",
            Self::Memory => "memory",
            Self::Batch => "batch",
            Self::Agreement => "agreement",
            Self::Order => "order",
            Self::Grouping => "grouping",
            Self::Repetition => "repetition",
            Self::Inflation => "inflation",
            Self::Delta => "delta",
            Self::Growth => "growth",
            Self::Validity => "validity",
            Self::Summary => "summary",
            Self::Convergence => "convergence",
            Self::Removal => "removal",
            Self::Map => "map",
            Self::View => "view",
            Self::Crash => "crash",
            Self::Value => "value",
            Self::Seal => "seal",
            Self::Equivalence => "equivalence",
        }
    }

    /// Returns a one-line statement of this property.
    #[must_use]
    pub const fn says(self) -> &'static str {
        match self {
            Self::Answer => "every call gets an answer that the contract allows",
            Self::Function => "answers are deterministic: equal calls get equal answers",
            Self::Memory => "an answer does not depend on earlier calls of the instance",
            Self::Batch => "the answer about a conflict does not depend on the others in its batch",
            Self::Agreement => "by-metadata and by-value give the same answer about the same versions",
            Self::Order => "merge is commutative: merge(a, b) = merge(b, a)",
            Self::Grouping => "merge is associative: the result does not show what was merged first",
            Self::Repetition => "merge is idempotent: to merge something again changes nothing",
            Self::Inflation => "merge(old, new) = new after every update",
            Self::Delta => "merge(old, delta) = new after every update",
            Self::Growth => "results are not longer than their inputs by more than a bound",
            Self::Validity => "validate accepts what the type made, and merge takes what validate accepts",
            Self::Summary => "diff(a, summary(b)) completes b, and is none when b lacks nothing",
            Self::Convergence => "replicas that have received all updates hold the same state",
            Self::Removal => "deletes and removals hold in each merge, and spare later updates and imports",
            Self::Map => "an engine holds what a sorted map would, also after it was closed and opened again",
            Self::View => "a view is a snapshot: later writes do not change it",
            Self::Crash => "after a power cut there are all batches up to one of them, and all synced ones",
            Self::Value => "unpack gives back the value that pack was given",
            Self::Seal => "without the secret, a value on the disk can't be changed or moved to another key unnoticed",
            Self::Equivalence => "both plugins give the same answer to each conflict",
        }
    }

    /// Returns advice on how to fix a plugin that violates this property.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Answer => "answer every input; return an error for bad operations and never panic",
            Self::Function | Self::Memory => {
                "keep nothing between calls, and iterate over a BTreeMap or a sorted list, never over a HashMap"
            }
            Self::Batch => "decide each conflict alone, and keep nothing between them",
            Self::Agreement => "answer by metadata only where the values could not change the outcome",
            Self::Order | Self::Grouping | Self::Convergence => {
                "choose by a strict total order over the versions, or merge like a set union or a maximum: \
                 concatenation, averages, majorities and 'keep mine' do not converge"
            }
            Self::Repetition => "merge must recognise what it has already: adding up counts the same thing twice",
            Self::Inflation => "record what an update removes (a tombstone, a higher entry) instead of removing it",
            Self::Delta => "send all that the update changed, tombstones included, or no delta at all",
            Self::Growth => "remove duplicates in merge, and bound what is remembered",
            Self::Validity => "validate must accept exactly what decodes and encodes to the same bytes",
            Self::Removal => "keep what was removed apart from the content, and give restated content new ids",
            Self::Map => "apply the changes of a batch in order, and write all of them to the files",
            Self::View => "copy what is overwritten while a view is open, and keep the files that it reads",
            Self::Crash => {
                "give each batch a checksum, remove an incomplete one, and sync a file before another depends on it"
            }
            Self::Value => "put all that `unpack` needs into the row itself, and keep nothing between rows",
            Self::Seal => "ask for keys, and authenticate name and value with the secret, as the plugin `encrypt` does",
            Self::Equivalence => "compare clocks and hashes as 64-bit integers, and text as bytes, in both languages",
            Self::Summary => "the summary must tell apart all states that differ, and diff must send what is missing",
        }
    }
}

impl fmt::Display for Law {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Broken {
    /// Returns the history for a message: indented, with long lines abbreviated.
    #[must_use]
    pub fn short_history(&self) -> String {
        const CHARS_MAX: usize = 160;
        let line = |line: &str| match line.char_indices().nth(CHARS_MAX) {
            Some((end, _)) => format!("  {}..\n", &line[..end]),
            None => format!("  {line}\n"),
        };
        self.history.lines().map(line).collect()
    }

    /// Runs `check`, and on failure records the seed and number of cases that reproduce it. `check` must create new
    /// plugin instances on each call.
    ///
    /// # Errors
    /// The counterexample that `check` found.
    pub fn reproducible(
        options: &Options,
        check: impl Fn(&Options) -> Result<Passed, Box<Self>>,
    ) -> Result<Passed, Box<Self>> {
        check(options).map_err(|mut broken| {
            let alone = check(&Options { seed: broken.seed, cases: 1, until: options.until });
            if alone.is_ok_and(|passed| passed.cases == 1) {
                // The failing test case passes when it runs alone, so the failure depends on state that earlier cases
                // left in the plugin. Report a seed and a case count that rerun those earlier cases too.
                let before = broken.seed.wrapping_sub(options.seed);
                broken.cases = u32::try_from(before).unwrap_or(u32::MAX).saturating_add(1);
                broken.seed = options.seed;
            }
            broken
        })
    }
}

/// A counterexample: a sequence of events in which a plugin violates a required property.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broken {
    /// The property that the plugin violates.
    pub law: Law,
    /// The value of [`Options::seed`] that reproduces the counterexample, together with `cases`.
    pub seed: u64,
    /// The number of cases needed to reproduce the counterexample. It is 1 unless the plugin keeps state between cases.
    pub cases: u32,
    /// A human-readable description of how the plugin's result differs from the expected result.
    pub reason: String,
    /// The smallest failing history found, with one step per line. For resolvers and data types, it is a script for
    /// `mks plugin play`.
    pub history: String,
    /// The number of steps that shrinking removed from the original failing history.
    pub dropped: usize,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { law, seed, cases, reason, .. } = self;
        writeln!(f, "the law of {law} is broken: {}", law.says())?;
        f.write_str(&self.short_history())?;
        writeln!(f, "  => {reason}")?;
        writeln!(f, "hint: {}", law.advice())?;
        write!(f, "again: seed {seed}, {cases} {}", if *cases == 1 { "case" } else { "cases" })
    }
}

impl std::error::Error for Broken {}

/// A violation of a required property in one test case, before the case is shrunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The property that the plugin violates.
    pub law: Law,
    /// How the plugin's result differs from the expected result.
    pub reason: String,
}

/// Reports a failed call, such as a trap or a timeout.
pub(crate) fn failed(reason: String) -> Violation {
    Violation { law: Law::Answer, reason }
}

/// Reports a violation of the property `law`, unless `holds` is true.
pub(crate) fn ensure(holds: bool, law: Law, reason: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { law, reason: reason() }) }
}

/// Formats bytes for display: as text if they are printable, otherwise as hex. Long input is truncated.
pub(crate) fn show(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 48;
    abbreviated(bytes, BYTES_MAX)
}
