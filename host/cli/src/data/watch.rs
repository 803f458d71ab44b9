//! `watch`: prints changes as they happen.

use super::filter_args::FilterArgs;
use crate::os::state_file;
use crate::rpc::retry::retry_while_busy;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::terminal::readable;
use clap::Args;
use mks_client::{Client, Siblings};
use mks_format::items::{Detail, watch_json};
use mks_proto::v1::{Change, Key, Scope, Show, WatchRequest, WatchResponse};
use std::path::PathBuf;

/// `mks watch`
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Partition key, with all its sort keys
    #[arg(required_unless_present = "all")]
    key: Option<String>,
    /// Watch the whole keyspace
    #[arg(long, conflicts_with_all = ["key", "sort", "prefix"])]
    all: bool,
    /// Only this sort key
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    sort: Option<String>,
    /// Only sort keys that begin with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
    /// First print the keys that exist
    #[arg(long)]
    existing: bool,
    /// Print keys without their values
    #[arg(long)]
    keys: bool,
    /// Keep the position in this file, and continue from it if it exists
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// End after at least this number of changes
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    filter: FilterArgs,
}

impl WatchArgs {
    fn request(&self) -> Result<WatchRequest, Failure> {
        self.filter.check_shows_values(self.keys, "--keys")?;
        let (scope, sort_key) = match (self.sort.clone(), self.prefix.clone()) {
            (Some(sort), _) => (Scope::Key, sort),
            (_, Some(prefix)) => (Scope::Prefix, prefix),
            _ if self.all => (Scope::Keyspace, String::new()),
            _ => (Scope::PartitionKey, String::new()),
        };
        let partition_key = self.key.clone().unwrap_or_default().into();
        Ok(WatchRequest {
            key: Some(Key { keyspace: self.keyspace.clone(), partition_key, sort_key: sort_key.into() }),
            scope: scope.into(),
            token: self.resume.as_deref().map_or(Ok(None), state_file::read_token)?.unwrap_or_default(),
            show: if self.keys { Show::Keys } else { Show::Values }.into(),
            existing: self.existing,
            filter: self.filter.filter()?,
            ..WatchRequest::default()
        })
    }
}

pub(crate) async fn watch(client: &Client, args: &WatchArgs, output: &Output) -> Result<(), Failure> {
    let request = args.request()?;
    let detail = if args.keys { Detail::Keys } else { Detail::Answer };
    // Do not warn about the resets at the start of a new watch, which has missed nothing.
    let mut warns = !request.token.is_empty();
    let mut watch = client.watch(request);
    let mut live = false;
    let mut printed = 0;
    // Continue past the limit until a token is saved. Otherwise the next run would print the last changes again.
    let mut is_unsaved = false;
    while is_unsaved || args.limit.is_none_or(|limit| printed < limit) {
        let message = retry_while_busy(None, async || watch.next().await).await?;
        if message.reset && std::mem::take(&mut warns) && !output.is_json() {
            output.remark(
                "the watch was disconnected for too long and may have missed deletes; all existing keys are printed \
                 again",
            );
        }
        if message.reset || message.live != live || !message.changes.is_empty() {
            output.result(&watch_json(&message, detail), |_| lines(&message, detail))?;
        }
        if message.live && !live && !output.is_json() {
            output.remark("watching; stop with Ctrl-C");
        }
        if !message.token.is_empty()
            && let Some(path) = &args.resume
        {
            state_file::write_token(path, &message.token)?;
        }
        is_unsaved = args.resume.is_some() && message.token.is_empty();
        live = message.live;
        warns |= live;
        printed += message.changes.len() as u64;
    }
    Ok(())
}

/// A line for each change: `put`, `del` or `out`, the key, the sort key and the values, with tabs between them.
fn lines(message: &WatchResponse, detail: Detail) -> String {
    let line = |change: &Change| {
        let item = change.item.clone().unwrap_or_default();
        let what = match (change.excluded, change.deleted) {
            (true, _) => "out",
            (false, true) => "del",
            (false, false) => "put",
        };
        let mut cells = vec![what.to_owned(), readable(&item.partition_key), readable(&item.sort_key)];
        if detail != Detail::Keys
            && let Some(record) = item.record
        {
            cells.extend(Siblings::from(record).versions.iter().map(|version| readable(&version.value)));
        }
        cells.join("\t") + "\n"
    };
    message.changes.iter().map(line).collect()
}
