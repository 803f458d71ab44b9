//! The commands for keyspaces with a data type: `apply` and `view`, and the shorthands `counter` and `set`.

use super::args::{ConditionArgs, KeyArgs, ReadArgs, WriteArgs};
use super::put_get::{input, remark_revision, with_revision, with_written};
use crate::format::lines::is_line_end;
use crate::rpc::admin::read_admin;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::{Args, Subcommand};
use mks_builtin::BUILTINS;
use mks_client::{Channel, Client, Error};
use mks_format::json::is_json_patch;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{
    ApplyAndViewRequest, ApplyIfRequest, ApplyKeepingTtlRequest, ApplyRequest, ApplyResponse, Condition,
    ListKeyspacesRequest, ListKeyspacesResponse, ViewRequest, ViewResponse,
};
use serde_json::{Value, json};
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;
use tonic::{Code, Response};

/// A command for certain data types. Other types have an operation `add` too, with another meaning.
struct Shorthand {
    command: &'static str,
    data_types: &'static [&'static str],
}

const COUNTER: Shorthand = Shorthand { command: "counter", data_types: &["pn-counter", "g-counter", "stock"] };
const SET: Shorthand = Shorthand { command: "set", data_types: &["or-set"] };

impl Shorthand {
    /// Refuses a keyspace with another built-in data type. An uploaded type may be a counter or a set under any name.
    async fn check(&self, client: &Client, key: &KeyArgs, deadline: Option<Duration>) -> Result<(), Failure> {
        let keyspace = key.key().keyspace;
        let found = visible_data_type(client, &keyspace, deadline).await?.unwrap_or_default();
        let is_built_in = BUILTINS.plugins().iter().any(|(name, ..)| *name == found);
        if !is_built_in || self.data_types.contains(&found.as_str()) {
            return Ok(());
        }
        let fitting = [COUNTER, SET].into_iter().find(|other| other.data_types.contains(&found.as_str()));
        let remedy =
            fitting.map_or("`mks apply` and `mks view`".to_owned(), |other| format!("`mks {}`", other.command));
        Err(Failure::Usage(format!(
            "the keyspace {keyspace} has the data type {found}, which is not a {}. Nothing was done; use {remedy}",
            self.command
        )))
    }
}

/// The data type of a keyspace. `None` if it has none, or if a proxy passes on only the service `Kv`.
async fn visible_data_type(
    client: &Client,
    keyspace: &str,
    deadline: Option<Duration>,
) -> Result<Option<String>, Error> {
    let ask = |mut admin: AdminClient<Channel>| async move {
        admin.list_keyspaces(ListKeyspacesRequest {}).await.or_else(|status| match status.code() {
            Code::Unimplemented | Code::PermissionDenied => Ok(Response::new(ListKeyspacesResponse::default())),
            _ => Err(status),
        })
    };
    let mut listed = read_admin(client, deadline, ask).await?.keyspaces.into_iter().filter_map(|one| one.keyspace);
    Ok(listed.find(|definition| definition.name == keyspace).and_then(|definition| definition.data_type))
}

/// Options of an operation on a data type.
#[derive(Clone, Debug, Args)]
pub(crate) struct OperationArgs {
    /// TTL of the whole value from now on: 30s, 7d, or `never`. Without it, the keyspace's TTL applies; if
    /// there is none, the value keeps its expiry
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Keep the expiry of an existing value, so that a TTL applies only to a new one
    #[arg(long)]
    keep_ttl: bool,
    #[command(flatten)]
    common: WriteArgs,
}

impl OperationArgs {
    /// Applies an operation with the oldest call that has all its options.
    async fn send(
        &self,
        client: &Client,
        (key, operation): (&KeyArgs, Bytes),
        condition: Option<Condition>,
        question: Option<Bytes>,
    ) -> Result<ApplyResponse, Error> {
        let options = Some(self.common.deduplicated(self.ttl, None));
        let apply = ApplyRequest { key: Some(key.key()), operation, options };
        match (condition, question) {
            (condition, question) if self.keep_ttl => {
                client.apply_keeping_ttl(ApplyKeepingTtlRequest { apply: Some(apply), condition, question }).await
            }
            (None, None) => client.apply(apply).await,
            (None, Some(question)) => client.apply_and_view(ApplyAndViewRequest { apply: Some(apply), question }).await,
            (condition, question) => client.apply_if(ApplyIfRequest { apply: Some(apply), condition, question }).await,
        }
    }
}

/// `mks apply`
#[derive(Clone, Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Operation of the data type, such as `add 3`; `-` reads it from stdin
    #[arg(required_unless_present = "file", allow_negative_numbers = true)]
    operation: Vec<String>,
    /// Read one operation from a file
    #[arg(long, conflicts_with = "operation")]
    file: Option<PathBuf>,
    #[command(flatten)]
    condition: ConditionArgs,
    /// Print the value after the operation, or the answer to a query about it. This needs a linearizable keyspace
    #[arg(long, value_name = "QUESTION")]
    #[allow(clippy::option_option, reason = "this is how clap declares a flag with an optional value")]
    view: Option<Option<String>>,
    #[command(flatten)]
    write: OperationArgs,
}

/// `mks view`
#[derive(Clone, Debug, Args)]
pub(crate) struct ViewArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Query of the data type, such as `contains milk` [default: the whole value]
    question: Vec<String>,
    #[command(flatten)]
    read: ReadArgs,
}

/// `mks counter`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CounterCommand {
    /// Add to a counter; a negative amount subtracts
    Add {
        #[command(flatten)]
        key: KeyArgs,
        /// Amount to add
        #[arg(default_value = "1", allow_negative_numbers = true)]
        amount: i128,
        /// Print the value after the addition. It can serve as an id, and needs a linearizable keyspace
        #[arg(long)]
        get: bool,
        #[command(flatten)]
        write: OperationArgs,
    },
    /// Show the value of a counter; an absent counter is 0
    Get {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        read: ReadArgs,
    },
}

/// `mks set`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SetCommand {
    /// Add items, one operation each
    Add(ItemsArgs),
    /// Remove items, through whichever node they were added, one operation each
    Rm(ItemsArgs),
    /// Show all items, one per line
    Members {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        read: ReadArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ItemsArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Items of the set
    #[arg(required = true, allow_negative_numbers = true)]
    items: Vec<String>,
    #[command(flatten)]
    write: OperationArgs,
}

pub(crate) async fn apply(client: &Client, args: &ApplyArgs, output: &Output) -> Result<(), Failure> {
    let operation = operation(client, args).await?;
    let question = args.view.clone().map(|question| Bytes::from(question.unwrap_or_default()));
    let applied = args.write.send(client, (&args.key, operation), args.condition.condition(), question).await?;
    if args.view.is_none() {
        return report(&applied, output);
    }
    print_answer(&applied.answer, applied_json(&applied), output)
}

/// Reads the operation. A built-in type takes text, so the line breaks that end a file are no part of it there.
async fn operation(client: &Client, args: &ApplyArgs) -> Result<Bytes, Failure> {
    let words = args.operation.join(" ");
    let operation = input(args.file.as_deref(), Some(&words))?;
    let has_lines = (args.file.is_some() || words == "-") && operation.iter().copied().any(is_line_end);
    let is_json_patch = is_json_patch(&operation);
    if !has_lines && !is_json_patch {
        return Ok(operation);
    }
    let data_type = visible_data_type(client, &args.key.key().keyspace, args.write.common.deadline).await?;
    match BUILTINS.data_types.iter().map(|builtin| builtin.name).find(|name| Some(*name) == data_type.as_deref()) {
        Some("json") if is_json_patch => Err(Failure::Usage(
            "this is a JSON Patch, which documents do not take. Nothing was written; send a merge patch such as \
             {\"state\":\"paid\"}. To store this array, use `mks put`"
                .into(),
        )),
        Some(name) if name != "json" && has_lines => only_line(&operation),
        _ => Ok(operation),
    }
}

/// The line of a file that must have only one, without its end.
fn only_line(file: &Bytes) -> Result<Bytes, Failure> {
    let mut lines = file.split(|byte| is_line_end(*byte)).filter(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    if lines.next().is_some() {
        return Err(Failure::Usage(
            "the input has several lines, but `mks apply` sends one operation. Nothing was written; run it for each \
             line. Give an operation that has a line break as an argument"
                .into(),
        ));
    }
    Ok(file.slice_ref(first))
}

pub(crate) async fn view(client: &Client, args: &ViewArgs, output: &Output) -> Result<(), Failure> {
    let viewed = client.view(view_request(&args.key, &args.read, args.question.join(" "))).await?;
    let ViewResponse { answer, revision, expires_ms, .. } = viewed.ok_or(Failure::NotFound)?;
    print_answer(&answer, with_revision(with_expiry(json!({}), expires_ms), revision), output)
}

/// Prints the answer of a data type as it is, or as a part of `json`.
fn print_answer(answer: &[u8], mut json: Value, output: &Output) -> Result<(), Failure> {
    if output.is_json() {
        json["answer"] = std::str::from_utf8(answer).ok().into();
        json["answer_base64"] = STANDARD.encode(answer).into();
        return output.result(&json, |_| String::new());
    }
    output.raw(answer)?;
    let unfinished = !answer.ends_with(b"\n") && std::io::stdout().is_terminal();
    if unfinished { output.raw(b"\n") } else { Ok(()) }
}

pub(crate) async fn counter(client: &Client, command: &CounterCommand, output: &Output) -> Result<(), Failure> {
    match command {
        CounterCommand::Add { key, amount, get, write } => {
            COUNTER.check(client, key, write.common.deadline).await?;
            let word = if *amount < 0 { "sub" } else { "add" };
            let operation = format!("{word} {}", amount.unsigned_abs()).into();
            let applied = write.send(client, (key, operation), None, get.then(Bytes::new)).await?;
            if !get {
                return report(&applied, output);
            }
            print_count(&applied.answer, applied_json(&applied), output)
        }
        CounterCommand::Get { key, read } => {
            COUNTER.check(client, key, read.deadline).await?;
            match client.view(view_request(key, read, String::new())).await? {
                Some(ViewResponse { answer, expires_ms, .. }) => {
                    print_count(&answer, with_expiry(json!({ "found": true }), expires_ms), output)
                }
                None => print_count(b"0", json!({ "found": false }), output),
            }
        }
    }
}

/// Prints the value of a counter as a line, or as a part of `json`.
fn print_count(answer: &[u8], mut json: Value, output: &Output) -> Result<(), Failure> {
    let text = String::from_utf8_lossy(answer);
    json["value"] = text.parse::<i64>().map_or_else(|_| Value::from(&*text), Value::from);
    // JavaScript rounds large numbers.
    json["value_text"] = Value::from(&*text);
    output.result(&json, |_| text.clone().into_owned())
}

pub(crate) async fn set(client: &Client, command: &SetCommand, output: &Output) -> Result<(), Failure> {
    let (word, args) = match command {
        SetCommand::Add(args) => ("add", args),
        SetCommand::Rm(args) => ("remove", args),
        SetCommand::Members { key, read } => {
            SET.check(client, key, read.deadline).await?;
            let viewed = client.view(view_request(key, read, String::new())).await?;
            let answer = viewed.map_or(Bytes::from_static(b"[]"), |viewed| viewed.answer);
            let members: Vec<String> = serde_json::from_slice(&answer).map_err(|_| {
                let text = String::from_utf8_lossy(&answer);
                anyhow::anyhow!(
                    "the value is not a set: its data type answers {text:?}. `mks view` shows values of any data type"
                )
            })?;
            return output.result(&json!({ "members": members }), |_| members.join("\n"));
        }
    };
    if args.items.len() > 1 && args.write.common.request_id().is_some() {
        return Err(Failure::Usage("--request-id identifies one operation: name one item, or leave the id out".into()));
    }
    SET.check(client, &args.key, args.write.common.deadline).await?;
    let mut done = Vec::with_capacity(args.items.len());
    for item in &args.items {
        let applied = args.write.send(client, (&args.key, format!("{word} {item}").into()), None, None).await;
        done.push(applied.map_err(|error| match done.len() {
            _ if args.items.len() == 1 => error.into(),
            count => {
                let state = format!(
                    "This error is for the item {item:?}. Of the other items, only the {count} before it took effect"
                );
                Failure::Interrupted(Box::new(error.into()), state)
            }
        })?);
    }
    if let [only] = &done[..] {
        return report(only, output);
    }
    let acks = done.iter().map(|applied| applied.acks).min().unwrap_or_default();
    let all: Vec<Value> = done.iter().map(applied_json).collect();
    output.result(&all, |_| format!("OK, {} items, each on {acks} owners at least", done.len()))
}

fn view_request(key: &KeyArgs, read: &ReadArgs, question: String) -> ViewRequest {
    ViewRequest { key: Some(key.key()), question: question.into(), options: Some(read.options()) }
}

fn report(applied: &ApplyResponse, output: &Output) -> Result<(), Failure> {
    remark_revision(applied.revision, output);
    output.result(&applied_json(applied), |_| {
        let ApplyResponse { acks, reply, .. } = applied;
        let owners = format!("OK, on {acks} owner{} at least", if *acks == 1 { "" } else { "s" });
        match reply {
            Some(reply) => format!("{owners}: {}", String::from_utf8_lossy(reply)),
            None => owners,
        }
    })
}

fn applied_json(applied: &ApplyResponse) -> Value {
    let ApplyResponse { written, acks, hints, reply, .. } = applied;
    let reply = reply.as_ref().map(|reply| String::from_utf8_lossy(reply));
    let json = with_expiry(json!({ "acks": acks, "hints": hints, "reply": reply }), applied.expires_ms);
    with_revision(with_written(json, *written), applied.revision)
}

fn with_expiry(mut json: Value, expires_ms: u64) -> Value {
    if expires_ms > 0 {
        json["expires_ms"] = expires_ms.into();
    }
    json
}
