//! Validates what a resolver returns. The plugin is not trusted.

use crate::runtime::bindings::resolver::settle;
use mks_logic::port::{Columns, ResolveError, Verdict};

/// The code that a resolver's `by-metadata` function returns to keep all versions of a conflict.
const KEEP_ALL: u32 = 0xFFFF_FFFE;
/// The code that a resolver's `by-metadata` function returns when it needs the values to decide a conflict.
const ASK_BY_VALUE: u32 = 0xFFFF_FFFF;

/// A resolver's decision on one conflict, made from the values of the siblings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Keep only the version at this zero-based index.
    Keep(u32),
    /// Keep the versions at these indexes. The list is ascending and not empty.
    KeepSome(Vec<u32>),
    /// Keep all versions of the key as siblings.
    KeepAll,
    /// Replace all siblings with this merged value. The new version carries the dots of all those siblings.
    Merged(Vec<u8>),
}

/// The result of resolving one conflict by the metadata of its versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MetadataAnswer {
    Verdict(Verdict),
    /// The resolver can't decide the conflict from metadata alone, and asks for the values. Only valid from a resolver
    /// that can inspect values.
    AskByValue,
}

/// Validates an untrusted resolver's verdict: version indexes must exist and ascend, and a merged value must not be too
/// large.
pub(super) fn validate_verdict(
    verdict: settle::Verdict,
    rows: usize,
    merged_bytes_max: usize,
) -> Result<Outcome, ResolveError> {
    let there = |row: &u32| (*row as usize) < rows;
    match verdict {
        settle::Verdict::Keep(row) if there(&row) => Ok(Outcome::Keep(row)),
        settle::Verdict::Keep(row) => {
            Err(ResolveError::InvalidAnswer(format!("it keeps row {row} of a conflict with {rows} versions")))
        }
        settle::Verdict::KeepSome(kept) => {
            let in_order = kept.windows(2).all(|pair| pair[0] < pair[1]);
            if kept.is_empty() || !in_order || !kept.iter().all(there) {
                let what = format!("it keeps the rows {kept:?} of a conflict with {rows} versions");
                return Err(ResolveError::InvalidAnswer(crate::runtime::engine::shorten(what)));
            }
            Ok(Outcome::KeepSome(kept))
        }
        settle::Verdict::KeepAll => Ok(Outcome::KeepAll),
        settle::Verdict::Merged(value) if value.len() <= merged_bytes_max => Ok(Outcome::Merged(value)),
        settle::Verdict::Merged(value) => {
            let what = format!("its merged value has {} bytes, and the limit is {merged_bytes_max}", value.len());
            Err(ResolveError::InvalidAnswer(what))
        }
    }
}

/// Validates an untrusted resolver's output for a batch: one result per conflict, which may select only that conflict's
/// versions.
pub(super) fn validate_answers(
    conflicts: &Columns,
    answers: &[u32],
    sees_values: bool,
) -> Result<Vec<MetadataAnswer>, ResolveError> {
    if answers.len() != conflicts.len() {
        let answers = answers.len();
        let conflicts = conflicts.len();
        return Err(ResolveError::InvalidAnswer(format!("it gave {answers} answers to {conflicts} conflicts")));
    }
    let verdict = |(i, &answer): (usize, &u32)| {
        let versions = conflicts.rows(i).len();
        match answer {
            KEEP_ALL => Ok(MetadataAnswer::Verdict(Verdict::KeepAll)),
            ASK_BY_VALUE if sees_values => Ok(MetadataAnswer::AskByValue),
            row if (row as usize) < versions => Ok(MetadataAnswer::Verdict(Verdict::Keep(row))),
            row => Err(ResolveError::InvalidAnswer(format!(
                "it keeps row {row} of conflict {i}, which has {versions} versions"
            ))),
        }
    };
    answers.iter().enumerate().map(verdict).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::Dot;

    fn conflicts(sizes: &[usize]) -> Columns {
        let mut columns = Columns::default();
        for &size in sizes {
            (0..size).for_each(|_| columns.row(Dot::default(), 1, 1, false, 1));
            columns.close();
        }
        columns
    }

    #[test]
    fn a_row_within_the_conflict_is_a_valid_verdict() {
        let answer = validate_answers(&conflicts(&[2, 3]), &[1, KEEP_ALL], false);
        assert_eq!(
            answer,
            Ok(vec![MetadataAnswer::Verdict(Verdict::Keep(1)), MetadataAnswer::Verdict(Verdict::KeepAll)])
        );
    }

    #[test]
    fn rows_outside_the_conflict_and_reserved_results_are_rejected() {
        for answer in [2, 3, 0xFFFF_FFFD, 0xFFFF_FFFF] {
            assert!(
                matches!(
                    validate_answers(&conflicts(&[2, 3]), &[answer, 0], false),
                    Err(ResolveError::InvalidAnswer(_))
                ),
                "{answer}"
            );
        }
    }

    #[test]
    fn a_wrong_number_of_results_is_rejected() {
        for answers in [&[][..], &[0], &[0, 0, 0]] {
            assert!(matches!(
                validate_answers(&conflicts(&[2, 3]), answers, true),
                Err(ResolveError::InvalidAnswer(_))
            ));
        }
    }

    #[test]
    fn only_a_value_resolver_may_request_values() {
        let asked = |sees_values| validate_answers(&conflicts(&[2, 3]), &[ASK_BY_VALUE, 0], sees_values);
        assert_eq!(asked(true), Ok(vec![MetadataAnswer::AskByValue, MetadataAnswer::Verdict(Verdict::Keep(0))]));
        assert!(matches!(asked(false), Err(ResolveError::InvalidAnswer(_))));
    }

    #[test]
    fn a_verdict_needs_existing_ascending_rows_or_a_value_within_the_limit() {
        use settle::Verdict as V;
        let good = [V::Keep(1), V::KeepSome(vec![0, 1]), V::KeepAll, V::Merged(vec![0; 8])];
        assert!(good.into_iter().all(|verdict| validate_verdict(verdict, 2, 8).is_ok()));
        let rows = [vec![], vec![1, 0], vec![0, 0], vec![0, 2]].map(V::KeepSome);
        for verdict in rows.into_iter().chain([V::Keep(2), V::Merged(vec![0; 9])]) {
            assert!(matches!(validate_verdict(verdict, 2, 8), Err(ResolveError::InvalidAnswer(_))));
        }
    }
}
