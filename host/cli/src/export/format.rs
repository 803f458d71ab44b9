//! The formats of an export, and the file names that announce them.

use crate::format::export_csv::{self, Content, PARTIAL};
use crate::format::states;
use clap::ValueEnum;
use mks_format::items::{Detail, json};
use mks_proto::v1::Item;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// Endings of formats that an export can't have, each group with advice for the user.
const UNSUPPORTED: [(&str, &str); 4] = [
    (
        "zst zstd xz bz2 lz4 lz lzma lzo br sz snappy z zip 7z rar tar tgz tbz2 txz gz",
        "Use a name such as data.jsonl.gz, or a pipe: mks export | zstd > data.jsonl.zst",
    ),
    ("gpg pgp age enc", "Encrypt the export in a pipe: mks export | gpg --encrypt > data.jsonl.gpg"),
    ("xlsx xlsm xlsb xls ods numbers", "Use .csv, which spreadsheets open"),
    (
        "parquet avro orc arrow feather ion bson cbor msgpack pb pkl xml yaml yml toml ini psv sql cql db sqlite \
         sqlite3 rdb html htm md pdf doc docx",
        "Use .jsonl, .json, .csv or .tsv",
    ),
];

/// The format of the exported file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    /// One JSON object a line
    Jsonl,
    /// One JSON array
    Json,
    /// Comma-separated values with a title row
    Csv,
    /// Tab-separated values with a title row, quoted as in CSV
    Tsv,
}

impl Format {
    /// The format of a file. Fails if its name announces another one than `chosen`, or one that is not supported.
    pub(super) fn of(file: &Path, chosen: Option<Self>) -> Result<Self, String> {
        let ending = if is_gzip(file) { ending(&file.with_extension("")) } else { ending(file) };
        if let Some((_, advice)) = UNSUPPORTED.iter().find(|(all, _)| all.split(' ').any(|one| one == ending)) {
            return Err(format!("can't export as .{ending}, so nothing was written. {advice}"));
        }
        let announced = match ending.as_str() {
            "jsonl" | "ndjson" => Self::Jsonl,
            // Many programs expect JSON lines in a file with this ending.
            "json" if chosen == Some(Self::Jsonl) => Self::Jsonl,
            "json" => Self::Json,
            "csv" => Self::Csv,
            "tsv" | "tab" => Self::Tsv,
            _ => return Ok(chosen.unwrap_or(Self::Jsonl)),
        };
        if chosen.is_some_and(|chosen| chosen != announced) {
            return Err(format!(
                "--format contradicts the ending .{ending}, so nothing was written. Leave it out, or change the name"
            ));
        }
        Ok(announced)
    }

    const fn separator(self) -> Option<u8> {
        match self {
            Self::Jsonl | Self::Json => None,
            Self::Csv => Some(b','),
            Self::Tsv => Some(b'\t'),
        }
    }

    /// The text before the first item.
    pub(crate) fn header(self, content: Content<'_>) -> Vec<u8> {
        match self.separator() {
            Some(separator) => export_csv::title(content, separator),
            None if self == Self::Json => b"[".to_vec(),
            None => Vec::new(),
        }
    }

    /// The text of an item.
    pub(crate) fn item(self, item: &Item, content: Content<'_>, is_first: bool) -> anyhow::Result<Vec<u8>> {
        if let Some(separator) = self.separator() {
            return export_csv::rows(item, content, separator);
        }
        let mut object = match content {
            Content::Values | Content::PartialValues => json(item, Detail::Data),
            Content::States(data_type) => states::json(item, data_type),
        };
        if content == Content::PartialValues {
            object[PARTIAL] = true.into();
        }
        let text = match self {
            Self::Json if is_first => format!("\n{object}"),
            Self::Json => format!(",\n{object}"),
            _ => format!("{object}\n"),
        };
        Ok(text.into_bytes())
    }

    /// The text after the last item.
    pub(crate) fn footer(self) -> &'static [u8] {
        if self == Self::Json { b"\n]\n" } else { b"" }
    }
}

fn ending(file: &Path) -> String {
    file.extension().unwrap_or_default().to_string_lossy().to_lowercase()
}

pub(super) fn is_gzip(file: &Path) -> bool {
    matches!(ending(file).as_str(), "gz" | "gzip")
}

/// Whether the name of a file fits uncompressed rows of a table, or else JSON lines.
pub(crate) fn may_hold_lines(file: &Path, is_table: bool) -> bool {
    let formats: &[Format] = if is_table { &[Format::Csv, Format::Tsv] } else { &[Format::Jsonl] };
    !is_gzip(file) && formats.iter().any(|format| Format::of(file, Some(*format)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::Format::{Csv, Json, Jsonl, Tsv};
    use super::*;

    #[test]
    fn a_file_for_bad_lines_does_not_announce_another_format() {
        let fits = |is_table| ["a.txt", "a.csv", "a.json", "a.gz"].map(|name| may_hold_lines(name.as_ref(), is_table));
        assert_eq!(fits(true), [true, true, false, false]);
        assert_eq!(fits(false), [true, false, true, false]);
    }

    #[test]
    fn a_file_gets_the_format_of_its_name_or_is_refused() {
        for (names, chosen, expected) in [
            ("- a a.txt a.2026-05-01 a.jsonl a.ndjson a.gz a.jsonl.gz a.csv/b", None, Some(Jsonl)),
            ("a.json a.json.gz", None, Some(Json)),
            ("a.csv A.CSV.GZ a.zip.csv", None, Some(Csv)),
            ("a.tsv a.tab.gz", None, Some(Tsv)),
            ("a.xlsx a.csv.zst a.tar.gz a.gz.gz a.parquet a.sqlite3 a.yaml.gz a.jsonl.gpg", None, None),
            ("- a.txt a.gz a.csv", Some(Csv), Some(Csv)),
            ("a.json a.tsv a.jsonl.gz a.xlsx", Some(Csv), None),
            ("a.json", Some(Jsonl), Some(Jsonl)),
        ] {
            for name in names.split(' ') {
                assert_eq!(Format::of(Path::new(name), chosen).ok(), expected, "{name}");
            }
        }
    }
}
