//! Tests of format detection and parsing, with files as other programs write them.

mod other_stores;
mod round_trip;

use super::*;
use clap::Parser;
use std::io::{Cursor, Write as _};

/// Parses a file. Returns the key, sort key, value and expiry of each put, or the line number and the error.
fn read_with(bytes: &[u8], options: &Options) -> Vec<Result<String, String>> {
    let entries = match InputFile::recognise(Box::new(Cursor::new(bytes.to_vec())), false, options) {
        Ok(source) => source.entries,
        Err(error) => return vec![Err(format!("{error:#}"))],
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let shown = |item: BatchItem| {
        let key = item.key.unwrap();
        let expires = item.expires_ms.map_or(String::new(), |at| format!(" until {at}"));
        format!("{}/{}={}{expires}", text(&key.partition_key), text(&key.sort_key), text(&item.value.unwrap()))
    };
    let mut all = Vec::new();
    for entry in entries {
        match entry {
            Err(error) => return [all, vec![Err(format!("{error:#}"))]].concat(),
            Ok(InputEntry { line, content: Err(reason), .. }) => all.push(Err(format!("line {line}: {reason}"))),
            Ok(InputEntry { content: Ok(EntryContent { items, .. }), .. }) => {
                all.extend(items.into_iter().map(|item| Ok(shown(item))))
            }
        }
    }
    all
}

fn read(bytes: impl AsRef<[u8]>) -> Vec<Result<String, String>> {
    read_with(bytes.as_ref(), &Options::default())
}

/// Parses import options from command-line flags.
fn options(flags: &str) -> Options {
    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        options: Options,
    }
    Flags::parse_from(std::iter::once("import").chain(flags.split_whitespace())).options
}

fn good(items: &[&str]) -> Vec<Result<String, String>> {
    items.iter().map(|item| Ok((*item).to_owned())).collect()
}

#[test]
fn json_comes_in_lines_in_an_array_or_over_several_lines() {
    let expected = good(&["a/=1", "b/s=x, \"y\" ]"]);
    let (one, other) = (r#"{"key":"a","value":1}"#, r#"{"key": "b", "sort": "s", "value": "x, \"y\" ]"}"#);
    for text in [
        format!("{one}\n{other}\n"),
        format!("\u{feff}{one}\r\n\r\n{other}"),
        format!("{one}\r{other}\r"),
        format!("[{one},{other}]"),
        format!("// keys, of May\n# by hand\n{one} // first\n{other}\n"),
        format!("/* keys,\n of May **/ [{one}, // first\n{other} /* last */]"),
        format!("\n [\r\n  {one} ,\r\n  {other}\r\n]\r\n"),
        format!("{}\n{other}", one.replace(',', ",\n  ")),
    ] {
        assert_eq!(read(&text), expected, "{text}");
    }
}

#[test]
fn json_values_are_stored_verbatim() {
    let text = r#"{"key": "k", "value": {"n": 1.50, "big": 12345678901234567890, "a": [true, null]}, "expires_ms": 9}
{"key_base64": "/w==", "value_base64": "YQ=="}
{"key": "e", "value": ""}
{"key": "s", "siblings": [{"value": "a"}, {"value_base64": "Yg==", "expires_ms": 7}]}"#;
    let object = r#"k/={"n":1.50,"big":12345678901234567890,"a":[true,null]} until 9"#;
    assert_eq!(read(text), good(&[object, "\u{fffd}/=a", "e/=", "s/=a", "s/=b until 7"]));
}

#[test]
fn a_bad_line_is_reported_and_later_lines_are_read() {
    let text = "{\"key\": \"a\", \"value\": \"cut\n{\"key\":\"b\",\"value\":2}\n{\"id\":\"c\"}\n{\"key\":\"d\",\"value\":null}\n";
    let all = read(text);
    assert_eq!(all[1], Ok("b/=2".into()));
    let errors: Vec<&String> = all.iter().filter_map(|one| one.as_ref().err()).collect();
    for (error, pieces) in
        errors.iter().zip([["line 1: ", "is not valid JSON"], ["line 3: ", "--key"], ["line 4: ", "null"]])
    {
        assert!(pieces.iter().all(|piece| error.contains(piece)), "{error}");
    }
    assert_eq!(errors.len(), 3);
}

#[test]
fn the_mark_of_a_second_file_does_not_become_a_part_of_a_key() {
    let rows = read("\u{feff}a,1\n\u{feff}b,2\nc,3\n");
    assert!(matches!(&rows[..], [Ok(_), Err(error), Ok(_)] if error.contains("byte order mark")), "{rows:?}");
}

#[test]
fn tables_come_with_any_separator_with_or_without_a_title() {
    let expected = good(&["a/=1,5", "b \"q\"/=two\nlines"]);
    for (separator, title) in [(';', "key;value\r\n"), ('\t', "Key\tValue\n"), ('|', ""), (',', "\u{feff}KEY,VALUE\n")]
    {
        let text = format!("{title}a{separator}\"1,5\"\r\n\"b \"\"q\"\"\"{separator}\"two\nlines\"\r\n");
        assert_eq!(read(&text), expected, "{text}");
    }
}

#[test]
fn a_first_line_may_declare_the_separator() {
    let text = "sep=;\r\nvalue;key\r\n1;a\r\n;\r\n";
    assert_eq!(read(text), good(&["a/=1"]));
    assert_eq!(read("sep=;\nReport 2026\n\nkey;value\na;1\n"), good(&["a/=1"]));
}

#[test]
fn a_markdown_fence_is_named_as_the_cause() {
    let rows = read("```json\n{\"key\":\"a\",\"value\":1}\n```\n");
    assert!(matches!(&rows[..], [Err(error)] if error.contains("Markdown fence")), "{rows:?}");
}

#[test]
fn utf_16_needs_its_byte_order_mark_or_its_name() {
    for text in ["key\tvalue\r\n名\t1\r\n", "\nkey,value\r\n名,1", "名,1\n", "{\"key\":\"名\",\"value\":1}"] {
        for (name, to_bytes) in [("utf-16le", u16::to_le_bytes as fn(u16) -> [u8; 2]), ("utf-16be", u16::to_be_bytes)] {
            let encoded = |text: &str| text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>();
            assert_eq!(read(encoded(&format!("\u{feff}{text}"))), good(&["名/=1"]), "{text}");
            assert_eq!(read_with(&encoded(text), &options(&format!("--encoding {name}"))), good(&["名/=1"]), "{text}");
            assert!(read(encoded(text)).remove(0).unwrap_err().contains("without a byte order mark"), "{text}");
        }
    }
}

#[test]
fn a_binary_file_is_refused() {
    for bytes in [&b"SQLite format 3\0a,b"[..], b"\xff\xfe\0\0a\0\0\0,\0\0\0b\0\0\0"] {
        assert!(read(bytes).remove(0).unwrap_err().contains("zero bytes"));
    }
}

#[test]
fn gzip_is_decompressed_and_a_truncated_file_is_an_error() {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(b"{\"key\":\"a\",\"value\":1}\n").unwrap();
    let packed = packed.finish().unwrap();
    assert_eq!(read(packed.repeat(2)), good(&["a/=1", "a/=1"]));
    assert!(read(&packed[..packed.len() - 4]).last().unwrap().is_err());
}

#[test]
fn columns_and_fields_can_be_chosen() {
    let fields = |key: &str, value: Option<&str>| Options {
        key: Some(key.to_owned()),
        value: value.map(str::to_owned),
        ..Options::default()
    };
    let table = "id,name,city\n1,Ada,London\n";
    assert_eq!(read_with(table.as_bytes(), &fields("id", Some("city"))), good(&["1/=London"]));
    assert_eq!(read_with(b"1,Ada,London\n", &fields("1", Some("3"))), good(&["1/=London"]));
    let asks = read(table).remove(0).unwrap_err();
    assert!(asks.contains("--key") && asks.contains("id, name, city"), "{asks}");
    let object = br#"{"id": 7, "name": "Ada"}"#;
    assert_eq!(read_with(object, &fields("id", None)), good(&[r#"7/={"id":7,"name":"Ada"}"#]));
    assert_eq!(read_with(object, &fields("id", Some("name"))), good(&["7/=Ada"]));
}

#[test]
fn a_path_names_a_nested_field_and_the_fields_beside_it_are_reported() {
    let text = r#"{"user": {"id": 7, "mails": ["a", "b"], "age": 3}, "a.b": "dotted", "a": {"b": "nested"}}"#;
    let paths = options("--key user.id --sort a.b --value user.mails.1");
    assert_eq!(read_with(text.as_bytes(), &paths), good(&["7/dotted=b"]));
    assert_eq!(json::read(text.as_bytes(), &paths).unwrap().unused, [r#""user.age""#, r#""user.mails.0""#]);
}

#[test]
fn chosen_parts_are_decoded_from_base64() {
    for text in [r#"{"key":"YQ==","sort":"Yg","value":"Pz8_"}"#, "key,sort,value\nYQ,Yg==,Pz8/"] {
        assert_eq!(read_with(text.as_bytes(), &options("--base64 key,sort,value")), good(&["a/b=???"]));
    }
    assert_eq!(read_with(b"YQ==,YQ==", &options("--base64 value")), good(&["YQ==/=a"]));
}

#[test]
fn an_option_that_does_not_fit_the_file_is_refused() {
    let object = r#"{"key":"a","value":1234}"#;
    for (text, flags, cause) in [
        (object, "--quotes none", "--quotes is for tables"),
        (object, "--separator ,", "--separator is for tables"),
        (object, "--title-row none", "--title-row is for tables"),
        (object, "--format json --columns a,b", "--columns is for tables"),
        (object, "--format etcd --sort day", "Leave out --sort"),
        (object, "--format consul", "not a Consul entry"),
        (object, "--format etcd", "not base64"),
        (object, "--format dynamodb", "not a DynamoDB item"),
        (object, "--base64 value", "not base64"),
        (object, "--base64 value --whole", "Use --value"),
        (r#"{"id":1}"#, "--key id --base64 value", "with --value"),
        (r#"{"rows":[{"id":1}]}"#, "--key rows", "Import that list"),
        ("a,b c", "--base64 value", "column 2 is not base64"),
        ("a,b", "--base64 sort", "needs a sort key"),
        ("a,b", "--columns id", "needs 2 names"),
        ("a,b", "--format cqlsh --quotes none", "Leave out"),
    ] {
        let error = read_with(text.as_bytes(), &options(flags)).remove(0).unwrap_err();
        assert!(error.contains(cause), "{flags}: {error}");
    }
    assert_eq!(read_with(b"{7};a\n", &options("--separator ;")), good(&["{7}/=a"]));
}

#[test]
fn a_space_after_each_separator_is_stripped() {
    assert_eq!(read("key, value\na, b c\n   \nd,e\n"), good(&["a/=b c", "d/=e"]));
    let error = read("key, value\na, \"b, c\"\n").remove(0).unwrap_err();
    assert!(error.contains("space before a quote"), "{error}");
}

#[test]
fn a_sort_column_is_not_mistaken_for_the_value() {
    let asks = read("key,sort\na,1\n").remove(0).unwrap_err();
    assert!(asks.contains("--value"), "{asks}");
}

#[test]
fn an_invalid_encoding_is_rejected_with_a_hint() {
    let error = read(b"key,value\ngr\xfc\xdfe,1\n").remove(0).unwrap_err();
    assert!(error.starts_with("line 2: ") && error.contains("--encoding"), "{error}");
    assert_eq!(read_with(b"key,value\ngr\xfc\xdfe,1\n", &options("--encoding latin1")), good(&["grüße/=1"]));
    let half_a_pair = read(b"\xff\xfea\0,\0b\0\n\0c\0,\0\x00\xd8\n\0d\0,\0e\0");
    assert!(half_a_pair[1].is_err() && half_a_pair[2] == Ok("d/=e".into()), "{half_a_pair:?}");
    assert!(read(b"PK\x03\x04").remove(0).unwrap_err().contains("save the sheet as CSV"));
}

#[test]
fn an_array_on_one_line_is_read_as_it_arrives() {
    let endless = std::io::Read::chain(&br#"[{"key":"a","value":1},"#[..], std::io::repeat(b' '));
    let mut entries = InputFile::recognise(Box::new(endless), true, &Options::default()).unwrap().entries;
    assert_eq!(entries.next().unwrap().unwrap().content.unwrap().items[0].value.as_deref(), Some(&b"1"[..]));
}

#[test]
fn no_part_of_a_file_is_dropped_silently() {
    for (text, cause) in [
        ("[{\"key\":\"a\",\"value\":1},\n", "line 2: the file ends before its array"),
        ("[{\"key\":\"a\",\"value\":1}]\n[{\"key\":\"b\",\"value\":2}]", "line 2: text follows"),
        ("{\"key\":\"a\",\"value\":1}\n/* open\n{\"key\":\"b\",\"value\":2}", "line 2: the comment is never closed"),
        ("{\"key\":\"a\",\"value\":1}\n/{\"key\":\"b\",\"value\":2}", "line 2: is not valid JSON"),
        ("key,value\na,1,\nb,1,5\n", "line 3: has 3 cells"),
        ("key,value\r\na,1\r\n\r\nb,1,5\r\n", "line 4: has 3 cells"),
        ("key,value\na,1\nb,\"open\nc,3\n", "line 3: has a quote that is never closed"),
    ] {
        let all = read(text);
        assert!(all[0] == Ok("a/=1".into()) && all[1].as_ref().is_err_and(|error| error.contains(cause)), "{all:?}");
    }
}

#[test]
fn a_chosen_sort_key_must_exist_and_other_fields_have_no_meaning() {
    let fields = options("--key id --sort day");
    let all = read_with(b"{\"id\":1,\"day\":2,\"siblings\":[]}\n{\"id\":1}", &fields);
    assert_eq!(all[0], Ok(r#"1/2={"id":1,"day":2,"siblings":[]}"#.into()));
    assert!(all[1].as_ref().unwrap_err().contains("no field \"day\""), "{all:?}");
}

#[test]
fn a_heading_and_empty_lines_above_the_title_row_are_no_data() {
    for above in ["\n\n", "Notes of May\n\n", "Notes;\n;\n", "# exported, by hand\n\n"] {
        let all = read(format!("{above}key;value\na;1\n;2\n"));
        assert_eq!(all, [Ok("a/=1".into()), Err("line 5: its key is empty".into())], "{above:?}");
    }
}

#[test]
fn ambiguous_input_is_rejected_with_the_option_that_resolves_it() {
    let lamp = r#"{"sku":"a","name":"Lamp","value":12}"#;
    let desk = r#"{"sku":"b","sort":3}"#;
    for (text, given, needed, puts) in [
        ("id,name\n1,Ada\n", "", "--title-row 1", &["1/=Ada"][..]),
        ("Nr,Wert\n1,a\n2,b\n", "", "--title-row 1", &["1/=a", "2/=b"]),
        ("ada,key\nbob,lock\n", "", "--title-row none", &["ada/=key", "bob/=lock"]),
        ("Report,May 2026\nkey,value\na,b\n", "", "--title-row 2", &["a/=b"]),
        ("Brot;1,50\nMilch;0,99\n", "", "--separator ;", &["Brot/=1,50", "Milch/=0,99"]),
        ("a\t\"Dune\" is a novel\n", "", "--quotes none", &["a/=\"Dune\" is a novel"]),
        ("a,\"5 inch\nb,6\nc,7 inch\"\n", "", "--quotes none", &["a/=\"5 inch", "b/=6", "c/=7 inch\""]),
        ("a,\"5\nb,6\"\n", "", "--quotes double", &["a/=5\nb,6"]),
        ("id,Name,zip\n7,Ada,007\n", "--key id", "--whole", &[r#"7/={"id":"7","Name":"Ada","zip":"007"}"#]),
        ("tag,uses\nred,2\nblue,1.5\n", "", "--title-row 1", &["red/=2", "blue/=1.5"]),
        ("7,Ada\n", "--key 1 --whole", "--columns id,name", &[r#"7/={"id":"7","name":"Ada"}"#]),
        ("7,Ada\n", "--key 1 --whole --title-row none", "--columns id,name", &[r#"7/={"id":"7","name":"Ada"}"#]),
        ("a,b\nc,d\n", "--key 1 --whole", "--title-row 1", &[r#"c/={"a":"c","b":"d"}"#]),
        ("a,b\nc,d\n", "--columns a,b", "--title-row 1", &["c/=d"]),
        (r#"a,{\"n\":1}"#, "", "--format cqlsh", &[r#"a/={"n":1}"#]),
        (r#"a,"\"b\", c\n""#, "", "--quotes backslash", &["a/=\"b\", c\n"]),
        (r"a,b\\nc", "", "--quotes double", &[r"a/=b\\nc"]),
        (r#"{"key":"a","flags":0,"value":"YQ=="}"#, "", "--format consul", &["a/=a"]),
        (r#"{"key":{"id":"a"},"value":1}"#, "", "--key key.id", &["a/=1"]),
        (lamp, "--key sku", "--whole", &[&format!("a/={lamp}")]),
        (lamp, "--key sku", "--value value", &["a/=12"]),
        (desk, "--key sku", "--whole", &[&format!("b/={desk}")]),
        (desk, "--key sku", "--sort sort", &[&format!("b/3={desk}")]),
    ] {
        let refused = read_with(text.as_bytes(), &options(given)).remove(0).unwrap_err();
        assert!(refused.contains(needed.split(' ').next().unwrap()), "{text}: {refused}");
        assert_eq!(read_with(text.as_bytes(), &options(&format!("{given} {needed}"))), good(puts), "{text}");
    }
}

#[test]
fn unambiguous_input_needs_no_option() {
    for (text, puts) in [
        ("ada,one\nbob,sort\n", &["ada/=one", "bob/=sort"][..]),
        ("ada,sort\n", &["ada/=sort"]),
        ("Brot;1,50\nMilch;1\n", &["Brot/=1,50", "Milch/=1"]),
        ("a\t[1,2,3]\nb\t[4,5,6]\n", &["a/=[1,2,3]", "b/=[4,5,6]"]),
        ("a,5\" disk\nb,7\n", &["a/=5\" disk", "b/=7"]),
        ("a,\"Dear Bob\nwell, then\"\n", &["a/=Dear Bob\nwell, then"]),
        ("key,sort,value,expires_ms,encoding\n'=1,,'+1,,\n", &["'=1/='+1"]),
        ("#f00,red\n//cdn,1\n/*,all\n", &["#f00/=red", "//cdn/=1", "/*/=all"]),
        (r"a,\\host\new", &[r"a/=\\host\new"]),
        (r#"a,"C:\new\""#, &[r"a/=C:\new\"]),
        (r#"a,"[""\""""]""#, &[r#"a/=["\""]"#]),
        ("", &[]),
    ] {
        assert_eq!(read(text), good(puts), "{text}");
    }
    assert_eq!(read_with(br#"{"id":1,"sort":"s","value":2}"#, &options("--key id")), good(&["1/s=2"]));
}

#[test]
fn the_import_reports_the_format_and_the_unused_fields() {
    let source =
        |text: &'static str| InputFile::recognise(Box::new(text.as_bytes()), false, &Options::default()).unwrap();
    let table = source("Notes\nkey;value;note\n");
    assert_eq!(
        table.format,
        r#"a table with ';' between the cells and titles in line 2; key: "key", value: "value" (UTF-8)"#
    );
    assert_eq!(table.unused, [r#""note""#]);
    assert!(source("a,b\n").format.contains("no title row; key: column 1, value: column 2"));
    let mut objects = source(r#"{"key":"a","value_base64":"","written":"1","note":0}"#);
    assert_eq!(objects.entries.next().unwrap().unwrap().content.unwrap().unused, [r#""note""#]);
}

#[test]
fn endless_input_is_refused_with_a_short_message() {
    for (start, filling) in [(&b""[..], b','), (b"\xff\xfe", b'x')] {
        let endless = std::io::Read::chain(start, std::io::repeat(filling));
        let error = InputFile::recognise(Box::new(endless), true, &Options::default()).err().unwrap().to_string();
        assert!(error.contains("is longer than") && error.len() < 300, "{error}");
    }
    let wide = read("\u{1b},".repeat(20_000)).remove(0).unwrap_err();
    assert!(wide.contains("20001 cells"), "{wide}");
}

#[tokio::test]
async fn rows_of_an_open_pipe_are_passed_on_before_more_arrive() {
    for text in ["key,value\na,1\n", "{\"key\":\"a\",\"value\":1}\n"] {
        let (output, mut input) = std::io::pipe().unwrap();
        input.write_all(text.as_bytes()).unwrap();
        let source = InputFile::recognise(Box::new(output), true, &Options::default()).unwrap();
        let mut entries = ReadAhead::start(source.entries);
        assert!(matches!(entries.next().await, Some(InputEvent::Entry(Ok(InputEntry { content: Ok(_), .. })))));
        assert!(matches!(entries.next().await, Some(InputEvent::Pause)));
        drop(input);
        assert!(entries.next().await.is_none());
    }
}

#[test]
fn each_kind_of_line_end_gives_the_same_rows_and_line_numbers() {
    for lines in [
        [
            r#"{"key":"a","value":1}"#,
            "",
            r#"{"key":"b","value":2}"#,
            r#"{"key":"c","value":"#,
            r#"{"key":"d","value":4}"#,
        ],
        ["sep=;", "a;1", "b;2", "c;3;3", "d;4"],
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let mut rows = read(lines.join(end));
            assert!(rows.remove(2).unwrap_err().starts_with("line 4: "), "{end:?}");
            assert_eq!(rows, good(&["a/=1", "b/=2", "d/=4"]), "{end:?}");
        }
    }
}

#[test]
fn a_whole_row_leaves_out_empty_columns_without_a_title() {
    let rows = read_with(b"id,,name,\nc1,,Ada,\nc2,,Bo\nc3,,Cy,x\n", &options("--key id --whole"));
    assert_eq!(rows[..2], good(&[r#"c1/={"id":"c1","name":"Ada"}"#, r#"c2/={"id":"c2","name":"Bo"}"#]));
    assert!(rows[2].as_ref().unwrap_err().contains("column 4, which has no title"), "{rows:?}");
}
