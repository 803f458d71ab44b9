//! Differential testing of two resolvers, such as two versions of a plugin or its ports to two languages.

use crate::history::History;
use crate::law::{Broken, Law, Life, Options, Passed, Violation, ensure, show};
use crate::record::{Answer, Version};
use crate::resolver::{Checker, Resolver, conflict, describe, simpler};
use crate::shrink::shrink;

/// Runs two conflict resolvers on random sets of concurrent versions, and searches for a set on which their results
/// differ. The `sample` method of the resolver `first` supplies the test values.
///
/// # Errors
/// The smallest counterexample found.
pub fn compare_resolvers(
    first: &impl Resolver,
    second: &impl Resolver,
    options: &Options,
) -> Result<Passed, Box<Broken>> {
    let sees_values = first.sees_values() || second.sees_values();
    let (first, second) = (Checker::new(first), Checker::new(second));
    let differ = |history: &History<Version>| differ(&first, &second, &conflict(history)).err();
    let mut passed = Passed::default();
    while passed.cases < options.cases && !options.is_late() {
        let seed = options.seed.wrapping_add(passed.cases.into());
        let history = first.generate(seed, sees_values);
        if let Some(violation) = differ(&history) {
            return Err(Box::new(shrink((history, violation), seed, options, simpler, describe, differ)));
        }
        passed.cases += 1;
        passed.writes += history.writes().count() as u64;
    }
    Ok(passed)
}

fn differ(
    first: &Checker<'_, impl Resolver>,
    second: &Checker<'_, impl Resolver>,
    conflict: &[Version],
) -> Result<(), Violation> {
    if conflict.len() < 2 {
        return Ok(());
    }
    let (ours, theirs) = (first.resolve(Life::Fresh, conflict)?, second.resolve(Life::Fresh, conflict)?);
    let reason = || format!("the first plugin answers {}, the second one {}", text(&ours), text(&theirs));
    ensure(ours == theirs, Law::Equivalence, reason)
}

fn text(answer: &Answer) -> String {
    match answer {
        Answer::Merged(value) => format!("Merged({})", show(value)),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test resolver that keeps the version with the highest score. The fields are the scoring function, and whether
    /// the resolver claims to read values.
    struct Largest<K>(fn(&Version) -> K, bool);

    impl<K: Ord> Resolver for Largest<K> {
        fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
            let largest = |conflict: &&[Version]| (0..conflict.len()).max_by_key(|row| (self.0)(&conflict[*row]));
            Ok(batch.iter().map(|conflict| largest(conflict).map_or(Answer::KeepAll, Answer::Keep)).collect())
        }
        fn by_value(&self, _: Life, _: &[Version]) -> Option<Result<Answer, String>> {
            None
        }
        fn sees_values(&self) -> bool {
            self.1
        }
        fn settles_at_read(&self) -> bool {
            false
        }
        fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(None)
        }
    }

    #[test]
    fn a_resolver_equals_itself_and_a_rounded_timestamp_differs_in_two_writes() {
        let exact = |version: &Version| (version.written, version.dot());
        let rounded = |version: &Version| (version.written >> 4, version.dot());
        let options = Options::default();
        let same = compare_resolvers(&Largest(exact, false), &Largest(exact, true), &options).expect("the same rule");
        assert!(same.cases == options.cases && same.writes > u64::from(same.cases), "{same:?}");
        let broken = compare_resolvers(&Largest(exact, false), &Largest(rounded, false), &options);
        let broken = *broken.expect_err("rounding merges adjacent timestamps");
        assert_eq!((broken.law, broken.history.lines().count()), (Law::Equivalence, 2), "{broken}");
        let again = Options { seed: broken.seed, cases: 1, until: None };
        let again = compare_resolvers(&Largest(exact, false), &Largest(rounded, false), &again);
        assert_eq!(again.expect_err("the seed reproduces the difference"), Box::new(broken));
    }
}
