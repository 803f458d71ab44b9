//! A counter that supports increments and decrements (PN-Counter). It keeps two totals per node and incarnation, and
//! merges each by taking the maximum.
//!
//! The operations are `add`, `add N`, `sub` and `sub N`. The empty query returns the increments minus the decrements.
//!
//! See Shapiro et al., "A comprehensive study of Convergent and Commutative Replicated Data Types", 2011, specification
//! 7.

use mks_guest_sdk::Random;
use mks_guest_sdk::data_type::{Change, Context, DataType, Removals, command};

type Totals = mks_counter_totals::Totals<2>;

/// The `pn-counter` data type: a counter that can increase and decrease.
#[derive(Debug)]
pub struct PnCounter;

impl DataType for PnCounter {
    const NAME: &'static str = "pn-counter";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Totals;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(context: &Context, state: &Totals, op: &[u8]) -> Result<Change<Totals>, String> {
        let (word, amount) = command(op)?;
        let number = |_| format!("`{amount}` is no number from 0 to 2^64 - 1");
        let amount: u64 = if amount.is_empty() { 1 } else { amount.parse().map_err(number)? };
        let index = match word {
            "add" => 0,
            "sub" => 1,
            other => return Err(format!("a pn-counter knows `add`, `add N`, `sub` and `sub N`, not `{other}`")),
        };
        let delta = state.raised(context.actor(), index, amount);
        Ok(Change::silent(delta.ok_or("one node's part of this counter would go beyond 2^64 - 1")?))
    }

    fn query(state: &Totals, question: &[u8]) -> Result<Vec<u8>, String> {
        match command(question)? {
            ("", "") => Ok(state.value().to_string().into_bytes()),
            (other, _) => Err(format!("a pn-counter answers the empty question, not `{other}`")),
        }
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        let word = random.pick(&["add", "sub"]).copied()?;
        Some(format!("{word} {}", random.below(10)).into_bytes())
    }
}

impl Removals for PnCounter {
    fn clear(state: Totals, now: u64) -> Totals {
        state.clear(now)
    }

    fn expire(state: Totals, now: u64) -> Totals {
        state.expire(now)
    }

    fn restate(state: Totals, context: &Context) -> Result<Totals, String> {
        Ok(state.restate(context.now))
    }

    fn forget(state: &mut Totals, stable: u64) {
        state.forget(stable);
    }
}

mks_guest_sdk::export_data_type!(PnCounter);
mks_guest_sdk::export_removals!(PnCounter);

#[cfg(test)]
mod tests {
    use super::PnCounter;
    use mks_guest_sdk::testing::{Replica, assert_removals};

    #[test]
    fn increments_and_decrements_of_two_replicas_are_merged() {
        let (mut a, mut b) = (Replica::<PnCounter>::new(1), Replica::<PnCounter>::new(2));
        a.apply("add 3").expect("added");
        b.apply("sub 5").expect("taken");
        a.merge(&b);
        a.merge(&b);
        assert_eq!(a.query(""), Ok("-2".into()));
        a.apply("add").expect("added");
        a.apply("sub").expect("taken");
        b.merge(&a);
        assert_eq!(b.query(""), Ok("-2".into()));
    }

    #[test]
    fn other_operations_and_overflows_are_refused() {
        let mut a = Replica::<PnCounter>::new(1);
        for op in ["", "mul 2", "add -1", "sub x"] {
            assert!(a.apply(op).is_err(), "{op}");
        }
        a.apply(format!("sub {}", u64::MAX)).expect("the maximum fits");
        assert!(a.apply("sub").is_err());
        assert_eq!(a.query(""), Ok(format!("-{}", u64::MAX)));
    }

    #[test]
    fn it_satisfies_the_laws() {
        assert_removals::<PnCounter>();
    }
}
