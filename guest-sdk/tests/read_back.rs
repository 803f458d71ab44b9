//! The SDK returns no state that the data type can't read again.

use mks_guest_sdk::codec::{Malformed, Reader, Writer};
use mks_guest_sdk::data_type::{Change, Context, DataType, State};
use mks_guest_sdk::raw_data_type::{RawDataType, Updated};
use mks_guest_sdk::testing::{Law, Options, RawReplica, Replica, check_data_type, check_raw_data_type};

/// A set of flags with a bug: it writes the state with the flags 1 and 2, but does not read it.
#[derive(Clone, Default)]
struct Flags(u64);

impl State for Flags {
    fn join(&mut self, other: Self) {
        self.0 |= other.0;
    }
    fn write(&self, out: &mut Writer) {
        out.number(self.0);
    }
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Some(Self(reader.number()?)).filter(|flags| flags.0 != 3).ok_or(Malformed("two flags"))
    }
}

impl DataType for Flags {
    const NAME: &'static str = "flags";
    const VERSION: &'static str = "1";
    type State = Self;

    fn update(_: &Context, _: &Self, op: &[u8]) -> Result<Change<Self>, String> {
        Ok(Change::silent(Self(union(op).into())))
    }
    fn query(state: &Self, _: &[u8]) -> Result<Vec<u8>, String> {
        Ok(state.0.to_string().into_bytes())
    }
    /// With these samples only updates can reach the bad state, and no merge.
    fn sample(seed: u64) -> Option<Vec<u8>> {
        Some(vec![if seed.is_multiple_of(2) { 1 } else { 3 }])
    }
}

impl RawDataType for Flags {
    const NAME: &'static str = "flags";
    const VERSION: &'static str = "1";

    fn update(_: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<Updated, String> {
        Self::merge(&[state.unwrap_or_default(), op]).map(Updated::silent)
    }
    fn merge(states: &[&[u8]]) -> Result<Vec<u8>, String> {
        Ok(vec![union(&states.concat())])
    }
    fn query(state: &[u8], _: &[u8]) -> Result<Vec<u8>, String> {
        Ok(state.to_vec())
    }
    fn validate(state: &[u8]) -> Result<(), String> {
        if state == [3] { Err("two flags".into()) } else { Ok(()) }
    }
    fn meaning(state: &[u8]) -> Result<Vec<u8>, String> {
        Ok(state.to_vec())
    }
    fn sample(seed: u64) -> Option<Vec<u8>> {
        <Self as DataType>::sample(seed)
    }
}

fn union(flags: &[u8]) -> u8 {
    flags.iter().fold(0, |all, flag| all | flag)
}

#[test]
fn an_update_to_an_unreadable_state_is_refused_and_the_key_still_works() {
    let mut replica = Replica::<Flags>::new(1);
    replica.apply([1]).unwrap();
    let refusal = replica.apply([2]).unwrap_err();
    assert!(refusal.contains("two flags. Nothing was stored"), "{refusal}");
    replica.apply([4]).unwrap();
    assert_eq!(replica.query("").unwrap(), "5");
}

#[test]
#[should_panic(expected = "two flags. Nothing was stored")]
fn a_merge_to_an_unreadable_state_is_refused() {
    let (mut a, mut b) = (Replica::<Flags>::new(1), Replica::<Flags>::new(2));
    a.apply([1]).unwrap();
    b.apply([2]).unwrap();
    a.merge(&b);
}

#[test]
fn a_raw_data_type_keeps_its_state_if_the_next_one_is_unreadable() {
    let (mut a, mut b) = (RawReplica::<Flags>::new(1), RawReplica::<Flags>::new(2));
    a.apply([1]).unwrap();
    b.apply([2]).unwrap();
    for refusal in [a.apply([2]).unwrap_err(), a.merge(&b).unwrap_err()] {
        assert!(refusal.contains("two flags. Nothing was stored"), "{refusal}");
    }
    assert_eq!(a.query("").unwrap(), [1]);
}

#[test]
fn the_refusal_does_not_hide_the_bug_from_the_law_check() {
    for check in [check_data_type::<Flags>, check_raw_data_type::<Flags>] {
        assert_eq!(check(&Options::default()).unwrap_err().law, Law::Validity);
    }
}
