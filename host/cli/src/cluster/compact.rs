//! `mks storage compact`: makes a running node return the space of deleted data now.

use crate::ui::failure::Failure;
use crate::ui::follow::follow;
use crate::ui::output::Output;
use crate::ui::units;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{CompactProgress, CompactRequest};
use serde_json::json;

pub(crate) async fn compact(client: &Client, output: &Output) -> Result<(), Failure> {
    let ask = |mut admin: AdminClient<Channel>| async move { admin.compact(CompactRequest {}).await };
    // A compaction is idempotent, so the call may be retried.
    let steps = client.admin(Retry::Read, ask).await?;
    let done = follow(steps, "compacting, MiB", "compaction", mebibytes_left).await?;
    let json = json!({
        "node": done.node, "reclaimed_bytes": done.reclaimed_bytes,
        "disk_bytes_before": done.disk_bytes_before, "disk_bytes": done.disk_bytes,
    });
    output.result(&json, |_| result_text(&done))
}

/// The remaining work. It is zero only in the last message.
fn mebibytes_left(step: &CompactProgress) -> u64 {
    if step.done { 0 } else { (step.total_bytes.saturating_sub(step.processed_bytes) >> 20).max(1) }
}

fn result_text(done: &CompactProgress) -> String {
    let node = done.node;
    let now = units::bytes(done.disk_bytes);
    if done.reclaimed_bytes == 0 {
        return format!(
            "node {node} had nothing to free, and its store has {now} on disk. Tombstones and expired values wait for \
             tombstone GC; `mks keyspace list` shows their size"
        );
    }
    let freed = units::bytes(done.reclaimed_bytes);
    let before = units::bytes(done.disk_bytes_before);
    format!("node {node} freed {freed}: its store had {before} on disk, and now has {now}")
}
