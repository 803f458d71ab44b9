//! Resolvers: the full and the basic check, and counterexamples as scripts.

use crate::{script, unexpected, violation};
use mks_laws::{
    Answer, Gap, Law, Life, Options, Resolver, Rigor, Version, check_resolver, examine_resolver, play_resolver,
};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Rule {
    Latest,
    KeepAll,
    FieldsAtRead,
    FieldsAtWrite,
    /// Hides the number of versions of the first merge behind a long, constant prefix.
    LateDifference,
    FailsOnLargeValues,
    CountsWarmCalls,
    SeventhInBatch,
    Disagrees,
    DropsOne,
    Concatenates,
    Bloats,
}

pub(crate) struct Plugin {
    rule: Rule,
    warm_calls: Cell<usize>,
}

pub(crate) fn plugin(rule: Rule) -> Plugin {
    Plugin { rule, warm_calls: Cell::new(0) }
}

/// Merges JSON objects, and lets the later write win a field. That is wrong at write, because a merged value gives all
/// its fields the latest timestamp.
fn merge_fields(conflict: &[Version]) -> Vec<u8> {
    let mut versions: Vec<_> = conflict.iter().collect();
    versions.sort_by_key(|version| version.written);
    let texts = versions.iter().filter_map(|version| std::str::from_utf8(&version.value).ok());
    let objects =
        texts.filter(|text| !text.contains('\n')).filter_map(|text| text.strip_prefix('{')?.strip_suffix('}'));
    let fields: BTreeMap<_, _> =
        objects.flat_map(|text| text.split(',')).filter_map(|field| field.split_once(':')).collect();
    let fields: Vec<_> = fields.iter().map(|(name, value)| format!("{name}:{value}")).collect();
    format!("{{{}}}", fields.join(",")).into()
}

impl Resolver for Plugin {
    fn by_metadata(&self, life: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        self.warm_calls.set(self.warm_calls.get() + usize::from(life == Life::Warm));
        let answer = |(position, conflict): (usize, &&[Version])| match self.rule {
            Rule::FailsOnLargeValues if conflict.iter().any(|version| version.size > 100_000) => Answer::Keep(99),
            Rule::CountsWarmCalls if life == Life::Warm && self.warm_calls.get() > 1 => Answer::KeepAll,
            Rule::SeventhInBatch if position == 6 => Answer::KeepAll,
            Rule::Disagrees => Answer::Keep(0),
            Rule::DropsOne if conflict.len() == 2 => Answer::KeepAll,
            Rule::DropsOne => Answer::KeepSome((1..conflict.len()).collect()),
            _ if self.sees_values() => Answer::AskByValue,
            _ => (0..conflict.len()).max_by_key(|row| conflict[*row].written).map_or(Answer::KeepAll, Answer::Keep),
        };
        Ok(batch.iter().enumerate().map(answer).collect())
    }

    fn by_value(&self, _: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
        let values = conflict.iter().map(|version| version.value.clone());
        Some(Ok(match self.rule {
            Rule::KeepAll | Rule::Disagrees => Answer::KeepAll,
            Rule::FieldsAtRead | Rule::FieldsAtWrite => Answer::Merged(merge_fields(conflict)),
            Rule::LateDifference => {
                let merged = values.filter(|value| value.starts_with(&[b' '; 99])).max();
                Answer::Merged(merged.unwrap_or_else(|| format!("{:110}", conflict.len()).into()))
            }
            Rule::Concatenates => Answer::Merged(values.flatten().collect()),
            Rule::Bloats => Answer::Merged(vec![0; 200_000]),
            _ => return None,
        }))
    }

    fn sees_values(&self) -> bool {
        self.by_value(Life::Fresh, &[]).is_some()
    }

    fn settles_at_read(&self) -> bool {
        self.rule == Rule::FieldsAtRead
    }

    fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }

    fn discard_warm_instance(&self) {
        self.warm_calls.set(0);
    }
}

const OPTIONS: Options = Options { seed: 1, cases: 200, until: None };

#[test]
fn the_full_check_needs_few_histories_for_bugs_that_the_basic_one_passes() {
    for rule in [Rule::FieldsAtWrite, Rule::LateDifference] {
        assert!(examine_resolver(&plugin(rule), Rigor::Basic, &OPTIONS).is_ok(), "{rule:?}");
        for seed in (0..2_000).step_by(100) {
            assert!(
                check_resolver(&plugin(rule), &Options { seed, cases: 50, until: None }).is_err(),
                "{rule:?}, {seed}"
            );
        }
    }
}

#[test]
fn keeping_all_values_is_no_evidence() {
    let gap = |rule| examine_resolver(&plugin(rule), Rigor::Full, &OPTIONS).expect("no bug").gap();
    assert_eq!([Rule::KeepAll, Rule::Latest, Rule::FieldsAtRead].map(gap), [Some(Gap::AllKept), None, None]);
}

#[test]
fn each_bug_is_caught_and_its_script_shows_the_same_failure() {
    for (rule, law) in [
        (Rule::FailsOnLargeValues, Law::Answer),
        (Rule::CountsWarmCalls, Law::Memory),
        (Rule::SeventhInBatch, Law::Batch),
        (Rule::Disagrees, Law::Agreement),
        (Rule::DropsOne, Law::Convergence),
        (Rule::FieldsAtWrite, Law::Grouping),
        (Rule::Concatenates, Law::Repetition),
        (Rule::Bloats, Law::Growth),
    ] {
        let mut found = BTreeSet::new();
        for seed in (0..150).step_by(10) {
            let broken = check_resolver(&plugin(rule), &Options { seed, ..OPTIONS }).expect_err("a bug");
            assert_eq!(
                play_resolver(&plugin(rule), &script(&broken.history), drop),
                Ok(violation(&broken)),
                "{broken}"
            );
            found.insert(broken.law.name());
        }
        assert!(found.contains(law.name()), "{rule:?} breaks {found:?}");
    }
}

#[test]
fn a_replica_shows_what_a_client_would_read() {
    let fields = "A writes {a:1}\nB writes {a:2}\nA writes {b:3}\nB -> A\nA shows {a:2,b:3}";
    for (rule, text, wrong_lines) in [
        (Rule::Latest, "B writes b\nA writes a\nA -> B\nB shows a\nB deletes\nB shows nothing", &[][..]),
        (Rule::Latest, "B writes b\nA writes \"a\" (clock 5)\nA -> B\nB shows b", &[]),
        (Rule::KeepAll, "A writes a\nA writes b\nA shows \"b\", \"a\"\nA shows a", &[4]),
        (Rule::FieldsAtRead, fields, &[]),
        (Rule::FieldsAtWrite, fields, &[5]),
    ] {
        let mut steps = Vec::new();
        play_resolver(&plugin(rule), &script(text), |step| steps.push(step)).expect("a script");
        assert_eq!(unexpected(&steps), wrong_lines, "{rule:?}: {steps:?}");
    }
}
