//! Collapses a batch into one final change per key, for engines that can't apply the changes of a batch in order.

use bytes::Bytes;
use mks_logic::port::{Batch, Change, StoreError, Table};
use std::ops::ControlFlow;

/// Maximum number of stored keys that one `DeleteRange` may cover on an engine without range tombstones.
pub const RANGE_DELETE_KEYS_MAX: usize = 100_000;

/// The final change of each key, ordered by table and key: the value to set, or `None` to delete the key.
pub(crate) type Effects = Vec<((Table, Bytes), Option<Bytes>)>;

/// Lists the stored keys of a table in `start..end` until the visitor breaks.
pub(crate) type ListKeys<'a> =
    &'a dyn Fn(Table, &[u8], &[u8], &mut dyn FnMut(&[u8]) -> ControlFlow<()>) -> Result<(), StoreError>;

/// Keeps the last change of each key in `batch`, and expands each range delete into single deletes.
///
/// The caller must exclude other writers until it has committed the result.
///
/// # Errors
/// If `list` fails, or a range holds more than [`RANGE_DELETE_KEYS_MAX`] keys.
pub(crate) fn collapse(batch: Batch, list: ListKeys<'_>) -> Result<Effects, StoreError> {
    let mut effects = Effects::with_capacity(batch.len());
    let mut stored = Effects::new();
    for change in batch {
        match change {
            Change::Put { table, key, value } => effects.push(((table, key), Some(value))),
            Change::Delete { table, key } => effects.push(((table, key), None)),
            Change::DeleteRange { table, start, end } => {
                let Some((from, to)) = crate::engine::clamp(&start, Some(&end)) else { continue };
                let covered =
                    effects.iter_mut().filter(|((of, key), _)| *of == table && (from..to).contains(&&key[..]));
                covered.for_each(|(_, value)| *value = None);
                delete_stored(&mut stored, table, from, to, list)?;
            }
        }
    }
    // The deletes of stored keys go first, so that every other change of such a key wins.
    effects.splice(..0, stored);
    // The sort is stable, and takes linear time for the sorted records of a group commit.
    effects.sort_by(|(left, _), (right, _)| left.cmp(right));
    effects.dedup_by(|(key, later), (kept_key, kept)| {
        if key == kept_key {
            *kept = later.take();
        }
        key == kept_key
    });
    Ok(effects)
}

/// Appends a delete for each stored key in `start..end`.
fn delete_stored(
    effects: &mut Effects,
    table: Table,
    start: &[u8],
    end: &[u8],
    list: ListKeys<'_>,
) -> Result<(), StoreError> {
    let mut covered = 0;
    list(table, start, end, &mut |key| {
        covered += 1;
        if covered > RANGE_DELETE_KEYS_MAX {
            return ControlFlow::Break(());
        }
        effects.push(((table, Bytes::copy_from_slice(key)), None));
        ControlFlow::Continue(())
    })?;
    if covered > RANGE_DELETE_KEYS_MAX {
        return Err(StoreError::Io(format!(
            "the range has more than {RANGE_DELETE_KEYS_MAX} keys of {}; delete it in parts",
            table.name()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> Change {
        Change::Put { table: Table::Records, key: key.into(), value: value.into() }
    }

    #[test]
    fn the_last_change_of_a_key_wins() {
        let range = Change::DeleteRange { table: Table::Records, start: "a".into(), end: "c".into() };
        let batch = vec![put("a", "1"), put("c", "1"), range, put("b", "2"), put("b", "3")];
        let effects = collapse(batch, &|_, _, _, visit| {
            let _ = (visit(b"aa"), visit(b"b"));
            Ok(())
        })
        .unwrap();
        let got: Vec<_> = effects.iter().map(|((_, key), value)| (key.as_ref(), value.as_deref())).collect();
        let want: Vec<(&[u8], Option<&[u8]>)> =
            vec![(b"a", None), (b"aa", None), (b"b", Some(b"3")), (b"c", Some(b"1"))];
        assert_eq!(got, want);
    }

    #[test]
    fn a_range_beyond_the_limit_is_refused() {
        let range = Change::DeleteRange { table: Table::Log, start: "a".into(), end: "b".into() };
        let refused = collapse(vec![range], &|_, _, _, visit| {
            for n in 0..=RANGE_DELETE_KEYS_MAX {
                if visit(format!("a{n}").as_bytes()).is_break() {
                    break;
                }
            }
            Ok(())
        });
        assert!(matches!(refused, Err(StoreError::Io(why)) if why.contains("in parts")));
    }
}
