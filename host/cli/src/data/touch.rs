//! `mks touch`: changes the lifetime of a value.

use super::args::{KeyArgs, RepeatArgs, WriteArgs};
use super::put_get::report_write;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units;
use clap::Args;
use mks_client::{Client, if_revision};
use mks_proto::v1::TouchRequest;
use std::time::Duration;

/// `mks touch`
#[derive(Clone, Debug, Args)]
// Nodes refuse a sloppy touch.
#[command(mut_arg("sloppy", |flag| flag.hide(true)))]
pub(crate) struct TouchArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// TTL from now on: 30s, 7d, or `never` [default: that of the keyspace]
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// In a linearizable keyspace: only if the key's value has this revision. Otherwise the exit code is 6
    #[arg(long, value_parser = units::revision, value_name = "REVISION")]
    if_revision: Option<u64>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
}

pub(crate) async fn touch(client: &Client, args: &TouchArgs, output: &Output) -> Result<(), Failure> {
    let options = Some(args.write.deduplicated(args.ttl, None));
    let request = TouchRequest { key: Some(args.key.key()), options, condition: args.if_revision.map(if_revision) };
    let touched = args.repeat.client(client).touch(request).await?;
    report_write(&touched.ok_or(Failure::NotFound)?, output)
}
