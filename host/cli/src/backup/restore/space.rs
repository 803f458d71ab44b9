//! Keeps a restore from taking the disk space that the clients of other keyspaces need.

use crate::backup::nodes::{Backup, retry_transient};
use crate::ui::failure::Failure;
use crate::ui::units::bytes;
use anyhow::anyhow;
use mks_client::{Client, Retry};
use mks_proto::v1::{CapacityRequest, CapacityResponse, NodeCapacity, RestoreSize};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// A restore of up to this size needs no more than a client's batch, so it goes unchecked.
const UNCHECKED_BYTES: u64 = 1 << 20;
/// Between two checks, a restore sends at most this part of the available space. Engines write data more than once.
const BUDGET_DIVISOR: u64 = 4;
/// Other writers use the disks too, so a check is valid only for this long.
const CHECK_VALID: Duration = Duration::from_secs(10);
const REMEDY: &str = "Free space, add nodes, or restore fewer keyspaces or copies";

/// Asks for each node's share of `sizes`, and for its free space.
pub(super) async fn capacity(
    client: &Client,
    sizes: Vec<RestoreSize>,
    patience: Duration,
) -> Result<CapacityResponse, Failure> {
    let ask = |mut backup: Backup| {
        let request = CapacityRequest { keyspaces: sizes.clone() };
        async move { backup.capacity(request).await }
    };
    Ok(retry_transient(patience, async |_| client.backup(Retry::Read, ask).await).await?)
}

/// The node that has the least space left after the restore.
pub(super) fn tightest(capacity: &CapacityResponse) -> Option<NodeCapacity> {
    let owners = capacity.nodes.iter().filter(|node| node.needed_bytes > 0);
    owners.min_by_key(|node| i128::from(node.available_bytes) - i128::from(node.needed_bytes)).copied()
}

/// The node that lacks the most space for its share, if any does.
pub(super) fn too_small(capacity: &CapacityResponse) -> Option<NodeCapacity> {
    tightest(capacity).filter(|node| node.needed_bytes > node.available_bytes.max(UNCHECKED_BYTES))
}

pub(super) fn need_text(NodeCapacity { node, needed_bytes, available_bytes }: NodeCapacity) -> String {
    format!(
        "about {} on the disk of node {node}, of which a restore may use {}",
        bytes(needed_bytes),
        bytes(available_bytes)
    )
}

/// Fails if a node lacks the space for its share.
pub(super) fn check_fits(capacity: &CapacityResponse) -> Result<(), Failure> {
    match too_small(capacity) {
        Some(node) => {
            Err(anyhow!("the restore does not fit: it needs {}. Nothing was changed. {REMEDY}", need_text(node)).into())
        }
        None => Ok(()),
    }
}

/// Checks the free space of the nodes again and again while a restore writes.
pub(super) struct SpaceGuard<'a> {
    client: &'a Client,
    patience: Duration,
    budget: Mutex<SpaceBudget>,
}

struct SpaceBudget {
    /// The bytes that may still be sent.
    left: u64,
    /// The time of the check that has allowed them.
    checked: Option<Instant>,
}

impl<'a> SpaceGuard<'a> {
    pub(super) fn new(client: &'a Client, patience: Duration) -> Self {
        Self { client, patience, budget: Mutex::new(SpaceBudget { left: UNCHECKED_BYTES, checked: None }) }
    }

    /// Fails unless the owners of a keyspace with `n` copies have space for `size` more bytes.
    pub(super) async fn admit(&self, keyspace: &str, n: u32, size: u64) -> Result<(), Failure> {
        let mut budget = self.budget.lock().await;
        let SpaceBudget { left, checked } = &mut *budget;
        if size > *left || checked.is_some_and(|checked| checked.elapsed() > CHECK_VALID) {
            let asked = RestoreSize { keyspace: keyspace.to_owned(), n, bytes: size.max(UNCHECKED_BYTES) };
            let tightest = tightest(&capacity(self.client, vec![asked], self.patience).await?);
            if let Some(NodeCapacity { node, .. }) = tightest.filter(|node| node.available_bytes < size) {
                return Err(anyhow!(
                    "the restore has stopped, because the disk of node {node} is close to its reserve. Other keyspaces \
                     still take writes. {REMEDY}. `mks keyspace drop` frees what a new keyspace has taken"
                )
                .into());
            }
            *left = tightest.map_or(u64::MAX, |node| node.available_bytes / BUDGET_DIVISOR);
            *checked = Some(Instant::now());
        }
        *left = left.saturating_sub(size);
        Ok(())
    }
}
