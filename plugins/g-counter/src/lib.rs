//! A grow-only counter (G-Counter). It keeps one total per node and incarnation, and merges totals by taking the
//! maximum.
//!
//! The operations are `add` and `add N`. The empty query returns the sum.
//!
//! See Shapiro et al., "A comprehensive study of Convergent and Commutative Replicated Data Types", 2011, specification
//! 6.

use mks_guest_sdk::Random;
use mks_guest_sdk::data_type::{Change, Context, DataType, Removals, command};

type Totals = mks_counter_totals::Totals<1>;

/// The `g-counter` data type: a counter that can only increase.
#[derive(Debug)]
pub struct GCounter;

impl DataType for GCounter {
    const NAME: &'static str = "g-counter";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Totals;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(context: &Context, state: &Totals, op: &[u8]) -> Result<Change<Totals>, String> {
        let amount: u64 = match command(op)? {
            ("add", "") => 1,
            ("add", amount) => amount.parse().map_err(|_| format!("`{amount}` is no number from 0 to 2^64 - 1"))?,
            (other, _) => return Err(format!("a g-counter knows `add` and `add N`, not `{other}`")),
        };
        let delta = state.raised(context.actor(), 0, amount).ok_or("this counter would go beyond 2^64 - 1")?;
        Ok(Change::silent(delta))
    }

    fn query(state: &Totals, question: &[u8]) -> Result<Vec<u8>, String> {
        match command(question)? {
            ("", "") => Ok(state.value().to_string().into_bytes()),
            (other, _) => Err(format!("a g-counter answers the empty question, not `{other}`")),
        }
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        Some(if random.one_in(3) { "add".into() } else { format!("add {}", random.below(10)) }.into_bytes())
    }
}

impl Removals for GCounter {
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

mks_guest_sdk::export_data_type!(GCounter);
mks_guest_sdk::export_removals!(GCounter);

#[cfg(test)]
mod tests {
    use super::GCounter;
    use mks_guest_sdk::testing::{Replica, assert_removals};

    #[test]
    fn each_increment_counts_once_however_often_states_are_merged() {
        let (mut a, mut b) = (Replica::<GCounter>::new(1), Replica::<GCounter>::new(2));
        a.apply("add 3").expect("added");
        b.apply("add").expect("added");
        for _ in 0..3 {
            a.merge(&b);
            b.merge(&a);
        }
        a.apply("add 2").expect("added");
        b.merge(&a);
        assert_eq!((a.query(""), b.query("")), (Ok("6".into()), Ok("6".into())));
    }

    #[test]
    fn invalid_operations_are_rejected_and_change_nothing() {
        let mut a = Replica::<GCounter>::new(1);
        for op in ["", "add -1", "add x", "sub 1", "add 99999999999999999999"] {
            assert!(a.apply(op).is_err(), "{op}");
        }
        assert_eq!(a.state(), None);
        a.apply(format!("add {}", u64::MAX)).expect("the maximum fits");
        assert!(a.apply("add 1").is_err() && a.query("what").is_err());
    }

    #[test]
    fn it_satisfies_the_laws() {
        assert_removals::<GCounter>();
    }
}
