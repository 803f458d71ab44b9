//! `mks batch`: reads puts and deletes from JSON lines or a JSON array, and sends them in batch requests.

use super::args::{RepeatArgs, WriteArgs};
use crate::format::json_lines::Splitter;
use crate::ui::failure::{Failure, detail_json};
use crate::ui::output::{Output, progress};
use crate::ui::units;
use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use mks_client::Client;
use mks_format::input;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::{BatchIfItem, BatchIfRequest, BatchRequest, BatchResult, ErrorDetail};
use serde_json::json;
use std::fmt;
use std::io::{BufReader, Read};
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
The file may also be one JSON array of such objects.
Empty lines are skipped. Items are independent: there is no atomicity across keys. The exit code is 1 if any item
failed, and 4 if every failed item was sent to its owners and missed its quorum."#;

/// `mks batch`
#[derive(Clone, Debug, Args)]
#[command(after_help = FORMAT)]
pub(crate) struct BatchArgs {
    /// File with JSON lines or a JSON array; `-` is stdin
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
    /// TTL of the values: 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Items in one request
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    items: u32,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
}

/// Where an item is in the input.
#[derive(Clone, Copy, Debug)]
struct InputPosition {
    line: u64,
    /// The number of the item in an array, starting at 1. An array may have all its items on one line.
    item: Option<u64>,
}

impl fmt::Display for InputPosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "line {}", self.line)?;
        self.item.map_or(Ok(()), |item| write!(formatter, ", item {item}"))
    }
}

/// The items of one request, with the position of each.
#[derive(Default)]
struct Chunk {
    items: Vec<BatchIfItem>,
    positions: Vec<InputPosition>,
    bytes: usize,
}

/// Splits the input into chunks. A chunk ends when it is full or the next line has not arrived yet. An empty chunk
/// marks the end of the input.
struct ChunkReader<R> {
    input: Splitter<R>,
    /// The number of items that were read.
    count: u64,
    keyspace: String,
    items_max: usize,
    /// The item that did not fit into the previous chunk, with its position and size.
    held_back: Option<(InputPosition, BatchIfItem, usize)>,
}

impl<R: Read> ChunkReader<R> {
    fn new(input: BufReader<R>, keyspace: &str, items_max: usize) -> Self {
        Self { input: Splitter::new(input, &[]), count: 0, keyspace: keyspace.to_owned(), items_max, held_back: None }
    }

    fn next_chunk(&mut self) -> anyhow::Result<Chunk> {
        let mut chunk = Chunk::default();
        while chunk.items.len() < self.items_max {
            let Some((position, item, bytes)) =
                self.held_back.take().map_or_else(|| self.next_item(), |held| Ok(Some(held)))?
            else {
                break;
            };
            if !chunk.items.is_empty() && chunk.bytes + bytes > REQUEST_BYTES_MAX {
                self.held_back = Some((position, item, bytes));
                break;
            }
            chunk.items.push(item);
            chunk.positions.push(position);
            chunk.bytes += bytes;
            if !self.input.is_in_array() && !self.input.has_buffered_line() {
                break;
            }
        }
        Ok(chunk)
    }

    fn next_item(&mut self) -> anyhow::Result<Option<(InputPosition, BatchIfItem, usize)>> {
        loop {
            let Some((line, text)) = self.input.next_object()? else { return Ok(None) };
            self.count += 1;
            let position = InputPosition { line, item: self.input.is_in_array().then_some(self.count) };
            let text = String::from_utf8(text).ok();
            let text = text.with_context(|| format!("{position}: is not valid text. Save the file as UTF-8"))?;
            if text.trim().is_empty() {
                continue;
            }
            let item = input::write(text.trim(), &self.keyspace);
            let item = item.map_err(|reason| anyhow::anyhow!("{position}: {reason}"))?;
            let key = item.item.iter().flat_map(|item| &item.key).flat_map(|key| [&key.partition_key, &key.sort_key]);
            let bytes = key.chain(item.item.iter().flat_map(|item| &item.value)).map(Bytes::len).sum();
            return Ok(Some((position, item, bytes)));
        }
    }
}

/// The counts of written and failed items so far.
#[derive(Default)]
struct WriteCounts {
    written: u64,
    failed: u64,
    /// The failed items that did not reach their quorum.
    quorum_missed: u64,
    shown: Vec<(InputPosition, ErrorDetail)>,
}

impl WriteCounts {
    fn add(&mut self, positions: &[InputPosition], results: Vec<BatchResult>) {
        for (position, BatchResult { result }) in positions.iter().zip(results) {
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
                self.shown.push((*position, detail));
            }
        }
    }
}

pub(crate) async fn batch(client: &Client, args: &BatchArgs, output: &Output) -> Result<(), Failure> {
    let client = args.repeat.client(client);
    let input: Box<dyn Read> = if args.file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        let path = &args.file;
        Box::new(std::fs::File::open(path).with_context(|| format!("can't read {}", path.display()))?)
    };
    let input = BufReader::with_capacity(REQUEST_BYTES_MAX, input);
    let mut reader = ChunkReader::new(input, &args.keyspace, args.items as usize);
    let options = args.write.options(args.ttl, None);
    if !options.request_id.is_empty() {
        return Err(Failure::Usage(
            "--request-id identifies one request, and a batch sends several; leave it out".to_owned(),
        ));
    }
    let mut tally = WriteCounts::default();
    let bar = progress("items", None);
    loop {
        let chunk =
            reader.next_chunk().with_context(|| format!("{} items of earlier lines were written", tally.written))?;
        if chunk.items.is_empty() {
            break;
        }
        let items = chunk.items;
        let options = Some(options.clone());
        let response = if items.iter().any(|item| item.condition.is_some()) {
            client.batch_if(BatchIfRequest { items, options }).await
        } else {
            let items = items.into_iter().filter_map(|item| item.item).collect();
            client.batch(BatchRequest { items, options }).await
        };
        let response = response.inspect_err(|_| {
            output.remark(&format!(
                "stopped at {}; {} items of earlier lines were written",
                chunk.positions[0], tally.written
            ));
        })?;
        bar.inc(chunk.positions.len() as u64);
        tally.add(&chunk.positions, response.results);
    }
    bar.finish_and_clear();
    report(&tally, output)
}

fn report(tally: &WriteCounts, output: &Output) -> Result<(), Failure> {
    let failures: Vec<_> = tally
        .shown
        .iter()
        .map(|(position, detail)| {
            let mut failure = detail_json(detail);
            failure["line"] = position.line.into();
            if let Some(item) = position.item {
                failure["item"] = item.into();
            }
            failure
        })
        .collect();
    let WriteCounts { written, failed, .. } = tally;
    let summary = json!({ "written": written, "failed": failed, "failures": failures });
    output.result(&summary, |_| format!("{written} written, {failed} failed"))?;
    if tally.failed == 0 {
        return Ok(());
    }
    if !output.is_json() {
        for (position, detail) in &tally.shown {
            output.remark(&format!("{position}: {}", Failure::refused(detail.clone())));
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

    fn reader(text: &str, items_max: usize) -> ChunkReader<&[u8]> {
        let input = BufReader::with_capacity(4 * REQUEST_BYTES_MAX, text.as_bytes());
        ChunkReader::new(input, "k", items_max)
    }

    fn next_lines(reader: &mut ChunkReader<impl Read>) -> Vec<u64> {
        reader.next_chunk().unwrap().positions.iter().map(|position| position.line).collect()
    }

    #[test]
    fn an_array_fills_requests_and_an_error_names_its_item() {
        let mut array = reader("\u{feff}[{\"delete\":\"a\"},{\"delete\":\"b\"},{\"put\":\"c\"}]", 2);
        assert_eq!(next_lines(&mut array), [1, 1]);
        let error = array.next_chunk().map(drop).unwrap_err().to_string();
        assert!(error.starts_with("line 1, item 3: a put needs"), "{error}");
        assert_eq!(next_lines(&mut reader("[\n {\n \"delete\": \"a\"\n },\n {\"delete\": \"b\"}\n]\n", 9)), [2, 5]);
        assert!(reader("[{\"delete\":\"a\"},", 9).next_chunk().is_err());
    }

    #[test]
    fn requests_are_split_by_count_and_size_without_losing_items() {
        let mut reader = reader("{\"delete\":\"a\"}\n\n{\"delete\":\"b\"}\n{\"delete\":\"c\"}", 2);
        assert_eq!(next_lines(&mut reader), [1, 3]);
        assert_eq!(next_lines(&mut reader), [4]);
        assert!(reader.next_chunk().unwrap().items.is_empty());

        let big = format!("{{\"put\":\"a\",\"value\":\"{}\"}}\n", "x".repeat(REQUEST_BYTES_MAX / 2));
        let text = big.repeat(3);
        let mut reader = self::reader(&text, 100);
        assert_eq!(next_lines(&mut reader), [1]);
        assert_eq!(next_lines(&mut reader), [2]);
        assert_eq!(next_lines(&mut reader), [3]);
    }

    #[test]
    fn lines_of_an_open_pipe_do_not_wait_for_more() {
        let (output, mut input) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut input, b"{\"delete\":\"a\"}\n{\"delete\":\"b\"}\n\n{\"del").unwrap();
        let mut reader = ChunkReader::new(BufReader::new(output), "k", 500);
        assert_eq!(next_lines(&mut reader), [1, 2]);
    }

    #[test]
    fn an_error_reports_the_line_number() {
        let mut reader = reader("{\"delete\":\"a\"}\nnonsense\n", 10);
        assert!(reader.next_chunk().map(drop).unwrap_err().to_string().starts_with("line 2: "));
    }

    #[test]
    fn every_item_is_counted_with_its_line() {
        let mut tally = WriteCounts::default();
        let written = BatchResult { result: Some(ItemResult::Written(Default::default())) };
        let late = ErrorDetail { reason: "TIMEOUT".into(), ..ErrorDetail::default() };
        let late = BatchResult { result: Some(ItemResult::Error(late)) };
        tally.add(
            &[1, 5, 9].map(|line| InputPosition { line, item: None }),
            vec![written, late, BatchResult { result: None }],
        );
        assert_eq!((tally.written, tally.failed, tally.quorum_missed), (1, 2, 1));
        assert_eq!(tally.shown.iter().map(|(position, _)| position.line).collect::<Vec<_>>(), [5, 9]);
    }
}
