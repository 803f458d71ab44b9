//! `mks import`: writes keys and values from JSON, a table, or the export of another store. The format is detected.

mod options;
mod text;
mod fields;
mod json;
mod consul;
mod dynamodb;
mod etcd;
mod detect;
mod objects;
mod table;
mod read_ahead;
mod repeats;
mod bad_lines;
mod retried_batch;
mod send;

use crate::data::args::WriteArgs;
use crate::format::states;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::terminal::excerpt;
use crate::ui::units;
use anyhow::{Context as _, anyhow};
use bad_lines::{BadLines, problem_text};
use clap::Args;
use mks_client::Client;
use mks_proto::v1::{BatchItem, ErrorDetail, Key};
use options::{Format, Options};
use read_ahead::{InputEvent, ReadAhead};
use send::BatchSender;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of puts that a dry run prints.
const EXAMPLES_MAX: u64 = 3;
/// The maximum number of bad lines that are printed individually. The summary counts all bad lines.
const SHOWN_MAX: usize = 20;

const FORMATS: &str = r#"The format is recognised by the start of the file:
  JSON lines   {"key": "user:1", "sort": "2026-05-01", "value": "text"}
  JSON array   [{"key": "user:1", "value": {"name": "Ada"}}, ...]
  CSV          with , ; | or tab between the cells; a title row with "key" and "value"
               chooses the columns
  Consul       consul kv export | mks import
  etcd         etcdctl get "" --prefix -w json | mks import
  DynamoDB     aws dynamodb scan --table-name users | mks import --key id
A file of cqlsh's COPY TO needs --format cqlsh.
The file may be compressed with gzip. The import says how it reads the file, and asks for an
option where it can't tell.

Values that are numbers, objects or lists are stored as their JSON text. Bytes that are not
text come in "key_base64", "sort_base64" and "value_base64". "expires_ms" is the time of expiry
in Unix milliseconds; expired values are left out.
Files of `mks export` come back as they were. States of a data type need a keyspace of that
type, and fill only keys without a value. Other lines are puts, and each import repeats them."#;

/// `mks import`
#[derive(Clone, Debug, Args)]
#[command(after_help = FORMATS)]
pub(super) struct ImportArgs {
    /// File to read; `-` is stdin
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
    /// Read the whole file and show its first keys, but write nothing
    #[arg(long)]
    dry_run: bool,
    /// TTL of values without "expires_ms": 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Write lines that can't be read, or that a validator refuses, to this file, and import the others
    #[arg(long, value_name = "FILE")]
    skip_bad: Option<PathBuf>,
    /// Accept an export of only some fields. Each of its items replaces the whole value of its key
    #[arg(long)]
    partial: bool,
    /// Let states of a data type replace the values that their keys have. That undoes later operations
    #[arg(long)]
    overwrite: bool,
    /// Begin with this line, after an import that stopped
    #[arg(long, value_name = "LINE", default_value_t = 1)]
    from_line: u64,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    options: Options,
}

/// One object or row of a file.
#[derive(Debug)]
struct InputEntry {
    /// The line on which the entry starts.
    line: u64,
    /// The original text of the entry.
    text: Vec<u8>,
    /// What the entry holds, or the reason why it is invalid.
    content: Result<EntryContent, String>,
}

/// The warning for an export of some fields.
const PARTIAL_VALUES: &str = "warning: the file is an export of only some fields. Each replaces the whole value of its key, so the others are lost";

#[derive(Debug, Default)]
struct EntryContent {
    /// One put for each version, without the keyspace.
    items: Vec<BatchItem>,
    /// The names of the entry's fields that are not stored.
    unused: Vec<String>,
    /// Set if the entry is a stored state of this data type, and not a value.
    data_type: Option<String>,
    /// What the import can't carry over. The summary prints each text once.
    warnings: Vec<&'static str>,
}

impl EntryContent {
    /// The put of a store that has neither sort keys nor siblings.
    fn of_pair(key: Vec<u8>, value: Vec<u8>, unused: &[String]) -> Result<Self, String> {
        if key.is_empty() {
            return Err("its key is empty".to_owned());
        }
        let key = Some(Key { partition_key: key.into(), ..Key::default() });
        let items = vec![BatchItem { key, value: Some(value.into()), ..BatchItem::default() }];
        Ok(Self { items, unused: unused.iter().map(|name| fields::quoted(name)).collect(), ..Self::default() })
    }
}

/// A file whose format is known.
struct InputFile {
    kind: Format,
    /// A one-line description of the detected format.
    format: String,
    /// The title row of a table, with its line end. The file of bad lines needs it too.
    title: Vec<u8>,
    /// The columns of a table that are not stored.
    unused: Vec<String>,
    /// The entries of the file. The import stops at the first error.
    entries: Box<dyn Iterator<Item = anyhow::Result<InputEntry>> + Send>,
}

impl InputFile {
    fn open(path: &Path, options: &Options) -> anyhow::Result<Self> {
        let is_stdin = path.as_os_str() == "-";
        let file =
            if is_stdin { std::io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
        let file = file.with_context(|| format!("can't read {}", path.display()))?;
        let is_pipe = !file.metadata().is_ok_and(|found| found.is_file());
        Self::recognise(Box::new(file), is_pipe, options)
    }

    fn recognise(input: text::Raw, is_pipe: bool, options: &Options) -> anyhow::Result<Self> {
        let (input, stored) = text::open(input, options.encoding)?;
        let detect::DetectedFormat { format: kind, is_array, input } = detect::detect(input, options)?;
        options.check(kind)?;
        let options = &options.with_defaults();
        let source = |format: String, entries| Self {
            kind,
            format: format!("{format} ({stored})"),
            title: Vec::new(),
            unused: Vec::new(),
            entries,
        };
        if !kind.is_table() {
            let objects = objects::Objects::new(input, kind, options)?;
            return Ok(source(objects.describe(is_array), Box::new(objects)));
        }
        Ok(match table::rows::Rows::new(input, is_pipe, options)? {
            Some(rows) => Self {
                title: rows.title.clone(),
                unused: rows.unused_columns(),
                ..source(rows.describe(), Box::new(rows))
            },
            // The export of an empty keyspace.
            None => source("an empty file".to_owned(), Box::new(std::iter::empty())),
        })
    }
}

/// The state of a running import.
struct Import<'a> {
    client: &'a Client,
    args: &'a ImportArgs,
    output: &'a Output,
    sender: BatchSender,
    /// The number of puts that a dry run has read.
    read: u64,
    unused: BTreeSet<String>,
    warnings: BTreeSet<&'static str>,
}

pub(super) async fn import(client: &Client, args: &ImportArgs, output: &Output) -> Result<(), Failure> {
    let mut sender = BatchSender::new(client, &args.keyspace, args.write.options(args.ttl, None))?;
    sender.overwrites_states = args.overwrite;
    let InputFile { kind, format, title, unused, entries } = InputFile::open(&args.file, &args.options)?;
    let start = bad_lines::file_start(&title, &args.options);
    sender.bad_lines = args.skip_bad.as_deref().map(|path| BadLines::create(path, kind, start, output)).transpose()?;
    if !output.is_json() {
        output.remark(&format!("reading {format}"));
    }
    let unused = unused.into_iter().take(SHOWN_MAX).collect();
    let mut import = Import { client, args, output, sender, read: 0, unused, warnings: BTreeSet::new() };
    let mut is_before_start = args.from_line > 1;
    let mut entries = ReadAhead::start(entries);
    let bar = progress("lines", None);
    while let Some(next) = entries.next().await {
        match next {
            InputEvent::Pause => import.sender.finish().await?,
            InputEvent::Entry(Ok(entry)) if entry.line < args.from_line => {}
            InputEvent::Entry(Ok(entry)) => {
                is_before_start = false;
                bar.set_position(entry.line);
                import.take(entry).await?;
            }
            InputEvent::Entry(Err(error)) => {
                import.sender.finish().await?;
                return Err(error.context(format!("{} keys were written", import.sender.tally.written)).into());
            }
        }
    }
    bar.finish_and_clear();
    import.sender.finish().await?;
    if is_before_start {
        import.warnings.insert("the file has nothing at or after the line of --from-line");
    }
    if import.sender.bad_lines.as_ref().is_some_and(|bad_lines| bad_lines.overlaps_written) {
        import.warnings.insert(
            "some refused lines have a key that a later line or a sibling has written. An import of the bad lines \
             would overwrite or repeat those values",
        );
    }
    import.report(kind, &format)
}

impl Import<'_> {
    async fn take(&mut self, InputEntry { line, text, content }: InputEntry) -> Result<(), Failure> {
        let reason = match content {
            Ok(content) => return self.write(line, text, content).await,
            Err(reason) => reason,
        };
        if let Some(bad_lines) = &mut self.sender.bad_lines {
            return Ok(bad_lines.add(line, &text, &reason)?);
        }
        self.sender.finish().await?;
        let problem = problem_text(line, &text, &reason);
        let advice = self.advice_after(line);
        Err(Failure::Local(anyhow!("{problem}\n{advice}, or leave out bad lines with --skip-bad FILE")))
    }

    /// What an import that stops at the bad `line` has written, and how to go on without skipping a line.
    fn advice_after(&self, line: u64) -> String {
        if self.args.dry_run {
            return "This dry run has written nothing. Correct the line and run it again".to_owned();
        }
        let send::PutCounts { written, failed, failures, .. } = &self.sender.tally;
        match failures.iter().min() {
            None => format!(
                "{written} keys of earlier lines were written. Correct the line and continue with --from-line {line}"
            ),
            Some((refused, why)) => format!(
                "{written} keys of earlier lines were written, and {failed} were refused, as in line {refused}: {why}. \
                 Correct these lines and run the same import again"
            ),
        }
    }

    fn bad_line_count(&self) -> u64 {
        self.sender.bad_lines.as_ref().map_or(0, |bad_lines| bad_lines.count)
    }

    async fn write(&mut self, line: u64, text: Vec<u8>, content: EntryContent) -> Result<(), Failure> {
        let EntryContent { items, unused, data_type, warnings } = content;
        if warnings.contains(&PARTIAL_VALUES) && !self.args.partial {
            self.sender.finish().await?;
            return Err(Failure::Usage(format!(
                "line {line} is from an export of only some fields, and would replace the whole value of its key. {} \
                 keys were written; add --partial to import such lines",
                self.sender.tally.written
            )));
        }
        if data_type != self.sender.data_type {
            self.switch_to(line, data_type).await?;
        }
        self.unused.extend(unused.into_iter().take(SHOWN_MAX.saturating_sub(self.unused.len())));
        self.warnings.extend(warnings);
        if self.args.dry_run {
            items.iter().for_each(|item| self.show(line, item));
            return Ok(());
        }
        self.sender.add(line, text, items).await
    }

    /// Prepares for lines with states of `data_type`, or with plain values. Fails if the keyspace has another type.
    async fn switch_to(&mut self, line: u64, data_type: Option<String>) -> Result<(), Failure> {
        self.sender.finish().await?;
        let keyspace = &self.args.keyspace;
        if let Some(wanted) = &data_type {
            let found = states::data_type_of(self.client, keyspace, None).await?;
            if !found.as_ref().is_some_and(|found| states::is_same_type(found, wanted)) {
                let has = found.map_or("has none, or does not exist".to_owned(), |found| format!("has {found}"));
                let wanted = excerpt(wanted);
                let written = self.sender.tally.written;
                return Err(Failure::Local(anyhow!(
                    "line {line} is a state of the data type {wanted}, but keyspace {keyspace:?} {has}. {written} keys \
                     were written. Import into a keyspace of that type: `mks keyspace create NAME --datatype {wanted}`"
                )));
            }
        }
        self.sender.data_type = data_type;
        Ok(())
    }

    /// Counts a put of a dry run, and prints the first [`EXAMPLES_MAX`] puts.
    fn show(&mut self, line: u64, item: &BatchItem) {
        if send::expires_within(item, Duration::ZERO) {
            self.sender.tally.expired += 1;
            return;
        }
        self.read += 1;
        let (Some(key), Some(value)) = (&item.key, &item.value) else { return };
        self.sender.tally.repeats.add(line, key);
        if self.read <= EXAMPLES_MAX && !self.output.is_json() {
            let [key, sort, value] = [&key.partition_key, &key.sort_key, value].map(excerpt);
            self.output.remark(&format!("line {line}: key: {key}\tsort key: {sort}\tvalue: {value}"));
        }
    }

    /// The counts of the import, in one line.
    fn summary(&self) -> String {
        let send::PutCounts { written, repeats, expired, failed, .. } = &self.sender.tally;
        let done =
            if self.args.dry_run { format!("{} would be written", self.read) } else { format!("{written} written") };
        let at_least = if repeats.is_lower_bound { "or more " } else { "" };
        let verb = if self.args.dry_run { "would overwrite" } else { "overwrote" };
        let overwrote = format!("{at_least}of them {verb} an earlier row");
        let more = [
            (repeats.count, overwrote.as_str()),
            (*expired, "had expired"),
            (self.bad_line_count(), "bad lines were left out"),
            (*failed, "were refused"),
        ];
        let more = more.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
        done + &more.collect::<String>()
    }

    /// Prints what the file has and the keyspace does not.
    fn remark_on_losses(&self, kind: Format) {
        let send::PutCounts { repeats, failures, .. } = &self.sender.tally;
        let output = self.output;
        let advice = |text: &'static str| if matches!(kind, Format::Consul | Format::Etcd) { "" } else { text };
        if let Some((line, key)) = &repeats.example {
            output.remark(&format!(
                "line {line} repeats the key \"{}\". The last row stays, unless the keyspace keeps siblings or \
                 merges values{}",
                excerpt(&key.partition_key),
                advice(". A sort key (--sort) keeps such rows apart")
            ));
        }
        if repeats.is_lower_bound {
            output.remark(&format!("repeated keys were counted only within each run of {} keys", repeats::KEYS_MAX));
        }
        if !self.unused.is_empty() {
            let names = self.unused.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            output.remark(&format!("not stored: {names}{}", advice("; --whole stores all fields")));
        }
        self.warnings.iter().for_each(|warning| output.remark(warning));
        failures.iter().for_each(|(line, why)| output.remark(&format!("line {line}: {why}")));
    }

    fn report(&self, kind: Format, format: &str) -> Result<(), Failure> {
        let Self { args, output, read, unused, .. } = self;
        let bad = self.bad_line_count();
        let send::PutCounts { written, repeats, expired, failed, failures } = &self.sender.tally;
        let listed = |lines: &[(u64, String)]| {
            Vec::from_iter(lines.iter().map(|(line, why)| json!({ "line": line, "message": why })))
        };
        let shown = listed(failures);
        let bad_lines = self.sender.bad_lines.as_ref().map(|bad_lines| listed(&bad_lines.examples)).unwrap_or_default();
        let summary = json!({
            "written": written, "expired": expired, "bad": bad, "failed": failed, "failures": shown, "format": format,
            "not_stored": unused.iter().map(|name| name.trim_matches('"')).collect::<Vec<_>>(),
            "would_write": args.dry_run.then_some(read), "warnings": self.warnings, "bad_lines": bad_lines,
            "overwritten": repeats.count, "overwritten_is_exact": !repeats.is_lower_bound,
        });
        output.result(&summary, |_| self.summary())?;
        if !output.is_json() {
            self.remark_on_losses(kind);
        }
        if *failed == 0 {
            if let (Some(path), true) = (&args.skip_bad, bad > 0) {
                let advice = if args.dry_run {
                    "correct them in the input, or remove that file before the import"
                } else {
                    "correct them and import that file"
                };
                output.remark(&format!("the bad lines are in {}; {advice}", path.display()));
            }
            if self.warnings.contains(objects::INCOMPLETE) {
                return Err(Failure::Incomplete(
                    "the file is an incomplete export: its source has more keys".to_owned(),
                ));
            }
            return Ok(());
        }
        let message = format!(
            "{failed} keys were not written. Remove the causes, and import their lines or the whole file again"
        );
        Err(Failure::refused(ErrorDetail { reason: "IMPORT_FAILED".into(), message, ..ErrorDetail::default() }))
    }
}

#[cfg(test)]
mod tests;
