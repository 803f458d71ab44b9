//! `import`: keys and values from files as people have them: JSON lines, a JSON array, CSV with any usual separator.

mod json;
mod objects;
mod send;
mod sheet;
mod text;

use crate::data::WriteArgs;
use crate::failure::Failure;
use crate::output::{Output, progress};
use crate::units;
use anyhow::Context as _;
use clap::Args;
use mks_client::Client;
use mks_proto::v1::{BatchItem, ErrorDetail};
use send::Sender;
use serde_json::json;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::PathBuf;
use std::time::Duration;

/// Bad lines that are shown one by one; the summary counts all of them.
const SHOWN_MAX: usize = 20;

const FORMATS: &str = r#"The format is recognised by the first characters:
  JSON lines   {"key": "user:1", "sort": "2026-05-01", "value": "text"}
  JSON array   [{"key": "user:1", "value": {"name": "Ada"}}, ...]
  CSV          with , ; | or tab between the cells; a title row with "key" and "value"
               chooses the columns

Values that are numbers, objects or lists are stored as their JSON text. Bytes that are not
text come in "key_base64", "sort_base64" and "value_base64". "expires_ms" is the time of expiry
in Unix milliseconds; expired values are left out.
Files of `mks export` come back as they were. Importing a file twice writes everything twice."#;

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
    #[command(flatten)]
    fields: Fields,
    /// Lifetime of values without "expires_ms": 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Write bad lines to this file, and import the others
    #[arg(long, value_name = "FILE")]
    skip_bad: Option<PathBuf>,
    /// Begin with this line, after an import that stopped
    #[arg(long, value_name = "LINE", default_value_t = 1)]
    from_line: u64,
    #[command(flatten)]
    write: WriteArgs,
}

/// Which fields of an object, or columns of a table, are used.
#[derive(Clone, Debug, Default, Args)]
struct Fields {
    /// Field or column with the key
    #[arg(long = "key", value_name = "NAME")]
    key: Option<String>,
    /// Field or column with the sort key
    #[arg(long = "sort", value_name = "NAME")]
    sort: Option<String>,
    /// Field or column with the value. Objects without it are stored as a whole if --key is given
    #[arg(long = "value", value_name = "NAME")]
    value: Option<String>,
}

/// One object or row of a file.
#[derive(Debug)]
struct Entry {
    /// Where it begins.
    line: u64,
    /// As it stands in the file.
    text: Vec<u8>,
    /// What it says: a put for each version, without the keyspace.
    items: Result<Vec<BatchItem>, String>,
}

/// A file whose format is known.
struct Source {
    /// The title row of a table, with its line end. The file of bad lines needs it too.
    title: Vec<u8>,
    /// An error ends the file.
    entries: Box<dyn Iterator<Item = anyhow::Result<Entry>>>,
}

/// Recognises the format.
fn source(input: Box<dyn BufRead>, fields: &Fields) -> anyhow::Result<Source> {
    let mut input = text::plain(input)?;
    if matches!(text::first_byte(&mut input)?, Some(b'[' | b'{')) {
        return Ok(Source { title: Vec::new(), entries: Box::new(objects::Objects::new(input, fields.clone())?) });
    }
    let rows = sheet::Rows::new(input, fields)?;
    Ok(Source { title: rows.title.clone(), entries: Box::new(rows) })
}

pub(super) async fn import(client: &Client, args: &ImportArgs, output: &Output) -> Result<(), Failure> {
    let input: Box<dyn BufRead> = if args.file.as_os_str() == "-" {
        Box::new(BufReader::new(std::io::stdin()))
    } else {
        let path = args.file.display();
        Box::new(BufReader::with_capacity(
            1 << 20,
            File::open(&args.file).with_context(|| format!("can't read {path}"))?,
        ))
    };
    let Source { mut title, entries } = source(input, &args.fields)?;
    let mut bad_lines = match &args.skip_bad {
        None => None,
        Some(path) => {
            let file = File::create_new(path).with_context(|| {
                format!("can't create {} for bad lines. Choose a file that does not exist yet", path.display())
            })?;
            Some(BufWriter::new(file))
        }
    };
    let mut sender = Sender::new(client, &args.keyspace, args.write.options(args.ttl, None))?;
    let (mut bad, bar) = (0u64, progress("keys", None));
    for entry in entries {
        let Entry { line, text, items } = match entry {
            Ok(entry) => entry,
            Err(error) => {
                sender.finish().await?;
                return Err(Failure::Local(error.context(format!("{} keys were written", sender.tally.written))));
            }
        };
        if line < args.from_line {
            continue;
        }
        let reason = match items {
            Ok(items) => {
                bar.inc(items.len() as u64);
                sender.add(line, items).await?;
                continue;
            }
            Err(reason) => reason,
        };
        let Some(file) = &mut bad_lines else {
            sender.finish().await?;
            return Err(Failure::Local(anyhow::anyhow!(
                "line {line}: {reason}\n{} keys of earlier lines were written. Correct the line and continue with \
                 --from-line {line}, or leave out bad lines with --skip-bad FILE",
                sender.tally.written
            )));
        };
        bad += 1;
        if bad as usize <= SHOWN_MAX && !output.is_json() {
            output.remark(&format!("line {line}: {reason}"));
        }
        file.write_all(&[&std::mem::take(&mut title)[..], &text, b"\n"].concat())
            .context("can't write the file of bad lines")?;
    }
    bar.finish_and_clear();
    sender.finish().await?;
    if let Some(mut file) = bad_lines {
        file.flush().context("can't write the file of bad lines")?;
    }
    report(args, &sender, bad, output)
}

fn report(args: &ImportArgs, sender: &Sender, bad: u64, output: &Output) -> Result<(), Failure> {
    let send::Tally { written, expired, failed, failures } = &sender.tally;
    let shown: Vec<_> = failures.iter().map(|(line, why)| json!({ "line": line, "message": why })).collect();
    let summary = json!({ "written": written, "expired": expired, "bad": bad, "failed": failed, "failures": shown });
    output.result(&summary, |_| {
        let more = [(*expired, "had expired"), (bad, "bad lines were left out"), (*failed, "were refused")];
        let more = more.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
        format!("{written} written{}", more.collect::<String>())
    })?;
    if !output.is_json() {
        failures.iter().for_each(|(line, why)| output.remark(&format!("line {line}: {why}")));
    }
    if *failed == 0 {
        if let (Some(path), true) = (&args.skip_bad, bad > 0) {
            output.remark(&format!("the bad lines are in {}; correct them and import that file", path.display()));
        }
        return Ok(());
    }
    let message =
        format!("{failed} keys were not written. Remove the causes, and import their lines or the whole file again");
    Err(Failure::refused(ErrorDetail { reason: "IMPORT_FAILED".into(), message, ..ErrorDetail::default() }))
}

#[cfg(test)]
mod tests;
