//! Creates and drops keyspaces, and waits until the other members have learned of it.

use super::AdminService;
use super::keyspaces::{
    Validator, check_same, copies_rule, find_validator, keyspace_response, named, new_keyspace, order, validator_of,
    with_versions_of,
};
use super::rights::signer_and_message;
use futures_util::future::join_all;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Applied, CopiesRule, Entry, Keyspace, Refusal};
use mks_logic::model::id::Epoch;
use mks_pacing::Backoff;
use mks_proto::v1::{CreateKeyspaceRequest, DropKeyspaceRequest, KeyspaceDefinition, KeyspaceResponse};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Request;

/// How long a call waits for all members to apply the removal of a keyspace, or its new validator.
const ALL_WAIT: Duration = Duration::from_secs(5);
/// How long a call waits for the reachable members to serve a new keyspace or plugin.
const CREATE_WAIT: Duration = Duration::from_secs(2);
/// The first and the longest pause before a member is asked for its epoch again.
const POLL_FIRST: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(200);

async fn poll_until<F: Future<Output = bool>>(mut is_done: impl FnMut() -> F) {
    let mut backoff = Backoff::new(POLL_FIRST, POLL_MAX);
    while !is_done().await {
        tokio::time::sleep(backoff.next_pause()).await;
    }
}

/// Makes a proposal a second time if its leader has failed. The proposal must be harmless to repeat.
pub(super) async fn repeat_if_unconfirmed<F>(mut propose: impl FnMut() -> F) -> Result<Applied, Fault>
where
    F: Future<Output = Result<Applied, Fault>>,
{
    match propose().await {
        // Other errors would deny that the first proposal may still be applied.
        Err(first) if first.reason == Reason::Unconfirmed => {
            propose().await.map_err(|second| if second.reason == Reason::Exists { second } else { first })
        }
        outcome => outcome,
    }
}

impl AdminService {
    pub(super) async fn create(&self, request: Request<CreateKeyspaceRequest>) -> Result<KeyspaceResponse, Fault> {
        let (sign, CreateKeyspaceRequest { keyspace, if_not_exists }) = signer_and_message(request);
        let mut asked = named(keyspace)?;
        let state = self.committed_state();
        if if_not_exists && let Some((id, known)) = state.keyspace(&asked.name) {
            asked = with_versions_of(known, validator_of(&state, id), asked);
        }
        let asked = order::with_needed_order(&self.handle, &state, asked).await?;
        let keyspace = new_keyspace(&self.handle, asked.clone())?;
        let validator = find_validator(&self.handle, asked.validator())?;
        // The log decides even if this node knows the keyspace, because the node may not have heard of a drop.
        let rule = copies_rule(&self.committed_state(), &keyspace, Some(CopiesRule::DEFAULT), &asked);
        let entry = sign(match (keyspace.clone(), validator.as_ref().map(|(_, hash)| *hash), rule) {
            (keyspace, validator, Some(rule)) => Entry::CreateWithRule { keyspace, validator, rule },
            (keyspace, Some(validator), None) => Entry::CreateValidated { keyspace, validator },
            (keyspace, None, None) => Entry::CreateKeyspace { keyspace },
        })?;
        let propose = || self.propose_with_free_name(&keyspace.name, entry.clone());
        let proposed = if if_not_exists { repeat_if_unconfirmed(propose).await } else { propose().await };
        let response = match proposed {
            Ok(Applied::Keyspace(id)) => {
                let state = self.committed_state();
                let wanted = state.copies_wanted(id).unwrap_or(keyspace.copies());
                keyspace_response(id, &keyspace, validator, wanted, &state)
            }
            Ok(Applied::Done | Applied::Opened(_)) => return Err(Fault::wrong_answer()),
            Err(fault) if if_not_exists && fault.reason == Reason::Exists => {
                self.existing(&asked, &keyspace, validator.as_ref()).await?
            }
            Err(fault) => return Err(fault),
        };
        self.handle.plugins.prepare(&keyspace).await;
        self.wait_until_served(response.epoch).await;
        Ok(self.with_tombstones(response).await)
    }

    /// Describes the keyspace that has taken the name of `wanted`, if it has the settings that were `asked` for.
    async fn existing(
        &self,
        asked: &KeyspaceDefinition,
        wanted: &Keyspace,
        validator: Option<&Validator>,
    ) -> Result<KeyspaceResponse, Fault> {
        self.handle.catch_up().await;
        let state = self.committed_state();
        let (id, found) = state.keyspace(&wanted.name).ok_or_else(|| {
            let message = format!("keyspace {:?} was dropped just now. Nothing was created; try again", wanted.name);
            Fault::new(Reason::Busy, message)
        })?;
        let copies = state.copies_wanted(id).unwrap_or(found.copies());
        let planned = Keyspace { n: copies.n, r: copies.r, w: copies.w, ..found.clone() };
        let found_validator = validator_of(&state, id);
        check_same(asked, (wanted, validator), (&planned, found_validator.as_ref()))?;
        Ok(KeyspaceResponse { existed: true, ..keyspace_response(id, found, found_validator, copies, &state) })
    }

    /// Waits until the reachable members serve `epoch`, which this node has applied. A program uses its new keyspace or
    /// plugin at once, and through any node.
    pub(super) async fn wait_until_served(&self, epoch: u64) {
        self.handle.catch_up().await;
        let state = self.committed_state();
        let view = self.handle.view.load_full();
        let peers = view.peers.iter().filter(|peer| peer.is_reachable() && !view.speed.stalled.contains(&peer.node));
        let members = peers.filter_map(|peer| state.members.get(&peer.node));
        let waits = members.map(|member| {
            poll_until(move || async move { self.peer_serves(&member.addresses.peer, epoch).await != Some(false) })
        });
        drop(timeout(CREATE_WAIT, join_all(waits)).await);
    }

    /// Waits until all living members serve `epoch`. Returns those that have not confirmed it in time.
    pub(super) async fn members_behind(&self, epoch: u64) -> Vec<u64> {
        let state = self.committed_state();
        let mut waits = Vec::new();
        for (node, member) in state.members.iter().filter(|(node, _)| state.has_living(**node)) {
            let serves = move || async move {
                match *node == self.handle.node {
                    true => self.handle.state.load().epoch.0 >= epoch,
                    false => self.peer_serves(&member.addresses.peer, epoch).await == Some(true),
                }
            };
            waits.push(async move { timeout(ALL_WAIT, poll_until(serves)).await.is_err().then_some(node.0) });
        }
        join_all(waits).await.into_iter().flatten().collect()
    }

    /// Whether the member at `address` serves `epoch`. `None` if it does not answer.
    async fn peer_serves(&self, address: &str, epoch: u64) -> Option<bool> {
        let report = self.handle.reports.report(address).await.ok()?;
        Some(report.epoch.is_none_or(|served| served >= epoch))
    }

    pub(super) async fn drop_one(&self, request: Request<DropKeyspaceRequest>) -> Result<KeyspaceResponse, Fault> {
        let (sign, DropKeyspaceRequest { keyspace: name, planned_in }) = signer_and_message(request);
        let state = self.committed_state();
        let known = state.keyspace(&name);
        let (id, keyspace) = known.ok_or_else(|| Fault::from(Refusal::KeyspaceUnknown(name.clone())))?;
        self.propose(sign(Entry::DropKeyspace { keyspace: name.clone(), seen: planned_in.map(Epoch) })?).await?;
        let deadline = Instant::now() + ALL_WAIT;
        let Some(after) = self.await_state(deadline, |state| state.is_dropped(id)).await else {
            let message = format!(
                "the drop of keyspace {name:?} has begun, and waits for unfinished transactions or for owners that are \
                 down. It ends by itself, and `mks keyspace list` then no longer shows the keyspace. See `mks doctor` \
                 for the cause"
            );
            return Err(Fault::new(Reason::Unconfirmed, message));
        };
        let dropped = keyspace_response(id, keyspace, validator_of(&state, id), keyspace.copies(), &after);
        Ok(KeyspaceResponse { waits: self.wait_for_name(&name, deadline).await, ..dropped })
    }

    /// Proposes the creation of a keyspace through Raft. If the name is still reserved by a dropped keyspace, waits for
    /// the name to become free and retries once.
    pub(super) async fn propose_with_free_name(&self, name: &str, create: Entry) -> Result<Applied, Fault> {
        match self.propose(create.clone()).await {
            Err(fault) if fault.reason == Reason::NameHeld => {
                self.wait_for_name(name, Instant::now() + ALL_WAIT).await;
                self.propose(create).await
            }
            outcome => outcome,
        }
    }

    /// Waits until a dropped keyspace's name is free. Returns the members that have not applied the drop in time.
    async fn wait_for_name(&self, name: &str, deadline: Instant) -> Vec<u64> {
        self.await_state(deadline, |state| !state.held_names.contains_key(name)).await;
        self.committed_state().held_names.get(name).iter().flat_map(|held| &held.waits).map(|node| node.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Reason::{Exists, NoLeader, Unconfirmed};
    use std::future::ready;

    #[tokio::test]
    async fn an_unconfirmed_proposal_is_repeated_and_never_denied() {
        for (attempts, expected) in [
            ([Some(Unconfirmed), None], None),
            ([Some(Unconfirmed), Some(Exists)], Some(Exists)),
            ([Some(Unconfirmed), Some(NoLeader)], Some(Unconfirmed)),
            ([Some(NoLeader), None], Some(NoLeader)),
        ] {
            let outcome =
                |reason: Option<Reason>| reason.map_or(Ok(Applied::Done), |reason| Err(Fault::new(reason, "")));
            let mut outcomes = attempts.into_iter().map(outcome);
            let result = repeat_if_unconfirmed(|| ready(outcomes.next().unwrap())).await;
            assert_eq!(result.err().map(|fault| fault.reason), expected);
        }
    }
}
