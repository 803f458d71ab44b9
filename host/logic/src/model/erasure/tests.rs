use super::*;
use crate::model::record::Record;
use crate::testing::version;
use proptest::prelude::*;

fn write(at_ms: u64, value: Option<&str>) -> Version {
    Version { lineage: lineage_of_write(at_ms, Hlc::ZERO), ..version(1, at_ms, Hlc::from_ms(at_ms), value) }
}

fn expiring(at_ms: u64, value: &str, expires_ms: u64) -> Version {
    Version { expires_ms, ..write(at_ms, Some(value)) }
}

/// The highest value wins, and a tombstone loses.
fn highest(rivals: &[Version]) -> Vec<Version> {
    rivals.iter().max_by_key(|version| (&version.value, version.written)).cloned().into_iter().collect()
}

/// What an owner stores that gets `writes` one after the other.
fn stored(writes: impl IntoIterator<Item = Version>) -> Vec<Version> {
    writes.into_iter().fold(Vec::new(), |mut held, write| {
        held.push(write);
        let mut survivors = Survivors::of(Record::of_all(held).into_versions());
        survivors.resolve_old_conflict(|conflict| Some(highest(conflict)));
        survivors.values = highest(&survivors.values);
        survivors.into_versions()
    })
}

fn values(versions: &[Version]) -> Vec<&[u8]> {
    versions.iter().filter_map(|version| version.value.as_deref()).collect()
}

#[test]
fn a_put_after_a_delete_starts_from_nothing() {
    assert_eq!(values(&stored([write(1, Some("9")), write(2, None), write(3, Some("3"))])), [b"3"]);
}

#[test]
fn a_value_that_arrives_after_its_delete_stays_deleted() {
    assert!(Record::of_all(stored([write(2, None), write(1, Some("9"))])).is_absent(0));
}

#[test]
fn a_record_needs_a_marker_only_for_what_its_values_do_not_tell() {
    assert_eq!(stored([write(1, Some("3")), write(2, Some("9"))]), [version(1, 2, Hlc::from_ms(2), Some("9"))]);
    let with_loser = Record::of_all(stored([write(1, Some("9")), write(2, Some("3"))]));
    assert_eq!((with_loser.latest(), with_loser.is_absent(0)), (Some(Hlc::from_ms(2)), false));
}

#[test]
fn a_value_beats_only_the_puts_from_before_its_expiry() {
    assert_eq!(values(&stored([expiring(1, "9", 5), write(4, Some("3"))])), [b"9"]);
    assert_eq!(values(&stored([expiring(1, "9", 5), write(5, Some("3"))])), [b"3"]);
    assert_eq!(values(&stored([write(1, Some("3")), expiring(6, "9", 5)])), [b"3"]);
}

#[test]
fn timestamps_that_are_ahead_of_the_clocks_shorten_no_lifetime() {
    let ahead = |version: Version| Version { written: Hlc(version.written.0 + Hlc::from_ms(1_000).0), ..version };
    assert_eq!(values(&stored([expiring(1, "9", 5), write(2, Some("3"))].map(ahead))), [b"9"]);
}

/// Two histories give the same writes. In one, "3" comes first, from a clock that is 1,000 ms ahead, and "9" must live.
/// In the other, "9" gets its timestamp from such a clock, and "3" is written after the expiry without having seen it.
#[test]
fn a_write_from_a_clock_that_was_ahead_expires_no_value_with_a_higher_timestamp() {
    let value = Version { written: Hlc::from_ms(1_002), ..expiring(2, "9", 5) };
    assert_eq!(values(&stored([write(1_001, Some("3")), value.clone()])), [b"9"]);
    assert_eq!(values(&stored([value, write(1_001, Some("3"))])), [b"9"]);
}

#[test]
fn an_old_delete_that_has_lost_erases_nothing() {
    let old_delete = Version { lineage: Lineage::NONE, ..write(2, None) };
    assert_eq!(values(&stored([old_delete.clone(), write(1, Some("9"))])), [b"9"]);
    let mut survivors = Survivors::of(vec![old_delete, write(3, Some("3"))]);
    assert_eq!(survivors.take_old_conflict(), None, "it never meets a later put");
}

#[test]
fn a_merged_value_is_as_old_as_its_oldest_needed_part() {
    let parts = stored([write(1, Some("a"))]).into_iter().chain(stored([write(3, Some("b"))])).collect::<Vec<_>>();
    let after_delete = |value: &'static str| Survivors::of(vec![merged(&parts, value.into()), write(2, None)]);
    assert_eq!((after_delete("ab").values.len(), after_delete("ab").discarded), (0, 1));
    assert_eq!(values(&after_delete("b").values), [b"b"]);
}

proptest! {
    #[test]
    fn two_owners_become_equal_whatever_each_has_met(
        writes in prop::collection::vec((prop::option::of("[0-9]"), 0u64..12, any::<[u8; 2]>()), 1..9),
    ) {
        let met = |owner: usize| {
            let mut all: Vec<_> = (1..).zip(&writes).filter(|(_, (.., turns))| turns[owner] % 4 > 0).collect();
            all.sort_by_key(|(_, (.., turns))| turns[owner]);
            let of = |(at_ms, (value, ends, _)): (u64, &(Option<String>, u64, _))| match value {
                Some(value) => expiring(at_ms, value, *ends),
                None => write(at_ms, None),
            };
            stored(all.into_iter().map(of))
        };
        let (mut one, mut other) = (met(0), met(1));
        for _ in 0..2 {
            one = stored([one, other.clone()].concat());
            other = stored([other, one.clone()].concat());
        }
        prop_assert_eq!(one, other);
    }
}

#[test]
fn a_value_that_is_merged_with_an_old_delete_keeps_its_ttl() {
    let value = Version { expires_ms: 500, ..version(1, 1, Hlc::from_ms(10), Some("value")) };
    let old_delete = version(2, 1, Hlc::from_ms(20), None);
    assert_eq!(merged(&[value, old_delete], Bytes::from_static(b"value")).expires_ms, 500);
}
