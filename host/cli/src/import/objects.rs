//! Splits a JSON file into objects: one per line, spread over several lines, or in an array. Only one object is in
//! memory at a time.

use super::Entry;
use super::json::Object;
use super::options::Options;
use super::text::Text;
use crate::json_lines::LINE_BYTES_MAX;
use anyhow::{Context as _, bail, ensure};
use std::io::BufRead as _;

/// The start of an export's sibling list. All siblings of a key share a line, so the line limit applies per sibling.
const SIBLINGS: &[u8] = br#""siblings":[{"#;
/// The `siblings` field follows the key, so it is searched for only in this number of leading bytes.
const KEY_TEXT_BYTES_MAX: usize = 1 << 20;
/// The sibling limit of an exported key. A read merges the siblings of several owners, so it can exceed one owner's
/// limit.
const SIBLINGS_MAX: u32 = 16 * mks_logic::replica::SIBLINGS_MAX as u32;

/// The objects of a file.
pub(super) struct Objects {
    input: Text,
    options: Options,
    line: u64,
    in_array: bool,
    /// The maximum size of an object: [`LINE_BYTES_MAX`], except in tests.
    pub(super) bytes_max: u64,
}

/// The scanner's state within one object.
#[derive(Default)]
struct Nesting {
    depth: u32,
    quoted: bool,
    escaped: bool,
    /// The number of completed elements in the object's lists, such as siblings.
    inner: u32,
}

impl Nesting {
    fn step(&mut self, byte: u8) {
        match byte {
            // JSON has no line breaks in strings, so a missing quote spoils only its own line.
            b'\n' => (self.quoted, self.escaped) = (false, false),
            _ if self.escaped => self.escaped = false,
            b'\\' if self.quoted => self.escaped = true,
            b'"' => self.quoted = !self.quoted,
            b'{' | b'[' if !self.quoted => self.depth += 1,
            b'}' | b']' if !self.quoted => {
                self.inner += u32::from(self.depth == 3);
                self.depth = self.depth.saturating_sub(1);
            }
            _ => {}
        }
    }
}

impl Objects {
    pub(super) fn new(input: Text, options: Options) -> anyhow::Result<Self> {
        let mut objects = Self { input, options, line: 1, in_array: false, bytes_max: LINE_BYTES_MAX };
        if objects.skip_space()? == Some(b'[') {
            objects.in_array = true;
            objects.consume(b'[');
        }
        Ok(objects)
    }

    /// Describes the detected format and the fields that are stored.
    pub(super) fn describe(&self) -> String {
        let options = &self.options;
        let value = match (&options.key, &options.value) {
            _ if options.whole => "the whole object".to_owned(),
            (Some(_), None) => "\"value\", or else the whole object".to_owned(),
            _ => format!("{:?}", options.value_name()),
        };
        let sort = options.sort_name().map(|name| format!(", sort key: {name:?}")).unwrap_or_default();
        let kind = if self.in_array { "a JSON array" } else { "JSON lines" };
        format!("{kind}; key: {:?}{sort}, value: {value}", options.key_name())
    }

    fn peek(&mut self) -> anyhow::Result<Option<u8>> {
        Ok(self.input.fill_buf().with_context(|| format!("can't read line {}", self.line))?.first().copied())
    }

    fn consume(&mut self, byte: u8) {
        self.line += u64::from(byte == b'\n');
        self.input.consume(1);
    }

    /// Skips white space, and commas between the elements of an array. Returns the next byte.
    fn skip_space(&mut self) -> anyhow::Result<Option<u8>> {
        loop {
            match self.peek()? {
                Some(byte) if byte.is_ascii_whitespace() || self.in_array && byte == b',' => self.consume(byte),
                next => return Ok(next),
            }
        }
    }

    fn entry(&mut self) -> anyhow::Result<Option<Entry>> {
        match self.skip_space()? {
            None if self.in_array => bail!("line {}: the file ends before its array does; is it complete?", self.line),
            None => Ok(None),
            Some(b']') if self.in_array => {
                self.consume(b']');
                self.in_array = false;
                ensure!(self.skip_space()?.is_none(), "line {}: text follows the end of the array", self.line);
                Ok(None)
            }
            Some(_) => {
                let line = self.line;
                let text = self.text().with_context(|| format!("line {line}"))?;
                let read = Object::parse(&text, &self.options)
                    .and_then(|object| Ok((object.items()?, object.unused(), object.data_type())));
                let (items, unused, data_type) = read.map_or_else(
                    |why| (Err(why), Vec::new(), None),
                    |(items, names, data_type)| (Ok(items), names, data_type),
                );
                Ok(Some(Entry { line, text, items, unused, data_type }))
            }
        }
    }

    /// Reads up to the end of an object, whether it is valid or not.
    fn text(&mut self) -> anyhow::Result<Vec<u8>> {
        let (mut text, mut nesting, mut previous) = (Vec::new(), Nesting::default(), 0);
        let mut allowed = self.bytes_max;
        loop {
            let buffer = self.input.fill_buf()?;
            let ends = |byte: &u8| {
                let is_outside = nesting.depth == 0 && !nesting.quoted;
                let ends = match byte {
                    b',' | b']' => self.in_array && is_outside,
                    b'\n' => !self.in_array && nesting.depth == 0,
                    // Nested objects are indented. An unindented brace starts the next object, so the previous line was
                    // truncated.
                    b'{' => !self.in_array && previous == b'\n',
                    _ => false,
                };
                nesting.step(*byte);
                previous = *byte;
                self.line += u64::from(!ends && *byte == b'\n');
                ends
            };
            let end = buffer.iter().position(ends);
            let taken = end.unwrap_or(buffer.len());
            text.extend_from_slice(&buffer[..taken]);
            self.input.consume(taken);
            if text.len() as u64 >= allowed {
                let start = &text[..text.len().min(KEY_TEXT_BYTES_MAX)];
                let is_export = nesting.inner <= SIBLINGS_MAX && start.windows(SIBLINGS.len()).any(|at| at == SIBLINGS);
                allowed = self.bytes_max * (1 + u64::from(if is_export { nesting.inner } else { 0 }));
                ensure!(
                    (text.len() as u64) < allowed,
                    "this object is longer than {} bytes. If it holds a list of keys, import that list",
                    self.bytes_max
                );
            }
            if end.is_some() || taken == 0 {
                text.truncate(text.trim_ascii_end().len());
                return Ok(text);
            }
        }
    }
}

impl Iterator for Objects {
    type Item = anyhow::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.entry().transpose()
    }
}
