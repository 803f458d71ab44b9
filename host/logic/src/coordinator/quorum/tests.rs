//! Tests of quorum counting, and of the errors for missed quorums.

use super::*;
use proptest::prelude::*;

proptest! {
    /// Checks the quorum tally against a reference model that counts a plain list of answers.
    #[test]
    fn the_verdict_matches_a_naive_count(
        owners in 1usize..=7,
        needed in 1u8..=7,
        answers in prop::collection::vec((0usize..7, any::<bool>()), 0..20),
    ) {
        let mut tally = Tally::new(owners, needed);
        let mut naive = vec![None; owners];
        for (owner, did) in answers.into_iter().filter(|(owner, _)| *owner < owners) {
            if did {
                tally.ack(owner);
                naive[owner] = Some(true);
            } else {
                tally.refuse(owner);
                naive[owner] = naive[owner].or(Some(false));
            }
        }
        let acks = naive.iter().filter(|a| **a == Some(true)).count();
        let open = naive.iter().filter(|a| **a != Some(false)).count();
        let verdict = if acks >= usize::from(needed) {
            Verdict::Won
        } else if open < usize::from(needed) {
            Verdict::Lost
        } else {
            Verdict::Pending
        };
        prop_assert_eq!(tally.verdict(), verdict);
        prop_assert_eq!(usize::from(tally.acks()), acks);
    }
}

#[test]
fn an_owner_and_its_fallback_count_once() {
    let mut tally = Tally::new(3, 2);
    tally.set_spare(2);
    tally.ack_hint(1, 16);
    tally.ack(1);
    assert_eq!((tally.verdict(), tally.acks(), tally.hints()), (Verdict::Pending, 1, 0));
    tally.ack_hint(2, 17);
    assert_eq!((tally.verdict(), tally.acks(), tally.hints()), (Verdict::Won, 1, 1));
}

#[test]
fn a_quorum_fails_only_when_no_fallback_is_left() {
    let mut tally = Tally::new(3, 2);
    tally.set_spare(1);
    tally.refuse(0);
    tally.refuse(1);
    assert_eq!(tally.verdict(), Verdict::Pending);
    tally.set_spare(0);
    assert_eq!(tally.verdict(), Verdict::Lost);
}

#[test]
fn acknowledgements_must_come_from_the_required_number_of_zones() {
    let mut zones = [0; OWNERS_MAX];
    zones[2] = 2;
    let mut tally = Tally::new(3, 2).spread(Spread { zones_min: 2, zones, ..Spread::default() });
    tally.ack(0);
    tally.ack(1);
    assert_eq!(tally.verdict(), Verdict::Pending, "both owners are in one zone");
    let mut lost = tally;
    lost.refuse(2);
    assert_eq!(lost.verdict(), Verdict::Lost, "no other zone is left");
    tally.ack(2);
    assert_eq!(tally.verdict(), Verdict::Won);
}

proptest! {
    /// A joint quorum is reached when both of its quorums are reached, and fails when either fails.
    #[test]
    fn a_joint_quorum_behaves_as_two_separate_quorums(
        needed in [1u8..=3, 1u8..=3],
        answers in prop::collection::vec((0usize..5, any::<bool>()), 0..12),
    ) {
        // The old owners are 0, 1, 2, and the new owners are 1, 3, 4.
        let owner_sets = [0b0_0111u32, 0b1_1010];
        let mut both = Tally::new(5, 0).joint(owner_sets, needed);
        let mut alone = needed.map(|needed| Tally::new(3, needed));
        for (owner, did) in answers {
            if did { both.ack(owner) } else { both.refuse(owner) }
            for (tally, set) in alone.iter_mut().zip([[0, 1, 2], [1, 3, 4]]) {
                if let Some(i) = set.iter().position(|at| *at == owner) {
                    if did { tally.ack(i) } else { tally.refuse(i) }
                }
            }
        }
        let verdicts = alone.map(|tally| tally.verdict());
        let expected = if verdicts.contains(&Verdict::Lost) {
            Verdict::Lost
        } else if verdicts.contains(&Verdict::Pending) {
            Verdict::Pending
        } else {
            Verdict::Won
        };
        prop_assert_eq!(both.verdict(), expected);
    }
}

#[test]
fn each_region_needs_its_own_quorum() {
    let spread = Spread { regions: [0b000_111, 0b111_000, 0, 0, 0], ..Spread::default() };
    let mut tally = Tally::new(6, 2).spread(spread);
    assert_eq!(tally.next_to_ask(0b11, 2..6), Some(3));
    (0..4).for_each(|owner| tally.ack(owner));
    assert_eq!((tally.verdict(), tally.acks(), tally.needed()), (Verdict::Pending, 3, 4));
    let mut lost = tally;
    (4..6).for_each(|owner| lost.refuse(owner));
    assert_eq!(lost.verdict(), Verdict::Lost);
    tally.ack(5);
    assert_eq!(tally.verdict(), Verdict::Won);
}

/// A tally whose old owners 0, 1 and 2 need two acknowledgements, and whose new owners 3 to 7 need three.
fn moving(acked: &[usize], refused: &[usize]) -> Tally {
    let mut tally = Tally::new(8, 0).joint([0b0000_0111, 0b1111_1000], [2, 3]);
    acked.iter().for_each(|owner| tally.ack(*owner));
    refused.iter().for_each(|owner| tally.refuse(*owner));
    tally
}

#[track_caller]
fn assert_says(error: &OpError, text: &str) {
    assert!(error.to_string().starts_with(text), "{error}");
}

#[test]
fn a_timeout_names_the_table_that_lacks_its_quorum() {
    let text = "3 of 8 owners answered in time; the request needs 2 of the old owners, because";
    assert_says(&moving(&[3, 4, 5], &[]).timed_out(true), text);
    let text = "4 of 8 owners answered in time; the request needs 3 of the new owners, because";
    assert_says(&moving(&[0, 1, 3, 4], &[]).timed_out(true), text);
}

#[test]
fn a_lost_quorum_names_the_table_that_refused_and_not_one_that_is_slow() {
    let text = "0 of 8 owners stored the write; the request needs 3 of the new owners, because";
    assert_says(&moving(&[], &[3, 4, 5]).lost(true, &BTreeSet::new()), text);
}

#[test]
fn an_error_names_zones_only_if_enough_owners_have_answered() {
    let mut zones = [0; OWNERS_MAX];
    zones[2] = 2;
    let mut tally = Tally::new(3, 2).spread(Spread { zones_min: 2, zones, ..Spread::default() });
    tally.ack(0);
    assert_says(&tally.timed_out(false), "1 of 3 owners answered in time; the request needs 2. ");
    tally.ack(1);
    let needs = "the request needs 2, and answers from more zones. ";
    assert_says(&tally.timed_out(false), &format!("2 of 3 owners answered in time; {needs}"));
    tally.refuse(2);
    assert_says(&tally.lost(false, &BTreeSet::new()), &format!("2 of 3 owners answered; {needs}"));
}

#[test]
fn an_owner_counts_once() {
    let mut tally = Tally::new(3, 2);
    tally.ack(1);
    tally.ack(1);
    assert_eq!(tally.verdict(), Verdict::Pending);
    tally.ack(0);
    assert_eq!(tally.verdict(), Verdict::Won);
}
