//! Checks which cluster the seed nodes (`--join`) belong to, before this node starts Raft.

use super::options::{Options, StartError};
use super::wire::{WireError, ask_status};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::info;

/// How long a bootstrap node waits for one response of a seed node.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// The pause before the seeds that did not respond are queried again.
const PAUSE: Duration = Duration::from_millis(300);
/// The time between two log lines that list the seeds that have not responded.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The result of a status request to a seed address.
enum Heard {
    /// The seed's cluster id, or zero if it has none yet.
    Cluster(u128),
    /// The seed rejected the request, with this reason.
    Refused(String),
    /// The seed did not respond, with the error.
    Silence(String),
}

/// Waits until every seed has reported that it has no cluster.
///
/// A bootstrap node that lost its disk would otherwise create a second cluster. The seeds may be restarting after the
/// same power cut, so all of them must respond. Waiting costs nothing, as a new cluster serves no requests before they
/// have joined.
///
/// # Errors
/// [`StartError::ClusterExists`] and [`StartError::SeedRefused`].
pub(super) async fn have_no_cluster(options: &Options) -> Result<(), StartError> {
    let mut silent = others(options);
    let mut reported: Option<Instant> = None;
    loop {
        let mut why = String::new();
        for (address, heard) in ask(options, &silent, ANSWER_WAIT).await {
            match heard {
                Heard::Cluster(0) => silent.retain(|other| *other != address),
                Heard::Cluster(cluster) => return Err(StartError::AlreadyFounded { address, cluster }),
                Heard::Refused(reason) => return Err(StartError::NotTold { address, reason }),
                // This node does not serve calls yet, and `join` may list it under another name.
                Heard::Silence(_) if options.wire.is_own(&address).await => silent.retain(|other| *other != address),
                Heard::Silence(reason) => why = reason,
            }
        }
        if silent.is_empty() {
            return Ok(());
        }
        if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            reported = Some(Instant::now());
            let whom = silent.join(", ");
            info!(
                "before this node creates a cluster, it asks the addresses of --join whether one exists. Start {whom} \
                 as well, or remove addresses that do not exist from --join ({why})"
            );
        }
        sleep(PAUSE).await;
    }
}

/// Checks that no seed belongs to another cluster than `ours`. A data directory from another cluster would otherwise
/// ignore `--join` silently. Seeds that don't respond are skipped, as all nodes may start at the same time.
///
/// # Errors
/// [`StartError::OtherCluster`].
pub(super) async fn are_of(options: &Options, ours: u128) -> Result<(), StartError> {
    let limit = Duration::from_millis(options.timing.election_ms);
    for (address, heard) in ask(options, &others(options), limit).await {
        if let Heard::Cluster(theirs) = heard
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

async fn ask(options: &Options, addresses: &[String], limit: Duration) -> Vec<(String, Heard)> {
    let ask = async |address: &String| {
        let heard = match ask_status(options.wire.as_ref(), address, limit).await {
            Ok((status, _)) => Heard::Cluster(status.cluster),
            Err(WireError::Refused(reason)) => Heard::Refused(reason),
            Err(WireError::Timeout) => Heard::Silence(format!("{address} does not answer")),
            Err(error @ (WireError::Unreachable { .. } | WireError::Broken { .. })) => {
                Heard::Silence(error.to_string())
            }
        };
        (address.clone(), heard)
    };
    futures_util::future::join_all(addresses.iter().map(ask)).await
}
