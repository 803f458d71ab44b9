//! A resolver that keeps the JSON document with the highest number in one field, such as `--param field=/version`.
//!
//! It runs when versions meet on an owner, and clients need no contexts. So a put with a lower number never replaces
//! a higher one, however late it comes. Versions have this strict total order:
//!
//! 1. The higher number wins. Numbers compare exactly, so `2` equals `2.0`, and long integers are not rounded.
//! 2. Any number wins against a value without one: the field is absent or of another type, or the value is no JSON.
//! 3. Between equal numbers, and between values without one, the last write wins as with `lww`.
//!
//! # Deletes
//!
//! No order lets a delete remove a document, and also lets the key start again with a lower number. Version 5 would
//! beat a later version 1, which beats the delete between them, which beats version 5. Replicas that meet these three
//! in different orders would keep different ones. So the parameter `deletes` chooses one of two orders:
//!
//! - `lose`, the default: a delete is a value without a number. It does not remove a document that has one. Clients
//!   write a marker with a higher number instead, such as `{"version":6,"deleted":true}`. No put is lost to a delete.
//! - `win`: a delete beats every value, also later ones. This suits keys that are never used again.
//!
//! A merge at read could do both. But each put without a context would add a sibling, until the key refuses puts. And
//! a put with a context would replace a higher number.

use mks_guest_sdk::Random;
use mks_guest_sdk::parameters::{self, Configured};
use mks_guest_sdk::values::{Outcome, Siblings, ValueResolver};
use mks_json_text::{Document, Pointer, without_mark};

/// The `highest-field` resolver.
#[derive(Debug)]
pub struct HighestField;

struct Settings {
    field: Pointer,
    deletes_win: bool,
}

impl Settings {
    fn read() -> Result<Self, String> {
        let field = parameters::text("field")?.filter(|field| !field.is_empty());
        let field = field.ok_or("the parameter `field` is missing. Name a number, such as --param field=/version")?;
        let pointer = Pointer::parse(&field)?;
        // Such a pointer is valid, but it would find no number, and the last write would always win.
        if field.ends_with(|last: char| last == '/' || last.is_whitespace()) {
            return Err(format!("the field {field:?} ends with a slash, a space or a line break. Remove that"));
        }
        let deletes_win = match parameters::text("deletes")?.as_deref() {
            None | Some("lose") => false,
            Some("win") => true,
            Some(other) => return Err(format!("the parameter `deletes` is {other:?}. Write lose or win")),
        };
        Ok(Self { field: pointer, deletes_win })
    }
}

impl Configured for HighestField {
    fn check() -> Result<(), String> {
        Settings::read().map(drop)
    }
}

impl ValueResolver for HighestField {
    const NAME: &'static str = "highest-field";
    const VERSION: &'static str = "1.0.0";

    fn by_value(siblings: &Siblings<'_>) -> Outcome {
        let Ok(Settings { field, deletes_win }) = Settings::read() else { return Outcome::KeepAll };
        let values: Vec<_> = (0..siblings.len()).map(|row| siblings.value(row)).collect();
        let documents: Vec<_> = values.iter().map(|value| Document::parse(without_mark(value)).ok()).collect();
        let rank = |row: &usize| {
            let version = siblings.versions()[*row];
            let number = documents[*row].as_ref().and_then(|document| field.find(document.root())?.as_number());
            let recency = (version.written, version.tombstone, version.node, version.digest);
            (deletes_win && version.tombstone, number, recency, version.incarnation, version.counter)
        };
        (0..siblings.len()).max_by_key(rank).map_or(Outcome::KeepAll, Outcome::Keep)
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        const FIELDS: [&str; 9] =
            ["-1", "1", "2", "2.0", "2.5", "1e1", "9007199254740992", "9007199254740993", "\"3\""];
        let mut random = Random::new(seed);
        let mut json = (*random.pick(&FIELDS)?).to_owned();
        for name in Settings::read().ok()?.field.names().iter().rev() {
            json = format!("{{\"note\":{},\"{}\":{json}}}", random.below(3), escaped(name));
        }
        Some(json.into_bytes())
    }
}

/// Returns `name` as the inside of a JSON string.
fn escaped(name: &str) -> String {
    let escape = |character: char| match character {
        '"' | '\\' | ..' ' => format!("\\u{:04x}", u32::from(character)),
        _ => character.into(),
    };
    name.chars().map(escape).collect()
}

mks_guest_sdk::export_value_resolver!(HighestField);
mks_guest_sdk::export_configured!(HighestField);

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::resolver::Sibling;
    use mks_guest_sdk::testing::{assert_value_resolver, check_parameters, set_parameters};
    use mks_guest_sdk::values::settle;

    const DELETE: &str = "";

    /// Returns the value that stays if `values` are written one after the other.
    fn winner<const N: usize>(values: [&str; N]) -> &str {
        let version = |(written, value)| Sibling { written, tombstone: value == DELETE, ..Sibling::default() };
        let versions: Vec<_> = (0..).zip(values).map(version).collect();
        match settle::<HighestField>(b"key", &versions, &values.map(str::as_bytes)) {
            Outcome::Keep(row) => values[row],
            other => panic!("{other:?}"),
        }
    }

    fn assert_beats(high: &str, low: &str) {
        assert_eq!([winner([high, low]), winner([low, high])], [high; 2]);
    }

    #[test]
    fn the_higher_number_wins_in_any_order() {
        set_parameters(&[("field", "/meta/v")]);
        let document = |number| format!(r#"{{"v":0,"meta":{{"v":{number}}}}}"#);
        for (high, low) in [("10", "9"), ("-1", "-2"), ("1e2", "99.5"), ("9007199254740993", "9007199254740992")] {
            assert_beats(&document(high), &document(low));
        }
        assert_beats(&format!("\u{feff}{}", document("2")), &document("1"));
    }

    #[test]
    fn any_number_wins_against_a_value_without_one() {
        set_parameters(&[("field", "/v")]);
        for other in [r#"{"v":"9"}"#, r#"{"v":null}"#, "{}", "9", r#"{"v":9"#, DELETE] {
            assert_beats(r#"{"v":-5}"#, other);
        }
    }

    #[test]
    fn the_last_write_wins_a_tie() {
        set_parameters(&[("field", "/v")]);
        for (a, b) in [(r#"{"v":2}"#, r#"{"v":2.0}"#), ("text", "{}"), ("{}", DELETE)] {
            assert_eq!([winner([a, b]), winner([b, a])], [b, a]);
        }
    }

    #[test]
    fn a_delete_can_be_made_final() {
        set_parameters(&[("field", "/v"), ("deletes", "win")]);
        assert_beats(DELETE, r#"{"v":5}"#);
        assert_beats(r#"{"v":5}"#, r#"{"v":4}"#);
    }

    #[test]
    fn a_wrong_parameter_gets_its_remedy() {
        for (parameters, remedy) in [
            (&[("feild", "/v")][..], "--param field=/version"),
            (&[("field", "")], "--param field=/version"),
            (&[("field", "version")], "Write /version"),
            (&[("field", "meta.version")], "Write /meta/version"),
            (&[("field", "/version\n")], "line break"),
            (&[("field", "/version/")], "ends with a slash"),
            (&[("field", "/v"), ("deletes", "yes")], "lose or win"),
        ] {
            set_parameters(parameters);
            let error = check_parameters::<HighestField>().expect_err("it is wrong");
            assert!(error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn samples_have_the_field() {
        let field = "/a~1\"b/0/note";
        set_parameters(&[("field", field)]);
        let has_number = |seed: &u64| {
            let sample = HighestField::sample(*seed).expect("a sample");
            let document = Document::parse(&sample).expect("JSON");
            Pointer::parse(field).expect("a pointer").find(document.root()).expect("the field").as_number().is_some()
        };
        assert!((0..100).filter(has_number).count() > 70);
    }

    #[test]
    fn it_satisfies_the_laws_with_both_rules_for_deletes() {
        for deletes in ["lose", "win"] {
            set_parameters(&[("field", "/n"), ("deletes", deletes)]);
            assert_eq!(check_parameters::<HighestField>(), Ok(()));
            assert_value_resolver::<HighestField>();
        }
    }
}
