//! Reads rows in which a backslash escapes. The CSV reader knows such escapes only inside quotes.
//!
//! cqlsh escapes twice. It formats a text as for a terminal, with `\\` and `\n`. Its CSV writer then escapes each quote
//! and, since Python 3.10, each backslash.

use crate::import::options::Quotes;
use csv::ByteRecord;

const AMBIGUOUS: &str = "has backslashes that may be escapes. Use --format cqlsh for a file of COPY TO, --quotes \
                        backslash for other escapes, or --quotes double to keep the backslashes";
const NOT_CQLSH: &str = "has a quote or a backslash that cqlsh does not write like this. If cqlsh ran on Python 3.9 or \
                         earlier, use --quotes backslash instead of --format cqlsh";
const NOT_ESCAPED: &str =
    "has a stray quote or an unknown escape. If backslashes are part of the values, use --quotes double";

/// Splits a row into its cells, and resolves their escapes.
pub(super) fn cells(row: &[u8], separator: u8, quotes: Quotes) -> Result<ByteRecord, &'static str> {
    let is_cqlsh = quotes == Quotes::Cqlsh;
    let decode = |cell: &[u8]| {
        if is_cqlsh { unescape(&undo_csv_writer(cell)?, b"\\") } else { unescape(cell, &[b'\\', b'"', separator]) }
    };
    let cells: Option<Vec<Vec<u8>>> = split(row, separator).and_then(|cells| cells.into_iter().map(decode).collect());
    cells.map(ByteRecord::from).ok_or(if is_cqlsh { NOT_CQLSH } else { NOT_ESCAPED })
}

/// Refuses a row of plain CSV that is also valid with escapes, and then has other values.
pub(super) fn check_absent(row: &[u8], separator: u8) -> Result<(), &'static str> {
    if !row.contains(&b'\\') {
        return Ok(());
    }
    // After an escaped quote, the CSV reader may have taken further rows for a part of this one.
    let line = row.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
    let fits = |escape: &[u8], quotes| line.windows(2).any(|at| at == escape) && cells(line, separator, quotes).is_ok();
    if fits(b"\\\"", Quotes::Backslash) || fits(b"\\\\", Quotes::Cqlsh) { Err(AMBIGUOUS) } else { Ok(()) }
}

/// The cells of a row without their enclosing quotes. `None` if a quote is neither escaped nor encloses a cell.
fn split(mut row: &[u8], separator: u8) -> Option<Vec<&[u8]>> {
    let mut cells = Vec::new();
    loop {
        let (cell, rest) = match row.strip_prefix(b"\"") {
            Some(quoted) => {
                let (cell, rest) = split_before(quoted, b"\"");
                (cell, rest.strip_prefix(b"\"")?)
            }
            None => split_before(row, &[b'"', separator]),
        };
        cells.push(cell);
        if rest.is_empty() {
            return Some(cells);
        }
        row = rest.strip_prefix(&[separator])?;
    }
}

/// Splits `text` before the first of the bytes `ends` that is not escaped.
fn split_before<'a>(text: &'a [u8], ends: &[u8]) -> (&'a [u8], &'a [u8]) {
    let mut at = 0;
    while at < text.len() && !ends.contains(&text[at]) {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    text.split_at(at.min(text.len()))
}

fn undo_csv_writer(cell: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::with_capacity(cell.len());
    let mut bytes = cell.iter().copied();
    while let Some(byte) = bytes.next() {
        plain.push(if byte == b'\\' { bytes.next().filter(|next| b"\\\"".contains(next))? } else { byte });
    }
    Some(plain)
}

/// Resolves the escapes of control characters, and of the bytes `literal`. `None` for any other escape.
fn unescape(cell: &[u8], literal: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::with_capacity(cell.len());
    let mut bytes = cell.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            plain.push(byte);
            continue;
        }
        match bytes.next()? {
            b'n' => plain.push(b'\n'),
            b'r' => plain.push(b'\r'),
            b't' => plain.push(b'\t'),
            b'x' => {
                // The number is a code point and not a byte: `\xa0` is a no-break space.
                let high = char::from(bytes.next()?).to_digit(16)?;
                let low = char::from(bytes.next()?).to_digit(16)?;
                plain.extend(char::from_u32(16 * high + low)?.encode_utf8(&mut [0; 2]).bytes());
            }
            escaped if literal.contains(&escaped) => plain.push(escaped),
            _ => return None,
        }
    }
    Some(plain)
}
