//! Files as people have them, and the puts that they stand for.

use super::*;
use std::io::Cursor;

/// Key, sort key, value and expiry of each put, or the line and the reason.
fn read_with(bytes: &[u8], fields: &Fields) -> Vec<Result<String, String>> {
    let input: Box<dyn BufRead> = Box::new(BufReader::with_capacity(16, Cursor::new(bytes.to_vec())));
    let entries = match source(input, fields) {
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
            Ok(Entry { line, items: Err(reason), .. }) => all.push(Err(format!("line {line}: {reason}"))),
            Ok(Entry { items: Ok(items), .. }) => all.extend(items.into_iter().map(|item| Ok(shown(item)))),
        }
    }
    all
}

fn read(bytes: impl AsRef<[u8]>) -> Vec<Result<String, String>> {
    read_with(bytes.as_ref(), &Fields::default())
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
        format!("[{one},{other}]"),
        format!("\n [\r\n  {one} ,\r\n  {other}\r\n]\r\n"),
        format!("{}\n{other}", one.replace(',', ",\n  ")),
    ] {
        assert_eq!(read(&text), expected, "{text}");
    }
}

#[test]
fn values_stay_as_they_stand_in_the_file() {
    let text = r#"{"key": "k", "value": {"n": 1.50, "big": 12345678901234567890, "a": [true, null]}, "expires_ms": 9}
{"key_base64": "/w==", "value_base64": "YQ=="}
{"key": "e", "value": ""}
{"key": "s", "siblings": [{"value": "a"}, {"value_base64": "Yg==", "expires_ms": 7}]}"#;
    let object = r#"k/={"n":1.50,"big":12345678901234567890,"a":[true,null]} until 9"#;
    assert_eq!(read(text), good(&[object, "\u{fffd}/=a", "e/=", "s/=a", "s/=b until 7"]));
}

#[test]
fn a_bad_line_is_named_and_those_behind_it_are_read() {
    let text = "{\"key\": \"a\", \"value\": \"cut\n{\"key\":\"b\",\"value\":2}\n{\"id\":\"c\"}\n{\"key\":\"d\",\"value\":null}\n";
    let all = read(text);
    assert_eq!(all[1], Ok("b/=2".into()));
    let errors: Vec<&String> = all.iter().filter_map(|one| one.as_ref().err()).collect();
    for (error, pieces) in errors.iter().zip([["line 1: ", "is no JSON"], ["line 3: ", "--key"], ["line 4: ", "null"]])
    {
        assert!(pieces.iter().all(|piece| error.contains(piece)), "{error}");
    }
    assert_eq!(errors.len(), 3);
}

#[test]
fn tables_come_with_any_separator_with_or_without_a_title() {
    let expected = good(&["a/=1,5", "b \"q\"/=two\nlines"]);
    for (separator, title) in [(';', "key;value\r\n"), ('\t', "Key\tValue\n"), ('|', ""), (',', "\u{feff}KEY,VALUE\n")]
    {
        let text = format!("{title}a{separator}\"1,5\"\r\n\"b \"\"q\"\"\"{separator}\"two\nlines\"\r\n");
        assert_eq!(read(&text), expected, "{text}");
    }
    let text = "sep=;\r\nvalue;key\r\n1;a\r\n;\r\n";
    assert_eq!(read(text), good(&["a/=1"]));
}

#[test]
fn utf_16_from_a_spreadsheet_is_read() {
    let units: Vec<u16> = "\u{feff}key\tvalue\r\ngrüße\t1\r\n".encode_utf16().collect();
    let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
    let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
    assert_eq!([read(little), read(big)], [good(&["grüße/=1"]), good(&["grüße/=1"])]);
}

#[test]
fn columns_and_fields_can_be_chosen() {
    let fields = |key: &str, value: Option<&str>| Fields {
        key: Some(key.to_owned()),
        sort: None,
        value: value.map(str::to_owned),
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
fn a_space_behind_each_separator_is_no_part_of_the_cells() {
    assert_eq!(read("key, value\na, b c\n   \nd,e\n"), good(&["a/=b c", "d/=e"]));
    let error = read("key, value\na, \"b, c\"\n").remove(0).unwrap_err();
    assert!(error.contains("space before a quote"), "{error}");
}

#[test]
fn a_sort_key_is_not_taken_for_a_missing_value() {
    let asks = read("key,sort\na,1\n").remove(0).unwrap_err();
    assert!(asks.contains("--value"), "{asks}");
}

#[test]
fn another_encoding_is_refused_with_the_way_out() {
    let error = read(b"key,value\ngr\xfc\xdfe,1\n").remove(0).unwrap_err();
    assert!(error.starts_with("line 2: ") && error.contains("iconv"), "{error}");
    assert!(read("").remove(0).unwrap_err().contains("empty"));
}

#[test]
fn an_array_on_one_line_is_read_as_it_arrives() {
    let endless = std::io::Read::chain(&br#"[{"key":"a","value":1},"#[..], std::io::repeat(b' '));
    let mut entries = source(Box::new(BufReader::new(endless)), &Fields::default()).unwrap().entries;
    assert_eq!(entries.next().unwrap().unwrap().items.unwrap()[0].value.as_deref(), Some(&b"1"[..]));
}

#[test]
fn no_part_of_a_file_is_dropped_in_silence() {
    for (text, cause) in [
        ("[{\"key\":\"a\",\"value\":1},\n", "line 2: the file ends before its array"),
        ("[{\"key\":\"a\",\"value\":1}]\n[{\"key\":\"b\",\"value\":2}]", "line 2: text follows"),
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
    let fields = Fields { key: Some("id".into()), sort: Some("day".into()), value: None };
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
