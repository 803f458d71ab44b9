//! Lists the WIT interfaces of plugins. A released version must never change, so that components built for it still
//! load.

use super::{Lines, root};
use std::fs;

pub(super) fn lines() -> Lines {
    let mut lines = Lines::new();
    for folder in ["proto/plugin", "proto/past"] {
        for entry in fs::read_dir(root().join(folder)).unwrap() {
            contract(&fs::read_to_string(entry.unwrap().path()).unwrap(), &mut lines);
        }
    }
    lines
}

/// Adds the lines for one WIT file: each item of an interface or world, and the number of items.
fn contract(text: &str, lines: &mut Lines) {
    let code = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join(" ");
    let code = code.split_whitespace().collect::<Vec<_>>().join(" ");
    let (package, rest) = code.strip_prefix("package ").and_then(|rest| rest.split_once(';')).expect("a package");
    for outer in items(rest) {
        let (name, body) = outer.split_once('{').unwrap_or_else(|| panic!("{package}: {outer:?} has no body"));
        let inner = items(body.trim_end().strip_suffix('}').expect("a body ends"));
        lines.insert(format!("{package} {}has {} items", name, inner.len()));
        lines.extend(inner.iter().map(|item| format!("{package} {name}has {item}")));
    }
}

/// Splits WIT source into its top-level statements and blocks.
fn items(code: &str) -> Vec<&str> {
    let (mut items, mut depth, mut start) = (Vec::new(), 0, 0);
    for (at, sign) in code.char_indices() {
        match sign {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        // `use other.{name};` ends with its semicolon, a record with its brace.
        let continues = sign == '}' && code[at + 1..].trim_start().starts_with(';');
        if depth == 0 && matches!(sign, ';' | '}') && !continues {
            items.push(code[start..=at].trim());
            start = at + 1;
        }
    }
    assert!(code[start..].trim().is_empty(), "{:?} has no end", &code[start..]);
    items
}

#[test]
fn items_are_split_at_top_level_braces_and_semicolons() {
    let found = items("use a.{b, c}; record d { e: u8, } f: func(g: list<u8>) -> u8; ");
    assert_eq!(found, ["use a.{b, c};", "record d { e: u8, }", "f: func(g: list<u8>) -> u8;"]);
}
