//! An index of the values in a JSON text.

use crate::number::Number;
use crate::string::unescape;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// Removes the byte order mark with which some editors begin a file in UTF-8.
#[must_use]
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The type of a JSON value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// Identifies a value or a name within its document. Positions count from 0, in the order of the text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Position(u32);

impl Position {
    /// The number of values and names that begin earlier.
    #[must_use]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    start: u32,
    end: u32,
    /// The first entry behind this value and its contents. Until an array or object is closed, this is its parent.
    next: u32,
    kind: Kind,
    has_escapes: bool,
}

/// A valid JSON text, with one entry for each value and each name. No depth of nesting makes it recurse.
#[derive(Debug)]
pub struct Document<'a> {
    text: Cow<'a, str>,
    entries: Vec<Entry>,
    depth: usize,
}

impl<'a> Document<'a> {
    /// Checks the syntax, and indexes the values.
    ///
    /// # Errors
    /// What is wrong, with its line and column.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, String> {
        let text =
            std::str::from_utf8(bytes).map_err(|error| format!("byte {} is not UTF-8", error.valid_up_to() + 1))?;
        u32::try_from(text.len()).map_err(|_| "it has 4 GiB or more")?;
        serde_json::from_str::<&RawValue>(text).map_err(|error| error.to_string())?;
        let mut document = Self { text: text.into(), entries: Vec::with_capacity(text.len() / 8 + 1), depth: 0 };
        document.add_entries(bytes);
        Ok(document)
    }

    fn add_entries(&mut self, text: &[u8]) {
        let (mut at, mut open, mut depth) = (0, 0, 0);
        while let Some(&first) = text.get(at) {
            let (start, own) = (at as u32, self.entries.len() as u32);
            let (mut next, mut has_escapes) = (own + 1, false);
            at += 1;
            let kind = match first {
                b'"' => {
                    (at, has_escapes) = end_of_string(text, at);
                    Kind::String
                }
                b'[' | b'{' => {
                    next = std::mem::replace(&mut open, own);
                    depth += 1;
                    self.depth = self.depth.max(depth);
                    if first == b'[' { Kind::Array } else { Kind::Object }
                }
                b']' | b'}' => {
                    let closed = &mut self.entries[open as usize];
                    closed.end = at as u32;
                    open = std::mem::replace(&mut closed.next, own);
                    depth -= 1;
                    continue;
                }
                b'n' => Kind::Null,
                b't' | b'f' => Kind::Boolean,
                b'-' | b'0'..=b'9' => Kind::Number,
                _ => continue,
            };
            if kind < Kind::String {
                at += text[at..].iter().take_while(|c| !matches!(c, b',' | b']' | b'}' | ..=b' ')).count();
            }
            self.entries.push(Entry { start, end: at as u32, next, kind, has_escapes });
        }
    }

    /// Copies the text, so that the document can outlive it.
    #[must_use]
    pub fn into_owned(self) -> Document<'static> {
        Document { text: self.text.into_owned().into(), entries: self.entries, depth: self.depth }
    }

    /// The whole document as a value.
    #[must_use]
    pub fn root(&self) -> Value<'_> {
        self.at(Position(0))
    }

    /// The value at a position that this document has given out.
    #[must_use]
    pub fn at(&self, position: Position) -> Value<'_> {
        Value { document: self, index: position.0 }
    }

    /// All values and names, in the order of the text.
    pub fn values(&self) -> impl ExactSizeIterator<Item = Value<'_>> {
        (0..self.entries.len() as u32).map(|index| self.at(Position(index)))
    }

    /// The most objects and arrays that lie within each other.
    #[must_use]
    pub fn depth(&self) -> usize {
        self.depth
    }
}

/// Returns the offset behind the closing quote of the string that continues `at`, and whether the string has escapes.
fn end_of_string(text: &[u8], mut at: usize) -> (usize, bool) {
    let mut has_escapes = false;
    loop {
        at += text[at..].iter().take_while(|c| !matches!(c, b'"' | b'\\')).count();
        if text[at] == b'"' {
            return (at + 1, has_escapes);
        }
        has_escapes = true;
        at += 2;
    }
}

/// A value within a [`Document`]. The name of a member is a value too.
#[derive(Clone, Copy)]
pub struct Value<'a> {
    document: &'a Document<'a>,
    index: u32,
}

impl std::fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.text())
    }
}

impl<'a> Value<'a> {
    fn entry(self) -> &'a Entry {
        &self.document.entries[self.index as usize]
    }

    /// The type of the value.
    #[must_use]
    pub fn kind(self) -> Kind {
        self.entry().kind
    }

    /// Where the value lies in its document.
    #[must_use]
    pub fn position(self) -> Position {
        Position(self.index)
    }

    /// Whether `position` is this value, or lies within it.
    #[must_use]
    pub fn contains(self, position: Position) -> bool {
        (self.index..self.entry().next).contains(&position.0)
    }

    /// The JSON of the value, exactly as the document has it.
    #[must_use]
    pub fn text(self) -> &'a str {
        &self.document.text[self.entry().start as usize..self.entry().end as usize]
    }

    /// Returns the value if it is `true` or `false`.
    #[must_use]
    pub fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.text() == "true")
    }

    /// Returns the value if it is a number.
    #[must_use]
    pub fn as_number(self) -> Option<Number<'a>> {
        (self.kind() == Kind::Number).then(|| Number::new(self.text()))
    }

    /// Returns the decoded characters if the value is a string.
    #[must_use]
    pub fn as_str(self) -> Option<Cow<'a, str>> {
        (self.kind() == Kind::String).then(|| self.characters())
    }

    #[inline(always)]
    pub(crate) fn characters(self) -> Cow<'a, str> {
        let Entry { start, end, has_escapes, .. } = *self.entry();
        let inside = &self.document.text[start as usize + 1..end as usize - 1];
        if has_escapes { unescape(inside).into() } else { inside.into() }
    }

    /// The values of an array or an object. Other types have none.
    pub fn children(self) -> impl Iterator<Item = Value<'a>> {
        self.children_of(self.kind())
    }

    fn children_of(self, kind: Kind) -> impl Iterator<Item = Value<'a>> {
        let end = if self.kind() == kind { self.entry().next } else { 0 };
        let mut index = self.index + 1;
        std::iter::from_fn(move || {
            let child = (index < end).then(|| Value { index: index + u32::from(kind == Kind::Object), ..self })?;
            index = child.entry().next;
            Some(child)
        })
    }

    /// The items of an array. Other types have none.
    pub fn items(self) -> impl Iterator<Item = Value<'a>> {
        self.children_of(Kind::Array)
    }

    /// The names of an object, as values. Other types have none.
    pub fn names(self) -> impl Iterator<Item = Value<'a>> {
        self.children_of(Kind::Object).map(Self::name_of_member)
    }

    /// The decoded names of an object with their values, in the order of the text. Other types have none.
    pub fn members(self) -> impl Iterator<Item = (Cow<'a, str>, Value<'a>)> {
        self.children_of(Kind::Object).map(|value| (value.name_of_member().characters(), value))
    }

    /// Returns the member of an object with this name. Of members with equal names, the last one counts.
    #[must_use]
    pub fn member(self, name: &str) -> Option<Value<'a>> {
        self.names().filter(|candidate| candidate.spells(name)).last().map(Self::value_of_name)
    }

    /// Whether the value is an object, and has a member with this name.
    #[must_use]
    pub fn has_member(self, name: &str) -> bool {
        self.names().any(|candidate| candidate.spells(name))
    }

    /// Whether this string is `text`. Most others differ in length, and are not read.
    #[inline(always)]
    fn spells(self, text: &str) -> bool {
        let Entry { start, end, has_escapes, .. } = *self.entry();
        (has_escapes || (end - start) as usize == text.len() + 2) && self.characters() == text
    }

    /// Returns the name of this value, which must be a member of an object.
    #[must_use]
    pub fn name_of_member(self) -> Value<'a> {
        Value { index: self.index - 1, ..self }
    }

    pub(crate) fn value_of_name(self) -> Value<'a> {
        Value { index: self.index + 1, ..self }
    }
}
