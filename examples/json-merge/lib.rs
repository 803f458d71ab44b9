//! Merges JSON objects field by field. For each field, the latest version wins.

use mks_guest_sdk::values::{Moment, Outcome, Siblings, ValueResolver};
use serde_json::{Map, Value};

#[derive(Debug)]
pub struct Plugin;

impl ValueResolver for Plugin {
    const NAME: &'static str = "json-merge-rust";
    const VERSION: &'static str = "0.1.0";
    const WHEN: Moment = Moment::AtRead;

    fn by_value(siblings: &Siblings<'_>) -> Outcome {
        let versions = siblings.versions();
        let mut rows: Vec<usize> = (0..versions.len()).filter(|row| !versions[*row].tombstone).collect();
        rows.sort_by_key(|row| versions[*row].written);
        let mut all = Map::new();
        for row in &rows {
            let Ok(Value::Object(fields)) = serde_json::from_slice(&siblings.value(*row)) else {
                return Outcome::KeepAll;
            };
            all.extend(fields);
        }
        if rows.is_empty() { Outcome::KeepAll } else { Outcome::Merged(Value::Object(all).to_string().into_bytes()) }
    }
}

mks_guest_sdk::export_value_resolver!(Plugin);
