//! The options that override the format detection of `mks import`.

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

const HEADING: &str = "How to read the file";
pub(super) const NO_SORT_KEY: &str = "--base64 sort needs a sort key. Choose it with --sort";

#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = HEADING)]
pub(super) struct Options {
    /// Format of the file; the default follows from its content
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,
    /// Field or column with the key. A path such as user.id names a nested field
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
    /// Decode these parts from base64, such as key,value
    #[arg(long, value_enum, value_name = "PARTS", value_delimiter = ',')]
    pub(super) base64: Vec<PutField>,
    /// Names for the columns of a table without a title row, such as id,name,age
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(super) columns: Vec<String>,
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
    /// The first given option that applies only to tables.
    pub(super) fn table_option(&self) -> Option<&'static str> {
        first_given([
            ("--title-row", self.title_row.is_some()),
            ("--separator", self.separator.is_some()),
            ("--quotes", self.quotes.is_some()),
            ("--columns", !self.columns.is_empty()),
        ])
    }

    /// The first given option that chooses or decodes fields.
    fn field_option(&self) -> Option<&'static str> {
        first_given([
            ("--key", !self.key_name().eq_ignore_ascii_case("key")),
            ("--sort", self.sort.as_ref().is_some_and(|name| !name.is_empty())),
            ("--value", !self.value_name().eq_ignore_ascii_case("value")),
            ("--whole", self.whole),
            ("--base64", !self.base64.is_empty()),
        ])
    }

    /// Refuses options that have no effect on a file of this format.
    pub(super) fn check(&self, format: Format) -> anyhow::Result<()> {
        let name = format.name();
        if let (Some(option), false) = (self.table_option(), format.is_table()) {
            bail!("{option} is for tables, and the file is {name}. Leave it out, or use --format csv");
        }
        if let (Some(option), Format::Consul | Format::Etcd) = (self.field_option(), format) {
            bail!("the file is {name}, whose fields are fixed. Leave out {option}, or use --format json");
        }
        let has_own_quotes = format == Format::Cqlsh && self.quotes.is_some();
        ensure!(!has_own_quotes, "--format cqlsh sets the meaning of quotes. Leave out either it or --quotes");
        ensure!(
            !(self.whole && self.decodes(PutField::Value)),
            "--base64 value needs one field. Use --value, not --whole"
        );
        ensure!(self.sort_name().is_some() || !self.decodes(PutField::Sort), "{NO_SORT_KEY}");
        Ok(())
    }

    /// These options, with the defaults that `--format` implies.
    pub(super) fn with_defaults(&self) -> Self {
        let mut options = self.clone();
        match self.format {
            Some(Format::Tsv) => options.separator = self.separator.or(Some(b'\t')),
            Some(Format::Cqlsh) => {
                options.separator = self.separator.or(Some(b','));
                options.quotes = Some(Quotes::Cqlsh);
            }
            _ => {}
        }
        options
    }

    pub(super) fn decodes(&self, part: PutField) -> bool {
        self.base64.contains(&part)
    }

    /// Whether no option chooses the key or the value, so that the fields of `mks export` have their meaning.
    pub(super) const fn is_for_export(&self) -> bool {
        self.key.is_none() && self.value.is_none() && !self.whole && self.base64.is_empty()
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

fn first_given<const N: usize>(options: [(&'static str, bool); N]) -> Option<&'static str> {
    options.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Format {
    /// JSON lines or a JSON array
    Json,
    /// A table with any separator
    Csv,
    /// A table with tabs between the cells
    Tsv,
    /// The output of `consul kv export`
    Consul,
    /// The output of `etcdctl get -w json`
    Etcd,
    /// DynamoDB JSON, from an export to S3 or from `aws dynamodb scan`
    Dynamodb,
    /// The output of COPY TO in the shell of Cassandra or ScyllaDB
    Cqlsh,
}

impl Format {
    pub(super) const fn is_table(self) -> bool {
        matches!(self, Self::Csv | Self::Tsv | Self::Cqlsh)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Csv | Self::Tsv => "a table",
            Self::Consul => "an export of Consul",
            Self::Etcd => "an export of etcd",
            Self::Dynamodb => "DynamoDB JSON",
            Self::Cqlsh => "an export of cqlsh",
        }
    }
}

/// A part of a put.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum PutField {
    Key,
    Sort,
    Value,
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
    /// It encloses the cell, and a backslash escapes: \" \\ \n
    Backslash,
    /// Backslashes escape twice, so a line break is `\\n`. `--format cqlsh` selects this.
    #[value(skip)]
    Cqlsh,
}

impl Quotes {
    pub(super) const fn has_escapes(self) -> bool {
        matches!(self, Self::Backslash | Self::Cqlsh)
    }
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
