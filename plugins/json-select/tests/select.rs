//! Examples of conditions and fields, and a comparison with a plain model.

use mks_guest_sdk::Random;
use mks_guest_sdk::inspector::Finding;
use mks_guest_sdk::testing::inspect;
use mks_plugin_json_select::JsonSelect;
use serde_json::{Map, Value, json};

/// Returns what a client receives.
fn select(argument: &str, value: &str) -> Option<String> {
    match inspect::<JsonSelect>(argument, value).expect("a valid argument") {
        Finding::Keep => Some(value.to_owned()),
        Finding::Reject(_) => None,
        Finding::Replace(value) => Some(String::from_utf8(value).expect("text")),
    }
}

fn holds(condition: &str, document: &str) -> bool {
    select(&format!(r#"{{"where":{{"/a":{condition}}}}}"#), document).is_some()
}

#[test]
fn a_condition_compares_values_and_not_their_spelling() {
    for (condition, matching, other) in [
        ("1", "1.0e0", "\"1\""),
        ("9007199254740993", "9007199254740993", "9007199254740992"),
        (r#""ü""#, r#""\u00fc""#, r#""u""#),
        ("null", "null", "false"),
        (r#"{"eq":{"x":1,"y":[2]}}"#, r#"{"y":[2.0],"x":1}"#, r#"{"x":1}"#),
        (r#"{"in":["x",7,null]}"#, "7.0", "[7]"),
        (r#"{"gt":1,"lte":1e400}"#, "1e400", "1.1e400"),
        (r#"{"gte":5}"#, "5", "\"6\""),
        (r#"{"lt":"a"}"#, "\"Z\"", "1"),
    ] {
        let results = [matching, other].map(|field| holds(condition, &format!(r#"{{"a":{field}}}"#)));
        assert_eq!(results, [true, false], "{condition}");
    }
}

#[test]
fn an_absent_field_matches_only_negations() {
    for condition in [r#"{"ne":null}"#, r#"{"not_in":[null]}"#, r#"{"exists":false}"#] {
        assert!(holds(condition, "{}") && !holds(condition, r#"{"a":null}"#), "{condition}");
    }
    for condition in ["null", r#"{"in":[null]}"#, r#"{"lt":1}"#, r#"{"exists":true}"#] {
        assert!(!holds(condition, "{}"), "{condition}");
    }
}

#[test]
fn a_star_searches_the_items_of_an_array() {
    for (path, condition, matching, other) in [
        ("/*", r#""gift""#, r#"["x","gift"]"#, r#"[["gift"]]"#),
        ("/*", "1", r#"{"*":1}"#, r#"{"a":1}"#),
        ("/*/b/*", "1", r#"[{"b":[]},7,{"b":[0,1]}]"#, r#"[{"b":1}]"#),
        ("/*", r#"{"gt":5,"lt":3}"#, "[2,6]", "[4,6]"),
        ("/*", r#"{"ne":1}"#, "[]", "[2,1]"),
        ("/a/*", r#"{"not_in":[1,2]}"#, "{}", r#"{"a":[3,2]}"#),
        ("/*/a", r#"{"exists":false}"#, "[{}]", r#"[{},{"a":null}]"#),
        ("/*", r#"{"all":[{"in":["a"]},"b"]}"#, r#"["b","a"]"#, r#"["a","a"]"#),
    ] {
        let argument = format!(r#"{{"where":{{"{path}":{condition}}}}}"#);
        assert_eq!([matching, other].map(|it| select(&argument, it).is_some()), [true, false], "{argument}");
    }
}

#[test]
fn a_value_that_is_no_json_stays_only_without_where_and_fields() {
    for value in ["", "text", r#"{"a":1"#, r#"{"a":1} x"#] {
        let stays = ["", "{}", r#"{"where":{}}"#, r#"{"fields":[""]}"#].map(|it| select(it, value).is_some());
        assert_eq!(stays, [true, true, false, false], "{value}");
    }
}

#[test]
fn unusual_documents_are_filtered_like_others() {
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    for document in
        [&format!(r#"{{"b":{deep},"a":1}}"#), "\u{feff}{\"a\":1}", r#"{"a":2,"a":1}"#, r#"{"\ud800":0,"a":1}"#]
    {
        assert!(holds("1", document) && !holds("2", document));
    }
    assert!(holds(r#"{"ne":[[[]]]}"#, &format!(r#"{{"a":{deep}}}"#)));
}

#[test]
fn fields_keep_their_nesting_their_order_and_their_digits() {
    let order = r#"{"id": 1.50, "to": {"city": "Ulm", "zip": 1e3}, "items": [{"n": 1}, {"n": 2, "m": 3}, 4]}"#;
    for (fields, document, expected) in [
        (r#"["/to/zip","/id","/id"]"#, order, r#"{"id":1.50,"to":{"zip":1e3}}"#),
        (r#"["/to/zip","/to"]"#, order, r#"{"to":{"city": "Ulm", "zip": 1e3}}"#),
        (r#"["/items/2","/items/1/n"]"#, order, r#"{"items":[{"n":2},4]}"#),
        (r#"["/items/*/n"]"#, order, r#"{"items":[{"n":1},{"n":2}]}"#),
        (r#"["/*","/*","/*","/*"]"#, "[1,2,3]", "[1,2,3]"),
        (r#"["/to/street","/items/n"]"#, order, "{}"),
        (r#"[""]"#, order, order),
        ("[]", order, "{}"),
        (r#"["/a"]"#, "[1]", "[]"),
        (r#"["/a"]"#, "7", "{}"),
        (r#"["/a/x","/a/y"]"#, r#"{"a":{"x":1},"a":{"y":2}}"#, r#"{"a":{"y":2}}"#),
    ] {
        assert_eq!(select(&format!(r#"{{"fields":{fields}}}"#), document).as_deref(), Some(expected), "{fields}");
    }
}

#[test]
fn a_wrong_argument_gets_its_cause() {
    let deep = format!(r#"{{"where":{{"/a":{{"eq":{}{}}}}}}}"#, "[".repeat(200), "]".repeat(200));
    for (argument, cause) in [
        ("/state=open", "no JSON (expected value at line 1 column 1)"),
        ("[]", "must be an object"),
        (r#"{"select":[]}"#, r#""select" is unknown"#),
        (r#"{"where":[]}"#, "`where` must be an object"),
        (r#"{"where":{"state":1}}"#, "Write /state"),
        (r#"{"where":{"/a":1,"/a":2}}"#, r#"the name "/a" twice"#),
        (r#"{"where":{"/a":[1]}}"#, r#"of "/a" is an array"#),
        (r#"{"where":{"/a":{}}}"#, "is empty"),
        (r#"{"where":{"/a":{"$gt":1}}}"#, r#"unknown operator "$gt""#),
        (r#"{"where":{"/a":{"in":1}}}"#, "an array for `in`"),
        (r#"{"where":{"/a":{"lt":null}}}"#, "a number or a string for `lt`"),
        (r#"{"where":{"/a":{"exists":1}}}"#, "true or false for `exists`"),
        (r#"{"where":{"/a":{"all":1}}}"#, "an array of conditions for `all`"),
        (r#"{"where":{"/a":{"all":[1,{}]}}}"#, "has an item in `all` that is empty"),
        (r#"{"fields":"/a"}"#, "`fields` must be an array"),
        (r#"{"fields":[1]}"#, "`fields` must be an array"),
        (r#"{"fields":["a.b"]}"#, "Write /a/b"),
        (&deep, "more than 128 levels"),
    ] {
        let error = inspect::<JsonSelect>(argument, "{}").expect_err("it is wrong");
        assert!(error.contains(cause), "{error}");
    }
}

fn pick<T: Clone>(random: &mut Random, from: &[T]) -> T {
    random.pick(from).expect("there are some").clone()
}

fn scalar(random: &mut Random) -> Value {
    pick(random, &[json!(-2), json!(0.5), json!(10), json!(""), json!("10"), json!("\"}\\"), json!("ü")])
}

fn value(random: &mut Random, depth: u64) -> Value {
    match random.below(8) {
        0 => pick(random, &[json!(null), json!(true), json!(false)]),
        1 | 2 | 5 if depth > 0 => (0..random.below(4)).map(|_| value(random, depth - 1)).collect(),
        3 | 4 if depth > 0 => object(random, depth - 1),
        _ => scalar(random),
    }
}

fn object(random: &mut Random, depth: u64) -> Value {
    (0..random.below(5)).map(|_| (pick(random, &["a", "a", "0", "*", "x/\n"]), value(random, depth))).collect()
}

fn pointer(random: &mut Random) -> String {
    let first = pick(random, &["/a", "/a", "/0", "/1", "/*", "/x~1\n"]).to_owned();
    (0..random.below(3)).fold(first, |path, _| path + pick(random, &["/*", "/*", "/*", "/a", "/0", "/1"]))
}

fn operator(random: &mut Random) -> (&'static str, Value) {
    let operator = pick(random, &["eq", "ne", "in", "not_in", "lt", "lte", "gt", "gte", "exists", "all"]);
    let operand = match operator {
        "eq" | "ne" => value(random, 1),
        "in" | "not_in" => (0..random.below(6)).map(|_| value(random, 1)).collect(),
        "all" => (0..random.below(3)).map(|_| condition(random)).collect(),
        "exists" => random.one_in(2).into(),
        _ => scalar(random),
    };
    (operator, operand)
}

fn condition(random: &mut Random) -> Value {
    if random.one_in(8) { scalar(random) } else { (0..=random.below(4) / 3).map(|_| operator(random)).collect() }
}

/// Replaces each `*` at an array by all its indexes. Returns the plain pointers that exist.
fn model_pointers(document: &Value, path: &str) -> Vec<String> {
    let mut pointers = vec![String::new()];
    for name in path.split('/').skip(1) {
        let longer = |pointer: &String| match document.pointer(pointer) {
            Some(Value::Array(items)) if name == "*" => (0..items.len()).map(|at| format!("{pointer}/{at}")).collect(),
            _ => vec![format!("{pointer}/{name}")],
        };
        pointers = pointers.iter().flat_map(longer).filter(|pointer| document.pointer(pointer).is_some()).collect();
    }
    pointers
}

fn model_condition(fields: &[Option<&Value>], condition: &Value) -> bool {
    let Some(operators) = condition.as_object() else { return fields.contains(&Some(condition)) };
    operators.iter().all(|(operator, operand)| {
        let mut results = fields.iter().map(|field| model_holds(*field, operator, operand));
        match operator.as_str() {
            "all" => operand.as_array().expect("an array").iter().all(|inner| model_condition(fields, inner)),
            // An operator that accepts an absent field is a negation, and must hold for each field.
            _ if model_holds(None, operator, operand) => results.all(|holds| holds),
            _ => results.any(|holds| holds),
        }
    })
}

fn model_holds(field: Option<&Value>, operator: &str, operand: &Value) -> bool {
    let order = match (field, operand) {
        (Some(Value::Number(a)), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Some(Value::String(a)), Value::String(b)) => a.partial_cmp(b),
        _ => None,
    };
    let is_listed = operand.as_array().zip(field).is_some_and(|(list, field)| list.contains(field));
    match operator {
        "eq" => field == Some(operand),
        "ne" => field != Some(operand),
        "in" => is_listed,
        "not_in" => !is_listed,
        "lt" => order.is_some_and(|order| order.is_lt()),
        "lte" => order.is_some_and(|order| order.is_le()),
        "gt" => order.is_some_and(|order| order.is_gt()),
        "gte" => order.is_some_and(|order| order.is_ge()),
        _ => *operand == field.is_some(),
    }
}

fn model_fields(value: &Value, path: &str, fields: &[String]) -> Option<Value> {
    let cut = |name: &str, child| model_fields(child, &format!("{path}/{}", name.replace('/', "~1")), fields);
    let rest: Value = match value {
        _ if fields.iter().any(|field| field == path) => return Some(value.clone()),
        Value::Array(items) => items.iter().zip(0..).filter_map(|(item, at)| cut(&at.to_string(), item)).collect(),
        Value::Object(members) => members.iter().filter_map(|(name, child)| Some((name, cut(name, child)?))).collect(),
        _ => return None,
    };
    (rest != json!([]) && rest != json!({})).then_some(rest)
}

#[test]
fn it_agrees_with_a_plain_model() {
    let (mut kept, mut with_fields, mut with_several) = (0, 0, 0);
    for seed in 0..12_000 {
        let random = &mut Random::new(seed);
        let document = object(random, 3);
        let (mut conditions, mut is_kept) = (Map::new(), true);
        for _ in 0..random.below(3) {
            conditions.insert(pointer(random), condition(random));
        }
        for (field, condition) in &conditions {
            let found: Vec<_> = model_pointers(&document, field).iter().map(|it| document.pointer(it)).collect();
            with_several += u32::from(found.len() > 1);
            is_kept &= model_condition(&found, condition);
        }
        let fields: Vec<_> = (0..random.below(5)).map(|_| pointer(random)).collect();
        let chosen: Vec<_> = fields.iter().flat_map(|field| model_pointers(&document, field)).collect();
        let expected = is_kept.then(|| model_fields(&document, "", &chosen).unwrap_or(json!({})));

        let text = if random.one_in(2) { format!("{document:#}") } else { document.to_string() };
        let argument = json!({"where": conditions, "fields": fields}).to_string();
        let selected = select(&argument, &text).map(|json| serde_json::from_str::<Value>(&json).expect("JSON"));
        assert_eq!(selected, expected, "seed {seed}: {argument} on {text}");
        kept += u32::from(is_kept && !conditions.is_empty());
        with_fields += u32::from(expected.is_some_and(|rest| rest != json!({})));
    }
    assert!(kept > 1_000 && with_fields > 1_000 && with_several > 100, "{kept}, {with_fields} and {with_several}");
}
