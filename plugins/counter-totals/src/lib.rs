//! The state of `g-counter` and `pn-counter`: the totals of each actor, and what deletes and imports have done to them.
//!
//! A delete remembers the totals that it has seen, and the value counts only what exceeds them. So increments that the
//! delete has not seen survive it.
//!
//! All numbers of the stored form are varints. Only a state with a past has the part after its first list.
//!
//! ```text
//! state   [node, incarnation, totals], then 0, 0, zero totals, time of the last delete, import, [past]
//! totals  added, and in a pn-counter subtracted
//! import  the byte 0, or the byte 1, time, upper and lower 64 bits of the value in zigzag form
//! past    node, incarnation, seen totals, cleared totals, time
//! ```

use mks_guest_sdk::codec::{Malformed, Reader, Writer};
use mks_guest_sdk::data_type::{Actor, State};
use std::collections::BTreeMap;

/// The state of a counter. Each actor has `N` totals: what it has added, and if `N` is 2, what it has subtracted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Totals<const N: usize> {
    /// Only actors with a total above the cleared one, so that the encoding is canonical.
    living: BTreeMap<Actor, [u64; N]>,
    past: BTreeMap<Actor, Past<N>>,
    /// Imports from before this time are deleted.
    cleared_at: u64,
    /// The time and the value of the latest import. Only that one counts, so concurrent imports don't add up.
    import: Option<(u64, i128)>,
}

/// What is known of an actor whose totals were deleted or have expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Past<const N: usize> {
    /// A renewal may bring expired totals back. The next delete must remove them all the same.
    seen: [u64; N],
    cleared: [u64; N],
    /// The time of the latest change.
    time: u64,
}

fn max<const N: usize>(a: [u64; N], b: [u64; N]) -> [u64; N] {
    std::array::from_fn(|i| a[i].max(b[i]))
}

impl<const N: usize> Totals<N> {
    /// Returns the delta that raises the total `index` of `actor` by `amount`, or `None` if that total would overflow.
    #[must_use]
    pub fn raised(&self, actor: Actor, index: usize, amount: u64) -> Option<Self> {
        let mut totals = max(self.living.get(&actor).copied().unwrap_or([0; N]), self.cleared(actor));
        totals[index] = totals[index].checked_add(amount)?;
        Some(Self { living: (amount > 0).then_some((actor, totals)).into_iter().collect(), ..Self::default() })
    }

    /// The value of the counter.
    #[must_use]
    pub fn value(&self) -> i128 {
        let part = |(actor, totals): (&Actor, &[u64; N])| {
            let parts = totals.iter().zip(self.cleared(*actor)).map(|(total, cleared)| total.saturating_sub(cleared));
            parts.zip([1, -1]).map(|(amount, sign)| sign * i128::from(amount)).sum()
        };
        self.living.iter().map(part).fold(self.import.map_or(0, |(_, value)| value), i128::saturating_add)
    }

    /// See [`Removals::expire`](mks_guest_sdk::data_type::Removals::expire).
    #[must_use]
    pub fn expire(mut self, now: u64) -> Self {
        for (actor, seen) in std::mem::take(&mut self.living) {
            self.remember(actor, Past { seen, cleared: [0; N], time: now });
        }
        Self { import: None, ..self }
    }

    /// See [`Removals::clear`](mks_guest_sdk::data_type::Removals::clear).
    #[must_use]
    pub fn clear(self, now: u64) -> Self {
        // A restored import may come from a cluster with other clocks.
        let cleared_at = self.import.map_or(0, |(time, _)| time.saturating_add(1)).max(now).max(self.cleared_at);
        let mut cleared = self.expire(now);
        for past in cleared.past.values_mut().filter(|past| past.cleared != past.seen) {
            *past = Past { cleared: past.seen, time: past.time.max(now), ..*past };
        }
        Self { cleared_at, ..cleared }
    }

    /// Returns the value as an import at the time `now`. It replaces the totals from which it came.
    #[must_use]
    pub fn restate(self, now: u64) -> Self {
        let import = Some((now, self.value()));
        let replaced = |(actor, seen)| (actor, Past { seen, cleared: seen, time: now });
        Self { past: self.living.into_iter().map(replaced).collect(), import, ..Self::default() }
    }

    /// See [`Removals::forget`](mks_guest_sdk::data_type::Removals::forget).
    pub fn forget(&mut self, stable: u64) {
        self.past.retain(|actor, past| past.time > stable || past.cleared != [0; N] && self.living.contains_key(actor));
        if self.cleared_at <= stable {
            self.cleared_at = 0;
        }
    }

    fn cleared(&self, actor: Actor) -> [u64; N] {
        self.past.get(&actor).map_or([0; N], |past| past.cleared)
    }

    fn remember(&mut self, actor: Actor, Past { seen, cleared, time }: Past<N>) {
        let held = self.past.entry(actor).or_insert(Past { seen, cleared, time });
        *held = Past { seen: max(held.seen, seen), cleared: max(held.cleared, cleared), time: held.time.max(time) };
    }

    fn drop_cleared(&mut self) {
        let Self { living, past, .. } = self;
        living.retain(|actor, totals| past.get(actor).is_none_or(|past| max(*totals, past.cleared) != past.cleared));
        self.import = self.import.filter(|(time, _)| *time >= self.cleared_at);
    }

    fn read_past(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        self.cleared_at = reader.number()?;
        if reader.byte()? != 0 {
            let (time, zigzag) = (reader.number()?, u128::from(reader.number()?) << 64 | u128::from(reader.number()?));
            let value = (zigzag >> 1) as i128 ^ -((zigzag & 1) as i128);
            if N == 1 && value < 0 {
                return Err(Malformed("a value below zero"));
            }
            self.import = Some((time, value));
        }
        while !reader.is_at_end() {
            let actor = (reader.number()?, reader.number()?);
            let past = Past { seen: read_totals(reader)?, cleared: read_totals(reader)?, time: reader.number()? };
            if max(past.seen, past.cleared) != past.seen {
                return Err(Malformed("cleared totals that were not seen"));
            }
            self.past.insert(actor, past);
        }
        self.drop_cleared();
        Ok(())
    }
}

fn write_totals<const N: usize>(out: &mut Writer, totals: [u64; N]) -> &mut Writer {
    totals.into_iter().fold(out, Writer::number)
}

fn read_totals<const N: usize>(reader: &mut Reader<'_>) -> Result<[u64; N], Malformed> {
    let mut totals = [0; N];
    for total in &mut totals {
        *total = reader.number()?;
    }
    Ok(totals)
}

impl<const N: usize> State for Totals<N> {
    fn join(&mut self, other: Self) {
        for (actor, totals) in other.living {
            let held = self.living.entry(actor).or_insert(totals);
            *held = max(*held, totals);
        }
        other.past.into_iter().for_each(|(actor, past)| self.remember(actor, past));
        self.cleared_at = self.cleared_at.max(other.cleared_at);
        self.import = self.import.max(other.import);
        self.drop_cleared();
    }

    fn write(&self, out: &mut Writer) {
        for ((node, incarnation), totals) in &self.living {
            write_totals(out.number(*node).number(*incarnation), *totals);
        }
        if self.past.is_empty() && self.cleared_at == 0 && self.import.is_none() {
            return;
        }
        write_totals(out.number(0).number(0), [0; N]).number(self.cleared_at).byte(self.import.is_some().into());
        if let Some((time, value)) = self.import {
            let zigzag = (value << 1 ^ value >> 127) as u128;
            out.number(time).number((zigzag >> 64) as u64).number(zigzag as u64);
        }
        for ((node, incarnation), Past { seen, cleared, time }) in &self.past {
            write_totals(out.number(*node).number(*incarnation), *seen);
            write_totals(out, *cleared).number(*time);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut state = Self::default();
        while !reader.is_at_end() {
            let (actor, totals) = ((reader.number()?, reader.number()?), read_totals(reader)?);
            if totals != [0; N] {
                state.living.insert(actor, totals);
            } else if actor == (0, 0) {
                state.read_past(reader)?;
            } else {
                return Err(Malformed("totals of nothing"));
            }
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::data_type::{decode, encode};

    type Counter = Totals<2>;

    fn joined(a: &Counter, b: &Counter) -> Counter {
        let mut joined = a.clone();
        joined.join(b.clone());
        joined
    }

    fn added(state: &Counter, node: u64, amount: u64) -> Counter {
        joined(state, &state.raised((node, 1), 0, amount).unwrap())
    }

    fn five() -> Counter {
        added(&Counter::default(), 7, 5)
    }

    #[test]
    fn a_delete_spares_the_increments_that_it_has_not_seen() {
        let mut met = joined(&five().clear(20), &added(&five(), 7, 10));
        assert_eq!(met.value(), 10);
        met.forget(30);
        assert_eq!(met.value(), 10);
    }

    #[test]
    fn an_import_counts_once_beside_the_totals_from_which_it_came() {
        let imports = joined(&five().restate(20), &five().restate(21));
        assert_eq!(joined(&imports, &added(&five(), 7, 10)).value(), 15);
        assert_eq!(joined(&imports, &five().clear(22)).value(), 0);
    }

    #[test]
    fn a_stable_past_leaves_the_state() {
        let mut state = added(&added(&five().clear(20), 8, 1).expire(30), 9, 2);
        state.forget(25);
        assert_eq!(Vec::from_iter(state.past.keys()), [&(8, 1)]);
        state.forget(30);
        assert_eq!(state, added(&Counter::default(), 9, 2));
    }

    #[test]
    fn the_stored_forms_stay_readable() {
        assert_eq!(encode(&five()), b"\x07\x01\x05\x00");
        assert_eq!(decode::<Totals<1>>(b"\x07\x01\x05\x08\x01\x02").unwrap().value(), 7);
        const WITH_PAST: &[u8] = b"\x08\x01\x02\x00\0\0\0\0\x14\x01\x15\x00\x0a\x07\x01\x05\x00\x05\x00\x15";
        assert_eq!(encode(&added(&joined(&five().clear(20), &five().restate(21)), 8, 2)), WITH_PAST);
        assert_eq!(decode::<Counter>(WITH_PAST).unwrap().value(), 7);
        assert_eq!(decode::<Totals<1>>(b"\x07\x01\x09\0\0\0\x14\x00\x07\x01\x05\x05\x14").unwrap().value(), 4);
    }
}
