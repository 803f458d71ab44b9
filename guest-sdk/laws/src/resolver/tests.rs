//! Tests that the checker passes correct resolvers, and catches typical mistakes.

use super::*;
use std::cell::Cell;
use std::collections::BTreeSet;

/// A test resolver that always requests the values of a conflict, and lets a closure decide.
struct By<F>(F);

impl<F: Fn(Life, &[Version]) -> Answer> Resolver for By<F> {
    fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        Ok(vec![Answer::AskByValue; batch.len()])
    }
    fn by_value(&self, life: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
        Some(Ok((self.0)(life, conflict)))
    }
    fn sees_values(&self) -> bool {
        true
    }
    fn settles_at_read(&self) -> bool {
        false
    }
    fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }
}

fn max_by<K: Ord>(conflict: &[Version], key: impl Fn(&Version) -> K) -> Answer {
    let row = (0..conflict.len()).max_by_key(|&row| (key(&conflict[row]), conflict[row].dot()));
    Answer::Keep(row.expect("a conflict has versions"))
}

fn broken(answer: impl Fn(Life, &[Version]) -> Answer) -> Broken {
    *check_resolver(&By(answer), &Options::default()).expect_err("it breaks a law")
}

fn passes(answer: impl Fn(Life, &[Version]) -> Answer) {
    if let Err(broken) = check_resolver(&By(answer), &Options::default()) {
        panic!("{broken}");
    }
}

#[test]
fn total_orders_satisfy_the_laws() {
    passes(|_, conflict| max_by(conflict, |version| version.written));
    passes(|_, conflict| max_by(conflict, |version| version.value.len()));
    passes(|_, _| Answer::KeepAll);
    passes(|_, _| Answer::Keep(0));
}

#[test]
fn set_union_and_keeping_all_maxima_satisfy_the_laws() {
    passes(|_, conflict| {
        let lines: BTreeSet<&[u8]> = conflict.iter().flat_map(|v| v.value.split(|&byte| byte == b'\n')).collect();
        Answer::Merged(lines.into_iter().collect::<Vec<_>>().join(&b'\n'))
    });
    passes(|_, conflict| {
        let most = conflict.iter().map(|version| version.written).max();
        Answer::KeepSome((0..conflict.len()).filter(|&row| Some(conflict[row].written) == most).collect())
    });
}

#[test]
fn concatenation_is_caught_with_a_short_history() {
    let broken =
        broken(|_, conflict| Answer::Merged(conflict.iter().flat_map(|version| version.value.clone()).collect()));
    assert!(matches!(broken.law, Law::Convergence | Law::Grouping | Law::Repetition), "{broken}");
    assert!(broken.history.lines().count() <= 6, "{broken}");
}

#[test]
fn a_merge_that_is_not_idempotent_is_caught() {
    let sum = broken(|_, conflict| {
        let marks: usize = conflict.iter().map(|version| version.value.len()).sum();
        Answer::Merged(vec![b'x'; marks])
    });
    assert_eq!(sum.law, Law::Repetition, "{sum}");
}

#[test]
fn keeping_the_median_or_choosing_by_a_combined_hash_is_caught() {
    let middle = broken(|_, conflict| Answer::Keep(conflict.len() / 2));
    assert!(matches!(middle.law, Law::Convergence | Law::Grouping), "{middle}");
    let hashed = broken(|_, conflict| {
        let sum = conflict.iter().fold(0u64, |sum, version| sum.wrapping_add(version.digest()));
        Answer::Keep((sum % conflict.len() as u64) as usize)
    });
    assert!(matches!(hashed.law, Law::Convergence | Law::Grouping), "{hashed}");
}

#[test]
fn hidden_state_is_caught() {
    let calls = Cell::new(0);
    let counting = broken(|_, conflict| {
        calls.set(calls.get() + 1);
        Answer::Keep(calls.get() % conflict.len())
    });
    assert_eq!(counting.law, Law::Function, "{counting}");
    let warm = broken(|life, conflict| match life {
        Life::Fresh => max_by(conflict, |version| version.written),
        Life::Warm => max_by(conflict, |version| u64::MAX - version.written),
    });
    assert_eq!(warm.law, Law::Memory, "{warm}");
}

#[test]
fn invalid_indexes_and_oversized_values_are_caught() {
    assert_eq!(broken(|_, conflict| Answer::Keep(conflict.len())).law, Law::Answer);
    assert_eq!(broken(|_, _| Answer::KeepSome(Vec::new())).law, Law::Answer);
    assert_eq!(broken(|_, _| Answer::KeepSome(vec![1, 0])).law, Law::Answer);
    assert_eq!(broken(|_, _| Answer::Merged(vec![0; 100 << 10])).law, Law::Growth);
}

#[test]
fn the_seed_of_a_counterexample_reproduces_it() {
    let middle = |_: Life, conflict: &[Version]| Answer::Keep(conflict.len() / 2);
    let found = broken(middle);
    let again =
        check_resolver(&By(middle), &Options { seed: found.seed, cases: 1, until: None }).expect_err("still broken");
    assert_eq!(*again, found);
}

struct Batched;

impl Resolver for Batched {
    fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        Ok(batch.iter().enumerate().map(|(i, conflict)| Answer::Keep(i.min(conflict.len() - 1))).collect())
    }
    fn by_value(&self, _: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
        Some(Ok(Answer::Keep(conflict.len() - 1)))
    }
    fn sees_values(&self) -> bool {
        true
    }
    fn settles_at_read(&self) -> bool {
        true
    }
    fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }
}

/// A test resolver that passes a whole batch of conflicts to one closure. It resolves from metadata only.
struct OfBatch<F>(F);

impl<F: Fn(&[&[Version]]) -> Vec<Answer>> Resolver for OfBatch<F> {
    fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        Ok((self.0)(batch))
    }
    fn by_value(&self, _: Life, _: &[Version]) -> Option<Result<Answer, String>> {
        None
    }
    fn sees_values(&self) -> bool {
        false
    }
    fn settles_at_read(&self) -> bool {
        false
    }
    fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }
}

/// The resolver in this test has a bug that affects only values above 1 KiB. For those, its ranking is cyclic: A
/// beats B, B beats C, and C beats A.
#[test]
fn a_rule_that_fails_for_large_values_only_is_caught() {
    let wins = |a: &Version, b: &Version| match a.size.min(b.size) {
        0..=1024 => (a.size, a.written, a.dot()) > (b.size, b.written, b.dot()),
        _ => (a.digest() % 3 + 3 - b.digest() % 3) % 3 == 1,
    };
    let best = |conflict: &[Version]| {
        (1..conflict.len()).fold(0, |best, row| if wins(&conflict[row], &conflict[best]) { row } else { best })
    };
    let circle = OfBatch(|batch: &[&[Version]]| batch.iter().map(|conflict| Answer::Keep(best(conflict))).collect());
    let broken = check_resolver(&circle, &Options::default()).expect_err("it has no order above 1 KB");
    assert!(matches!(broken.law, Law::Convergence | Law::Grouping), "{broken}");
    assert!(broken.history.contains("and more, "), "{broken}");
}

#[test]
fn dependence_on_the_batch_position_is_caught_and_reproducible() {
    let answer = |(at, conflict): (usize, &&[Version])| match at % 7 {
        6 => Answer::Keep(0),
        _ => max_by(conflict, |version| version.written),
    };
    let seventh = OfBatch(|batch: &[&[Version]]| batch.iter().enumerate().map(answer).collect());
    let found = check_resolver(&seventh, &Options::default()).expect_err("the position matters");
    assert_eq!(found.law, Law::Batch);
    let again = check_resolver(&seventh, &Options { seed: found.seed, cases: 1, until: None });
    assert_eq!(again.expect_err("the seed reproduces the violation"), found);
}

#[test]
fn metadata_and_values_must_agree_even_at_read() {
    let broken = check_resolver(&Batched, &Options::default()).expect_err("row 0 is not the last one");
    assert_eq!(broken.law, Law::Agreement);
}
