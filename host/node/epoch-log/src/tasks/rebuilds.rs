//! Prepares this node for the loss of its store, and lets another node return after such a loss.

use super::addresses::still_runs;
use crate::codec::CodecError;
use crate::shared::SharedLog;
use crate::storage::{Acknowledged, voter_sets};
use crate::wire::Permit;
use mks_logic::cluster::{BoundProof, Entry, Guarantor, RebuildChange};
use mks_logic::model::id::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The shortest time between two writes of the member's files, and the pause after a failure.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Keeps the files with the identity and the cluster state up to date, until the task is aborted.
pub(crate) async fn keep_member_file(core: Arc<SharedLog>) {
    let mut metrics = core.raft.data_metrics();
    let mut saved = None;
    loop {
        let applied = metrics.borrow_and_update().last_applied;
        if applied == saved {
            if metrics.changed().await.is_err() {
                return;
            }
        } else if save_member_file(&core).await {
            saved = applied;
            sleep(PAUSE).await;
        } else {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns false if the files can't be written.
pub(crate) async fn save_member_file(core: &SharedLog) -> bool {
    let Some(file) = core.member_file.clone() else { return true };
    let (identity, applied) = (core.identity(), core.machine.image());
    let written = tokio::task::spawn_blocking(move || file.write(&identity, &applied)).await;
    let Ok(Err(error)) = written else { return true };
    tracing::debug!(%error, "can't update the copy of the cluster state outside the store");
    false
}

/// Tells `node`, which has lost its epoch log, what it can have acknowledged.
pub(crate) async fn permit(core: &SharedLog, node: NodeId) -> Result<Permit, CodecError> {
    let later = || Permit::Later { leader: core.leader_address().map(|(_, address)| address) };
    let state = core.state.borrow().clone();
    let guarantor = Guarantor {
        me: core.options.node,
        voters: &voter_sets(&core.membership()),
        is_leader: core.is_leader(),
        has_whole_log: core.lost_up_to <= core.last_log(),
    };
    let (proof, member) = match (guarantor.proof_for(&state, node), state.members.get(&node)) {
        (Ok(Some(proof)), Some(member)) => (proof, member),
        (Ok(_), _) => return Ok(later()),
        (Err(refusal), _) => return Ok(Permit::Refused(refusal.to_string())),
    };
    let elections = sleep(Duration::from_millis(core.options.timing.election_ms));
    if tokio::join!(still_runs(core, member), elections).0 {
        let address = &member.addresses.peer;
        return Ok(Permit::Refused(format!("{node} still runs at {address}, so this process can't take its place")));
    }
    if proof == BoundProof::Commit {
        match core.write(Entry::Rebuild { change: RebuildChange::TakeTurn { node, is_stuck: true } }).await {
            Ok((Ok(_), _)) => {}
            Ok((Err(refusal), _)) => return Ok(Permit::Refused(refusal.to_string())),
            Err(_) => return Ok(later()),
        }
    }
    let applied = core.machine.latest();
    let acknowledged = Acknowledged { vote: core.stored_vote(), last_log: core.last_log().max(applied.applied) };
    Ok(Permit::Given { state: applied.encode()?, acknowledged })
}
