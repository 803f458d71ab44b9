//! The parameters `part`, `format`, `nullable` and `strict`, and the remarks on a schema.

use mks_guest_sdk::inspector::Finding;
use mks_guest_sdk::testing::{check_parameters, inspect, remarks, set_parameters};
use mks_plugin_json_schema::JsonSchema;

const API: &str = r##"{
    "openapi": "3.0.3",
    "info": {"title": "Shop", "version": "1"},
    "paths": {},
    "components": {"schemas": {
        "Broken": {"type": "file", "$ref": "other.json"},
        "Item": {"type": "object", "properties": {"count": {"minimum": 0, "exclusiveMinimum": true}}},
        "Order": {"properties": {
            "total": {"exclusiveMaximum": 100},
            "items": {"items": {"$ref": "#/components/schemas/Item"}}
        }},
        "Unused": {"format": "date", "maxlength": 1}
    }}
}"##;

/// Sets the schema, and parameters such as `format=check`. Returns the remarks.
fn install(schema: &str, parameters: &[&str]) -> Result<Vec<String>, String> {
    let pairs = parameters.iter().map(|pair| pair.split_once('=').expect("a name and a value"));
    set_parameters(&pairs.chain([("schema", schema)]).collect::<Vec<_>>());
    check_parameters::<JsonSchema>().map(|()| remarks())
}

fn refusal(value: &str) -> Option<String> {
    match inspect::<JsonSchema>("", value).expect("valid parameters") {
        Finding::Reject(reason) => Some(reason),
        _ => None,
    }
}

#[test]
fn a_part_is_compiled_with_only_what_it_references() {
    for part in ["part=/components/schemas/Order", "part=#/components/schemas/%4Frder"] {
        assert_eq!(install(API, &[part]), Ok(vec![]));
        assert_eq!(refusal(r#"{"total":99,"items":[{"count":1}]}"#), None);
        let expected =
            "/total: must be less than 100 (exclusiveMaximum); /items/0/count: must be more than 0 (minimum)";
        assert_eq!(refusal(r#"{"total":100,"items":[{"count":0}]}"#).as_deref(), Some(expected));
    }
}

#[test]
fn a_swagger_file_works_with_a_part() {
    let file = r#"{"swagger":"2.0","definitions":{"Age":{"maximum":9,"exclusiveMaximum":true}}}"#;
    assert!(install(file, &[]).expect_err("draft 2020-12 needs a number").ends_with("--param part=POINTER"));
    assert_eq!(install(file, &["part=/definitions/Age"]), Ok(vec![]));
    assert!(refusal("8").is_none() && refusal("9").is_some());
}

#[test]
fn a_part_finds_the_identifiers_and_anchors_of_the_whole_file() {
    for definitions in [
        r##""a":{"items":{"$ref":"#it"}},"b":{"$anchor":"it","type":"null"}"##,
        r##""a":{"items":{"$ref":"https://shop.example/v1/b"}},"b":{"$id":"b","type":"null"}"##,
        r##""a":{"$ref":"list"},"own":{"$dynamicAnchor":"item","type":"null"},
            "list":{"$id":"list","items":{"$dynamicRef":"#item"},"$defs":{"any":{"$dynamicAnchor":"item"}}}"##,
    ] {
        let file = format!(r#"{{"$id":"https://shop.example/v1/all","type":"object","$defs":{{{definitions}}}}}"#);
        assert_eq!(install(&file, &["part=/$defs/a"]), Ok(vec![]));
        assert_eq!([refusal("[null]"), refusal("[1]")], [None, Some("/0: must be null (type)".into())]);
    }
}

#[test]
fn a_wrong_parameter_is_explained() {
    for (parameter, explanation) in [
        ("part=/components/schemas/order", "the schema does not have. Try /components/schemas/Order, /components/"),
        ("part=/definitions/Item", "Try /components/schemas/Item, "),
        ("part=/components/schema/Item", "Try /components/schemas"),
        ("part=Item", "is no JSON pointer. Try /components/schemas/Item, "),
        ("part=/info/title", "/info/title in the schema must be an object"),
        ("format=date", r#"the parameter `format` is "date"; write check or ignore"#),
        ("nullable=", r#"the parameter `nullable` is ""; write true or false"#),
    ] {
        let error = install(API, &[parameter]).expect_err("it is wrong");
        assert!(error.contains(explanation), "{error}");
    }
}

#[test]
fn nullable_allows_null_only_on_request() {
    let string = r##"{"$ref":"#/definitions/text"}"##;
    for keywords in [
        r#""type":"string""#,
        r#""type":"string","enum":["a"]"#,
        r##""$ref":"#/definitions/text""##,
        &format!(r#""allOf":[{string}]"#),
        &format!(r#""oneOf":[{string},{{"type":"array"}}]"#),
    ] {
        let definitions = format!(r#""text":{{"type":"string"}},"it":{{{keywords},"nullable":true}}"#);
        let file = format!(r#"{{"openapi":"3.0.0","definitions":{{{definitions}}}}}"#);
        for (switch, allows_null) in [("nullable=True", true), ("nullable=off", false)] {
            let remarks = install(&file, &["part=/definitions/it", switch]).expect("a valid schema");
            assert_eq!(remarks.is_empty(), allows_null, "{remarks:?}");
            assert_eq!(["null", r#""a""#, "1"].map(|it| refusal(it).is_none()), [allows_null, true, false], "{file}");
        }
    }
}

#[test]
fn a_format_is_checked_unless_that_is_turned_off() {
    let schema = r#"{"type":"object","properties":{"day":{"format":"date"}}}"#;
    install(schema, &["format=ignore"]).expect("a valid schema");
    assert_eq!(refusal(r#"{"day":"soon"}"#), None);
    assert_eq!(install(schema, &[]), Ok(vec![]));
    assert_eq!(refusal(r#"{"day":"soon"}"#).as_deref(), Some("/day: must be a date like 2026-05-01 (format)"));
    assert_eq!(refusal(r#"{"day":7}"#), None);
}

#[test]
fn formats_follow_their_grammars() {
    let long = "a".repeat(64);
    let cases: [(&str, &[&str], &[&str]); 16] = [
        ("date", &["2024-02-29", "2000-02-29"], &["1900-02-29", "2026-04-31", "2026-5-01", "2026-05-+1", "2026-05"]),
        ("time", &["09:30:00.5z", "00:59:60+01:00"], &["09:30:00", "09:30:60Z", "09:30:00.Z", "09:30:00+0100"]),
        ("date-time", &["2026-05-01t09:30:00-07:00"], &["2026-05-01 09:30:00Z", "2026-05-01T25:00:00Z"]),
        ("duration", &["P3W", "P2M9DT4M", "PT90S"], &["P", "P3DT", "P3Y4D", "PT1.5H", "P3W1D", "PD", "P3ü"]),
        ("email", &["a+b@shop.example", r#""a\"@"@x"#, "a@[10.0.0.7]"], &["a", "a.@x", r#""a"b"@x"#, "a@-x", "ü@x"]),
        ("hostname", &["a-1.example", &long[1..]], &["", "a..b", "a_b", "a-.example", &long]),
        ("ipv4", &["10.0.0.255"], &["10.0.0", "10.0.0.07", "10.0.0.256"]),
        ("ipv6", &["fd00::7", "::10.0.0.7"], &["fd00::7::1", "fd00::7%2"]),
        ("uri", &["https://a:b@[fd00::7]:80/%20?a=/#b?", "urn:a"], &["/a:b", "a://b:c", "a:ü", "a:%2", "a:#b#"]),
        ("uri-reference", &["", "../a:b", "//shop.example", "?a:b"], &["7:a", "a b", "/[a]", "//[a]"]),
        ("iri", &["https://bücher.example/ü?\u{e000}", "a://[v7.b]"], &["ü", "ü:a", "a:\u{e000}", "a:\u{1fffe}"]),
        ("iri-reference", &["ü#ü"], &["ü ü"]),
        ("uri-template", &["/orders{/id}{?a.b,c*,d:12}"], &["{a", "a}", "{a{b}}", "{a:0}", "{a:1*}", "{a b}"]),
        ("uuid", &["0123abcd-0000-4000-8000-0123456789AB"], &["0123abcd000040008000-0123456789AB", ""]),
        ("json-pointer", &["", "/a~1b//"], &["a", "/a~"]),
        ("relative-json-pointer", &["0", "10/a", "3#", "0-1/a"], &["", "/a", "03", "3#/a", "0+"]),
    ];
    for (format, valid, invalid) in cases {
        assert_eq!(install(&format!(r#"{{"format":"{format}"}}"#), &["format=on"]), Ok(vec![]));
        let passes = |text: &str| refusal(&format!(r#""{}""#, text.replace('\\', r"\\").replace('"', r#"\""#)));
        valid.iter().for_each(|text| assert_eq!(passes(text), None, "{format}: {text}"));
        invalid.iter().for_each(|text| assert!(passes(text).is_some(), "{format}: {text}"));
    }
}

#[test]
fn a_punycode_label_is_decoded_and_checked() {
    let valid = [
        "xn--strae-oqa",      // straße
        "xn--c1ajbfp",        // книги
        "xn--vek944njgw7ik",  // 本・雑誌
        "xn--collegi-xma",    // col·legi
        "xn--ngbcb3hj",       // Arabic
        "xn--i1b1b5b6a3fe3d", // Hindi
        "xn--mgbacg1m8wy53l", // Persian, with a non-joiner
        "xn--10cl1a0b660p",   // Sinhala, with a joiner
        "XN--BCHER-KVA",      // bücher
    ];
    let invalid = [
        "xn--bcher-kv",      // ends within a number
        "xn---tda",          // a delimiter with nothing before it
        "xn--999999999999a", // a number above 32 bits
        "xn--a-rc4g",        // a surrogate
        "xn----eha",         // -ü
        "xn----dha",         // ü-
        "xn--b--er-jva",     // üb--er
        "xn--a-bcb",         // a mark at the start
        "xn--ber-ska",       // Über
        "xn--5-xpn",         // 5€
        "xn--x-sy8h",        // a ligature
        "xn--mgbce1go",      // a tatweel
        "xn--ab-0ea",        // a·b
        "xn--ab-3n4a",       // a・b
        "xn--ngb2j6q",       // both sets of Arabic digits
        "xn--ab-j1t",        // a non-joiner between Latin letters
        "xn--ab-m1t",        // a joiner between Latin letters
    ];
    assert_eq!(install(r#"{"format":"hostname"}"#, &["format=check"]), Ok(vec![]));
    let passes = |label: &str| refusal(&format!(r#""www.{label}.example""#)).is_none();
    valid.iter().for_each(|label| assert!(passes(label), "{label}"));
    invalid.iter().for_each(|label| assert!(!passes(label), "{label}"));
}

#[test]
fn each_ignored_keyword_gets_one_remark_with_its_remedy() {
    let schema = r##"{"$schema":"http://json-schema.org/draft-07/schema#","type":"object","properties":{
        "a":{"format":"uuid","nullable":true,"maxlength":3},
        "b":{"format":"date","prefixItems":[false],"then":false},
        "c":{"format":"int64","contentEncoding":"base64"},
        "d":{"$ref":"#/properties/a","minimum":1,"title":"D"}
    }}"##;
    let expected = [
        "`format` is ignored 2 times, first at /properties/a/format. Check it with --param format=check",
        "`nullable` is ignored at /properties/a/nullable. Allow null with --param nullable=true",
        r#"`format` is ignored at /properties/c/format. There is no check for "int64"; use other keywords"#,
        "`prefixItems` is ignored at /properties/b/prefixItems. It is no keyword of draft 7; name its draft in \
         `$schema`",
        "`minimum` is ignored at /properties/d/minimum. In draft 7, `$ref` hides it; move `$ref` into `allOf`",
        "`then` is ignored at /properties/b/then. It needs `if` beside it",
        "`contentEncoding` is ignored at /properties/c/contentEncoding. The contents of strings are not decoded; use \
         `pattern`",
        "`maxlength` is ignored at /properties/a/maxlength. No supported draft has this keyword; check its spelling \
         and its place",
    ];
    assert_eq!(install(schema, &["strict=no", "format=no"]).expect("a valid schema"), expected);
    refusal("{}");
    assert_eq!(remarks(), expected, "a validation adds none");
    assert_eq!(install(schema, &["strict=no", "nullable=yes"]).expect("a valid schema"), expected[2..]);
}

#[test]
fn annotations_data_and_names_of_fields_get_no_remark() {
    let schema = r##"{"title":"","x-a":{"b":1},"default":{"format":"date"},"example":1,"nullable":false,
        "properties":{"format":{"const":{"c":1}},"d":{"$ref":"#/shared/e"}},"shared":{"e":true}}"##;
    assert_eq!(install(schema, &[]), Ok(vec![]));
}

#[test]
fn remarks_name_at_most_ten_keywords() {
    let unknown: String = (0..25).map(|number| format!(r#","{}{number}":1"#, "k\\n".repeat(200))).collect();
    let remarks = install(&format!(r#"{{"type":"null"{unknown}}}"#), &["strict=false"]).expect("a valid schema");
    assert_eq!(remarks[10..], ["more keywords are ignored: 15"]);
    assert!(remarks.iter().all(|line| line.chars().count() <= 300 && !line.contains('\n')));
}

#[test]
fn a_keyword_that_must_be_a_mistake_is_refused() {
    let draft_7 = r#""$schema":"http://json-schema.org/draft-07/schema#""#;
    for (members, keyword) in [
        (r#""maxlength":3"#, "maxlength"),
        (r#""type":"string","then":false"#, "then"),
        (&format!(r#"{draft_7},"type":"array","prefixItems":[false]"#), "prefixItems"),
        (&format!(r##"{draft_7},"type":"array","items":{{"$ref":"#","minItems":1}}"##), "minItems"),
    ] {
        let error = install(&format!("{{{members}}}"), &[]).expect_err("it checks less than it says");
        assert!(error.starts_with(&format!("`{keyword}` is ignored")) && error.ends_with("strict=false"), "{error}");
    }
    let usual = r#"{"type":"string","format":"byte","contentEncoding":"base64","nullable":true}"#;
    assert_eq!(install(usual, &[]).expect("a valid schema").len(), 3);
}

#[test]
fn a_schema_that_refuses_nothing_is_refused() {
    let is_refused = |schema| install(schema, &[]).is_err_and(|error| error.contains("accepts every"));
    for schema in [
        "{}",
        r#"{"$defs":{"a":false}}"#,
        r#"{"properties":{"a":{"format":"int64"}},"minItems":0}"#,
        r##"{"items":{"$ref":"#"},"anyOf":[{},false],"if":false}"##,
    ] {
        assert!(is_refused(schema), "{schema}");
    }
    for schema in ["false", r#"{"oneOf":[{},{}]}"#, r##"{"items":{"$ref":"#/$defs/a"},"$defs":{"a":{"not":{}}}}"##] {
        assert_eq!(install(schema, &[]), Ok(vec![]), "{schema}");
    }
    assert_eq!(install("true", &[]), Ok(vec!["the schema accepts every JSON value".into()]));
    let expected = "the schema accepts every JSON value. Choose a schema with --param part=POINTER: \
        /components/schemas/Broken, /components/schemas/Item, /components/schemas/Order or /components/schemas/Unused";
    assert_eq!(install(API, &[]), Err(format!("{expected}. If that is intended, add --param strict=false")));
    assert_eq!(install(API, &["strict=false"]), Ok(vec![expected.into()]));
}
