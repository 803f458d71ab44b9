//! `mks del`: deletes one key, or a range of the sort keys under a partition key.

use super::args::{ConditionArgs, ContextArgs, KeyArgs, RepeatArgs, WriteArgs};
use super::put_get::{mention_sort_keys, report_write};
use crate::rpc::retry::retry;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::units;
use bytes::Bytes;
use clap::Args;
use mks_client::{Client, Error};
use mks_proto::v1::{DeleteIfRequest, DeleteRangeRequest, DeleteRequest};
use serde_json::json;
use std::time::Duration;

/// The pause before a page is repeated for a user who is above a rate limit.
const RATE_PAUSE: Duration = Duration::from_millis(500);

/// `mks del`
#[derive(Clone, Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    context: ContextArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
    #[command(flatten)]
    many: ManyArgs,
}

/// The options that select many sort keys.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Delete many keys (not atomic; run the command again to continue)")]
#[group(conflicts_with_all = ["sort", "context", "request_id", "idempotent", "if_absent", "if_present", "if_revision"])]
struct ManyArgs {
    /// Delete the key and all its sort keys
    #[arg(long, conflicts_with_all = ["prefix", "start", "end"])]
    all: bool,
    /// Delete the sort keys that begin with this text
    #[arg(long, value_name = "TEXT", value_parser = bound)]
    prefix: Option<Bytes>,
    /// Inclusive lower bound of the sort keys to delete
    #[arg(long, value_name = "KEY", value_parser = bound)]
    start: Option<Bytes>,
    /// Exclusive upper bound of the sort keys to delete
    #[arg(long, value_name = "KEY", value_parser = bound)]
    end: Option<Bytes>,
}

/// Parses a bound of the sort keys. An empty one is more likely an unset shell variable than a request for all keys.
fn bound(text: &str) -> Result<Bytes, &'static str> {
    if text.is_empty() {
        return Err("it is empty, so nothing was deleted. To delete all sort keys, use --all");
    }
    Ok(Bytes::copy_from_slice(text.as_bytes()))
}

pub(crate) async fn delete(client: &Client, args: &DeleteArgs, output: &Output) -> Result<(), Failure> {
    let key = Some(args.key.key());
    let options = Some(args.write.deduplicated(None, args.context.context.as_ref()));
    let ManyArgs { all, prefix, start, end } = args.many.clone();
    if all || prefix.is_some() || start.is_some() || end.is_some() {
        let request = DeleteRangeRequest { key, all, prefix, start, end, options, ..DeleteRangeRequest::default() };
        return delete_many(client, request, output).await;
    }
    let request = DeleteRequest { key, options };
    let client = &args.repeat.client(client);
    let deleted = match args.condition.condition() {
        None => client.delete(request).await?,
        condition => client.delete_if(DeleteIfRequest { delete: Some(request), condition }).await?,
    };
    let advice = |key: &str| format!("this key has sort keys, which stay; `mks del {key} --all` deletes them");
    mention_sort_keys(client, &args.key, output, advice).await;
    report_write(&deleted, output)
}

/// Deletes a range page by page, and prints the count even after a failure.
async fn delete_many(client: &Client, mut request: DeleteRangeRequest, output: &Output) -> Result<(), Failure> {
    let mut count = 0;
    let bar = progress("keys deleted", None);
    let failure = loop {
        let delete_page = async || client.delete_range(request.clone()).await;
        match retry(delete_page, |error| error.is_rate_limited().then_some(RATE_PAUSE)).await {
            Err(error) => break Some(error),
            Ok(page) => {
                count += page.count;
                bar.set_position(count);
                match page.error.map(|detail| Error::Refused(Box::new(detail))) {
                    // Repeating a page makes progress if it has deleted some keys.
                    Some(error) if !error.is_transient() || page.count == 0 => break Some(error),
                    _ if page.next.is_empty() => break None,
                    _ => request.next = page.next,
                }
            }
        }
    };
    bar.finish_and_clear();
    if count > 0 || failure.as_ref().is_none_or(Error::may_have_happened) {
        let keys = units::keys(count);
        output.result(&json!({ "count": count, "complete": failure.is_none() }), |_| match failure {
            None => format!("{keys} deleted; not atomic, so keys that were written meanwhile may remain"),
            Some(_) => {
                format!("at least {keys} deleted before the error; run the command again to delete the rest")
            }
        })?;
    }
    failure.map_or(Ok(()), |error| Err(error.into()))
}
