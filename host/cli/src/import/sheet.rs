//! Rows of a table: CSV with commas, semicolons, tabs or bars, as spreadsheets save it.

use super::json::expires_ms;
use super::{Entry, Fields};
use crate::json_lines::LINE_BYTES_MAX;
use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use csv::{ByteRecord, Reader, ReaderBuilder};
use mks_proto::v1::{BatchItem, Key};
use std::collections::VecDeque;
use std::io::{BufRead, Cursor, Read};

/// What to do about a file in another encoding.
pub(super) const NOT_UTF_8: &str =
    "is not UTF-8 text. Convert the file first, for example: iconv -f WINDOWS-1252 -t UTF-8 FILE > NEW";

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The title row is looked for in this number of lines.
const HEAD_LINES: usize = 10;

/// Which column is what, counted from 0.
#[derive(Debug, Default)]
struct Columns {
    /// Cells of the first row.
    count: usize,
    key: usize,
    value: Option<usize>,
    sort: Option<usize>,
    expires: Option<usize>,
    encoding: Option<usize>,
    /// The title row has a space behind each separator, so the cells have one, too.
    spaced: bool,
}

/// The rows of a table.
pub(super) struct Rows {
    /// The title row with its line end; empty if there is none.
    pub(super) title: Vec<u8>,
    reader: Reader<Recorded>,
    columns: Columns,
    /// The first row, where it is no title.
    first: Option<Row>,
    /// The line at which the reader is.
    line: u64,
}

/// Keeps what the CSV reader takes, so that each row has its own text and its exact line.
struct Recorded {
    input: Box<dyn Read>,
    unused: VecDeque<u8>,
    has_ended: bool,
}

impl Read for Recorded {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.unused.len() as u64 > LINE_BYTES_MAX {
            return Err(std::io::Error::other(format!(
                "the row is longer than {LINE_BYTES_MAX} bytes; is a quote open?"
            )));
        }
        let count = self.input.read(buffer)?;
        self.unused.extend(&buffer[..count]);
        self.has_ended = count == 0;
        Ok(count)
    }
}

struct Row {
    line: u64,
    text: Vec<u8>,
    cells: ByteRecord,
    /// It reaches the end of the file within quotes.
    is_open: bool,
}

impl Rows {
    pub(super) fn new(mut input: Box<dyn BufRead>, fields: &Fields) -> anyhow::Result<Self> {
        let mut head = vec![Vec::new(); HEAD_LINES];
        for line in &mut head {
            (&mut input).take(LINE_BYTES_MAX).read_until(b'\n', line).context("can't read the file")?;
        }
        let (skipped, separator) = table_start(&head, fields);
        // With a line end behind it, only a row with an open quote reaches the end of the input.
        let input = Box::new(Cursor::new(head[skipped..].concat()).chain(input).chain(&b"\n"[..]));
        let input = Recorded { input, unused: VecDeque::new(), has_ended: false };
        let reader = ReaderBuilder::new().has_headers(false).flexible(true).delimiter(separator).from_reader(input);
        let mut rows =
            Self { title: Vec::new(), reader, columns: Columns::default(), first: None, line: 1 + skipped as u64 };
        let first = rows.row()?.context("the file is empty")?;
        let (columns, is_title) = columns_of(&first.cells, fields)?;
        Ok(if is_title {
            Self { columns, title: [&first.text[..], b"\n"].concat(), ..rows }
        } else {
            Self { columns, first: Some(first), ..rows }
        })
    }

    /// The next row that is not blank.
    fn row(&mut self) -> anyhow::Result<Option<Row>> {
        let mut cells = ByteRecord::new();
        let lines = |bytes: &[u8]| bytes.split(|byte| *byte == b'\n').count() as u64 - 1;
        let is_text = |byte: &u8| !matches!(byte, b'\r' | b'\n');
        loop {
            let begin = self.reader.position().byte();
            if !self.reader.read_byte_record(&mut cells).with_context(|| format!("line {}", self.line))? {
                return Ok(None);
            }
            let length = (self.reader.position().byte() - begin) as usize;
            let read: Vec<u8> = self.reader.get_mut().unused.drain(..length).collect();
            let start = read.iter().position(is_text).unwrap_or(0);
            let end = read.iter().rposition(is_text).map_or(0, |last| last + 1);
            let line = self.line + lines(&read[..start]);
            self.line += lines(&read);
            let is_blank = cells.as_slice().is_empty() || cells.len() == 1 && cells[0].trim_ascii().is_empty();
            if !is_blank {
                let (text, is_open) = (read[start..end].to_vec(), self.reader.get_ref().has_ended);
                return Ok(Some(Row { line, text, cells, is_open }));
            }
        }
    }

    fn entry(&self, Row { line, text, cells, is_open }: Row) -> Entry {
        let item = if is_open { Err("has a quote that is never closed".to_owned()) } else { self.item(&cells) };
        Entry { line, text, items: item.map(|item| vec![item]) }
    }

    fn item(&self, row: &ByteRecord) -> Result<BatchItem, String> {
        let Columns { count, key, value, sort, expires, encoding, spaced } = &self.columns;
        let is_base64 = encoding.and_then(|at| row.get(at)).is_some_and(|cell| cell == b"base64");
        let cell = |at: usize| -> Result<Bytes, String> {
            let cell =
                row.get(at).ok_or_else(|| format!("has {} cells, and column {} is missing", row.len(), at + 1))?;
            if is_base64 {
                return STANDARD
                    .decode(cell)
                    .map(Bytes::from)
                    .map_err(|error| format!("a cell is not base64: {error}"));
            }
            std::str::from_utf8(cell).map_err(|_| NOT_UTF_8.to_owned())?;
            let cell = cell.strip_prefix(b" ").filter(|_| *spaced && at > 0).unwrap_or(cell);
            if *spaced && cell.starts_with(b"\"") {
                return Err("has a space before a quote, so its cells can't be told apart. Remove the space".to_owned());
            }
            Ok(Bytes::copy_from_slice(cell))
        };
        let partition_key = cell(*key)?;
        if partition_key.is_empty() {
            return Err("its key is empty".to_owned());
        }
        let sort_key = sort.map(cell).transpose()?.unwrap_or_default();
        let value = value.map(cell).transpose()?.unwrap_or_default();
        if row.iter().skip(*count).any(|cell| !cell.trim_ascii().is_empty()) {
            let cells = row.len();
            return Err(format!(
                "has {cells} cells, and the first row has {count}. Put quotes around a cell with a separator"
            ));
        }
        let expires = expires.and_then(|at| row.get(at)).filter(|cell| !cell.is_empty());
        let expires_ms = expires.map(|cell| expires_ms(&String::from_utf8_lossy(cell))).transpose()?;
        let key = Some(Key { keyspace: String::new(), partition_key, sort_key });
        Ok(BatchItem { key, value: Some(value), context: Bytes::new(), expires_ms })
    }
}

impl Iterator for Rows {
    type Item = anyhow::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.first.take().map(Ok).or_else(|| self.row().transpose())?;
        Some(row.map(|row| self.entry(row)))
    }
}

/// The number of lines above the table, and its separator.
fn table_start(head: &[Vec<u8>], fields: &Fields) -> (usize, u8) {
    // Spreadsheets write this line for each other.
    if let Some([separator, ..]) = head[0].strip_prefix(b"sep=") {
        return (1, *separator);
    }
    let cells = |line: &[u8], separator: u8| -> Vec<String> {
        let text = |cell: &[u8]| String::from_utf8_lossy(cell).trim().trim_matches('"').to_lowercase();
        line.split(|byte| *byte == separator).map(text).filter(|cell| !cell.is_empty()).collect()
    };
    let key = fields.key.as_deref().unwrap_or("key").to_lowercase();
    // A heading has one cell. A line with more is data, and is never skipped.
    let is_title = |at: &usize| {
        let separator = separator_of(&head[*at]);
        let is_heading = |line: &Vec<u8>| cells(line, separator).len() <= 1;
        cells(&head[*at], separator).contains(&key) && head[..*at].iter().all(is_heading)
    };
    let first = || head.iter().position(|line| !line.trim_ascii().is_empty());
    let start = (0..head.len()).find(is_title).filter(|_| key.parse::<usize>().is_err()).or_else(first).unwrap_or(0);
    (start, separator_of(&head[start]))
}

/// The separator that the first line has most of, outside of quotes.
fn separator_of(line: &[u8]) -> u8 {
    let mut quoted = false;
    let mut counts = [0usize; SEPARATORS.len()];
    for byte in line {
        quoted ^= *byte == b'"';
        if let Some(at) = SEPARATORS.iter().position(|separator| separator == byte).filter(|_| !quoted) {
            counts[at] += 1;
        }
    }
    let most = (0..SEPARATORS.len()).rev().max_by_key(|at| counts[*at]).unwrap_or(0);
    SEPARATORS[most]
}

/// Which column is what, and whether the first row says so.
fn columns_of(first: &ByteRecord, fields: &Fields) -> anyhow::Result<(Columns, bool)> {
    let titles: Vec<String> = first.iter().map(|cell| String::from_utf8_lossy(cell).trim().to_lowercase()).collect();
    let named = |name: &str| titles.iter().position(|title| *title == name.to_lowercase());
    let chosen = |name: &Option<String>, usual: &str| -> anyhow::Result<Option<usize>> {
        let Some(name) = name else { return Ok(named(usual)) };
        // A number is a column, counted from 1.
        let number = || name.parse::<usize>().ok().filter(|at| (1..=titles.len()).contains(at)).map(|at| at - 1);
        let known = titles.join(", ");
        number()
            .or_else(|| named(name))
            .map(Some)
            .with_context(|| format!("no column is called {name:?}; there are: {known}"))
    };
    let (key, value) = (chosen(&fields.key, "key")?, chosen(&fields.value, "value")?);
    let (sort, expires, encoding) = (chosen(&fields.sort, "sort")?, named("expires_ms"), named("encoding"));
    let by_title = |name: &Option<String>| {
        name.as_ref().is_some_and(|name| name.parse::<usize>().is_err() && named(name).is_some())
    };
    let is_title = named("key").is_some() || by_title(&fields.key) || by_title(&fields.value);
    let other =
        |key: usize| Some(1 - key).filter(|at| titles.len() == 2 && ![sort, expires, encoding].contains(&Some(*at)));
    let (key, value) = match (key, value) {
        (Some(key), Some(value)) => (key, value),
        (Some(key), None) if key < 2 && other(key).is_some() => (key, 1 - key),
        (None, None) if titles.len() == 2 => (0, 1),
        _ => anyhow::bail!(
            "can't tell which column has the key and which one the value. The first row is: {}. Choose them with --key \
             and --value, by title or number",
            titles.join(", ")
        ),
    };
    let spaced = is_title && first.len() > 1 && first.iter().skip(1).all(|cell| cell.starts_with(b" "));
    Ok((Columns { count: first.len(), key, value: Some(value), sort, expires, encoding, spaced }, is_title))
}
