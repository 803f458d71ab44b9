//! Every export can be imported again.

use crate::export::Format;
use crate::format::export_csv::Content;
use crate::format::json_lines::LINE_BYTES_MAX;
use crate::format::states;
use crate::import::objects::Objects;
use crate::import::{InputEntry, InputFile, Options, text};
use crate::ui::units::VALUE_BYTES_MAX;
use mks_proto::v1::{GetResponse, Item, Version};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::io::Cursor;

/// Key, sort key, value and expiry.
type Put = (Vec<u8>, Vec<u8>, Vec<u8>, u64);

/// Strings that are special to a file format, to a spreadsheet, or to format detection.
const PIECES: [&str; 24] = [
    ",", ";", "\t", "|", "\"", "'", "\\", "\n", "\r", " ", "\0", "{", "}", "[", "]", "=", "+", "-1", "key", "value",
    "base64", "sep=", "\u{feff}", "名",
];

fn bytes(pieces_min: usize) -> impl Strategy<Value = Vec<u8>> {
    let text = vec(prop::sample::select(&PIECES[..]), pieces_min..8).prop_map(|pieces| pieces.concat().into_bytes());
    prop_oneof![5 => text, 1 => vec(any::<u8>(), pieces_min..8)]
}

fn item(key: &[u8], sort: &[u8], versions: impl IntoIterator<Item = (Vec<u8>, u64)>) -> Item {
    let mut versions = versions.into_iter().map(|(value, expires_ms)| Version {
        value: value.into(),
        written: 1,
        expires_ms,
        revision: 0,
    });
    let record = Some(GetResponse { version: versions.next(), siblings: versions.collect(), ..GetResponse::default() });
    Item { partition_key: key.to_vec().into(), sort_key: sort.to_vec().into(), record, value_bytes: 0 }
}

fn export(format: Format, items: &[Item]) -> Vec<u8> {
    let body = items.iter().enumerate().flat_map(|(at, item)| format.item(item, Content::Values, at == 0).unwrap());
    [format.header(Content::Values), body.collect(), format.footer().to_vec()].concat()
}

fn puts(entries: impl Iterator<Item = anyhow::Result<InputEntry>>) -> Vec<Put> {
    let items = entries.flat_map(|entry| entry.unwrap().content.unwrap().items);
    let mut puts: Vec<Put> = items
        .map(|item| {
            let (key, value) = (item.key.unwrap(), item.value.unwrap());
            (key.partition_key.into(), key.sort_key.into(), value.into(), item.expires_ms.unwrap_or(0))
        })
        .collect();
    puts.sort();
    puts
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn export_then_import_preserves_all_keys_and_values(
        keys in vec((bytes(1), bytes(0), vec((bytes(0), prop_oneof![Just(0), any::<u64>()]), 1..4)), 0..16),
        is_pipe: bool,
    ) {
        let items: Vec<Item> = keys.iter().map(|(key, sort, versions)| item(key, sort, versions.clone())).collect();
        let mut expected: Vec<Put> = Vec::new();
        for (key, sort, versions) in keys {
            expected.extend(versions.into_iter().map(|(value, expires)| (key.clone(), sort.clone(), value, expires)));
        }
        expected.sort();
        for format in [Format::Jsonl, Format::Json, Format::Csv, Format::Tsv] {
            let export = export(format, &items);
            let source = InputFile::recognise(Box::new(Cursor::new(export)), is_pipe, &Options::default()).unwrap();
            prop_assert_eq!(&puts(source.entries), &expected);
        }
    }
}

/// Users keep exported files, so later releases must still read these lines.
#[test]
fn an_export_of_states_names_its_data_type_and_is_read_back() {
    let state = item(b"k", b"s", [(vec![0xff, 1], 9)]);
    let line = r#"{"data_type":"max@2","expires_ms":9,"key":"k","sort":"s","state_base64":"/wE="}"#;
    assert_eq!(states::json(&state, "max@2"), serde_json::from_str::<serde_json::Value>(line).unwrap());
    let table = "key,sort,state,expires_ms,encoding,data_type\naw==,cw==,/wE=,9,base64,max@2\n";
    let rows = Format::Csv.item(&state, Content::States("max@2"), true).unwrap();
    assert_eq!([Format::Csv.header(Content::States("")), rows].concat(), table.as_bytes());
    for export in [line, table] {
        let mut source = InputFile::recognise(Box::new(Cursor::new(export)), false, &Options::default()).unwrap();
        let entry = source.entries.next().unwrap().unwrap();
        let content = entry.content.as_ref().unwrap();
        assert_eq!(content.data_type.as_deref(), Some("max@2"));
        assert!(content.unused.is_empty() && source.unused.is_empty(), "{export}");
        assert_eq!(puts(std::iter::once(Ok(entry))), [(b"k".to_vec(), b"s".to_vec(), vec![0xff, 1], 9)]);
    }
}

#[test]
fn the_size_limits_admit_the_worst_case_value() {
    // The length of a line is linear in the length of its value.
    let longest = |format: Format, byte: u8| {
        let key = vec![byte; 64 << 10];
        let length = |bytes: usize| export(format, &[item(&key, &key, [(vec![byte; bytes], u64::MAX)])]).len() as u64;
        length(0) + (length(1_024) - length(0)) * (VALUE_BYTES_MAX / 1_024)
    };
    for byte in [0, b'"', 0xff] {
        assert!(
            longest(Format::Jsonl, byte) < LINE_BYTES_MAX
                && longest(Format::Csv, byte) < super::table::head::ROW_BYTES_MAX,
            "{byte}"
        );
    }
}

#[test]
fn the_line_limit_applies_per_sibling() {
    let read = |line: Vec<u8>| {
        let (input, _) = text::open(Box::new(Cursor::new(line)), None).unwrap();
        let mut objects = Objects::new(input, super::Format::Json, &Options::default()).unwrap();
        objects.splitter.bytes_max = 100_000;
        objects.next().unwrap().map(|entry| entry.content.unwrap().items.len())
    };
    let line = export(Format::Jsonl, &[item(b"k", b"", vec![(vec![0; 15_000], 0); 64])]);
    assert_eq!(read(line.clone()).unwrap(), 64);
    let other_list = String::from_utf8(line).unwrap().replace("siblings", "keys");
    assert!(format!("{:#}", read(other_list.into()).unwrap_err()).contains("import that list"));
}
