//! `mks repair`: runs anti-entropy between a node and the other owners now.

use crate::ui::failure::Failure;
use crate::ui::follow::follow;
use crate::ui::output::Output;
use crate::ui::units;
use clap::Args;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{RepairProgress, RepairRequest};
use serde_json::{Value, json};

/// `mks repair`
#[derive(Clone, Debug, Args)]
pub(crate) struct RepairArgs {
    /// Number of a partition, as in `mks ring` [default: all that the node owns]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(0..=65_535))]
    partition: Option<u32>,
}

pub(crate) async fn repair(client: &Client, args: &RepairArgs, output: &Output) -> Result<(), Failure> {
    let partition = args.partition;
    let ask = |mut admin: AdminClient<Channel>| async move { admin.repair(RepairRequest { partition }).await };
    // A repair is idempotent, so the call may be retried.
    let steps = client.admin(Retry::Read, ask).await?;
    let last = follow(steps, "comparing", "repair", |step: &RepairProgress| step.left).await?;
    output.result(&repair_json(&last), |_| repair_text(&last))?;
    unfinished(&last).map_or(Ok(()), |reason| Err(Failure::Unfinished(reason)))
}

/// The error message if comparisons failed or were skipped, so that the node may still differ from other owners.
fn unfinished(done: &RepairProgress) -> Option<String> {
    let RepairProgress { failed, plugin_drift, .. } = done;
    match (failed, plugin_drift) {
        (0, 0) => None,
        (_, 0) => Some(format!(
            "{failed} comparisons did not finish: another owner is down, busy or in another epoch. The node repeats \
             them by itself; to be sure, run `mks repair` again when `mks status` shows all nodes as alive"
        )),
        _ => Some(format!(
            "{plugin_drift} comparisons were not made: the other owner runs a different version of the resolver. `mks \
             status` names the plugin; give all nodes the same version, then run `mks repair` again"
        )),
    }
}

fn repair_json(done: &RepairProgress) -> Value {
    json!({
        "clean": done.clean, "mended": done.mended, "failed": done.failed, "plugin_drift": done.plugin_drift,
        "bytes": done.bytes, "records_sent": done.records_sent, "records_received": done.records_received,
    })
}

fn repair_text(done: &RepairProgress) -> String {
    let RepairProgress { clean, mended: repaired, records_sent, records_received, .. } = done;
    format!(
        "{clean} comparisons found no differences, {repaired} found and repaired some: {records_sent} records sent, \
         {records_received} received, {} transferred",
        units::bytes(done.bytes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_repair_is_a_failure() {
        let done = RepairProgress { clean: 5, mended: 1, records_sent: 70, ..RepairProgress::default() };
        assert!(repair_text(&done).contains("70 records sent"));
        assert_eq!((&repair_json(&done)["mended"], unfinished(&done)), (&json!(1), None));
        let reason = unfinished(&RepairProgress { failed: 3, ..done }).unwrap();
        assert!(reason.starts_with("3 comparisons did not finish"), "{reason}");
        let reason = unfinished(&RepairProgress { failed: 3, plugin_drift: 2, ..done }).unwrap();
        assert!(reason.starts_with("2 comparisons were not made"), "{reason}");
    }
}
