//! Spreads the calls of a backup or a restore over the nodes, and repeats them while nodes fail.

use crate::rpc::retry::retry;
use crate::ui::failure::Failure;
use crate::ui::output::remark;
use futures_util::future::join_all;
use mks_client::{Channel, Client, Error};
use mks_pacing::Backoff;
use mks_proto::v1::backup_client::BackupClient;
use mks_proto::v1::{BackupStatus, MemberStatus, StatusResponse};
use std::sync::Once;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub(super) type Backup = BackupClient<Channel>;

/// A member that takes longer to answer gets no calls of its own.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait until all nodes have applied a change of the epoch log.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A command says why it waits after this time.
pub(super) const QUIET_WAIT: Duration = Duration::from_secs(10);

/// The nodes of one cluster that this machine reaches.
pub(super) struct ReachableNodes {
    /// Tries the given addresses first, and then the other members.
    pub(super) any: Client,
    /// Each member with a client that tries it first, and then the others.
    members: Vec<(u64, Client)>,
}

impl ReachableNodes {
    /// Finds the members that answer at their advertised addresses.
    pub(super) async fn find(client: &Client) -> Result<Self, Failure> {
        let cluster = client.status().await?.cluster;
        let probe = async |member: MemberStatus| {
            let status = status_at(&client.at([&member.client_address]).ok()?).await?;
            // Behind a tunnel or NAT, the advertised address may lead to a node of another cluster.
            (status.cluster == cluster && status.node == member.node).then_some((member.node, member.client_address))
        };
        let alive = client.members().await?.into_iter().filter(|member| member.alive);
        let found: Vec<(u64, String)> = join_all(alive.map(probe)).await.into_iter().flatten().collect();
        let given = client.addresses();
        let learned = found.iter().map(|(_, address)| address).filter(|address| !given.contains(address));
        let all: Vec<&String> = given.iter().chain(learned).collect();
        let preferring = |(node, first): &(u64, String)| {
            let others = all.iter().copied().filter(|address| *address != first);
            Ok((*node, client.at([first].into_iter().chain(others))?))
        };
        Ok(Self { any: client.at(&all)?, members: found.iter().map(preferring).collect::<Result<_, Error>>()? })
    }

    pub(super) fn count(&self) -> usize {
        self.members.len().max(1)
    }

    /// The client for the call with this number. Consecutive numbers go to different nodes.
    pub(super) fn by_turn(&self, turn: usize) -> &Client {
        self.members.get(turn % self.count()).map_or(&self.any, |(_, client)| client)
    }

    pub(super) fn by_id(&self, node: u64) -> Option<&Client> {
        self.members.iter().find(|(id, _)| *id == node).map(|(_, client)| client)
    }

    /// Waits a few seconds at most, until `is_applied` holds on each node that answers.
    pub(super) async fn wait_until(&self, is_applied: impl Fn(&BackupStatus) -> bool) {
        let wait = async |client: &Client| {
            while status_at(client).await.is_some_and(|status| !is_applied(&status.backups.unwrap_or_default())) {
                sleep(PAUSE_MIN).await;
            }
        };
        let clients = self.members.iter().map(|(_, client)| client).chain([&self.any]);
        // A node that is cut off applies the change when it is back.
        let _ = timeout(SPREAD_TIMEOUT, join_all(clients.map(wait))).await;
    }
}

async fn status_at(client: &Client) -> Option<StatusResponse> {
    timeout(PROBE_TIMEOUT, client.status()).await.ok()?.ok()
}

/// Whether a call that may be repeated can succeed later.
pub(super) fn is_transient(error: &Error) -> bool {
    error.is_transient() || matches!(error.reason(), "UNCONFIRMED" | "OUTCOME_UNKNOWN" | "NAME_HELD")
}

/// The text of an error, with its failed attempts in the same line.
pub(super) fn one_line(error: &Error) -> String {
    error.to_string().replacen("\n  ", " ", 1).replace("\n  ", "; ")
}

/// Repeats `call` after transient errors, for up to `patience`. The call gets the number of earlier attempts.
pub(super) async fn retry_transient<T>(
    patience: Duration,
    call: impl AsyncFn(usize) -> Result<T, Error>,
) -> Result<T, Error> {
    static REMARK: Once = Once::new();
    let begun = Instant::now();
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let pause_after = |error: &Error| {
        if !is_transient(error) || begun.elapsed() >= patience {
            return None;
        }
        if begun.elapsed() >= QUIET_WAIT {
            REMARK.call_once(|| remark(&format!("waiting: {}", one_line(error))));
        }
        Some(backoff.next_pause())
    };
    let mut failures = 0;
    retry(async || call(failures).await.inspect_err(|_| failures += 1), pause_after).await
}
