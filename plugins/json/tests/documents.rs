//! What operations do to a document, alone and beside concurrent ones.

#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

use mks_guest_sdk::Random;
use mks_guest_sdk::data_type::{Context, DataType, Documents, Removals, State, Trimming, decode, encode};
use mks_guest_sdk::testing::{Replica, assert_data_type, assert_trimming_and_removals};
use mks_plugin_json::{DEPTH_MAX, Document, Json};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

fn replica(node: u64, operations: &[&str]) -> Replica<Json> {
    let mut replica = Replica::new(node);
    for operation in operations {
        replica.apply(operation).unwrap();
    }
    replica
}

/// Applies an operation on `node` at the time `now`.
fn apply(document: &mut Document, node: u64, now: u64, operation: &str) {
    let context = Context { node, incarnation: 1, counter: now, now };
    let changed = Json::update(&context, document, operation.as_bytes()).unwrap().delta;
    document.join(changed);
}

fn shown(document: &Document) -> String {
    String::from_utf8(Json::query(document, b"").unwrap()).unwrap()
}

#[test]
fn a_put_replaces_the_document_and_keeps_its_nulls() {
    let mut document = Document::default();
    apply(&mut document, 1, 10, r#"{"old": 1}"#);
    let operation = Json::replacement(br#" {"b": null, "a": 1.50} "#).unwrap();
    apply(&mut document, 2, 20, str::from_utf8(&operation).unwrap());
    assert_eq!(shown(&document), r#"{"a":1.50,"b":null}"#);
    assert!(Json::replacement(b"replace {}").unwrap_err().contains("must be a JSON document"));
}

#[test]
fn it_satisfies_the_laws() {
    assert_data_type::<Json>();
    assert_trimming_and_removals::<Json>();
}

#[test]
fn patches_that_are_objects_give_the_results_in_appendix_a_of_rfc_7396() {
    for [original, patch, result] in [
        [r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#],
        [r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#],
        [r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"],
        [r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#],
        [r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#],
        [r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#],
        [r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#],
        [r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#],
        [r#"{"e":null}"#, r#"{"a":1}"#, r#"{"a":1,"e":null}"#],
        ["[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#],
        ["{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#],
    ] {
        assert_eq!(replica(1, &[&format!("replace {original}"), patch]).query("").unwrap(), result, "{patch}");
    }
}

/// The model: a merge patch on a plain tree.
fn merge_patch(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else { return *target = patch };
    let mut members = if let Value::Object(members) = target.take() { members } else { Map::new() };
    for (name, patch) in patch {
        if patch.is_null() {
            members.remove(&name);
        } else {
            merge_patch(members.entry(name).or_insert(Value::Null), patch);
        }
    }
    *target = Value::Object(members);
}

/// Operations by their time and their node.
type Operations = BTreeMap<(u64, u64), String>;

fn replayed(operations: &Operations) -> Value {
    let mut document = Value::Null;
    for operation in operations.values() {
        match operation.strip_prefix("replace ") {
            Some(whole) => document = serde_json::from_str(whole).unwrap(),
            None => merge_patch(&mut document, serde_json::from_str(operation).unwrap()),
        }
    }
    document
}

#[test]
fn a_replica_shows_the_operations_that_it_has_seen_in_the_order_of_their_times() {
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let mut replicas = vec![(Document::default(), Operations::new()); 3];
        let mut messages = Vec::new();
        for _ in 1..40 {
            let node = random.below(3);
            let (document, operations) = &mut replicas[node as usize];
            match random.pick(&messages).cloned() {
                Some((state, more)) if random.one_in(2) => {
                    document.join(state);
                    operations.extend::<Operations>(more);
                }
                _ => {
                    let operation = String::from_utf8(Json::sample(random.bits()).unwrap()).unwrap();
                    // Concurrent operations often get equal or adjacent times.
                    let now = operations.keys().next_back().map_or(0, |(latest, _)| *latest) + 1 + random.below(2);
                    apply(document, node, now, &operation);
                    operations.insert((now, node), operation);
                }
            }
            let document: Document = decode(&encode(document)).unwrap();
            let shown: Value = serde_json::from_str(&shown(&document)).unwrap();
            assert_eq!(shown, replayed(operations), "seed {seed}: {operations:?}");
            messages.push((document, operations.clone()));
        }
    }
}

#[test]
fn of_two_concurrent_replacements_one_stays_whole() {
    for (one_at, other_at) in [(5, 5), (5, 6), (6, 5)] {
        let (mut one, mut other) = (Document::default(), Document::default());
        apply(&mut one, 1, one_at, r#"replace {"card":"1234"}"#);
        apply(&mut other, 2, other_at, r#"replace {"iban":"NO93"}"#);
        one.join(other);
        assert_eq!(shown(&one), if one_at > other_at { r#"{"card":"1234"}"# } else { r#"{"iban":"NO93"}"# });
    }
}

#[test]
fn a_delete_leaves_the_fields_that_were_written_after_it() {
    let mut document = Document::default();
    apply(&mut document, 1, 1, r#"{"name":"Ada","address":{"city":"London"}}"#);
    apply(&mut document, 1, 9, r#"{"address":{"zip":"N1"}}"#);
    Json::drop_before(&mut document, 5);
    assert_eq!(shown(&document), r#"{"address":{"zip":"N1"}}"#);
}

#[test]
fn a_patch_overrides_what_it_has_seen_although_its_clock_is_behind() {
    let mut document = Document::default();
    apply(&mut document, 1, 900, r#"{"a":1}"#);
    apply(&mut document, 1, 5, r#"{"a":2,"b":2}"#);
    apply(&mut document, 2, 4, r#"{"b":3}"#);
    assert_eq!(shown(&document), r#"{"a":2,"b":3}"#);
}

#[test]
fn a_removal_stays_until_it_is_stable() {
    let mut document = Document::default();
    apply(&mut document, 1, 1, r#"{"seen":1,"object":{"a":1}}"#);
    let mut stale = document.clone();
    apply(&mut stale, 2, 2, r#"{"unseen":1}"#);
    apply(&mut document, 1, 3, r#"{"seen":null,"unseen":null,"object":null}"#);
    let members: Vec<String> = (0..2_000).map(|n| format!("\"{n}\":null")).collect();
    apply(&mut document, 1, 4, &format!("{{{}}}", members.join(",")));
    Json::forget(&mut document, 2);
    document.join(stale.clone());
    assert_eq!(shown(&document), "{}");
    Json::forget(&mut document, 4);
    assert!(encode(&document).len() < 20);
    document.join(stale);
    assert_eq!(shown(&document), "{}");
}

#[test]
fn an_expired_document_keeps_its_removals_and_takes_nothing_else_from_a_renewal() {
    let mut document = Document::default();
    apply(&mut document, 1, 1, r#"replace {"a":1,"b":{"c":1,"d":1},"e":1}"#);
    let mut renewed = document.clone();
    apply(&mut renewed, 2, 2, r#"{"f":1}"#);
    apply(&mut document, 1, 3, r#"{"b":{"c":null}}"#);
    let mut next = Json::expire(Json::expire(document, 4), 5);
    apply(&mut next, 3, 6, r#"{"e":null}"#);
    assert_eq!(shown(&next), "{}");
    next.join(renewed);
    assert_eq!(shown(&next), r#"{"a":1,"b":{"d":1},"f":1}"#);
}

#[test]
fn a_renewal_brings_no_value_back_that_the_expired_document_had_replaced() {
    let mut document = Document::default();
    apply(&mut document, 1, 1, r#"{"a":"old","b":1}"#);
    let renewed = document.clone();
    apply(&mut document, 1, 2, r#"{"a":null}"#);
    apply(&mut document, 1, 3, r#"{"a":"new"}"#);
    let mut next = Json::expire(document, 4);
    apply(&mut next, 3, 5, r#"{"c":1}"#);
    next.join(renewed);
    assert_eq!(shown(&next), r#"{"b":1,"c":1}"#);
}

#[test]
fn an_overridden_value_leaves_the_state() {
    for patch in [r#"{"a":null}"#, r#"{"a":{}}"#, "replace {}"] {
        let replica = replica(1, &[r#"{"a":"secret"}"#, patch]);
        assert!(!replica.state().unwrap().windows(6).any(|part| part == b"secret"), "{patch}");
    }
}

#[test]
fn values_keep_their_digits_and_escapes_but_no_whitespace() {
    let patch =
        "\u{feff}{\r\n\t\"n\": [1.10, -0, 1E400, 123456789012345678901], \"\\u00e4\": \"a \\\" \\u00e4\\\\\"}\n";
    let stored = r#"{"n":[1.10,-0,1E400,123456789012345678901],"ä":"a \" \u00e4\\"}"#;
    assert_eq!(replica(1, &[patch]).query("").unwrap(), stored);
}

#[test]
fn a_pointer_names_a_field_or_an_item() {
    let replica = replica(1, &[r#"{"a":{"list":[5,{"b":6}]},"c/d":1,"~1":2,"":3,"line\n":4}"#]);
    let found = [("/a/list/1/b", "6"), ("/c~1d", "1"), ("/~01", "2"), ("/", "3"), ("/line\n", "4")];
    let absent = ["/b", "/a/list/2", "/a/list/01", "/a/list/+1", "/a/list/-", "/a/list/0/0"];
    for (pointer, answer) in found.into_iter().chain(absent.map(|pointer| (pointer, "null"))) {
        assert_eq!(replica.query(pointer).unwrap(), answer, "{pointer}");
    }
    for pointer in ["a", "$.a", "/a~", "/~2"] {
        assert!(replica.query(pointer).unwrap_err().contains("no JSON pointer"), "{pointer}");
    }
}

#[test]
fn a_bad_operation_is_refused_with_its_cause() {
    let nested = |open: &str, close: &str, depth| format!("{}1{}", open.repeat(depth), close.repeat(depth));
    let deepest = nested("{\"a\":", "}", DEPTH_MAX);
    let mut replica = replica(1, &[&deepest]);
    for (operation, cause) in [
        ("", "no JSON"),
        ("set a 1", "no JSON"),
        ("{\"a\":1,}", "line 1 column 8"),
        ("{} {}", "trailing"),
        (r#"[{"op":"replace","path":"/a","value":2}]"#, "must be an object"),
        ("\u{feff} []", "must be an object"),
        (r#""{\"a\":2}""#, "must be an object"),
        ("null", "must be an object"),
        ("{\"a\":NaN}", "no JSON"),
        ("{\"\\ud800\":1}", "no Unicode character"),
        (&nested("{\"a\":", "}", DEPTH_MAX + 1), "64 levels"),
        (&nested("[", "]", 100_000), "64 levels"),
    ] {
        let refusal = replica.apply(operation).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
    assert!(replica.apply(b"\"\xff\"").unwrap_err().contains("UTF-8"));
    assert_eq!(replica.query("").unwrap(), deepest);
}

#[test]
fn format_1_stays_readable() {
    const FIXTURE: &[u8] =
        b"\x01\x01\x07\x01\x09\x01\x09\x07\x01\x09\x01\x00\x01\x02\x01a\x01\x00\x00\x031.0\x00\x01b\x01\x00\x02\x00";
    let mut document = Document::default();
    apply(&mut document, 7, 9, r#"{"a":1.0,"b":null}"#);
    assert_eq!(encode(&document), FIXTURE);
    assert_eq!(shown(&decode(FIXTURE).unwrap()), r#"{"a":1.0}"#);
}
