//! The CSV format of `mks export` and `mks import`. Cells are escaped so that no spreadsheet runs one as a formula (CSV
//! injection).
//!
//! The column `encoding` records how the key, the sort key and the value of a row are escaped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mks_proto::v1::{Item, Version};

/// The title row.
const TITLE: &str = "key,sort,value,expires_ms,encoding\n";
const PARTIAL_TITLE: &str = "key,sort,value,expires_ms,encoding,partial\n";
/// The title row of an export of a data type.
const STATES_TITLE: &str = "key,sort,state,expires_ms,encoding,data_type\n";
/// The member or the column that marks the values of which an export has only some fields.
pub(crate) const PARTIAL: &str = "partial";
/// Spreadsheets treat a cell that starts with one of these characters as a formula.
const FORMULA_SIGNS: [char; 4] = ['=', '+', '-', '@'];

/// What an export holds of each key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content<'a> {
    Values,
    /// A filter has chosen some fields of each value.
    PartialValues,
    /// The states of this data type.
    States(&'a str),
}

/// How the cells of one row are escaped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Encoding {
    Plain,
    /// Cells that begin like a formula, or with an apostrophe, have an apostrophe in front.
    Apostrophe,
    /// All cells are base64, with an apostrophe before a leading `+`.
    Base64,
}

impl Encoding {
    /// Parses the `encoding` cell. An unknown value means `Plain`, because other programs may have a column of that
    /// name.
    pub(crate) fn of_cell(cell: &[u8]) -> Self {
        [Self::Apostrophe, Self::Base64].into_iter().find(|one| one.word().as_bytes() == cell).unwrap_or(Self::Plain)
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Apostrophe => "apostrophe",
            Self::Base64 => "base64",
        }
    }

    fn needed_for(cells: [&[u8]; 3], separator: u8) -> Self {
        let [Ok(key), Ok(sort), Ok(value)] = cells.map(std::str::from_utf8) else { return Self::Base64 };
        // A spreadsheet that splits at another separator creates more cells, which a leading apostrophe does not
        // protect. It also misses the quotes around a cell, so a line break begins a row.
        let others: &[char] = if separator == b',' { &[';', '\t', '\r', '\n'] } else { &[';', '\t', '\r', '\n', ','] };
        let hides_formula = |text: &&str| text.split(others).skip(1).any(is_formula);
        match [key, sort, value] {
            texts if texts.iter().any(hides_formula) => Self::Base64,
            texts if texts.into_iter().any(is_formula) => Self::Apostrophe,
            _ => Self::Plain,
        }
    }

    fn encode(self, bytes: &[u8]) -> String {
        let text = if self == Self::Base64 { STANDARD.encode(bytes) } else { String::from_utf8_lossy(bytes).into() };
        let is_guarded = match self {
            Self::Plain => false,
            Self::Apostrophe => is_formula(&text) || text.starts_with('\''),
            Self::Base64 => text.starts_with('+'),
        };
        if is_guarded { format!("'{text}") } else { text }
    }

    /// Decodes a cell to its original bytes.
    pub(crate) fn decode(self, cell: &[u8]) -> Result<Vec<u8>, String> {
        let unguarded = cell.strip_prefix(b"'").unwrap_or(cell);
        match self {
            Self::Plain => Ok(cell.to_vec()),
            Self::Apostrophe => Ok(unguarded.to_vec()),
            Self::Base64 => STANDARD.decode(unguarded).map_err(|error| format!("a cell is not base64: {error}")),
        }
    }
}

/// Whether a spreadsheet would run `text` as a formula. Plain numbers such as `-5` are not formulas.
fn is_formula(text: &str) -> bool {
    let start = text.trim_start_matches(|character: char| character.is_whitespace() || character == '"');
    let is_number = text.ends_with(|last: char| last.is_ascii_digit()) && text.parse::<f64>().is_ok();
    start.starts_with(FORMULA_SIGNS) && !is_number
}

pub(crate) fn title(content: Content<'_>, separator: u8) -> Vec<u8> {
    let title = match content {
        Content::Values => TITLE,
        Content::PartialValues => PARTIAL_TITLE,
        Content::States(_) => STATES_TITLE,
    };
    title.bytes().map(|byte| if byte == b',' { separator } else { byte }).collect()
}

/// Encodes an item as CSV, with one row for each version.
pub(crate) fn rows(item: &Item, content: Content<'_>, separator: u8) -> anyhow::Result<Vec<u8>> {
    let last = match content {
        Content::Values => None,
        Content::PartialValues => Some("true"),
        Content::States(data_type) => Some(data_type),
    };
    let record = item.record.clone().unwrap_or_default();
    let mut versions: Vec<Version> = record.version.into_iter().chain(record.siblings).collect();
    versions.sort_by(|one, other| (&one.value, one.expires_ms).cmp(&(&other.value, other.expires_ms)));
    let mut rows = csv::WriterBuilder::new().delimiter(separator).from_writer(Vec::new());
    for version in versions {
        let cells = [&item.partition_key[..], &item.sort_key, &version.value];
        let encoding = Encoding::needed_for(cells, separator);
        let expires = if version.expires_ms == 0 { String::new() } else { version.expires_ms.to_string() };
        let cells = cells.map(|cell| encoding.encode(cell));
        rows.write_record(cells.iter().map(String::as_str).chain([&expires, encoding.word()]).chain(last))?;
    }
    rows.into_inner().map_err(|error| anyhow::anyhow!("{error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::GetResponse;

    /// Users keep exported files, so later releases must still read these rows.
    #[test]
    fn a_row_keeps_every_byte_and_holds_no_formula() {
        for (key, value, row) in [
            ("a;b", &b"1,\n\"2\""[..], "a;b,,\"1,\n\"\"2\"\"\",9,\n"),
            ("-5", b"+1.5e3", "-5,,+1.5e3,9,\n"),
            ("'a", b"b", "'a,,b,9,\n"),
            ("'a", b"=1+1", "''a,,'=1+1,9,apostrophe\n"),
            ("@a", b"\t-2+3", "QGE=,,CS0yKzM=,9,base64\n"),
            ("-inf", b" +A1", "'-inf,,' +A1,9,apostrophe\n"),
            ("k", b"a;=1", "aw==,,YTs9MQ==,9,base64\n"),
            ("k", b"a\n=1", "aw==,,YQo9MQ==,9,base64\n"),
            ("k", b"a\r@1", "aw==,,YQ1AMQ==,9,base64\n"),
            ("k", b"\xfb", "aw==,,'+w==,9,base64\n"),
        ] {
            let version = Some(Version { value: value.into(), written: 1, expires_ms: 9, revision: 0 });
            let record = Some(GetResponse { version, ..GetResponse::default() });
            let item = Item { partition_key: key.into(), record, ..Item::default() };
            assert_eq!(String::from_utf8(rows(&item, Content::Values, b',').unwrap()).unwrap(), row);
        }
    }
}
