//! Files in the forms that Consul, etcd, DynamoDB and cqlsh write.

use super::{good, options, read, read_with};
use crate::import::{InputFile, Options};
use std::io::{Cursor, Read as _};

const ETCD_HEADER: &str = r#""header":{"cluster_id":1,"member_id":2,"revision":9,"raft_term":2}"#;
const ETCD_ENTRY: &str = r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2,"value":"MQ=="}"#;

/// The fields that are not stored, and the warnings.
fn losses(text: &str, flags: &str) -> String {
    let source = InputFile::recognise(Box::new(Cursor::new(text.to_owned())), false, &options(flags)).unwrap();
    let contents = source.entries.map(|entry| entry.unwrap().content.unwrap());
    contents.map(|content| content.unused.concat() + &content.warnings.concat()).collect()
}

fn indented(text: &str) -> String {
    format!("{:#}", serde_json::from_str::<serde_json::Value>(text).unwrap())
}

fn error(text: &str, flags: &str) -> String {
    read_with(text.as_bytes(), &options(flags)).into_iter().find_map(Result::err).unwrap()
}

#[test]
fn values_of_consul_are_decoded() {
    let export = r#"[{"key":"app","flags":0,"value":""},{"key":"port","flags":0,"value":"ODA="}]"#;
    let api = r#"[{"LockIndex":0,"Key":"app","Flags":0,"Value":null,"CreateIndex":4,"ModifyIndex":4},
                  {"LockIndex":0,"Key":"port","Flags":7,"Value":"ODA=","CreateIndex":5,"ModifyIndex":6}]"#;
    for text in [export, &indented(export), &export.replace(":0", ":\"0\""), api] {
        assert_eq!(read(text), good(&["app/=", "port/=80"]), "{text}");
    }
    assert_eq!([losses(export, ""), losses(api, "")], ["", "\"flags\""]);
    assert_eq!(read_with(export.as_bytes(), &options("--format json")), good(&["app/=", "port/=ODA="]));
}

#[test]
fn files_that_only_resemble_an_export_are_not_converted() {
    assert_eq!(read(r#"[{"key":"a","flags":0,"value":"two words"}]"#), good(&["a/=two words"]));
    assert_eq!(read(r#"[{"key":"a","value":"test"}]"#), good(&["a/=test"]));
    let mixed = read(r#"[{"key":"a","flags":0,"value":"test"},{"key":"b","flags":0,"value":"two words"}]"#);
    assert!(mixed[0].as_ref().unwrap_err().contains("--format json"), "{mixed:?}");
    let entry = |key| format!(r#"{{"key":"{key}","value":"prod","create_revision":2,"mod_revision":2}}"#);
    assert_eq!(read(entry("/db")), good(&["/db/=prod"]));
    for by_chance in [&entry("/app/db/host"), r#"[{"key":"dark","flags":0,"value":"true"}]"#] {
        assert!(error(by_chance, "").contains("--format json"), "{by_chance}");
        assert!(read_with(by_chance.as_bytes(), &options("--key key --whole"))[0].is_ok());
    }
    assert!(error(r#"{"_id":{"$oid":"a"}}"#, "--key _id").ends_with("--key '_id.$oid'"));
    for order in [
        r#"{"Items":[{"size":{"M":2}}],"id":7}"#,
        r#"{"Items":[{"sku":1}],"id":7}"#,
        r#"{"Items":[],"id":7}"#,
        r#"{"kvs":[1],"id":7}"#,
    ] {
        assert_eq!(read_with(order.as_bytes(), &options("--key id")), good(&[&format!("7/={order}")]));
    }
}

#[test]
fn keys_and_values_of_etcd_are_decoded() {
    let leased = r#"{"key":"Yg==","create_revision":"4","mod_revision":"4","version":"1","lease":"77"}"#;
    let response = format!(r#"{{{ETCD_HEADER},"kvs":[{ETCD_ENTRY},{leased}],"count":2}}"#);
    for text in [&response, &indented(&response), &format!("{ETCD_ENTRY}\n{leased}")] {
        assert_eq!(read(text), good(&["a/=1", "b/="]), "{text}");
    }
    let warnings = losses(&response, "");
    assert!(warnings.contains("a lease") && warnings.contains("--keys-only"), "{warnings}");
    assert_eq!(read(format!("{{{ETCD_HEADER}}}")), good(&[]));
    for length in 1..response.len() {
        assert!(read(&response[..length]).iter().any(Result::is_err), "{}", &response[..length]);
    }
}

#[test]
fn a_missing_last_page_is_reported() {
    let etcd = format!(r#"{{{ETCD_HEADER},"kvs":[{ETCD_ENTRY}]"#);
    let scan = r#"{"Items":[{"id":{"S":"a"}}],"Count":1"#;
    for (page, more, flags) in [(&*etcd, r#""more":true"#, ""), (scan, r#""NextToken":"x""#, "--key id")] {
        assert!(losses(&format!("{page},{more}}}"), flags).contains("has more keys"));
        assert_eq!(losses(&format!("{page},{more}}}\n{page}}}"), flags), "");
    }
}

#[test]
fn the_keys_of_a_response_are_read_as_they_arrive() {
    let endless = Cursor::new(format!(r#"{{{ETCD_HEADER},"kvs":[{ETCD_ENTRY},"#)).chain(std::io::repeat(b' '));
    let mut entries = InputFile::recognise(Box::new(endless), true, &Options::default()).unwrap().entries;
    assert_eq!(entries.next().unwrap().unwrap().content.unwrap().items.len(), 1);
}

#[test]
fn items_of_dynamodb_become_plain_json() {
    let item = r#"{"id":{"S":"a"},"n":{"N":"12345678901234567890.123"},"sort":{"NS":["1","-2E+3"]},
        "value":{"M":{"b":{"B":"aGk="},"l":{"L":[{"BOOL":true},{"NULL":true},{"SS":["x y"]},{"BS":["aGk="]}]}}}}"#;
    let value = r#"{"b":"aGk=","l":[true,null,["x y"],["aGk="]]}"#;
    let plain = format!(r#"a/={{"id":"a","n":12345678901234567890.123,"sort":[1,-2E+3],"value":{value}}}"#);
    let export = format!(r#"{{"Item":{item}}}"#);
    let scan = format!(r#"{{"Items":[{item}],"Count":1,"ScannedCount":1,"ConsumedCapacity":null}}"#);
    for text in [item, &export, &scan, &indented(&scan), &format!("[{item}]")] {
        assert_eq!(read_with(text.as_bytes(), &options("--key id")), good(&[&plain]), "{text}");
        assert_eq!(read_with(text.as_bytes(), &options("--key value.b --value id")), good(&["hi/=a"]));
        assert!(error(text, "").contains("id, n, sort, value with --key"));
    }
    let dated = Cursor::new(r#"{"id":{"S":"a"},"expires_ms":{"N":"1700000000000"}}"#);
    let mut entries = InputFile::recognise(Box::new(dated), false, &options("--key id --value id")).unwrap().entries;
    assert_eq!(entries.next().unwrap().unwrap().content.unwrap().items[0].expires_ms, None);
    assert!(losses(item, "--key id --sort n").contains("10 sorts before 9"));
    assert_eq!(read_with(export.as_bytes(), &options("--key Item.id.S --value Item.id")), good(&[r#"a/={"S":"a"}"#]));
    assert_eq!(read(r#"{"Items": [ ], "Count": 0}"#), good(&[]));
}

#[test]
fn malformed_items_and_changes_of_dynamodb_are_refused() {
    let deep = format!(r#"{{"id":{}{{"S":""}}{}}}"#, r#"{"L":["#.repeat(500), "]}".repeat(500));
    for text in [r#"{"id":{"N":"1,\"x\":2"}}"#, r#"{"id":{"S":1}}"#, &deep] {
        assert!(error(text, "--key id").contains("its attribute \"id\""));
    }
    let change = r#"{"Metadata":{"WriteTimestampMicros":{"N":"1"}},"Keys":{"id":{"S":"a"}}}"#;
    assert!(error(change, "--key id").contains("Use a full export"));
}

#[test]
fn both_layers_of_the_escapes_of_cqlsh_are_resolved() {
    for (cell, value) in [
        (r#"\"a\""#, "\"a\""),
        (r#""{\"a\":1,\"b\":\"\"}""#, r#"{"a":1,"b":""}"#),
        (r#""a,5\"""#, "a,5\""),
        (r"one\\ntwo\\xa0\\x00", "one\ntwo\u{a0}\0"),
        (r"C:\\\\new\\\\", r"C:\new\"),
    ] {
        let text = format!("a,\r\nb,{cell}\r\nc,x\r\n");
        assert_eq!(
            read_with(text.as_bytes(), &options("--format cqlsh")),
            good(&["a/=", &format!("b/={value}"), "c/=x"])
        );
        assert!(error(&text, "").contains("--format cqlsh"), "{cell}");
    }
    for one_layer in [r#"a,"one\ntwo""#, r#"a,"C:\\dir""#] {
        assert!(error(one_layer, "--format cqlsh").contains("--quotes backslash"));
    }
}
