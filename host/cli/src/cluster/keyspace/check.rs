//! `mks keyspace check` lists the stored values that a validator refuses.

use super::drop::find;
use super::plugins::bound_validator;
use crate::data::args::ReadArgs;
use crate::plugin::parameter_args::ParameterArgs;
use crate::rpc::retry::retry_while_busy;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::terminal::readable;
use crate::ui::units;
use clap::Args;
use mks_client::Client;
use mks_format::filter::REFUSED_BY;
use mks_format::items::{self, Detail};
use mks_proto::v1::{Filter, Item, ScanRequest};
use serde_json::json;

/// `mks keyspace check`
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// Name of the keyspace
    name: String,
    /// Validator to try, as for `keyspace alter`; the keyspace stays as it is [default: that of the keyspace]
    #[arg(long, value_name = "NAME")]
    validator: Option<String>,
    #[command(flatten)]
    parameters: ParameterArgs,
    #[command(flatten)]
    read: ReadArgs,
}

pub(super) async fn check(client: &Client, args: &CheckArgs, output: &Output) -> Result<(), Failure> {
    let validator = validator(client, args, output).await?;
    let mut scan = client.scan(ScanRequest {
        keyspace: args.name.clone(),
        options: Some(args.read.options()),
        filter: Some(Filter { plugin: format!("{REFUSED_BY}{validator}"), ..Filter::default() }),
        ..ScanRequest::default()
    });
    let (bar, mut refused) = (progress("checking partitions", None), 0);
    while let Some(part) = retry_while_busy(args.read.deadline, async || scan.next().await).await? {
        bar.set_length(part.partitions.into());
        bar.set_position(part.partitions.saturating_sub(part.partitions_left).into());
        refused += part.items.len() as u64;
        bar.suspend(|| part.items.into_iter().try_for_each(|item| print(item, output)))?;
    }
    bar.finish_and_clear();
    output.result(&json!({ "validator": validator, "refused": refused }), |_| match refused {
        0 => format!("{validator} refuses no stored value"),
        _ => format!("{validator} refuses the values of {}", units::keys(refused)),
    })?;
    if refused == 0 { Ok(()) } else { Err(Failure::Exited(1)) }
}

async fn validator(client: &Client, args: &CheckArgs, output: &Output) -> Result<String, Failure> {
    let (name, parameters) = (&args.name, args.parameters.read()?);
    let own = find(client, name, Failure::Usage).await?.keyspace.and_then(|keyspace| keyspace.validator);
    let validator = match &args.validator {
        Some(base) => bound_validator(client, name, base, &parameters, output).await?,
        None if parameters.is_empty() => own,
        None => return Err(Failure::Usage("--param needs the plugin that it is for: add --validator".into())),
    };
    validator.ok_or_else(|| {
        Failure::Usage(format!(
            "the keyspace {name} has no validator. Name one: --validator json-schema --param schema=@FILE"
        ))
    })
}

/// Prints a key whose values the filter has replaced by the reasons of their refusal.
fn print(mut item: Item, output: &Output) -> Result<(), Failure> {
    let record = item.record.take().unwrap_or_default();
    let reasons = record.version.iter().chain(&record.siblings).map(|version| String::from_utf8_lossy(&version.value));
    let reason = Vec::from_iter(reasons).join("; ");
    let mut json = items::json(&item, Detail::Data);
    json["reason"] = reason.as_str().into();
    output.result(&json, |_| {
        let sort =
            if item.sort_key.is_empty() { String::new() } else { format!(" --sort {}", readable(&item.sort_key)) };
        format!("{}{sort}: {}", readable(&item.partition_key), readable(reason.as_bytes()))
    })
}
