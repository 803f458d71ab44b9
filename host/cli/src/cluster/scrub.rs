//! `mks scrub`: makes a node check the records on its disk now.

use crate::ui::failure::Failure;
use crate::ui::follow::follow;
use crate::ui::output::Output;
use crate::ui::units;
use crate::ui::warning::shows_start;
use clap::Args;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{DiskFault, ScrubProgress, ScrubRequest, ScrubStatus};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, sleep};

const START_WAIT: Duration = Duration::from_secs(60);
const START_POLL: Duration = Duration::from_millis(250);

/// `mks scrub`
#[derive(Clone, Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Number of a partition, as in `mks ring` [default: all that the node owns]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(0..=65_535))]
    partition: Option<u32>,
}

pub(crate) async fn scrub(client: &Client, args: &ScrubArgs, output: &Output) -> Result<(), Failure> {
    let partition = args.partition;
    let ask = |mut admin: AdminClient<Channel>| async move { admin.scrub(ScrubRequest { partition }).await };
    wait_while_starting(client, output).await;
    // A scrub is idempotent, so the call may be retried.
    let steps = client.admin(Retry::Read, ask).await?;
    let last = follow(steps, "checking", "scrub", |step: &ScrubProgress| step.left).await?;
    output.result(&progress_json(&last), |_| progress_text(&last))?;
    Ok(ensure_readable(&last)?)
}

/// A scrub that finds damage makes the node restart, and the operator's next one may meet that start.
async fn wait_while_starting(client: &Client, output: &Output) {
    let (began, mut is_announced) = (Instant::now(), output.is_json());
    while began.elapsed() < START_WAIT
        && let Ok(status) = client.status().await
        && status.warning_details.iter().any(shows_start)
    {
        if !std::mem::replace(&mut is_announced, true) {
            output.remark("the node is starting; the scrub waits for it");
        }
        sleep(START_POLL).await;
    }
}

/// Fails if the scrub has skipped records, which it can neither check nor repair.
fn ensure_readable(done: &ScrubProgress) -> anyhow::Result<()> {
    anyhow::ensure!(
        done.unreadable == 0,
        "the storage engine can't read {} buckets. Their records were neither checked nor repaired. Check the disk; \
         `mks doctor` shows how the node rebuilds its store",
        done.unreadable
    );
    Ok(())
}

fn faults_json(faults: &[DiskFault]) -> Value {
    let fault = |fault: &DiskFault| {
        json!({
            "kind": fault.kind, "partition": fault.partition, "bucket": fault.bucket,
            "key": if fault.key.is_empty() { None } else { Some(&fault.key) }, "found_ms": fault.found_ms,
            "mended_ms": Some(fault.mended_ms).filter(|ms| *ms != 0),
        })
    };
    faults.iter().map(fault).collect()
}

fn progress_json(done: &ScrubProgress) -> Value {
    json!({
        "records": done.records, "bytes": done.bytes, "damaged": done.damaged, "altered": done.altered,
        "unreadable": done.unreadable, "mended": done.mended, "waiting": done.waiting,
        "faults": faults_json(&done.faults),
    })
}

fn progress_text(done: &ScrubProgress) -> String {
    let mut text = format!("checked {} records ({}): ", done.records, units::bytes(done.bytes));
    if done.damaged + done.altered + done.unreadable + done.waiting == 0 {
        return text + "no damage found";
    }
    // Writing to a String can't fail.
    let _ = write!(
        text,
        "{} damaged records, {} buckets that do not hold the records that were written, {} unreadable buckets",
        done.damaged, done.altered, done.unreadable
    );
    if done.waiting > 0 {
        let _ = write!(
            text,
            "\n\
             this node does not serve {} damaged records until it has compared them with all owners, which \
             takes minutes; `mks status` shows when that is done",
            done.waiting
        );
    }
    text + &faults_text(&done.faults)
}

/// Formats one line for each fault. Each line starts with a newline.
fn faults_text(faults: &[DiskFault]) -> String {
    let mut text = String::new();
    for fault in faults {
        let key = if fault.key.is_empty() { String::new() } else { format!(", key {}", fault.key) };
        let repaired = match fault.mended_ms {
            0 => "not repaired yet".to_owned(),
            ms => format!("repaired after {}", units::span(ms.saturating_sub(fault.found_ms))),
        };
        let DiskFault { kind, partition, bucket, .. } = fault;
        let _ = write!(text, "\n  {kind}: partition {partition}, bucket {bucket}{key}, {repaired}");
    }
    text
}

pub(super) fn status_json(status: &ScrubStatus) -> Value {
    json!({
        "passes": status.passes, "partitions_done": status.partitions_done, "partitions": status.partitions,
        "records": status.records, "bytes": status.bytes, "damaged": status.damaged, "altered": status.altered,
        "unreadable": status.unreadable, "mended": status.mended, "waiting": status.waiting,
        "faults": faults_json(&status.faults), "last_pass_ms": status.last_pass_ms,
    })
}

/// Formats the scrub status as one summary line, plus one line for each fault.
pub(super) fn status_text(status: &ScrubStatus) -> String {
    let ScrubStatus { passes, partitions_done, partitions, damaged, altered, unreadable, mended: repaired, .. } =
        status;
    let checked = units::bytes(status.bytes);
    let found = match damaged + altered + unreadable {
        0 => "no damage found".to_owned(),
        _ => format!(
            "{damaged} damaged records ({repaired} repaired), {altered} altered and {unreadable} unreadable buckets{}",
            faults_text(&status.faults)
        ),
    };
    let age = SystemTime::now().duration_since(UNIX_EPOCH + Duration::from_millis(status.last_pass_ms));
    let last = match status.last_pass_ms {
        0 => String::new(),
        _ => format!("the last full scrub ended {} ago; ", units::span(age.unwrap_or_default().as_millis() as u64)),
    };
    format!(
        "scrub: {passes} passes done, {partitions_done} of {partitions} partitions in this one, {checked} checked; \
         {last}{found}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_that_remains_is_not_reported_as_none() {
        let waiting = ScrubProgress { waiting: 1, ..ScrubProgress::default() };
        assert!(progress_text(&waiting).contains("does not serve 1 damaged records"));
        assert!(ensure_readable(&waiting).is_ok());
        assert!(ensure_readable(&ScrubProgress { unreadable: 1, ..waiting }).is_err());
    }

    #[test]
    fn the_output_lists_each_disk_fault() {
        let done = ScrubProgress { records: 7, bytes: 900, ..ScrubProgress::default() };
        assert_eq!(progress_text(&done), "checked 7 records (900 B): no damage found");
        let fault = DiskFault {
            kind: "damaged".into(),
            partition: 3,
            bucket: 17,
            key: "00ff".into(),
            found_ms: 1_000,
            mended_ms: 0,
        };
        let bad = ScrubProgress { damaged: 1, waiting: 1, faults: vec![fault.clone()], ..done };
        let text = progress_text(&bad);
        assert!(
            text.contains("partition 3, bucket 17, key 00ff, not repaired yet")
                && text.contains("does not serve 1 damaged records"),
            "{text}"
        );
        assert_eq!(progress_json(&bad)["faults"][0]["mended_ms"], Value::Null);
        let repaired = DiskFault { mended_ms: 3_000, ..fault };
        let text =
            status_text(&ScrubStatus { passes: 2, damaged: 1, faults: vec![repaired], ..ScrubStatus::default() });
        assert!(text.starts_with("scrub: 2 passes") && text.contains("repaired after 2.0 s"), "{text}");
    }
}
