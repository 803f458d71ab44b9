//! Stored directories keep opening, and one of format 1 keeps that format until the node allows the change.

use crate::disk::Disk;
use crate::node::{Contents, Node, delete, put};
use mks_guest_sdk::engine::{Change, Files as _};
use xxhash_rust::xxh3::xxh3_64;

/// Writes the history that the fixture holds.
fn write_history(node: &mut Node) {
    node.commit(&[put(b"cold", &[1; 700]), put(&[b'k'; 260], b"long key"), put(b"gone", b"1"), put(b"range", b"1")]);
    node.commit(&[delete(b"gone"), Change::DeleteRange { table: 0, start: b"r", end: b"s" }]);
    for n in 0..16 {
        node.commit(&[Change::Put { table: 4, key: &[b'h', n % 2], value: &[n; 100] }]);
        node.settle(false);
    }
}

fn expected() -> Contents {
    let entries: [(u8, &[u8], &[u8]); 4] =
        [(0, b"cold", &[1; 700]), (0, &[b'k'; 260], b"long key"), (4, b"h\0", &[14; 100]), (4, b"h\x01", &[15; 100])];
    entries.map(|(table, key, value)| ((table, key.to_vec()), Some(value.to_vec()))).into()
}

/// Parses paragraphs that each hold the name of a file, and then its bytes in hexadecimal.
fn parse(fixture: &str) -> Disk {
    let file = |paragraph: &str| {
        let mut lines = paragraph.lines();
        let (name, hex) = (lines.next().unwrap().to_owned(), String::from_iter(lines));
        (name, (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect())
    };
    Disk::of(fixture.split("\n\n").map(file).collect())
}

/// Asserts that a segment passes the checks of the releases that know only format 1.
fn assert_format_1(mut bytes: &[u8], is_closed: bool) {
    let mut kind = 0;
    while !bytes.is_empty() {
        let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
        let value_at = 16 + number(12) as u16 as usize;
        let end = value_at + number(8) as usize;
        assert_eq!([&bytes[4..value_at], &bytes[value_at..end]].map(|part| xxh3_64(part) as u32), [0, 4].map(number));
        kind = bytes[15] & 0x3f;
        bytes = &bytes[end..];
        assert!(kind < 3 || (kind == 3 && bytes.is_empty()));
    }
    assert_eq!(kind == 3, is_closed);
}

#[test]
fn a_stored_directory_of_format_2_opens_with_and_without_its_checkpoint() {
    let disk = parse(include_str!("../fixtures/format-2.txt"));
    assert!(!disk.named(".del").is_empty());
    assert_eq!(Node::open(&disk, 1 << 10).unwrap().contents(), expected());
    disk.remove("checkpoint").expect("the checkpoint was usable");
    assert_eq!(Node::open(&disk, 1 << 10).unwrap().contents(), expected());
    assert_eq!(disk.state().warnings, [""; 0]);
}

#[test]
fn a_directory_keeps_format_1_until_the_upgrade() {
    let mut node = Node::open(&Disk::of_format_1(), 1 << 10).unwrap();
    write_history(&mut node);
    let (image, segments) = (node.disk.image(), node.disk.named(".log"));
    assert!(!image.contains_key("0000000001.log"), "it was cleaned");
    assert_eq!(node.disk.named(""), [&[segments[0].replace("log", "first")], &segments[..]].concat());
    segments.iter().for_each(|file| assert_format_1(&image[file], Some(file) != segments.last()));
    node.engine.upgrade().unwrap();
    assert!(node.disk.named(".first").is_empty(), "without this file, earlier releases refuse the directory");
    assert_eq!(node.restarted(|_| {}).unwrap().contents(), expected());
    write_history(&mut node);
    assert!(node.disk.named(".log").is_empty());
    assert_eq!(node.restarted(|_| {}).unwrap().contents(), expected());
}
