//! Reads, compares and searches documents.

use mks_json_text::{Document, Kind, Pointer};

fn parse(json: &str) -> Document<'_> {
    Document::parse(json.as_bytes()).expect("valid JSON")
}

fn found(json: &str, pointer: &str) -> Option<String> {
    Pointer::parse(pointer).expect("a pointer").find(parse(json).root()).map(|value| value.text().to_owned())
}

#[test]
fn a_pointer_gives_the_text_of_its_value() {
    let json = r#" { "a/b" : [ 1.50 , "]\\\"" , {"~":null}, true ], "":{}, "\u0063":-1e5, "d":1, "d":false} "#;
    for (pointer, text) in [
        ("", json.trim()),
        ("/a~1b/0", "1.50"),
        ("/a~1b/1", r#""]\\\"""#),
        ("/a~1b/2/~0", "null"),
        ("/a~1b/3", "true"),
        ("/", "{}"),
        ("/c", "-1e5"),
        ("/d", "false"),
    ] {
        assert_eq!(found(json, pointer).as_deref(), Some(text), "{pointer}");
    }
    for pointer in ["/a", "/a~1b/4", "/a~1b/01", "/a~1b/+1", "/a~1b/-", "/a~1b/", "/c/0", "/a~1b/1/0"] {
        assert_eq!(found(json, pointer), None, "{pointer}");
    }
}

#[test]
fn each_value_and_name_has_its_pointer() {
    let document = parse(r#"{"a/b":[0,{"c":[]}],"d":1}"#);
    let pointers: Vec<_> = document.values().map(|value| document.pointer_to(value.position())).collect();
    assert_eq!(pointers, ["", "/a~1b", "/a~1b", "/a~1b/0", "/a~1b/1", "/a~1b/1/c", "/a~1b/1/c", "/d", "/d"]);
}

#[test]
fn a_wrong_pointer_gets_its_remedy() {
    for (text, remedy) in
        [("total", "Write /total"), ("$.items[0].n", "Write /items/0/n"), ("#/a", "Write /a"), ("/a~b", "~0 for ~")]
    {
        let error = Pointer::parse(text).expect_err("no pointer");
        assert!(error.contains(remedy), "{error}");
    }
}

#[test]
fn values_are_equal_whatever_their_spelling() {
    let are_equal = |a, b| parse(a).root() == parse(b).root();
    assert!(are_equal(r#"{"a":[1,"x"],"b":null}"#, r#"{ "b":0, "b":null, "\u0061":[1.0, "\u0078"] }"#));
    for (a, b) in [("1", "\"1\""), ("0", "false"), ("[1,2]", "[2,1]"), ("[1]", "[1,1]"), (r#"{"a":null}"#, "{}")] {
        assert!(!are_equal(a, b), "{a} and {b}");
    }
}

#[test]
fn any_depth_is_read_without_recursion() {
    let json = "[".repeat(200_000) + &"]".repeat(200_000);
    let deep = parse(&json);
    assert_eq!((deep.depth(), deep.root().kind()), (200_000, Kind::Array));
    assert_ne!(deep.root(), parse("[[[]]]").root());
}

#[test]
fn an_error_names_its_place() {
    let error = |bytes| Document::parse(bytes).expect_err("no JSON");
    assert_eq!(error(b"{\n\"a\" 1}"), "expected `:` at line 2 column 5");
    assert_eq!(error(b"\"a\xFF\""), "byte 3 is not UTF-8");
}
