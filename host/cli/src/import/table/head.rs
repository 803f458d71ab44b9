//! Detects from the first lines of a table where the table starts and which separator it uses.

use crate::format::lines::read_line;
use crate::import::options::{Options, Quotes, TitleRow};
use crate::import::text::Text;
use crate::ui::terminal::excerpt;
use crate::ui::units::VALUE_BYTES_MAX;
use anyhow::{Context as _, bail, ensure};
use std::io::Read as _;

/// The maximum size of a row: the largest value and its keys, if every byte is a quote that CSV doubles.
pub(in crate::import) const ROW_BYTES_MAX: u64 = 2 * (VALUE_BYTES_MAX + (1 << 20));
/// The column limit of common spreadsheets.
pub(super) const COLUMNS_MAX: usize = 16_384;
/// The separators that are detected, in order of preference.
const SEPARATORS: [u8; 4] = *b",;\t|";
const HEAD_LINES: usize = 10;

/// The first lines of a table.
pub(super) struct TableHead {
    /// The number of lines above the table, such as a heading.
    pub(super) skipped: usize,
    /// The lines of the table that were read.
    pub(super) text: Vec<u8>,
    pub(super) separator: u8,
}

impl TableHead {
    /// Reads the first lines. From a pipe, reads only the lines that have arrived, once they include a row.
    pub(super) fn read(input: &mut Text, is_pipe: bool, options: &Options) -> anyhow::Result<Self> {
        let title_line = if let Some(TitleRow::Line(line)) = options.title_row { line } else { 1 };
        let mut lines = Vec::new();
        let mut bytes = 0;
        let mut has_row = false;
        while lines.len() < title_line + HEAD_LINES - 1 && bytes < ROW_BYTES_MAX {
            if is_pipe && has_row && input.buffer().is_empty() {
                break;
            }
            let line = read_line(&mut input.by_ref().take(ROW_BYTES_MAX)).context("can't read the file")?;
            let length = line.len() as u64;
            let number = lines.len() + 1;
            ensure!(length < ROW_BYTES_MAX, "line {number} is longer than {ROW_BYTES_MAX} bytes: {}", excerpt(&line));
            if length == 0 {
                break;
            }
            has_row |= number >= title_line && cells(&line, options).len() > 1;
            bytes += length;
            lines.push(line);
        }
        // Spreadsheets may declare the separator in a first line such as `sep=;`.
        let declared = lines.first().and_then(|line| line.strip_prefix(b"sep=")?.first().copied());
        let options = Options { separator: options.separator.or(declared), ..options.clone() };
        let top = usize::from(declared.is_some());
        let skipped = match options.title_row {
            Some(TitleRow::Line(line)) if line > lines.len() => bail!("the file ends before line {line}"),
            Some(TitleRow::Line(line)) => line - 1,
            None if options.columns.is_empty() => table_start(&lines, top, &options)?,
            Some(TitleRow::None) | None => top + first_filled(&lines[top..]),
        };
        let text = lines[skipped..].concat();
        let separator = options.separator.map_or_else(|| separator_of(&text, &options), Ok)?;
        Ok(Self { skipped, text, separator })
    }
}

fn first_filled(lines: &[Vec<u8>]) -> usize {
    lines.iter().position(|line| !line.trim_ascii().is_empty()).unwrap_or(0)
}

/// The number of lines above the table, which begins no earlier than at `top`. A heading has one cell: a line with more
/// may be data, and is never skipped.
fn table_start(lines: &[Vec<u8>], top: usize, options: &Options) -> anyhow::Result<usize> {
    let key = options.key_name().to_lowercase();
    let value = options.value_name().to_lowercase();
    let first = top + first_filled(&lines[top..]);
    let has_key = |line: &Vec<u8>| key.parse::<usize>().is_err() && cells(line, options).contains(&key);
    let Some(title) = lines.iter().position(has_key) else { return Ok(first) };
    let same = Options { separator: Some(most_frequent(&lines[title], options)), ..options.clone() };
    if lines[..title].iter().skip(top).all(|line| cells(line, &same).len() <= 1) {
        return Ok(title);
    }
    ensure!(
        !cells(&lines[title], options).contains(&value),
        "line {line} looks like a title row, but has other rows above it: {}. Use --title-row {line} to leave them \
         out, or --title-row none if it is data",
        excerpt(lines[title].trim_ascii()),
        line = title + 1
    );
    Ok(first)
}

/// The non-empty cells of a line, trimmed and in lower case for comparison with titles.
fn cells(line: &[u8], options: &Options) -> Vec<String> {
    let separator = most_frequent(line, options);
    let text = |cell: &[u8]| String::from_utf8_lossy(cell).trim().trim_matches('"').to_lowercase();
    line.split(|byte| *byte == separator).take(COLUMNS_MAX).map(text).filter(|cell| !cell.is_empty()).collect()
}

/// The separator from the options, or else the most frequent separator of the first row.
fn most_frequent(text: &[u8], options: &Options) -> u8 {
    let first = counts(text, options).first().copied().unwrap_or_default();
    let most = (0..SEPARATORS.len()).rev().max_by_key(|at| first[*at]).unwrap_or(0);
    options.separator.unwrap_or(SEPARATORS[most])
}

/// Counts each separator outside quotes, for every complete row that is not blank.
fn counts(text: &[u8], options: &Options) -> Vec<[usize; SEPARATORS.len()]> {
    let mut rows = Vec::new();
    let mut row = None;
    let mut quoted = false;
    let has_escapes = options.quotes.is_some_and(Quotes::has_escapes);
    let mut bytes = text.iter().chain(b"\n");
    while let Some(byte) = bytes.next() {
        if has_escapes && *byte == b'\\' {
            bytes.next();
        }
        quoted ^= *byte == b'"' && options.quotes != Some(Quotes::None);
        match byte {
            _ if quoted => {}
            b'\r' | b'\n' => rows.extend(row.take()),
            b' ' => {}
            _ => {
                let counts: &mut [usize; SEPARATORS.len()] = row.get_or_insert_default();
                if let Some(at) = SEPARATORS.iter().position(|separator| separator == byte) {
                    counts[at] += 1;
                }
            }
        }
    }
    // A stray quote in the first row hides all line ends.
    if rows.is_empty() { row.into_iter().collect() } else { rows }
}

/// Picks the separator that occurs equally often in all rows. A tab is preferred, because data seldom contains tabs.
fn separator_of(text: &[u8], options: &Options) -> anyhow::Result<u8> {
    let rows = counts(text, options);
    let first = rows.first().copied().unwrap_or_default();
    let is_regular = |at: &usize| first[*at] > 0 && rows.iter().all(|row| row[*at] == first[*at]);
    let regular: Vec<usize> = (0..SEPARATORS.len()).filter(is_regular).collect();
    if regular.iter().any(|at| SEPARATORS[*at] == b'\t') {
        return Ok(b'\t');
    }
    let most = regular.iter().map(|at| first[*at]).max();
    match regular.iter().filter(|at| Some(first[**at]) == most).map(|at| SEPARATORS[*at]).collect::<Vec<_>>()[..] {
        [] => Ok(most_frequent(text, options)),
        [only] => Ok(only),
        [one, other, ..] => bail!(
            "can't tell whether {:?} or {:?} separates the cells: {}. Choose one with --separator",
            char::from(one),
            char::from(other),
            excerpt(text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii())
        ),
    }
}
