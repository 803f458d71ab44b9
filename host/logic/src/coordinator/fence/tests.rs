use super::*;
use crate::coordinator::retry::uuid_v7;
use crate::model::erasure;
use crate::model::id::Epoch;
use crate::testing::{key, version};
use alloc::vec;

const FENCE: Hlc = Hlc::from_ms(100);
const NOW_MS: u64 = 200;
const NEVER: Lifetime = Lifetime::Until(0);
static OWN: Bytes = Bytes::from_static(b"own");
static PUT: Intent<'static> = Intent::Put { value: Some(&OWN), keeps_ttl: false };

fn at(ms: u64, value: Option<&'static str>) -> Version {
    version(1, ms, Hlc::from_ms(ms), value)
}

fn decide(stored: Vec<Version>, intent: Intent<'_>) -> RetryStep {
    FencedRead::new(stored, false, FENCE, NOW_MS).decide(intent, NEVER)
}

const fn writes_after(after: Hlc, expires_ms: Option<u64>) -> RetryStep {
    RetryStep::Write { after, expires_ms }
}

#[test]
fn the_fence_is_the_latest_timestamp_that_certainly_precedes_the_first_attempt() {
    let fence = |last_seen| Beginning::of(uuid_v7(50_000, 7), last_seen, 50_000).unwrap().fence.ms();
    let seen = |ms| Some(Hlc::from_ms(ms));
    assert_eq!([fence(None), fence(seen(0)), fence(seen(49_990))], [40_000, 49_000, 49_990]);
    assert_eq!(Beginning::of(7, None, 50_000), None);
}

#[test]
fn a_retry_writes_at_its_fence_if_the_key_has_not_changed_since() {
    for stored in [vec![], vec![at(100, Some("old"))], vec![at(90, None)]] {
        assert_eq!(decide(stored.clone(), PUT), writes_after(FENCE, None));
        assert_eq!(decide(stored, Intent::Delete), writes_after(FENCE, None));
    }
}

#[test]
fn a_retry_gives_up_if_the_key_has_changed_since_its_fence() {
    let touched = at(90, Some("own")).touched(&key("k"), Hlc::from_ms(150));
    let other_ttl = Version { expires_ms: 900, ..at(150, Some("own")) };
    for later in [at(150, Some("other")), at(150, None), touched, other_ttl] {
        assert_eq!(decide(vec![later], PUT), RetryStep::GiveUp);
    }
    assert_eq!(decide(vec![at(150, Some("other"))], Intent::Delete), RetryStep::GiveUp);
    assert_eq!(decide(vec![at(150, Some("other"))], Intent::Touch), RetryStep::GiveUp);
}

#[test]
fn repeated_retries_that_find_their_own_value_do_not_climb() {
    let first = at(150, Some("own"));
    assert_eq!(decide(vec![first.clone()], PUT), writes_after(first.written, None));
    let second = first.clone().backdated(&key("k"), first.written);
    assert_eq!(decide(vec![second], PUT), writes_after(first.written, None));
    assert_eq!(decide(vec![at(150, None)], Intent::Delete), writes_after(first.written.previous(), None));
}

#[test]
fn a_retried_touch_changes_only_a_value_from_before_its_fence() {
    let original = at(90, Some("old"));
    let step = RetryStep::Touch { original: original.clone(), after: FENCE };
    assert_eq!(decide(vec![original.clone()], Intent::Touch), step);
    let by_another = Version { expires_ms: 900, ..original }.touched(&key("k"), Hlc::from_ms(150));
    assert_eq!(decide(vec![by_another], Intent::Touch), RetryStep::GiveUp);
    assert_eq!(decide(vec![], Intent::Touch), RetryStep::Absent);
}

#[test]
fn under_erasing_deletes_a_retry_gives_up_if_its_put_would_be_removed_at_once() {
    let decide = |stored| FencedRead::new(vec![stored], true, FENCE, NOW_MS).decide(PUT, NEVER);
    let delete = |ms| Version { lineage: erasure::lineage_of_write(ms, Hlc::ZERO), ..at(ms, None) };
    let expired = |expires_ms| Version { expires_ms, ..at(50, Some("old")) };
    assert_eq!([decide(delete(150)), decide(expired(150))], [RetryStep::GiveUp, RetryStep::GiveUp]);
    assert_eq!([decide(delete(100)), decide(expired(90))], [writes_after(FENCE, None), writes_after(FENCE, None)]);
}

#[test]
fn a_retry_gives_up_if_an_attempt_of_the_previous_write_may_be_above_its_fence() {
    let retried = |value, until_ms| {
        let version = Version { lineage: erasure::lineage_of_write(until_ms, Hlc::ZERO), ..at(0, value) };
        version.backdated(&key("k"), Hlc::from_ms(50)).retried(&key("k"), until_ms)
    };
    for (erases, value) in [(false, Some("other")), (false, None), (true, Some("other")), (true, None)] {
        let decide = |until_ms, intent| {
            let mut stored = vec![retried(value, until_ms)];
            if erases {
                stored = Survivors::of(stored).into_versions();
            }
            FencedRead::new(stored, erases, FENCE, NOW_MS).decide(intent, NEVER)
        };
        assert_eq!([decide(100, PUT), decide(101, PUT)], [writes_after(FENCE, None), RetryStep::GiveUp]);
        let of_delete = if value.is_some() || erases { RetryStep::GiveUp } else { writes_after(FENCE, None) };
        assert_eq!(decide(101, Intent::Delete), of_delete);
    }
}

#[test]
fn a_retry_counts_its_ttl_again_only_for_a_living_value_that_has_got_the_same_one() {
    let decide = |stored, ttl_ms| {
        FencedRead::new(vec![stored], false, FENCE, NOW_MS).decide(PUT, Lifetime::Counted { ttl_ms, skew_ms: 5 })
    };
    let with_ttl = |ttl_ms: u64| Version { expires_ms: 150 + ttl_ms, ..at(150, Some("own")) };
    assert_eq!(decide(with_ttl(12_000), 12_000), writes_after(Hlc::from_ms(150), None));
    let touched = with_ttl(12_000).touched(&key("k"), Hlc::from_ms(151));
    for (stored, ttl_ms) in [(with_ttl(40), 40), (with_ttl(4_000), 12_000), (touched, 12_000)] {
        assert_eq!(decide(stored, ttl_ms), RetryStep::GiveUp);
    }
}

#[test]
fn a_retried_touch_gives_up_if_an_attempt_of_the_previous_touch_may_be_above_its_fence() {
    let retried = |until_ms| at(10, Some("old")).touched(&key("k"), Hlc::from_ms(50)).touch_retried(until_ms);
    assert_eq!(decide(vec![retried(100)], Intent::Touch), RetryStep::Touch { original: retried(100), after: FENCE });
    for stored in [retried(101), retried(101).resent_in(&key("k"), Epoch(7))] {
        assert_eq!(decide(vec![stored], Intent::Touch), RetryStep::GiveUp);
    }
}

/// Later releases must still read this dot.
#[test]
fn the_counter_of_a_retried_touch_has_the_delay_of_its_attempts() {
    let retried = |until_ms| at(10, Some("old")).touched(&key("k"), Hlc::from_ms(50)).touch_retried(until_ms);
    assert_eq!([0, 53, 99_000].map(|until_ms| retried(until_ms).dot.counter & 0xffff), [1, 7, 0xffff]);
}
