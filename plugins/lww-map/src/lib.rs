//! A last-write-wins map (LWW-Map). Each key has its own timestamp, so the latest write to a key wins independently of
//! other keys.
//!
//! The operations are `set KEY VALUE` and `remove KEY`. A key has no spaces, and the value is the rest of the
//! operation. The empty query returns a JSON object, and `get KEY` returns a JSON string or `null`.
//!
//! A removed key leaves a small tombstone, so that an older write cannot restore it. The tombstone goes when no such
//! write can arrive. A summary consists of the keys and their timestamps, without the values.

use mks_guest_sdk::Random;
use mks_guest_sdk::codec::{Malformed, Reader, Writer, push_json};
use mks_guest_sdk::data_type::{Change, Context, DataType, Removals, State, Summary, Trimming, command};
use std::collections::BTreeMap;

/// The unique timestamp of a write: clock, node, incarnation and counter. It is later than every timestamp that the
/// writing replica had seen.
type Timestamp = [u64; 4];

/// The latest write to each key. A value of `None` is a tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Map(BTreeMap<String, (Timestamp, Option<String>)>);

const fn timestamp(context: &Context) -> Timestamp {
    [context.now, context.node, context.incarnation, context.counter]
}

fn write_timestamp(out: &mut Writer, timestamp: &Timestamp) {
    for part in timestamp {
        out.number(*part);
    }
}

fn read_timestamp(reader: &mut Reader<'_>) -> Result<Timestamp, Malformed> {
    Ok([reader.number()?, reader.number()?, reader.number()?, reader.number()?])
}

impl State for Map {
    fn join(&mut self, other: Self) {
        for (key, theirs) in other.0 {
            match self.0.get_mut(&key) {
                Some(ours) if *ours >= theirs => {}
                Some(ours) => *ours = theirs,
                None => drop(self.0.insert(key, theirs)),
            }
        }
    }

    fn write(&self, out: &mut Writer) {
        for (key, (timestamp, value)) in &self.0 {
            out.bytes(key.as_bytes());
            write_timestamp(out, timestamp);
            match value {
                Some(value) => out.byte(1).bytes(value.as_bytes()),
                None => out.byte(0),
            };
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut map = BTreeMap::new();
        while !reader.is_at_end() {
            let key = reader.text()?.to_owned();
            let timestamp = read_timestamp(reader)?;
            let value = match reader.byte()? {
                0 => None,
                1 => Some(reader.text()?.to_owned()),
                _ => return Err(Malformed("neither a value nor none")),
            };
            map.insert(key, (timestamp, value));
        }
        Ok(Self(map))
    }
}

impl Summary for Map {
    fn summary(&self) -> Vec<u8> {
        let mut out = Writer::default();
        for (key, (timestamp, _)) in &self.0 {
            out.bytes(key.as_bytes());
            write_timestamp(&mut out, timestamp);
        }
        out.finish()
    }

    fn diff(&self, summary: &[u8]) -> Result<Option<Self>, Malformed> {
        let mut reader = Reader::new(summary);
        let mut known = BTreeMap::new();
        while !reader.is_at_end() {
            known.insert(reader.text()?, read_timestamp(&mut reader)?);
        }
        let lacking = |key: &str, timestamp: &Timestamp| known.get(key).is_none_or(|known| known < timestamp);
        let lacking = self.0.iter().filter(|(key, (timestamp, _))| lacking(key, timestamp));
        let diff: BTreeMap<_, _> = lacking.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        Ok((!diff.is_empty()).then_some(Self(diff)))
    }
}

/// The `lww-map` data type: a map of strings in which the latest write to each key wins.
#[derive(Debug)]
pub struct LwwMap;

impl DataType for LwwMap {
    const NAME: &'static str = "lww-map";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Map;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(context: &Context, _: &Map, op: &[u8]) -> Result<Change<Map>, String> {
        let (word, rest) = command(op)?;
        let (key, value) = rest.split_once(' ').map_or((rest, None), |(key, value)| (key, Some(value)));
        let value = match (word, value) {
            ("set", Some(value)) => Some(value.to_owned()),
            ("remove", None) => None,
            ("set" | "remove", _) => return Err("write `set KEY VALUE` or `remove KEY`; a key has no spaces".into()),
            (other, _) => return Err(format!("an lww-map knows `set KEY VALUE` and `remove KEY`, not `{other}`")),
        };
        if key.is_empty() {
            return Err("a key has at least one character".into());
        }
        Ok(Change::silent(Map(BTreeMap::from([(key.into(), (timestamp(context), value))]))))
    }

    fn query(state: &Map, question: &[u8]) -> Result<Vec<u8>, String> {
        let mut json = String::new();
        match command(question)? {
            ("", "") => {
                json.push('{');
                for (key, value) in state.0.iter().filter_map(|(key, (_, value))| Some((key, value.as_ref()?))) {
                    json.push_str(if json.len() > 1 { "," } else { "" });
                    push_json(&mut json, key);
                    json.push(':');
                    push_json(&mut json, value);
                }
                json.push('}');
            }
            ("get", key) => match state.0.get(key) {
                Some((_, Some(value))) => push_json(&mut json, value),
                _ => json.push_str("null"),
            },
            (other, _) => return Err(format!("an lww-map answers the empty question and `get KEY`, not `{other}`")),
        }
        Ok(json.into_bytes())
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        let key = random.pick(&["a", "b", "c"]).copied()?;
        let op = if random.one_in(3) { format!("remove {key}") } else { format!("set {key} {}", random.below(9)) };
        Some(op.into_bytes())
    }
}

impl Trimming for LwwMap {
    fn drop_before(state: &mut Map, cutoff: u64) {
        state.0.retain(|_, ([time, ..], _)| *time >= cutoff);
    }
}

impl Removals for LwwMap {
    fn expire(mut state: Map, _: u64) -> Map {
        // Each value becomes a tombstone directly below it, which removes only the values that it has replaced.
        for (written, value) in state.0.values_mut() {
            if value.take().is_some() {
                *written = [written[0], 0, 0, 0];
            }
        }
        state
    }

    fn restate(mut state: Map, context: &Context) -> Result<Map, String> {
        state.0.retain(|_, (_, value)| value.is_some());
        state.0.values_mut().for_each(|(written, _)| *written = timestamp(context));
        Ok(state)
    }

    fn forget(state: &mut Map, stable: u64) {
        state.0.retain(|_, ([time, ..], value)| value.is_some() || *time > stable);
    }
}

mks_guest_sdk::export_delta_data_type!(LwwMap);
mks_guest_sdk::export_removals!(LwwMap);
mks_guest_sdk::export_trimming!(LwwMap);

#[cfg(test)]
mod tests {
    use super::{LwwMap, Map};
    use mks_guest_sdk::data_type::{Removals as _, State as _};
    use mks_guest_sdk::testing::{Replica, assert_delta_data_type, assert_trimming_and_removals};

    #[test]
    fn the_later_write_wins_for_each_key_independently() {
        let (mut a, mut b) = (Replica::<LwwMap>::new(1), Replica::<LwwMap>::new(2));
        a.apply("set name Ada Lovelace").expect("set");
        a.apply("set city London").expect("set");
        b.merge(&a);
        b.apply("set city Paris").expect("set");
        a.apply("remove name").expect("removed");
        a.merge(&b);
        b.merge(&a);
        assert_eq!(a.query(""), Ok(r#"{"city":"Paris"}"#.into()));
        assert_eq!((b.query(""), b.query("get name")), (a.query(""), Ok("null".into())));
        assert_eq!(b.query("get city"), Ok("\"Paris\"".into()));
    }

    #[test]
    fn an_older_write_does_not_restore_a_removed_key() {
        let (mut a, mut b) = (Replica::<LwwMap>::new(1), Replica::<LwwMap>::new(2));
        a.apply("set k old").expect("set");
        b.merge(&a);
        b.apply("remove k").expect("removed");
        b.merge(&a);
        assert_eq!(b.query(""), Ok("{}".into()));
    }

    #[test]
    fn a_removal_wins_against_an_earlier_write_that_it_has_not_seen() {
        let (mut a, mut b) = (Replica::<LwwMap>::new(1), Replica::<LwwMap>::new(2));
        a.apply("set k old").expect("set");
        b.apply("remove k").expect("removed");
        b.merge(&a);
        assert_eq!(b.query(""), Ok("{}".into()));
    }

    #[test]
    fn a_renewal_brings_no_value_back_that_the_expired_map_had_replaced() {
        let entry = |key: &str, time, value: &str| (key.to_owned(), ([time, 1, 1, time], Some(value.to_owned())));
        let mut renewed = Map([entry("a", 1, "old"), entry("b", 2, "kept")].into());
        renewed.join(LwwMap::expire(Map([entry("a", 3, "new"), entry("b", 2, "kept")].into()), 4));
        let values: Vec<_> = renewed.0.into_values().map(|(_, value)| value).collect();
        assert_eq!(values, [None, Some("kept".into())]);
    }

    #[test]
    fn operations_without_a_key_or_a_value_are_refused() {
        let mut a = Replica::<LwwMap>::new(1);
        for op in ["", "set", "set k", "remove", "remove a b", "set  v", "get k"] {
            assert!(a.apply(op).is_err(), "{op}");
        }
        a.apply("remove k").expect("nothing to remove is fine");
        assert_eq!(a.query(""), Ok("{}".into()));
    }

    #[test]
    fn it_satisfies_the_laws() {
        assert_delta_data_type::<LwwMap>();
        assert_trimming_and_removals::<LwwMap>();
    }
}
