//! `mks txn`: reads a transaction from JSON lines or a JSON array, and prints its results.

use super::args::{RequestIdArgs, millis};
use super::put_get::input;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::terminal::readable;
use bytes::Bytes;
use clap::Args;
use mks_client::{Client, duration};
use mks_format::input::transaction::{committed_json, parse};
use mks_proto::v1::{Key, TransactResult, WriteOptions};
use std::path::PathBuf;
use std::time::Duration;

const FORMAT: &str = r#"Each line is one JSON object for another key, in a linearizable keyspace:
  {"put": "order:17", "keyspace": "orders", "value": "2 lamps", "if_absent": true}
  {"apply": "lamp", "keyspace": "shelves", "operation": "take 2"}
  {"delete": "cart", "sort": "17"}
  {"check": "user:1", "if_revision": "117309440000000003"}
  {"get": "price:lamp"}
A line may have one condition: "if_absent": true, "if_present": true, or "if_revision": "REVISION".
"put" and "apply" take "ttl_ms", "expires_ms" and "keep_ttl". "apply" and "get" take a "question" for the data type.
For bytes that are not text, add "_base64" to the name of a field. The file may also be one JSON array of such objects.
All of the up to 100 items take effect, or none does. The exit code is 6 if a condition does not hold."#;

/// `mks txn`
#[derive(Clone, Debug, Args)]
#[command(after_help = FORMAT)]
pub(crate) struct TxnArgs {
    /// File with JSON lines or a JSON array; `-` is stdin
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keyspace of the items that name none
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
    /// Longest time that the node waits for keys and owners: 250ms, 2s
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    #[command(flatten)]
    id: RequestIdArgs,
}

pub(crate) async fn txn(client: &Client, args: &TxnArgs, output: &Output) -> Result<(), Failure> {
    let text = input(Some(args.file.as_path()).filter(|path| path.as_os_str() != "-"), Some("-"))?;
    let items = parse(&text, Some(&args.keyspace)).map_err(|fault| Failure::refused(fault.into()))?;
    let keys: Vec<Key> = items.iter().filter_map(|item| item.key.clone()).collect();
    let options = WriteOptions { deadline_ms: args.deadline.map(millis), ..args.id.options() };
    let results = client.transact_with(items, options).await?.results;
    output.result(&committed_json(&results), |_| match &results[..] {
        [] => "OK, committed; the results of its items are no longer known".to_owned(),
        results => results_table(&keys, results),
    })
}

fn results_table(keys: &[Key], results: &[TransactResult]) -> String {
    let text = |bytes: &Bytes| readable(bytes);
    let mut table = table(&["keyspace", "key", "sort key", "revision", "result"]);
    for (key, TransactResult { revision, value, reply, answer, .. }) in keys.iter().zip(results) {
        let revision = if *revision == 0 { "absent".to_owned() } else { revision.to_string() };
        let result: Vec<String> = [value, reply, answer].into_iter().flatten().map(text).collect();
        table.add_row([
            key.keyspace.clone(),
            text(&key.partition_key),
            text(&key.sort_key),
            revision,
            result.join("\n"),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_any_bytes_as_readable_text() {
        let result = TransactResult { revision: 7, value: Some(b"\xff"[..].into()), ..TransactResult::default() };
        let table = results_table(&[mks_client::key("k", "a\x1b[2J")], &[result]);
        assert!(table.contains("a\\u{1b}[2J") && table.contains("base64:_w"), "{table}");
    }
}
