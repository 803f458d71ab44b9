//! Checks which cluster the seed nodes (`--join`) belong to, before this node starts Raft.

use super::options::{Options, StartError};
use super::wire::{WireError, request_status};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::info;

/// How long a bootstrap node waits for one response of a seed node.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// The pause before the seeds that did not respond are queried again.
const PAUSE: Duration = Duration::from_millis(300);
/// While a bootstrap node waits for its seed nodes, it logs the unresponsive seeds at this interval.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The result of a status request to a seed address.
enum SeedStatus {
    /// The seed's cluster id, or zero if it has none yet.
    Cluster(u128),
    /// The seed rejected the request, with this reason.
    Refused(String),
    /// The seed node did not respond. The string describes the error.
    NoResponse(String),
}

/// Waits until every seed has reported that it belongs to no cluster. Otherwise a bootstrap node that lost its disk
/// would create a second cluster.
///
/// A silent seed can't be skipped: it may be a member that is still restarting.
///
/// # Errors
/// [`StartError::ClusterExists`] if a seed is in a cluster, or [`StartError::SeedRefused`] if a seed refuses the call.
pub(super) async fn check_no_cluster(options: &Options) -> Result<(), StartError> {
    let mut silent = others(options);
    let mut reported: Option<Instant> = None;
    loop {
        let mut why = String::new();
        for (address, seed) in query_all(options, &silent, ANSWER_WAIT).await {
            match seed {
                SeedStatus::Cluster(0) => silent.retain(|other| *other != address),
                SeedStatus::Cluster(cluster) => return Err(StartError::ClusterExists { address, cluster }),
                SeedStatus::Refused(reason) => return Err(StartError::SeedRefused { address, reason }),
                // Don't wait for a seed address that points to this node itself. This node does not serve calls yet, so
                // it can't respond.
                SeedStatus::NoResponse(_) if options.wire.is_own(&address).await => {
                    silent.retain(|other| *other != address)
                }
                SeedStatus::NoResponse(reason) => why = reason,
            }
        }
        if silent.is_empty() {
            return Ok(());
        }
        if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            reported = Some(Instant::now());
            let missing = silent.join(", ");
            info!(
                "before this node creates a cluster, it asks the addresses of --join whether one exists. Start {missing} \
                 as well, or remove addresses that do not exist from --join ({why})"
            );
        }
        sleep(PAUSE).await;
    }
}

/// Checks that no seed belongs to a cluster other than `ours`. Without this check, a node with another cluster's data
/// directory would silently ignore `--join`. Seeds that don't respond are skipped, because all nodes may start at the
/// same time.
///
/// # Errors
/// [`StartError::OtherCluster`].
pub(super) async fn check_same_cluster(options: &Options, ours: u128) -> Result<(), StartError> {
    let limit = Duration::from_millis(options.timing.election_ms);
    for (address, seed) in query_all(options, &others(options), limit).await {
        if let SeedStatus::Cluster(theirs) = seed
            && theirs != 0
            && theirs != ours
        {
            return Err(StartError::OtherCluster { address, ours, theirs });
        }
    }
    Ok(())
}

/// The seed addresses, without this node's own address.
fn others(options: &Options) -> Vec<String> {
    options.join.iter().filter(|address| **address != options.addresses.peer).cloned().collect()
}

async fn query_all(options: &Options, addresses: &[String], limit: Duration) -> Vec<(String, SeedStatus)> {
    let query = async |address: &String| {
        let seed = match request_status(options.wire.as_ref(), address, limit).await {
            Ok((status, _)) => SeedStatus::Cluster(status.cluster),
            Err(WireError::Refused(reason)) => SeedStatus::Refused(reason),
            Err(WireError::Timeout) => SeedStatus::NoResponse(format!("{address} does not answer")),
            Err(error @ (WireError::Unreachable { .. } | WireError::Broken { .. })) => {
                SeedStatus::NoResponse(error.to_string())
            }
        };
        (address.clone(), seed)
    };
    futures_util::future::join_all(addresses.iter().map(query)).await
}
