//! Detects which columns of a table hold the key and the value, and converts rows to puts.

use super::head::COLUMNS_MAX;
use super::titles::is_title_row;
use crate::format::export_csv::{Encoding, PARTIAL};
use crate::import::json::expires_ms;
use crate::import::options::{NO_SORT_KEY, Options, PutField};
use crate::import::text::{NOT_TEXT, decode_base64};
use crate::ui::terminal::excerpt;
use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use csv::ByteRecord;
use mks_proto::v1::{BatchItem, Key};
use serde_json::Value;
use std::collections::BTreeSet;

/// The roles of a table's columns. Indexes start at 0.
#[derive(Debug, Default)]
pub(super) struct Columns {
    /// The number of cells in the first row.
    pub(super) count: usize,
    pub(super) has_title_row: bool,
    /// From `--columns` or the title row. Empty: the columns have only numbers.
    titles: Vec<String>,
    key: usize,
    /// `None`: the whole row is stored as a JSON object.
    value: Option<usize>,
    sort: Option<usize>,
    expires: Option<usize>,
    pub(super) encoding: Option<usize>,
    /// Set if the values are states of a data type, as `mks export` writes them.
    data_type: Option<usize>,
    /// Set if `mks export` has written only some fields of the values.
    pub(super) partial: Option<usize>,
    /// The title row has a space after each separator, so such a space is stripped from the data cells too.
    pub(super) spaced: bool,
    base64: Vec<PutField>,
}

impl Columns {
    /// Detects the columns from the first row. `later` has some of the following rows.
    pub(super) fn of(first: &ByteRecord, later: &[ByteRecord], options: &Options) -> anyhow::Result<Self> {
        let count = first.len();
        ensure!(count <= COLUMNS_MAX, "the first row has {count} cells, and the limit is {COLUMNS_MAX}");
        let cells: Vec<String> = first.iter().map(|cell| String::from_utf8_lossy(cell).trim().to_owned()).collect();
        let shown = excerpt(cells.join(", "));
        let has_title_row =
            is_title_row(&cells, later, options).with_context(|| format!("the first row is: {shown}"))?;
        let titles = match options.columns.len() {
            0 if has_title_row => cells,
            0 if options.whole => {
                bail!("--whole needs titles, and the table has none. Name its columns with --columns")
            }
            0 => Vec::new(),
            given if given == count => options.columns.iter().map(|name| name.trim().to_owned()).collect(),
            given => bail!("--columns needs {count} names, and has {given}. The first row is: {shown}"),
        };
        let shown = if titles.is_empty() { shown } else { excerpt(titles.join(", ")) };
        let named = |name: &str| titles.iter().position(|title| title.to_lowercase() == name.to_lowercase());
        let chosen = |option: &Option<String>, name: &str| -> anyhow::Result<Option<usize>> {
            let number = name.parse::<usize>().ok().filter(|at| (1..=count).contains(at)).map(|at| at - 1);
            let found = number.or_else(|| named(name));
            ensure!(found.is_some() || option.is_none(), "no column is called {name:?}; there are: {shown}");
            Ok(found)
        };
        let key = chosen(&options.key, options.key_name())?;
        let value = chosen(&options.value, options.value_name())?;
        let sort = options.sort_name().map(|name| chosen(&options.sort, name)).transpose()?.flatten();
        ensure!(sort.is_some() || !options.decodes(PutField::Sort), "{NO_SORT_KEY}");
        let [expires, encoding] = if options.whole { [None, None] } else { ["expires_ms", "encoding"].map(named) };
        let has_states = options.is_for_export() && value.is_none() && named("state").is_some() && encoding.is_some();
        let data_type = if has_states { named("data_type") } else { None };
        let value = if data_type.is_some() { named("state") } else { value };
        let partial = if options.is_for_export() && encoding.is_some() { named(PARTIAL) } else { None };
        let is_free = |at: usize| count == 2 && ![sort, expires, encoding].contains(&Some(at));
        let (key, value) = match (key, value) {
            (Some(key), _) if options.whole => (key, None),
            (Some(key), Some(value)) => (key, Some(value)),
            (Some(key @ 0..2), None) if is_free(1 - key) => (key, Some(1 - key)),
            (None, None | Some(1)) if is_free(0) && is_free(1) && !options.whole => (0, Some(1)),
            _ => bail!(
                "can't tell which column has the key and which one the value. The first row is: {shown}. Choose them \
                 with --key and --value, by title or number, or store whole rows with --key and --whole"
            ),
        };
        ensure!(value.is_some() || are_distinct(&titles), "--whole needs a different title for each column: {shown}");
        let spaced = has_title_row && count > 1 && first.iter().skip(1).all(|cell| cell.starts_with(b" "));
        let base64 = options.base64.clone();
        Ok(Self {
            count,
            has_title_row,
            titles,
            key,
            value,
            sort,
            expires,
            encoding,
            data_type,
            partial,
            spaced,
            base64,
        })
    }

    fn name(&self, at: usize) -> String {
        let title = self.titles.get(at).filter(|title| !title.is_empty());
        title.map_or_else(|| format!("column {}", at + 1), |title| format!("\"{}\"", excerpt(title)))
    }

    /// Describes which columns are stored, for the message that reports the detected format.
    pub(super) fn describe(&self) -> String {
        let sort = self.sort.map(|at| format!(", sort key: {}", self.name(at))).unwrap_or_default();
        let value = self.value.map_or_else(|| "the row as JSON".to_owned(), |at| self.name(at));
        format!("key: {}{sort}, value: {value}", self.name(self.key))
    }

    /// The columns that are not stored.
    pub(super) fn unused(&self) -> Vec<String> {
        let used = [Some(self.key), self.value, self.sort, self.expires, self.encoding, self.data_type, self.partial];
        (0..self.count)
            .filter(|at| self.value.is_some() && !used.contains(&Some(*at)))
            .map(|at| self.name(at))
            .collect()
    }

    pub(super) fn item(&self, row: &ByteRecord) -> Result<BatchItem, String> {
        let partition_key = self.part(row, self.key, PutField::Key)?;
        if partition_key.is_empty() {
            return Err("its key is empty".to_owned());
        }
        let sort_key = self.sort.map(|at| self.part(row, at, PutField::Sort)).transpose()?.unwrap_or_default();
        let value = self.value.map_or_else(|| self.object(row), |at| self.part(row, at, PutField::Value))?;
        if row.iter().skip(self.count).any(|cell| !cell.trim_ascii().is_empty()) {
            let cells = row.len();
            let count = self.count;
            return Err(format!(
                "has {cells} cells, and the first row has {count}. Put quotes around a cell with a separator"
            ));
        }
        let expires = self.expires.and_then(|at| row.get(at)).filter(|cell| !cell.is_empty());
        let expires_ms = expires.map(|cell| expires_ms(&String::from_utf8_lossy(cell))).transpose()?;
        let key = Some(Key { keyspace: String::new(), partition_key, sort_key });
        Ok(BatchItem { key, value: Some(value), context: Bytes::new(), expires_ms })
    }

    /// The data type, if the row is a state.
    pub(super) fn data_type(&self, row: &ByteRecord) -> Option<String> {
        self.data_type.map(|at| String::from_utf8_lossy(row.get(at).unwrap_or_default()).into_owned())
    }

    fn part(&self, row: &ByteRecord, at: usize, part: PutField) -> Result<Bytes, String> {
        let cell = self.cell(row, at)?;
        if !self.base64.contains(&part) {
            return Ok(cell);
        }
        decode_base64(&cell).map_err(|error| format!("its {} is not base64: {error}", self.name(at)))
    }

    fn cell(&self, row: &ByteRecord, at: usize) -> Result<Bytes, String> {
        let cell = row.get(at).ok_or_else(|| format!("has {} cells, and column {} is missing", row.len(), at + 1))?;
        std::str::from_utf8(cell).map_err(|_| NOT_TEXT.to_owned())?;
        let cell = if self.spaced && at > 0 { cell.strip_prefix(b" ").unwrap_or(cell) } else { cell };
        if self.spaced && cell.starts_with(b"\"") {
            return Err("has a space before a quote, so its cells can't be told apart. Remove the space".to_owned());
        }
        let encoding = self.encoding.and_then(|at| row.get(at)).map_or(Encoding::Plain, Encoding::of_cell);
        encoding.decode(cell).map(Bytes::from)
    }

    /// Encodes a row as a JSON object. All cells become strings, so that `007` keeps its zeros.
    ///
    /// A spreadsheet still writes the separators of a column that was cleared, so an empty one needs no title.
    fn object(&self, row: &ByteRecord) -> Result<Bytes, String> {
        let mut members = Vec::new();
        for (at, title) in self.titles.iter().enumerate() {
            if !title.is_empty() {
                let cell = Value::from(String::from_utf8_lossy(&self.cell(row, at)?));
                members.push(format!("{}:{cell}", Value::from(title.as_str())));
            } else if row.get(at).is_some_and(|cell| !cell.trim_ascii().is_empty()) {
                return Err(format!(
                    "has a value in column {}, which has no title. Name all with --columns and --title-row",
                    at + 1
                ));
            }
        }
        Ok(format!("{{{}}}", members.join(",")).into())
    }
}

/// Whether no title occurs twice. Empty ones do not count.
fn are_distinct(titles: &[String]) -> bool {
    let mut seen = BTreeSet::new();
    titles.iter().all(|title| title.is_empty() || seen.insert(title))
}
