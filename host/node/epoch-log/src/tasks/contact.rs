//! Logs when the Raft leader or a member becomes unreachable, and when it is reachable again. openraft's own messages
//! about this are turned off, because they repeat several times a second.

use crate::shared::SharedLog;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{info, warn};

/// The log filter for openraft's own messages.
pub const OPENRAFT_DIRECTIVES: &str = "openraft=error,openraft::replication=off,openraft::core::raft_core=off";

/// A warning is logged when Raft has had no leader for this long. A normal election or leader restart is shorter.
const LEADERLESS_WAIT: Duration = Duration::from_secs(5);
/// A new leader waits this long before it logs members as unreachable, so that all live members can respond first.
const SILENCE_WAIT: Duration = Duration::from_secs(10);

/// Remembers whether Raft has a leader and which members are unreachable, so that only changes are logged.
#[derive(Default)]
pub(super) struct ReachabilityLog {
    leaderless_since: Option<Instant>,
    is_leaderless: bool,
    silent: Vec<NodeId>,
}

impl ReachabilityLog {
    /// Logs changes in the reachability of the leader and the members. `leads` is the time when this node became the
    /// leader, or `None` on a follower.
    pub(super) fn check(&mut self, core: &SharedLog, state: &State, leads: Option<Instant>) {
        let metrics = core.metrics();
        let voters: Vec<u64> = metrics.membership_config.membership().voter_ids().collect();
        let leader = core.leader().map(|leader| leader.0);
        // A node that has not joined a cluster yet has no voters.
        if leader.is_some() || voters.is_empty() {
            self.leaderless_since = None;
            if std::mem::take(&mut self.is_leaderless) {
                info!(leader, "the epoch log has a leader again");
            }
        } else {
            let since = self.leaderless_since.get_or_insert_with(Instant::now);
            if !self.is_leaderless && since.elapsed() >= LEADERLESS_WAIT {
                self.is_leaderless = true;
                warn!(
                    ?voters,
                    "the epoch log has no leader: the configuration of the cluster can't change until a majority of \
                     the voters is up. Requests for data need no leader"
                );
            }
        }
        match leads {
            Some(since) if since.elapsed() >= SILENCE_WAIT => self.compare(core, state),
            Some(_) => {}
            None => self.silent.clear(),
        }
    }

    fn compare(&mut self, core: &SharedLog, state: &State) {
        let others = state.members.keys().copied().filter(|node| *node != core.options.node && state.has_living(*node));
        let silent: Vec<NodeId> = others.filter(|node| !core.last_contact.is_recent(*node)).collect();
        if silent == self.silent {
            return;
        }
        if silent.is_empty() {
            info!("all members answer the epoch log again");
        } else {
            let silent: Vec<String> = silent.iter().map(ToString::to_string).collect();
            warn!("members do not answer the epoch log: {}. They catch up when they are back", silent.join(", "));
        }
        self.silent = silent;
    }
}
