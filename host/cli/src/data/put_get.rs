//! The single-key commands `put` and `get`.

use super::args::{ConditionArgs, ContextArgs, KeyArgs, ReadArgs, RepeatArgs, WriteArgs};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units::{self, VALUE_BYTES_MAX};
use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use mks_client::Client;
use mks_format::fault::{Fault, Reason};
use mks_proto::context_text;
use mks_proto::v1::{GetRequest, GetResponse, PutIfRequest, PutRequest, RangeRequest, Show, Version, WriteResponse};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{IsTerminal as _, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a command waits to learn whether its key has sort keys.
const MENTION_TIMEOUT: Duration = Duration::from_millis(500);

/// `mks put`
#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// The value; `-` reads it from stdin
    #[arg(required_unless_present = "file", allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from a file
    #[arg(long, conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Time to live (TTL) of the value: 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Keep the expiry of the value that is replaced. --ttl then applies only if the key is absent
    #[arg(long)]
    keep_ttl: bool,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    context: ContextArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
}

/// The content of `file`, or of stdin if `text` is `-`, or else the text.
pub(super) fn input(file: Option<&Path>, text: Option<&str>) -> Result<Bytes, Failure> {
    let read = |input: &mut dyn Read| {
        let mut bytes = Vec::new();
        input.take(VALUE_BYTES_MAX + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = match (file, text) {
        (Some(path), _) => File::open(path)
            .and_then(|mut file| read(&mut file))
            .with_context(|| format!("can't read {}", path.display()))?,
        (None, Some("-")) => read(&mut std::io::stdin()).context("can't read stdin")?,
        (None, value) => value.unwrap_or_default().into(),
    };
    if bytes.len() as u64 <= VALUE_BYTES_MAX {
        return Ok(bytes.into());
    }
    let message = format!(
        "the value has more than {VALUE_BYTES_MAX} bytes, which no node accepts (limits.value_bytes_max). Nothing \
         was written; split the value"
    );
    Err(Failure::refused(Fault::new(Reason::TooLarge, message).into()))
}

pub(crate) async fn put(client: &Client, args: &PutArgs, output: &Output) -> Result<(), Failure> {
    let options = Some(args.write.deduplicated(args.ttl, args.context.context.as_ref()));
    let request =
        PutRequest { key: Some(args.key.key()), value: input(args.file.as_deref(), args.value.as_deref())?, options };
    let client = args.repeat.client(client);
    let written = match args.condition.condition() {
        condition if args.keep_ttl => client.put_keeping_ttl(request, condition).await?,
        None => client.put(request).await?,
        condition => client.put_if(PutIfRequest { put: Some(request), condition }).await?,
    };
    report_write(&written, output)
}

/// Tells the user if a key that was named without --sort has sort keys. `advice` gets the key's command-line arguments.
/// Prints nothing if the listing fails or is slow, for example because the user may not read.
pub(super) async fn mention_sort_keys(client: &Client, key: &KeyArgs, output: &Output, advice: fn(&str) -> String) {
    if !key.sort.is_empty() || output.is_json() {
        return;
    }
    // The smallest sort key that is not empty.
    let start = Some(Bytes::from_static(&[0]));
    let show = Show::Keys.into();
    let request = RangeRequest { key: Some(key.key()), start, limit: Some(1), show, ..RangeRequest::default() };
    if let Ok(Ok(page)) = tokio::time::timeout(MENTION_TIMEOUT, client.range(request)).await
        && page.count > 0
    {
        output.remark(&format!("note: {}", advice(&key.arguments())));
    }
}

pub(super) fn report_write(written: &WriteResponse, output: &Output) -> Result<(), Failure> {
    remark_context(&written.context, output);
    remark_revision(written.revision, output);
    output.result(&write_json(written), |_| {
        let WriteResponse { acks, hints, .. } = written;
        let owners = format!("OK, on {acks} owner{} at least", if *acks == 1 { "" } else { "s" });
        match hints {
            0 => owners,
            1 => format!("{owners}, and 1 fallback node keeps it for an owner that did not answer"),
            hints => format!("{owners}, and {hints} fallback nodes keep it for owners that did not answer"),
        }
    })
}

fn write_json(written: &WriteResponse) -> Value {
    let WriteResponse { acks, hints, context, .. } = written;
    let done = json!({ "acks": acks, "hints": hints, "context": context_json(context) });
    with_revision(with_written(done, written.written), written.revision)
}

/// Adds a version's HLC timestamp to `json`: as a number, as Unix milliseconds (the upper 48 bits), and as text.
/// JavaScript rounds 64-bit numbers, so it needs the text.
pub(super) fn with_written(mut json: Value, written: u64) -> Value {
    json["written"] = written.into();
    json["written_text"] = written.to_string().into();
    json["written_ms"] = (written >> 16).into();
    json
}

/// In a linearizable keyspace, adds the revision to `json`. It is text, because JavaScript rounds 64-bit numbers.
pub(super) fn with_revision(mut json: Value, revision: u64) -> Value {
    if revision != 0 {
        json["revision"] = revision.to_string().into();
    }
    json
}

/// In a linearizable keyspace, prints the revision to stderr, so that a pipe receives only the value.
pub(super) fn remark_revision(revision: u64, output: &Output) {
    if revision != 0 && !output.is_json() {
        output.remark(&format!("revision: {revision}"));
    }
}

/// The context as a JSON string, or null outside causal keyspaces.
fn context_json(context: &Bytes) -> Value {
    if context.is_empty() { Value::Null } else { context_text::to_text(context).into() }
}

/// Prints the context to stderr, so that a pipe receives only the value.
fn remark_context(context: &Bytes, output: &Output) {
    if !context.is_empty() && !output.is_json() {
        output.remark(&format!("context: {}", context_text::to_text(context)));
    }
}

/// `mks get`
#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    read: ReadArgs,
}

pub(crate) async fn get(client: &Client, args: &GetArgs, output: &Output) -> Result<(), Failure> {
    let request = GetRequest { key: Some(args.key.key()), options: Some(args.read.options()) };
    let found = client.get(request).await?;
    let advice = |key: &str| format!("this key has sort keys; `mks range {key}` shows them, and --sort reads one");
    mention_sort_keys(client, &args.key, output, advice).await;
    print_found(found, output)
}

fn print_found(GetResponse { version, siblings, context, .. }: GetResponse, output: &Output) -> Result<(), Failure> {
    let Some(version) = version else {
        remark_context(&context, output);
        return Err(Failure::NotFound);
    };
    if output.is_json() {
        let mut found = version_json(&version);
        let siblings: Vec<_> = siblings.iter().map(version_json).collect();
        found["versions"] = [found.clone()].into_iter().chain(siblings.iter().cloned()).collect();
        found["siblings"] = siblings.into();
        found["context"] = context_json(&context);
        return output.result(&found, |_| String::new());
    }
    remark_context(&context, output);
    remark_revision(version.revision, output);
    if !siblings.is_empty() {
        let all = siblings.len() + 1;
        output.remark(&format!(
            "note: the key has {all} siblings (concurrent values), printed one after the other; --json separates \
             them{}",
            resolve_advice(&context)
        ));
    }
    output.raw(&version.value)?;
    for sibling in &siblings {
        output.raw(b"\n")?;
        output.raw(&sibling.value)?;
    }
    // On a terminal, end the line so that the shell prompt starts on its own line. A pipe gets the exact bytes.
    let unfinished = !siblings.last().unwrap_or(&version).value.ends_with(b"\n") && std::io::stdout().is_terminal();
    if unfinished { output.raw(b"\n") } else { Ok(()) }
}

/// The advice on how to resolve siblings. Empty outside causal keyspaces.
fn resolve_advice(context: &Bytes) -> &'static str {
    if context.is_empty() {
        ""
    } else {
        ". To replace all of them, write with `mks put KEY VALUE --context ...` and the context above"
    }
}

/// Converts a version to JSON, with the value both as base64 and as text. The text is null if it is not valid UTF-8.
fn version_json(version: &Version) -> Value {
    let shown = json!({
        "value": std::str::from_utf8(&version.value).ok(),
        "value_base64": STANDARD.encode(&version.value),
        "expires_ms": if version.expires_ms == 0 { None } else { Some(version.expires_ms) },
    });
    with_revision(with_written(shown, version.written), version.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_shows_a_binary_value_only_as_base64() {
        let text = version_json(&Version { value: "grüße".into(), written: 3 << 16 | 1, expires_ms: 9, revision: 0 });
        assert_eq!(text["value"], "grüße");
        assert_eq!(text["written_ms"], 3);
        assert_eq!(text["expires_ms"], 9);
        assert_eq!((&text["written"], &text["written_text"]), (&json!(196_609), &json!("196609")));
        let binary = version_json(&Version { value: Bytes::from_static(&[0xff, 0]), ..Version::default() });
        assert_eq!(binary["value"], Value::Null);
        assert_eq!(binary["value_base64"], "/wA=");
        assert_eq!(binary["expires_ms"], Value::Null);
    }
}
