//! What a node asks the addresses that it was given before it takes part: which cluster is yours?

use super::options::{Options, StartError};
use super::wire::{WireError, ask_status};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::info;

/// How long a node that shall found a cluster waits for one answer of another one.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// Then it asks again those who did not answer.
const PAUSE: Duration = Duration::from_millis(300);
/// Between two lines in the log that say for whom it waits.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// What an address says.
enum Heard {
    /// Its cluster; zero where it has none yet.
    Cluster(u128),
    /// It does not tell, and why.
    Refused(String),
    /// Nothing, and why.
    Silence(String),
}

/// A founder that lost its disk would found a second cluster beside the first. The others may have lost power with it
/// and start again at this moment, so it waits until all of them have answered: there is no hurry, as a cluster serves
/// nobody before they have joined.
///
/// # Errors
/// [`StartError::AlreadyFounded`] and [`StartError::NotTold`].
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
                // This node does not answer yet, and `join` may have it under another name.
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

/// A directory from elsewhere would go on with its old cluster as if nothing had been said. Whoever does not answer is
/// not waited for: all nodes of a cluster may start at the same moment.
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

/// The addresses that it was given, without its own.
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
