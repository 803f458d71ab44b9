//! The options that override the format detection of `mks import`.

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

const HEADING: &str = "How to read the file";

#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = HEADING)]
pub(super) struct Options {
    /// Field or column with the key
    #[arg(long, value_name = "NAME")]
    pub(super) key: Option<String>,
    /// Field or column with the sort key; '' for none
    #[arg(long, value_name = "NAME")]
    pub(super) sort: Option<String>,
    /// Field or column with the value. Objects without it are stored as a whole if --key is given
    #[arg(long, value_name = "NAME")]
    pub(super) value: Option<String>,
    /// Store each object as a whole, and each row of a table as a JSON object
    #[arg(long, conflicts_with = "value")]
    pub(super) whole: bool,
    /// Line with the titles of a table, or `none`
    #[arg(long, value_name = "LINE", value_parser = title_row)]
    pub(super) title_row: Option<TitleRow>,
    /// Character between the cells of a table, or `tab`
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    pub(super) separator: Option<u8>,
    /// What a quote at the start of a cell means
    #[arg(long, value_enum)]
    pub(super) quotes: Option<Quotes>,
    /// Encoding of a file without a byte order mark, such as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
}

impl Options {
    /// Whether an option is set that applies only to tables.
    pub(super) const fn is_for_table(&self) -> bool {
        self.title_row.is_some() || self.separator.is_some() || self.quotes.is_some()
    }

    /// Whether no option chooses the key or the value, so that the fields of `mks export` have their meaning.
    pub(super) const fn is_for_export(&self) -> bool {
        self.key.is_none() && self.value.is_none() && !self.whole
    }

    pub(super) fn key_name(&self) -> &str {
        self.key.as_deref().unwrap_or("key")
    }

    pub(super) fn value_name(&self) -> &str {
        self.value.as_deref().unwrap_or("value")
    }

    /// The field or column of the sort key, if the file may have one.
    pub(super) fn sort_name(&self) -> Option<&str> {
        self.sort.as_deref().or((!self.whole).then_some("sort")).filter(|name| !name.is_empty())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TitleRow {
    None,
    /// The line number of the title row, starting at 1.
    Line(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Quotes {
    /// It encloses the cell, as in CSV
    Double,
    /// It is part of the cell, as in plain TSV
    None,
}

fn title_row(text: &str) -> Result<TitleRow, String> {
    match text.parse() {
        Ok(line @ 1..=1_000) => Ok(TitleRow::Line(line)),
        _ if text == "none" => Ok(TitleRow::None),
        _ => Err("use a line from 1 to 1000, or `none`".to_owned()),
    }
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [separator] if !b"\"\r\n".contains(separator) => Ok(*separator),
        _ => Err("use one ASCII character, such as ';', or `tab`".to_owned()),
    }
}

fn encoding(text: &str) -> Result<&'static Encoding, String> {
    let known = Encoding::for_label_no_replacement(text.as_bytes());
    known.ok_or_else(|| "use a name such as utf-8, utf-16le, windows-1252, iso-8859-2, gbk or shift_jis".to_owned())
}
