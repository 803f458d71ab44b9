//! `mks batch`: reads puts and deletes from JSON lines, and sends them in batch requests.

use crate::data::WriteArgs;
use crate::failure::{Failure, detail_json};
use crate::json_lines::LINE_BYTES_MAX;
use crate::output::{Output, progress};
use crate::units;
use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use mks::format::input;
use mks_client::Client;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::{BatchIfItem, BatchIfRequest, BatchRequest, BatchResult, ErrorDetail};
use serde_json::json;
use std::io::{BufRead as _, BufReader, Read};
use std::path::PathBuf;
use std::time::Duration;

/// The maximum size of the keys and values in one request, well below a node's default limit of 16 MiB.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The maximum number of failed items that are printed individually. The summary counts all failures.
const FAILURES_SHOWN_MAX: usize = 20;

const FORMAT: &str = r#"Each line is one JSON object, a put with a value or a delete without one:
  {"put": "user:1", "value": "text"}
  {"put": "user:2", "sort": "2024-05-01", "value_base64": "AAEC"}
  {"delete": "user:3"}
"sort" is the sort key. In causal keyspaces "context" is the token from `mks get --json`. For keys that are not text: "put_base64", "delete_base64", "sort_base64".
"expires_ms" is the expiry time in Unix milliseconds. In linearizable keyspaces, a line may have one condition:
"if_absent": true, "if_present": true, or "if_revision": "REVISION".
Empty lines are skipped. Items are independent: there is no atomicity across keys. The exit code is 1 if any item
failed, and 4 if every failed item lacked answers of owners."#;

/// `mks batch`
#[derive(Clone, Debug, Args)]
#[command(after_help = FORMAT)]
pub(super) struct BatchArgs {
    /// File with JSON lines; `-` is stdin
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
    /// Lifetime of the values: 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Items in one request
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    items: u32,
    #[command(flatten)]
    write: WriteArgs,
}

/// The items of one request, with the line that each came from.
#[derive(Default)]
struct Chunk {
    items: Vec<BatchIfItem>,
    lines: Vec<u64>,
    bytes: usize,
}

/// Splits the input into chunks. A chunk ends when it is full or the next line has not arrived yet. An empty chunk
/// marks the end of the input.
struct Reader<R> {
    input: BufReader<R>,
    line: u64,
    keyspace: String,
    items_max: usize,
    /// The item that did not fit into the previous chunk, with its line number and size.
    held_back: Option<(u64, BatchIfItem, usize)>,
}

impl<R: Read> Reader<R> {
    fn next_chunk(&mut self) -> anyhow::Result<Chunk> {
        let mut chunk = Chunk::default();
        while chunk.items.len() < self.items_max {
            let Some((line, item, bytes)) =
                self.held_back.take().map_or_else(|| self.next_item(), |held| Ok(Some(held)))?
            else {
                break;
            };
            if !chunk.items.is_empty() && chunk.bytes + bytes > REQUEST_BYTES_MAX {
                self.held_back = Some((line, item, bytes));
                break;
            }
            chunk.items.push(item);
            chunk.lines.push(line);
            chunk.bytes += bytes;
            if !self.input.buffer().trim_ascii_start().contains(&b'\n') {
                break;
            }
        }
        Ok(chunk)
    }

    fn next_item(&mut self) -> anyhow::Result<Option<(u64, BatchIfItem, usize)>> {
        let mut text = String::new();
        loop {
            text.clear();
            self.line += 1;
            let line = self.line;
            let read = Read::take(&mut self.input, LINE_BYTES_MAX)
                .read_line(&mut text)
                .with_context(|| format!("line {line}: can't be read"))?;
            anyhow::ensure!((read as u64) < LINE_BYTES_MAX, "line {line}: is longer than {LINE_BYTES_MAX} bytes");
            if read == 0 {
                return Ok(None);
            }
            if text.trim().is_empty() {
                continue;
            }
            let item = input::write(text.trim(), &self.keyspace);
            let item = item.map_err(|reason| anyhow::anyhow!("line {line}: {reason}"))?;
            let key = item.item.iter().flat_map(|item| &item.key).flat_map(|key| [&key.partition_key, &key.sort_key]);
            let bytes = key.chain(item.item.iter().flat_map(|item| &item.value)).map(Bytes::len).sum();
            return Ok(Some((line, item, bytes)));
        }
    }
}

/// The counts of written and failed items so far.
#[derive(Default)]
struct Tally {
    written: u64,
    failed: u64,
    /// The failed items that did not reach their quorum.
    quorum_missed: u64,
    shown: Vec<(u64, ErrorDetail)>,
}

impl Tally {
    fn add(&mut self, lines: &[u64], results: Vec<BatchResult>) {
        for (line, BatchResult { result }) in lines.iter().zip(results) {
            let detail = match result {
                Some(ItemResult::Written(_)) => {
                    self.written += 1;
                    continue;
                }
                Some(ItemResult::Error(detail)) => detail,
                None => ErrorDetail {
                    message: "the node returned no result for this item".to_owned(),
                    ..ErrorDetail::default()
                },
            };
            self.failed += 1;
            self.quorum_missed += u64::from(Failure::refused(detail.clone()).exit_code() == 4);
            if self.shown.len() < FAILURES_SHOWN_MAX {
                self.shown.push((*line, detail));
            }
        }
    }
}

pub(super) async fn batch(client: &Client, args: &BatchArgs, output: &Output) -> Result<(), Failure> {
    let input: Box<dyn Read> = if args.file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        let path = &args.file;
        Box::new(std::fs::File::open(path).with_context(|| format!("can't read {}", path.display()))?)
    };
    let input = BufReader::with_capacity(REQUEST_BYTES_MAX, input);
    let mut reader =
        Reader { input, line: 0, keyspace: args.keyspace.clone(), items_max: args.items as usize, held_back: None };
    let options = args.write.options(args.ttl, None);
    if !options.request_id.is_empty() {
        return Err(Failure::Usage(
            "--request-id identifies one request, and a batch sends several; leave it out".to_owned(),
        ));
    }
    let mut tally = Tally::default();
    let bar = progress("items", None);
    loop {
        let chunk =
            reader.next_chunk().with_context(|| format!("{} items of earlier lines were written", tally.written))?;
        if chunk.items.is_empty() {
            break;
        }
        let (items, options) = (chunk.items, Some(options.clone()));
        // Nodes of earlier releases know only the call without conditions.
        let response = if items.iter().any(|item| item.condition.is_some()) {
            client.batch_if(BatchIfRequest { items, options }).await
        } else {
            let items = items.into_iter().filter_map(|item| item.item).collect();
            client.batch(BatchRequest { items, options }).await
        };
        let response = response.inspect_err(|_| {
            output.remark(&format!(
                "stopped at line {}; {} items of earlier lines were written",
                chunk.lines[0], tally.written
            ));
        })?;
        bar.inc(chunk.lines.len() as u64);
        tally.add(&chunk.lines, response.results);
    }
    bar.finish_and_clear();
    report(&tally, output)
}

fn report(tally: &Tally, output: &Output) -> Result<(), Failure> {
    let failures: Vec<_> = tally
        .shown
        .iter()
        .map(|(line, detail)| {
            let mut failure = detail_json(detail);
            failure["line"] = (*line).into();
            failure
        })
        .collect();
    let summary = json!({ "written": tally.written, "failed": tally.failed, "failures": failures });
    output.result(&summary, |_| format!("{} written, {} failed", tally.written, tally.failed))?;
    if tally.failed == 0 {
        return Ok(());
    }
    if !output.is_json() {
        for (line, detail) in &tally.shown {
            output.remark(&format!("line {line}: {}", Failure::refused(detail.clone())));
        }
    }
    let reason = if tally.quorum_missed == tally.failed { "TIMEOUT" } else { "BATCH_FAILED" };
    let message = format!(
        "{} items failed. You can send the file again; that also overwrites newer values of the items that succeeded",
        tally.failed
    );
    Err(Failure::refused(ErrorDetail { reason: reason.to_owned(), message, ..ErrorDetail::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(text: &str, items_max: usize) -> Reader<&[u8]> {
        let input = BufReader::with_capacity(4 * REQUEST_BYTES_MAX, text.as_bytes());
        Reader { input, line: 0, keyspace: "k".to_owned(), items_max, held_back: None }
    }

    #[test]
    fn requests_are_split_by_count_and_size_without_losing_items() {
        let mut reader = reader("{\"delete\":\"a\"}\n\n{\"delete\":\"b\"}\n{\"delete\":\"c\"}", 2);
        assert_eq!(reader.next_chunk().unwrap().lines, [1, 3]);
        assert_eq!(reader.next_chunk().unwrap().lines, [4]);
        assert!(reader.next_chunk().unwrap().items.is_empty());

        let big = format!("{{\"put\":\"a\",\"value\":\"{}\"}}\n", "x".repeat(REQUEST_BYTES_MAX / 2));
        let text = big.repeat(3);
        let mut reader = self::reader(&text, 100);
        assert_eq!(reader.next_chunk().unwrap().lines, [1]);
        assert_eq!(reader.next_chunk().unwrap().lines, [2]);
        assert_eq!(reader.next_chunk().unwrap().lines, [3]);
    }

    #[test]
    fn lines_of_an_open_pipe_do_not_wait_for_more() {
        let (output, mut input) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut input, b"{\"delete\":\"a\"}\n{\"delete\":\"b\"}\n\n{\"del").unwrap();
        let mut reader = Reader {
            input: BufReader::new(output),
            line: 0,
            keyspace: "k".to_owned(),
            items_max: 500,
            held_back: None,
        };
        assert_eq!(reader.next_chunk().unwrap().lines, [1, 2]);
    }

    #[test]
    fn an_error_reports_the_line_number() {
        let mut reader = reader("{\"delete\":\"a\"}\nnonsense\n", 10);
        assert!(reader.next_chunk().map(drop).unwrap_err().to_string().starts_with("line 2: "));
    }

    #[test]
    fn every_item_is_counted_with_its_line() {
        let mut tally = Tally::default();
        let written = BatchResult { result: Some(ItemResult::Written(Default::default())) };
        let late = ErrorDetail { reason: "TIMEOUT".into(), ..ErrorDetail::default() };
        let late = BatchResult { result: Some(ItemResult::Error(late)) };
        tally.add(&[1, 5, 9], vec![written, late, BatchResult { result: None }]);
        assert_eq!((tally.written, tally.failed, tally.quorum_missed), (1, 2, 1));
        assert_eq!(tally.shown.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [5, 9]);
    }
}
