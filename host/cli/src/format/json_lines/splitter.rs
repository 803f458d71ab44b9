//! Splits a JSON file into objects: one per line, spread over several lines, or in an array. Only one object is in
//! memory at a time. Comments between the objects are skipped.

use super::LINE_BYTES_MAX;
use crate::format::lines::{LineCounter, is_line_end};
use anyhow::{Context as _, bail, ensure};
use std::io::{BufRead as _, BufReader, Read};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// The start of an export's sibling list. All siblings of a key share a line, so the line limit applies per sibling.
const SIBLINGS: &[u8] = br#""siblings":[{"#;
/// The `siblings` field follows the key, so it is searched for only in this number of leading bytes.
const KEY_TEXT_BYTES_MAX: usize = 1 << 20;
/// The sibling limit of an exported key. A read merges the siblings of several owners, so it can exceed one owner's
/// limit.
const SIBLINGS_MAX: u32 = 16 * mks_logic::replica::SIBLINGS_MAX as u32;

/// Returns the text of each object, whether it is valid or not.
pub(crate) struct Splitter<R> {
    input: BufReader<R>,
    line: LineCounter,
    place: SplitterState,
    lists: &'static [&'static str],
    /// A byte that was consumed as the start of a comment, and turned out to start something else.
    held_back: Option<u8>,
    /// The maximum size of an object: [`LINE_BYTES_MAX`], except in tests.
    pub(crate) bytes_max: u64,
}

enum SplitterState {
    Start,
    Lines,
    Array,
    /// In the list of an envelope. Holds the text of the envelope before that list.
    List(Vec<u8>),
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
            b'\n' | b'\r' => (self.quoted, self.escaped) = (false, false),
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

impl<R: Read> Splitter<R> {
    /// An outermost object with one of the fields `lists` is an envelope. The splitter returns the elements of that
    /// list, and then the envelope with an empty list.
    pub(crate) const fn new(input: BufReader<R>, lists: &'static [&'static str]) -> Self {
        let line = LineCounter::at(1);
        Self { input, line, place: SplitterState::Start, lists, held_back: None, bytes_max: LINE_BYTES_MAX }
    }

    /// Whether the last object was an element of an array, or of an envelope's list.
    pub(crate) const fn is_in_array(&self) -> bool {
        matches!(self.place, SplitterState::Array | SplitterState::List(_))
    }

    pub(crate) const fn is_in_envelope(&self) -> bool {
        matches!(self.place, SplitterState::List(_))
    }

    /// Whether a further line has arrived completely that is neither blank nor a comment.
    pub(crate) fn has_buffered_line(&self) -> bool {
        let mut lines = self.input.buffer().split_inclusive(|byte| is_line_end(*byte));
        let has_content = |line: &[u8]| line.trim_ascii().first().is_some_and(|first| !b"#/".contains(first));
        lines.any(|line| ends_line(line) && has_content(line))
    }

    /// Skips white space, comments, and commas between the elements of an array. Returns the next byte.
    pub(crate) fn skip_to_content(&mut self) -> anyhow::Result<Option<u8>> {
        while self.held_back.is_none() {
            let Some(byte) = self.peek()? else { break };
            match byte {
                _ if byte.is_ascii_whitespace() => self.consume(byte),
                b',' if self.is_in_array() => self.consume(byte),
                b'#' | b'/' => self.skip_comment(byte)?,
                _ if self.input.buffer().starts_with(BYTE_ORDER_MARK) => self.input.consume(BYTE_ORDER_MARK.len()),
                _ => return Ok(Some(byte)),
            }
        }
        Ok(self.held_back)
    }

    /// The next object, with the line on which it starts.
    pub(crate) fn next_object(&mut self) -> anyhow::Result<Option<(u64, Vec<u8>)>> {
        loop {
            let next = self.skip_to_content()?;
            let line = self.line.number;
            let text = match (next, &mut self.place) {
                (None, SplitterState::Start | SplitterState::Lines) => return Ok(None),
                (None, _) => bail!("line {line}: the file ends before its array does; is it complete?"),
                (Some(b'['), SplitterState::Start) => {
                    self.consume(b'[');
                    self.place = SplitterState::Array;
                    continue;
                }
                (Some(_), SplitterState::Start) => {
                    self.place = SplitterState::Lines;
                    continue;
                }
                (Some(b']'), SplitterState::Array) => {
                    self.consume(b']');
                    self.place = SplitterState::Lines;
                    let rest = self.skip_to_content()?;
                    ensure!(rest.is_none(), "line {}: text follows the end of the array", self.line.number);
                    return Ok(None);
                }
                (Some(b']'), SplitterState::List(envelope)) => {
                    let envelope = std::mem::take(envelope);
                    self.place = SplitterState::Lines;
                    self.complete(envelope)
                }
                (Some(_), _) => {
                    let start = self.held_back.take();
                    self.complete(start.into_iter().collect())
                }
            };
            if let Some(text) = text.with_context(|| format!("line {line}"))? {
                return Ok(Some((line, text)));
            }
        }
    }

    fn peek(&mut self) -> anyhow::Result<Option<u8>> {
        Ok(self.input.fill_buf().with_context(|| format!("can't read line {}", self.line.number))?.first().copied())
    }

    fn consume(&mut self, byte: u8) {
        self.line.pass(byte);
        self.input.consume(1);
    }

    fn skip_comment(&mut self, first: u8) -> anyhow::Result<()> {
        self.consume(first);
        match (first, self.peek()?) {
            (b'#', _) | (b'/', Some(b'/')) => self.skip_while(|byte| !is_line_end(byte)),
            (b'/', Some(b'*')) => self.skip_block_comment(),
            _ => {
                self.held_back = Some(first);
                Ok(())
            }
        }
    }

    fn skip_while(&mut self, is_skipped: impl Fn(u8) -> bool) -> anyhow::Result<()> {
        while let Some(byte) = self.peek()?.filter(|byte| is_skipped(*byte)) {
            self.consume(byte);
        }
        Ok(())
    }

    fn skip_block_comment(&mut self) -> anyhow::Result<()> {
        let line = self.line.number;
        self.consume(b'*');
        let mut previous = 0;
        while let Some(byte) = self.peek()? {
            self.consume(byte);
            if [previous, byte] == *b"*/" {
                return Ok(());
            }
            previous = byte;
        }
        bail!("line {line}: the comment is never closed. End it with */")
    }

    /// Reads the rest of the object that begins with `text`. Returns `None` if it enters the list of an envelope.
    fn complete(&mut self, mut text: Vec<u8>) -> anyhow::Result<Option<Vec<u8>>> {
        let mut nesting = Nesting::default();
        text.iter().for_each(|byte| nesting.step(*byte));
        let in_array = self.is_in_array();
        let mut allowed = self.bytes_max;
        while self.peek()?.is_some() {
            let before = text.len();
            let mut has_ended = false;
            let mut enters_list = false;
            for &byte in self.input.buffer() {
                let is_outside = nesting.depth == 0 && !nesting.quoted;
                has_ended = match byte {
                    b',' | b']' => in_array && is_outside,
                    b'\n' | b'\r' => !in_array && nesting.depth == 0,
                    // Nested objects are indented. An unindented brace starts the next object, so the previous line was
                    // truncated.
                    b'{' => !in_array && ends_line(&text),
                    b'#' | b'/' => is_outside && text.trim_ascii_end().ends_with(b"}"),
                    _ => false,
                };
                if has_ended {
                    break;
                }
                let starts_list = byte == b'[' && !in_array && nesting.depth == 1 && !nesting.quoted;
                enters_list = starts_list && self.lists.iter().any(|name| ends_with_field(&text, name));
                nesting.step(byte);
                text.push(byte);
                self.line.pass(byte);
                if enters_list {
                    break;
                }
            }
            self.input.consume(text.len() - before);
            if text.len() as u64 >= allowed {
                allowed = self.raised_limit(&text, &nesting)?;
            }
            if enters_list {
                self.place = SplitterState::List(text);
                return Ok(None);
            }
            if has_ended {
                break;
            }
        }
        text.truncate(text.trim_ascii_end().len());
        Ok(Some(text))
    }

    /// The size limit of an object, which grows with each exported sibling. Fails if `text` has reached it.
    fn raised_limit(&self, text: &[u8], nesting: &Nesting) -> anyhow::Result<u64> {
        let start = &text[..text.len().min(KEY_TEXT_BYTES_MAX)];
        let is_export = nesting.inner <= SIBLINGS_MAX && start.windows(SIBLINGS.len()).any(|at| at == SIBLINGS);
        let allowed = self.bytes_max * (1 + u64::from(if is_export { nesting.inner } else { 0 }));
        ensure!(
            (text.len() as u64) < allowed,
            "this object is longer than {} bytes. If it holds a list of keys, import that list",
            self.bytes_max
        );
        Ok(allowed)
    }
}

fn ends_line(text: &[u8]) -> bool {
    text.last().copied().is_some_and(is_line_end)
}

/// Whether the value of the field `name` follows `text`.
fn ends_with_field(text: &[u8], name: &str) -> bool {
    let before_colon = text.trim_ascii_end().strip_suffix(b":").unwrap_or_default();
    before_colon.trim_ascii_end().ends_with(format!("\"{name}\"").as_bytes())
}
