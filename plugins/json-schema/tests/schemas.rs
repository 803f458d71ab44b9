//! Examples of schemas, refusals and mistakes.

use mks_guest_sdk::inspector::Finding;
use mks_guest_sdk::testing::{check_parameters, inspect, set_parameters};
use mks_plugin_json_schema::JsonSchema;

const ORDER: &str = r##"{
    "type": "object",
    "required": ["id", "total"],
    "additionalProperties": false,
    "properties": {
        "id": {"type": "string", "pattern": "^o-\\d+$"},
        "total": {"type": "number", "minimum": 0, "multipleOf": 0.01},
        "state": {"enum": [
            "open",
            "sent"
        ]},
        "note": {"anyOf": [{"type": "string", "maxLength": 5}, {"type": "null"}]},
        "items": {"type": "array", "items": {"$ref": "#/$defs/item"}}
    },
    "$defs": {"item": {"required": ["n"], "properties": {"n": {"type": "integer"}}}}
}"##;

fn refusal(schema: &str, value: impl AsRef<[u8]>) -> Option<String> {
    set_parameters(&[("schema", schema)]);
    match inspect::<JsonSchema>("", value).expect("a valid schema") {
        Finding::Keep => None,
        Finding::Reject(reason) => Some(reason),
        Finding::Replace(_) => panic!("a validator replaces nothing"),
    }
}

#[track_caller]
fn assert_separates(schema: &str, valid: &str, invalid: &str, expected: &str) {
    assert_eq!(refusal(schema, valid), None, "{schema}");
    assert_eq!(refusal(schema, invalid).as_deref(), Some(expected), "{schema}");
}

fn mistake(schema: impl AsRef<[u8]>) -> String {
    set_parameters(&[("schema", schema)]);
    check_parameters::<JsonSchema>().expect_err("the schema is wrong")
}

#[test]
fn a_refusal_names_the_field_and_the_rule() {
    let valid = r#"{"id":"o-1","total":19.99,"state":"open","note":null,"items":[{"n":2.0}]}"#;
    for (invalid, expected) in [
        (r#"{"id":"o-1","total":-1}"#, "/total: must be at least 0 (minimum)"),
        (r#"{"id":"o-1","total":1.001}"#, "/total: must be a multiple of 0.01 (multipleOf)"),
        (r#"{"id":"o-1"}"#, "/total: is missing (required)"),
        (r#"{"id":"1","total":"1"}"#, r"/id: must match ^o-\d+$ (pattern); /total: must be a number (type)"),
        (r#"{"id":"o-1","total":1,"state":"x"}"#, r#"/state: must be one of ["open","sent"] (enum)"#),
        (r#"{"id":"o-1","total":1,"a/b":0}"#, "/a~1b: is not allowed (additionalProperties)"),
        (r#"{"id":"o-1","total":1,"items":[{"n":1},{"n":1.5}]}"#, "/items/1/n: must be an integer (type)"),
        (r#"{"id":"o-1","total":1,"note":"too long"}"#, "/note: must have at most 5 characters (maxLength)"),
        (r#"{"id":"o-1","total":1,"note":1}"#, "/note: must match one of the alternatives (anyOf)"),
        ("[]", "the value: must be an object (type)"),
    ] {
        assert_separates(ORDER, valid, invalid, expected);
    }
}

#[test]
fn rules_for_scalars_are_exact() {
    for (schema, valid, invalid, demand) in [
        (r#"{"maximum":9007199254740992}"#, "-1e400", "9007199254740993", "be at most 9007199254740992 (maximum)"),
        (r#"{"exclusiveMinimum":0}"#, "1e-400", "-0.0", "be more than 0 (exclusiveMinimum)"),
        (r#"{"exclusiveMaximum":1}"#, "\"2\"", "1.0", "be less than 1 (exclusiveMaximum)"),
        (r#"{"type":["integer","null"]}"#, "1e400", "1.00000000000000000001", "be null or an integer (type)"),
        (r#"{"const":{"a":1}}"#, r#"{"\u0061":1.0}"#, r#"{"a":true}"#, r#"be {"a":1} (const)"#),
        (r#"{"minLength":2}"#, r#""üü""#, r#""\ud83d\ude00""#, "have at least 2 characters (minLength)"),
        (r#"{"pattern":"^(?!x)\\p{L}$"}"#, r#""ü""#, r#""x""#, r"match ^(?!x)\p{L}$ (pattern)"),
        (r#"{"pattern":"^\\_\\d$"}"#, r#""_1""#, r#""_x""#, r"match ^\_\d$ (pattern)"),
        (r#"{"format":"password","not":{"const":1}}"#, r#""x""#, "1", r#"not match {"const":1} (not)"#),
    ] {
        assert_separates(schema, valid, invalid, &format!("the value: must {demand}"));
    }
}

#[test]
fn rules_for_arrays_name_the_item() {
    let tuple = r#"{"prefixItems":[{"type":"string"}],"items":{"type":"null"}}"#;
    assert_separates(tuple, r#"["a",null]"#, r#"["a",null,1]"#, "/2: must be null (type)");
    let unique = r#"{"uniqueItems":true}"#;
    assert_separates(unique, "[1,true]", "[[1],2,[1.0]]", "/2: must differ from all earlier items (uniqueItems)");
    assert_separates(r#"{"minItems":1}"#, "[0]", "[]", "the value: must have at least 1 item (minItems)");
    let ones = r#"{"contains":{"const":1},"maxContains":2}"#;
    assert_separates(ones, "[0,1]", "[0]", "the value: must have at least 1 matching item (contains)");
    assert_separates(ones, "[1,1]", "[1,1,1]", "the value: must have at most 2 matching items (maxContains)");
    let closed = r#"{"allOf":[{"prefixItems":[true]}],"contains":{"const":1},"unevaluatedItems":false}"#;
    assert_separates(closed, "[0,1]", "[0,1,2]", "/2: is not allowed (unevaluatedItems)");
}

#[test]
fn rules_for_objects_name_the_member() {
    for (schema, invalid, expected) in [
        (r#"{"maxProperties":2}"#, r#"{"a":1,"b":1,"c":1}"#, "the value: must have at most 2 fields (maxProperties)"),
        (
            r#"{"propertyNames":{"maxLength":1}}"#,
            r#"{"ab":1}"#,
            "/ab: its name must have at most 1 character (maxLength)",
        ),
        (r#"{"patternProperties":{"^x":false}}"#, r#"{"xy":1}"#, "/xy: is not allowed (patternProperties)"),
        (r#"{"dependentRequired":{"a":["b"]}}"#, r#"{"a":1}"#, "/b: is missing, but a needs it (dependentRequired)"),
        (r#"{"dependentSchemas":{"c":{"required":["d"]}}}"#, r#"{"c":1}"#, "/d: is missing (required)"),
        (r#"{"if":{"required":["a"]},"then":{"required":["b"]}}"#, r#"{"a":1}"#, "/b: is missing (required)"),
        (r#"{"if":{"required":["a"]},"else":false}"#, "{}", "the value: is not allowed (else)"),
        (
            r#"{"oneOf":[true,{"required":["c"]}]}"#,
            r#"{"c":1}"#,
            "the value: must match only one of the alternatives (oneOf)",
        ),
    ] {
        assert_separates(schema, r#"{"a":1,"b":2}"#, invalid, expected);
    }
}

#[test]
fn only_matching_alternatives_evaluate_members() {
    let schema =
        r#"{"anyOf":[{"properties":{"a":true}},{"properties":{"b":{"const":1}}}],"unevaluatedProperties":false}"#;
    assert_separates(schema, r#"{"a":1,"b":1}"#, r#"{"a":1,"b":2}"#, "/b: is not allowed (unevaluatedProperties)");
}

#[test]
fn a_refusal_explains_the_alternative_that_a_tag_selects() {
    let schema = r#"{"oneOf":[
        {"required":["iban"],"properties":{"kind":{"const":"bank"}}},
        {"required":["number"],"properties":{"kind":{"const":"card"}}}
    ]}"#;
    assert_separates(schema, r#"{"kind":"bank","iban":1}"#, r#"{"kind":"card"}"#, "/number: is missing (required)");
}

#[test]
fn references_find_identifiers_anchors_and_dynamic_anchors() {
    for definitions in [
        r##""$ref":"#/$defs/a~1b%20c","$defs":{"a/b c":{"items":{"type":"null"}}}"##,
        r##""$ref":"#/components/list","components":{"list":{"items":{"type":"null"}}}"##,
        r##""items":{"$ref":"../item#it"},"$defs":{"a":{"$id":"/item","$anchor":"it","type":"null"}}"##,
        r##""$ref":"list","$defs":{"own":{"$dynamicAnchor":"item","type":"null"},
            "list":{"$id":"list","items":{"$dynamicRef":"#item"},"$defs":{"any":{"$dynamicAnchor":"item"}}}}"##,
    ] {
        let schema = format!(r#"{{"$id":"https://shop.example/v1/order",{definitions}}}"#);
        assert_separates(&schema, "[null]", "[1]", "/0: must be null (type)");
    }
}

#[test]
fn an_older_draft_keeps_its_meaning() {
    let tuple = r#""items":[true],"additionalItems":false"#;
    let beside = r##""items":{"$ref":"#/definitions/a","minimum":5},"definitions":{"a":{"maximum":1}}"##;
    let recursive = r##""$recursiveAnchor":true,"maxItems":1,"$ref":"list",
        "$defs":{"list":{"$id":"list","$recursiveAnchor":true,"items":{"$recursiveRef":"#"}}}"##;
    for (draft, keywords, valid, invalid, expected) in [
        ("draft-04", r#""minimum":1,"exclusiveMinimum":true"#, "2", "1", "the value: must be more than 1 (minimum)"),
        ("draft-04", r#""type":"integer","const":2"#, "1", "1.0", "the value: must be an integer (type)"),
        ("draft-06", tuple, "[1]", "[1,2]", "/1: is not allowed (additionalItems)"),
        ("draft-07", beside, "[1]", "[2]", "/0: must be at most 1 (maximum)"),
        ("draft/2019-09", recursive, "[[1]]", "[[1,2]]", "/0: must have at most 1 item (maxItems)"),
    ] {
        let schema = format!(r#"{{"$schema":"http://json-schema.org/{draft}/schema#",{keywords}}}"#);
        assert_separates(&schema, valid, invalid, expected);
    }
}

#[test]
fn a_value_that_parsers_read_differently_is_refused() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!(refusal(r##"{"items":{"$ref":"#"}}"##, nested(64)), None);
    for (value, reason) in [
        (&b""[..], "the value is no JSON: EOF while parsing a value at line 1 column 0"),
        (b"\"\xFF\"", "the value is no JSON: byte 2 is not UTF-8"),
        (b"\xEF\xBB\xBF{}", "the value begins with a byte order mark. Send JSON in UTF-8 without one"),
        (br#"[{"a":1,"b":2,"\u0061":3}]"#, "/0/a: appears twice in the value; remove one"),
        (nested(100_000).as_bytes(), "the value has more than 64 levels of objects and arrays; use fewer"),
    ] {
        assert_eq!(refusal("true", value).as_deref(), Some(reason));
    }
}

#[test]
fn a_validation_without_an_end_is_refused_also_within_not() {
    let doubling = r##"{"allOf":[{"items":{"$ref":"#"}},{"items":{"$ref":"#"}}]}"##;
    let circle = r##"{"$dynamicAnchor":"a","not":{"$dynamicRef":"#a"}}"##;
    for schema in [doubling, circle] {
        let reason = refusal(schema, "[".repeat(60) + &"]".repeat(60)).expect("a refusal");
        assert!(reason.contains("too many steps"), "{reason}");
    }
}

#[test]
fn a_refusal_is_one_line_of_at_most_300_characters() {
    let reason = refusal(r#"{"items":false}"#, "[1,2,3,4,5,6,7]").expect("a refusal");
    assert!(reason.ends_with("/4: is not allowed (items); and more"), "{reason}");
    let long = "ü\\n".repeat(500);
    let schema = format!(r#"{{"additionalProperties":{{"const":"{long}"}}}}"#);
    let reason = refusal(&schema, format!(r#"{{"{long}a":1,"{long}b":1}}"#)).expect("a refusal");
    assert!(reason.chars().count() <= 300 && !reason.contains('\n'), "{reason}");
    assert!(reason.contains("a: must be") && reason.ends_with("(const); and more"), "{reason}");
}

#[test]
fn a_wrong_schema_is_explained() {
    for (schema, explanation) in [
        ("{\n\"type\": \"object\"\n\"title\": \"\"}", "the schema is no JSON: expected `,` or `}` at line 3 column 1"),
        ("order.json", "write schema=@order.json"),
        ("[]", "the schema must be an object"),
        (r#"{"type":"null","type":"array"}"#, "/type: appears twice in the schema"),
        (r#"{"properties":{"a":"string"}}"#, "/properties/a in the schema must be an object"),
        (r#"{"properties":{"a":{"type":"int"}}}"#, r#"/properties/a/type in the schema must be "null", "#),
        (r#"{"properties":{"a":{"required":true}}}"#, "/properties/a/required in the schema must be an array"),
        (r#"{"title":{"type":"string"}}"#, "/title in the schema must be a string"),
        (r#"{"minimum":"1"}"#, "/minimum in the schema must be a number"),
        (r#"{"maxLength":-1}"#, "must be an integer of at least 0"),
        (r#"{"multipleOf":0}"#, "must be a number above 0"),
        (r#"{"anyOf":[]}"#, "at least one schema"),
        (r#"{"items":[true]}"#, "prefixItems"),
        (r#"{"pattern":"("}"#, "/pattern in the schema is no regular expression"),
        (r#"{"pattern":"\\Aa"}"#, "/pattern in the schema is no regular expression"),
        (r#"{"$schema":"https://shop.example/meta"}"#, "names none of the drafts"),
        (r#"{"$ref":"https://shop.example/a"}"#, "https://shop.example/a, but remote references are not loaded"),
        (r#"{"$ref":"item.json"}"#, "item.json, but remote references are not loaded"),
        (r##"{"$ref":"#/$defs/a"}"##, "/$ref in the schema refers to #/$defs/a, which does not exist"),
        (r##"{"allOf":[{"$ref":"#"}]}"##, "refers to itself"),
        (r#"{"$defs":{"a":{"$id":"x"},"b":{"$id":"x"}}}"#, "/$defs/b/$id in the schema is the identifier of another"),
        (r#"{"$defs":{"a":{"$anchor":"x"},"b":{"$anchor":"x"}}}"#, r#"has the anchor "x""#),
        (&(r#"{"not":"#.repeat(200) + "true" + &"}".repeat(200)), "more than 128 levels"),
    ] {
        assert!(mistake(schema).contains(explanation), "{}", mistake(schema));
    }
}

#[test]
fn a_schema_file_from_windows_is_read() {
    let file = "\u{feff}{\r\n\"const\": \"ü\"\r\n}\r\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| file.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
    for encoded in [file.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        set_parameters(&[("schema", encoded)]);
        assert_eq!(check_parameters::<JsonSchema>(), Ok(()));
        assert_eq!(inspect::<JsonSchema>("", "\"ü\""), Ok(Finding::Keep));
    }
    assert!(mistake(b"{\0}\0").contains("UTF-8"));
}

#[test]
fn the_schema_is_a_parameter_and_no_argument() {
    set_parameters(&[("shema", "true")]);
    assert!(check_parameters::<JsonSchema>().expect_err("it has no schema").contains("--param schema=@"));
    set_parameters(&[("schema", "true")]);
    assert!(inspect::<JsonSchema>("{}", "1").expect_err("it has an argument").contains("takes none"));
}

#[test]
fn a_repeated_group_checks_a_long_string() {
    // Eight captures end backtracking at 19 KB, which keeps the test quick.
    let long = "ab".repeat(10_000);
    let expected = "the value: must match ^((((((((a|b))))))))*$ (pattern)";
    assert_separates(
        r#"{"pattern":"^((((((((a|b))))))))*$"}"#,
        &format!(r#""{long}""#),
        &format!(r#""{long}c""#),
        expected,
    );
}

#[test]
fn a_string_that_is_too_long_for_backtracking_is_refused_with_its_field() {
    let long = "a".repeat(500_001);
    let cause = "is too long for the repeated group in ((?!x).)*; send at most 500000 bytes, or simplify the pattern";
    for rule in [r#"{"pattern":"((?!x).)*"}"#, r#"{"not":{"pattern":"((?!x).)*"}}"#] {
        let refused = refusal(&format!(r#"{{"properties":{{"s":{rule}}}}}"#), format!(r#"{{"s":"{long}"}}"#));
        assert_eq!(refused, Some(format!("/s: {cause}")));
    }
    let refused = refusal(r#"{"patternProperties":{"((?!x).)*":true}}"#, format!(r#"{{"{long}":1}}"#)).unwrap();
    assert!(refused.starts_with("/aaa") && refused.ends_with(cause), "{refused}");
}
