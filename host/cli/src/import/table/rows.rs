//! Reads the rows of a CSV table, separated by commas, semicolons, tabs or vertical bars.

use super::columns::Columns;
use super::escapes;
use super::head::{ROW_BYTES_MAX, TableHead};
use crate::format::export_csv::{self, Content};
use crate::format::lines::{LineCounter, is_line_end};
use crate::import::options::{Format, Options, Quotes};
use crate::import::text::{Raw, Text};
use crate::import::{EntryContent, InputEntry, PARTIAL_VALUES};
use crate::ui::terminal::excerpt;
use anyhow::{Context as _, anyhow};
use csv::{ByteRecord, Reader, ReaderBuilder};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{Cursor, Read};

/// The rows of a table.
pub(in crate::import) struct Rows {
    /// The title row with its line end; empty if there is none.
    pub(in crate::import) title: Vec<u8>,
    /// The line of the first row.
    start: u64,
    reader: Reader<RecordingReader>,
    separator: u8,
    /// `None`: quotes enclose cells, but a row with a possibly stray quote or escape is rejected.
    quotes: Option<Quotes>,
    columns: Columns,
    /// The first row, if it is data and has not been returned yet.
    first: Option<Row>,
    /// The reader's current line.
    line: LineCounter,
}

/// Records the bytes that the CSV reader consumes, to recover the original text and line number of each row.
struct RecordingReader {
    input: Raw,
    unused: VecDeque<u8>,
    has_ended: bool,
}

impl Read for RecordingReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.unused.len() as u64 > ROW_BYTES_MAX {
            return Err(std::io::Error::other(format!(
                "the row is longer than {ROW_BYTES_MAX} bytes; is a quote open?"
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
    /// The file ends inside a quoted cell of this row.
    is_open: bool,
}

impl Rows {
    /// Detects the layout of the table. Returns `None` if the file has no rows.
    pub(in crate::import) fn new(mut input: Text, is_pipe: bool, options: &Options) -> anyhow::Result<Option<Self>> {
        let TableHead { skipped, text, separator } = TableHead::read(&mut input, is_pipe, options)?;
        let is_export = [Content::Values, Content::PartialValues, Content::States("")]
            .iter()
            .any(|content| text.starts_with(&export_csv::title(*content, separator)));
        let quotes = options.quotes.or(is_export.then_some(Quotes::Double));
        let mut dialect = ReaderBuilder::new();
        dialect.has_headers(false).flexible(true).delimiter(separator).quoting(quotes != Some(Quotes::None));
        if quotes.is_some_and(Quotes::has_escapes) {
            dialect.escape(Some(b'\\')).double_quote(false);
        }
        let later: Vec<_> = dialect.from_reader(&text[..]).into_byte_records().skip(1).collect::<Result<_, _>>()?;
        // Append a newline, so that only a row with an unclosed quote reaches the end of the input.
        let input = Box::new(Cursor::new(text).chain(input).chain(&b"\n"[..]));
        let reader = dialect.from_reader(RecordingReader { input, unused: VecDeque::new(), has_ended: false });
        let start = 1 + skipped as u64;
        let line = LineCounter::at(start);
        let columns = Columns::default();
        let mut rows = Self { title: Vec::new(), start, reader, separator, quotes, columns, first: None, line };
        let Some(first) = rows.row()? else { return Ok(None) };
        // The columns depend on how the first row is split, so that row can't be left out as a bad line.
        let cells =
            rows.cells(&first).map_err(|why| anyhow!("line {}: {why}\n  {}", first.line, excerpt(&first.text)))?;
        rows.columns = Columns::of(&cells, &later, options)?;
        rows.start = first.line;
        if rows.columns.has_title_row {
            rows.title = [&first.text[..], b"\n"].concat();
        } else {
            rows.first = Some(first);
        }
        Ok(Some(rows))
    }

    /// Describes the detected format and the columns that are stored.
    pub(in crate::import) fn describe(&self) -> String {
        let title =
            if self.title.is_empty() { "no title row".into() } else { format!("titles in line {}", self.start) };
        let kind = if self.quotes == Some(Quotes::Cqlsh) { Format::Cqlsh } else { Format::Csv }.name();
        format!(
            "{kind} with {:?} between the cells and {title}; {}",
            char::from(self.separator),
            self.columns.describe()
        )
    }

    pub(in crate::import) fn unused_columns(&self) -> Vec<String> {
        self.columns.unused()
    }

    /// The next row that is not blank.
    fn row(&mut self) -> anyhow::Result<Option<Row>> {
        let mut cells = ByteRecord::new();
        let is_text = |byte: &u8| !is_line_end(*byte);
        loop {
            let begin = self.reader.position().byte();
            if !self.reader.read_byte_record(&mut cells).with_context(|| format!("line {}", self.line.number))? {
                return Ok(None);
            }
            let length = (self.reader.position().byte() - begin) as usize;
            let read: Vec<u8> = self.reader.get_mut().unused.drain(..length).collect();
            let start = read.iter().position(is_text).unwrap_or(0);
            let end = read.iter().rposition(is_text).map_or(0, |last| last + 1);
            read[..start].iter().for_each(|byte| self.line.pass(*byte));
            let line = self.line.number;
            read[start..].iter().for_each(|byte| self.line.pass(*byte));
            let is_blank = cells.as_slice().is_empty() || cells.len() == 1 && cells[0].trim_ascii().is_empty();
            if !is_blank {
                let is_open = self.reader.get_ref().has_ended;
                return Ok(Some(Row { line, text: read[start..end].to_vec(), cells, is_open }));
            }
        }
    }

    fn entry(&self, row: Row) -> InputEntry {
        InputEntry { content: self.content(&row), line: row.line, text: row.text }
    }

    fn content(&self, row: &Row) -> Result<EntryContent, String> {
        let cells = self.cells(row)?;
        self.check_quotes(row)?;
        // In an export, the mark is a part of the key.
        if self.columns.encoding.is_none() && row.text.starts_with("\u{feff}".as_bytes()) {
            return Err("begins with a byte order mark, as if two files were joined; import each by itself".into());
        }
        let items = vec![self.columns.item(&cells)?];
        let warnings = Vec::from_iter(self.columns.partial.map(|_| PARTIAL_VALUES));
        Ok(EntryContent { items, data_type: self.columns.data_type(&cells), warnings, ..EntryContent::default() })
    }

    /// The cells of a row, with their escapes resolved.
    fn cells<'a>(&self, row: &'a Row) -> Result<Cow<'a, ByteRecord>, &'static str> {
        match self.quotes {
            Some(quotes) if quotes.has_escapes() => escapes::cells(&row.text, self.separator, quotes).map(Cow::Owned),
            Some(_) => Ok(Cow::Borrowed(&row.cells)),
            None => escapes::check_absent(&row.text, self.separator).map(|()| Cow::Borrowed(&row.cells)),
        }
    }

    /// Rejects a row with suspicious quoting. The CSV reader accepts any quoting, and would silently change the cells.
    fn check_quotes(&self, Row { text, is_open, .. }: &Row) -> Result<(), String> {
        let fault = match self.quotes {
            Some(Quotes::None | Quotes::Backslash | Quotes::Cqlsh) => return Ok(()),
            _ if *is_open => "has a quote that is never closed",
            _ if has_text_after_quote(text, self.separator) => "has text after a closing quote",
            None if self.swallows_rows(text) => {
                "has a cell over several lines that look like rows; if that is right, use --quotes double"
            }
            _ => return Ok(()),
        };
        Err(format!("{fault}. If quotes are part of the values, use --quotes none"))
    }

    /// Whether every line of a multi-line row looks like a complete row, which suggests a stray quote. A separator
    /// followed by a space suggests prose instead.
    fn swallows_rows(&self, text: &[u8]) -> bool {
        let is_row = |line: &[u8]| line.split(|byte| *byte == self.separator).count() == self.columns.count;
        let is_prose = || !self.columns.spaced && text.windows(2).any(|pair| pair == [self.separator, b' ']);
        let end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
        text.contains(&end) && text.split(|byte| *byte == end).all(is_row) && !is_prose()
    }
}

impl Iterator for Rows {
    type Item = anyhow::Result<InputEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.first.take().map(Ok).or_else(|| self.row().transpose())?;
        Some(row.map(|row| self.entry(row)))
    }
}

/// Whether a quoted cell has text after its closing quote.
fn has_text_after_quote(row: &[u8], separator: u8) -> bool {
    enum State {
        CellStart,
        Unquoted,
        Quoted,
        AfterQuote,
    }
    let mut state = State::CellStart;
    for byte in row {
        state = match (state, *byte) {
            (State::CellStart | State::AfterQuote, b'"') => State::Quoted,
            (State::Quoted, b'"') => State::AfterQuote,
            (State::Quoted, _) => State::Quoted,
            (_, byte) if byte == separator => State::CellStart,
            (State::AfterQuote, _) => return true,
            (State::CellStart | State::Unquoted, _) => State::Unquoted,
        };
    }
    false
}
