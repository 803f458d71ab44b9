//! Plans and requests membership changes, and lists the recent epochs.

mod outages;
mod regions;
pub(super) mod rebuilds;
mod recovery;

use super::rights::signer_and_message;
use super::{AdminService, ring};
use mks_epoch_log::ProposeError;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::access::{AccessChange, Right};
use mks_logic::cluster::ring::RING_WIDTH_MAX;
use mks_logic::cluster::{ChangeRequest, Entry, Load, MemberState, Plan, Refusal, State};
use mks_logic::model::id::{Epoch, KeyspaceId, NodeId};
use mks_proto::v1::{
    self, AcceptNode, ChangeMembersRequest, ChangePlan, EpochEvent, EpochsResponse, LeaveNode, LostData, PlaceNode,
    PlanChangeRequest, PlannedLoad, ReplaceNode, WeighNode,
};
use mks_runtime::security::Caller;
use mks_runtime::service::status::advice_if_lost;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::Request;

/// The maximum number of membership changes in one request.
const CHANGES_MAX: usize = 64;
/// Limits how many rebalancing plans this node computes at once. Each plan computes a ring, which takes seconds for the
/// largest clusters.
static PLANS: Semaphore = Semaphore::const_new(2);

impl AdminService {
    /// Returns the latest committed cluster state. The copy that the node's event loop uses can lag behind it.
    pub(super) fn committed_state(&self) -> Arc<State> {
        Arc::clone(&self.handle.epoch_log.watch().borrow())
    }

    pub(super) async fn plan(&self, request: PlanChangeRequest) -> Result<ChangePlan, Fault> {
        let state = self.committed_state();
        let changes = self.change_requests(&state, request.wishes, request.force)?;
        self.planned(&state, &changes).await
    }

    async fn planned(&self, state: &Arc<State>, changes: &[ChangeRequest]) -> Result<ChangePlan, Fault> {
        let planned = Arc::clone(state);
        let asked = changes.to_vec();
        let plan = self.compute_plan(move || planned.plan(&asked)).await?;
        self.check_can_lower(state, &plan)?;
        let entries = changes.iter().map(|change| Entry::Change { request: change.clone(), seen: None }).collect();
        let outages = self.outages(state, entries).await?;
        Ok(ChangePlan { outages, ..self.plan_response(state, &plan, self.notes(state, changes)) })
    }

    /// Refuses to lower N while a member is down. That member could keep one of two places, or the only one.
    fn check_can_lower(&self, state: &State, plan: &Plan) -> Result<(), Fault> {
        let falls = |(id, _, after): &(KeyspaceId, u8, u8)| *after < state.copies_max(*id);
        let is_down = |node: &&NodeId| state.owns_anything(**node) && !self.seems_alive(state, **node);
        let Some(node) = state.members.keys().find(is_down) else { return Ok(()) };
        if !plan.changes_of_n.iter().any(falls) {
            return Ok(());
        }
        let message = format!(
            "this change lowers the number of copies, which requires all members to be up, but {node} is down. Nothing \
             was changed; start {node}, or replace it"
        );
        Err(Fault::new(Reason::WrongMemberState, message))
    }

    /// Computes a rebalancing plan on a blocking thread, so that the computation does not stall the tasks that serve
    /// requests.
    pub(super) async fn compute_plan<T: Send + 'static>(
        &self,
        plan: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Fault> {
        let _permit = PLANS.acquire().await;
        let plan = tokio::task::spawn_blocking(plan).await.map_err(|_| Fault::wrong_answer())?;
        plan.map_err(refused)
    }

    /// Proposes the requested membership changes. They are first planned together, so that none is proposed if any is
    /// impossible.
    pub(super) async fn change(&self, request: Request<ChangeMembersRequest>) -> Result<ChangePlan, Fault> {
        let (sign, request) = signer_and_message(request);
        let state = self.committed_state();
        let changes = self.change_requests(&state, request.wishes, request.force)?;
        let mut plan = self.planned(&state, &changes).await?;
        let mut seen = request.planned_in.map(Epoch);
        if seen.is_none() {
            check_loses_nothing(&plan)?;
        }
        for (granted, change) in changes.iter().enumerate() {
            // Reject the request's first membership change if the epoch has advanced since the operator saw the plan.
            // Later changes skip this check, because the first change may itself advance the epoch.
            let entry = Entry::Change { request: change.clone(), seen: seen.take() };
            if let Err(error) = self.handle.propose(sign(entry)?).await {
                return Err(partial_change_fault(granted, changes.len(), not_committed(error)));
            }
        }
        self.mark_committed(&mut plan);
        Ok(plan)
    }

    /// Completes the plan of a committed request. Also logs its losses, because a program may discard the response.
    fn mark_committed(&self, plan: &mut ChangePlan) {
        plan.asked = Some(self.committed_state().requested_changes);
        for LostData { keyspace, partitions, .. } in &plan.lost {
            tracing::warn!(keyspace, partitions, "partitions are lost, because too many owners are declared dead");
        }
    }

    pub(super) fn plan_response(&self, state: &State, plan: &Plan, mut notes: Vec<String>) -> ChangePlan {
        let is_down = |node: NodeId| !self.seems_alive(state, node);
        for node in plan.loads.iter().map(|load| load.node).filter(|node| is_down(*node)) {
            notes.extend(stalled_change_warning(node, plan.fetched_by(node), &advice_if_lost(state, node, &is_down)));
        }
        notes.extend(notes_on_copies(state, plan));
        let owned = state.ring.as_ref().map_or(0, |ring| ring.owned_by(self.handle.node, RING_WIDTH_MAX));
        let bytes = |owned| self.handle.store_stats().disk_bytes / owned * u64::from(plan.moved);
        let load = |load: &Load| PlannedLoad {
            node: load.node.0,
            before: load.before,
            after: load.after,
            gains: load.gains,
            loses: load.loses,
        };
        ChangePlan {
            epoch: plan.epoch.0,
            copies: plan.copies.into(),
            partitions: plan.partitions,
            moved: plan.moved,
            slots: plan.slots,
            bytes: (owned > 0).then(|| bytes(owned as u64)),
            loads: plan.loads.iter().map(load).collect(),
            notes,
            asked: None,
            lost: lost_data(state, plan),
            outages: Vec::new(),
        }
    }

    /// Validates the membership changes of a request, and converts them into the form that the epoch log stores.
    fn change_requests(
        &self,
        state: &State,
        change_requests: Vec<v1::Wish>,
        force: bool,
    ) -> Result<Vec<ChangeRequest>, Fault> {
        ring(state)?;
        if change_requests.is_empty() || change_requests.len() > CHANGES_MAX {
            return Err(Fault::invalid(format!(
                "{} changes in one request; send 1 to {CHANGES_MAX}",
                change_requests.len()
            )));
        }
        change_requests.into_iter().map(|change| self.change_request(state, change, force)).collect()
    }

    fn change_request(&self, state: &State, change_request: v1::Wish, force: bool) -> Result<ChangeRequest, Fault> {
        use v1::wish::Wish as Asked;
        let asked = change_request.wish;
        let asked = asked.ok_or_else(|| {
            Fault::invalid("this node does not know the requested change; it may run an older release")
        })?;
        Ok(match asked {
            Asked::Accept(AcceptNode { node }) => ChangeRequest::Accept { node: NodeId(node) },
            Asked::Leave(LeaveNode { node, dead }) => {
                let node = NodeId(node);
                if dead && !force && self.seems_alive(state, node) {
                    return Err(alive(node));
                }
                ChangeRequest::Leave { node, dead }
            }
            Asked::Replace(ReplaceNode { gone, by }) => {
                let (gone, by) = (NodeId(gone), NodeId(by));
                if !force && self.seems_alive(state, gone) {
                    return Err(alive(gone));
                }
                ChangeRequest::Replace { gone, by, dead: true }
            }
            Asked::Weight(WeighNode { node, weight }) => ChangeRequest::Weight { node: NodeId(node), weight },
            Asked::Zone(PlaceNode { node, zone }) => ChangeRequest::Zone { node: NodeId(node), zone },
        })
    }

    /// Whether a member answers this node. One of which this node can't tell yet counts as alive.
    fn seems_alive(&self, state: &State, node: NodeId) -> bool {
        state.members.contains_key(&node) && self.handle.is_alive(node).unwrap_or(true)
    }

    /// Returns a note for the operator about each node that is asked to leave while it is down.
    fn notes(&self, state: &State, changes: &[ChangeRequest]) -> Vec<String> {
        let is_down = |node: &NodeId| state.members.contains_key(node) && !self.seems_alive(state, *node);
        let note = |change: &ChangeRequest| match change {
            ChangeRequest::Leave { node, dead: false } if is_down(node) => Some(format!(
                "{node} does not answer gossip. Its partitions will move, but it can leave only after it is back and \
                 has handed over the data that only it holds. If it is lost for good: mks node leave {} --dead",
                node.0
            )),
            _ => None,
        };
        changes.iter().filter_map(note).collect()
    }

    /// The history of changes. Only the right `users` reveals what has changed of users and roles.
    pub(super) fn epochs(&self, caller: &Caller) -> EpochsResponse {
        let state = self.committed_state();
        let shows_users = caller.permit(&state).shows(Right::Users, "");
        let event = |event: &mks_logic::cluster::Event| EpochEvent {
            epoch: event.epoch.0,
            at_ms: event.at_ms,
            who: event.who.clone(),
            what: match shows_users || !AccessChange::is_detailed_in(&event.what) {
                true => event.what.clone(),
                false => "users or roles were changed; the right `users` shows the details".to_owned(),
            },
            times: event.times,
        };
        EpochsResponse { epoch: state.epoch.0, events: state.history.iter().map(event).collect() }
    }
}

/// Refuses a change that may give up the last copies of writes. The operator confirms that with the plan's epoch.
fn check_loses_nothing(plan: &ChangePlan) -> Result<(), Fault> {
    if plan.lost.is_empty() {
        return Ok(());
    }
    let describe = |lost: &LostData| format!("{} partitions of keyspace {:?}", lost.partitions, lost.keyspace);
    Err(Fault::invalid(format!(
        "this may give up the last copies of writes in {}. Nothing was changed; start their owners if you can. To \
         accept the loss, repeat the command with --planned-in {}",
        Vec::from_iter(plan.lost.iter().map(describe)).join(" and "),
        plan.epoch
    )))
}

/// One note for each change of N that follows from a plan.
fn notes_on_copies(state: &State, plan: &Plan) -> Vec<String> {
    let mut names: BTreeMap<(u8, u8), Vec<&str>> = BTreeMap::new();
    for (id, before, after) in &plan.changes_of_n {
        names.entry((*before, *after)).or_default().push(&state.keyspaces[id].name);
    }
    let note = |((before, after), names): ((u8, u8), Vec<&str>)| {
        let (way, risk) = match after {
            _ if after > before => ("rises", ""),
            1 => ("falls", ". Losing a node then loses the keys that it stores"),
            2 => ("falls", ". Requests then fail while one owner is down"),
            _ => ("falls", ""),
        };
        format!("the number of copies (N) {way} from {before} to {after} in: {}{risk}", names.join(", "))
    };
    names.into_iter().map(note).collect()
}

fn lost_data(state: &State, plan: &Plan) -> Vec<LostData> {
    let partitions_total = state.partitions().count() as u32;
    let lost = plan.lost.iter().filter_map(|(id, &partitions)| {
        Some(LostData { keyspace: state.keyspaces.get(id)?.name.clone(), partitions, partitions_total })
    });
    lost.collect()
}

/// The warning for the operator if a membership change would move partitions to a node that is down.
fn stalled_change_warning(node: NodeId, gains: usize, advice: &str) -> Option<String> {
    (gains > 0).then(|| {
        format!(
            "{node} does not answer gossip, and would have to fetch {gains} partitions: the change can't complete until \
             it is back. If {advice}"
        )
    })
}

/// Builds the error for a request whose membership changes were only partly accepted. It must not say that nothing was
/// done, or clients would retry the whole request.
fn partial_change_fault(granted: usize, changes: usize, fault: Fault) -> Fault {
    if granted == 0 {
        return fault;
    }
    let message = format!("{}; {granted} of {changes} changes were already accepted", fault.message);
    let reason = if fault.reason == Reason::NoLeader { Reason::Unconfirmed } else { fault.reason };
    Fault { message, reason, ..fault }
}

fn alive(node: NodeId) -> Fault {
    let message = format!(
        "{node} answers gossip, so it is not dead. To remove a running node, use `mks node leave {}`, which first \
         moves its data. If the node is really dead, repeat the command with --force",
        node.0
    );
    Fault::new(Reason::NodeAlive, message)
}

/// Converts the refusal of a membership change into an error for the client. Here [`Refusal::Order`] can only mean that
/// a member is in the wrong state, such as joining or dead.
fn refused(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::Order(message) => Fault::new(Reason::WrongMemberState, message),
        other => other.into(),
    }
}

fn not_committed(error: ProposeError) -> Fault {
    match error {
        ProposeError::Refused(refusal) => refused(refusal),
        other => other.into(),
    }
}

pub(super) fn member_state(member_state: MemberState) -> v1::Standing {
    match member_state {
        MemberState::Joining => v1::Standing::Joining,
        MemberState::Up => v1::Standing::Up,
        MemberState::Leaving => v1::Standing::Leaving,
        MemberState::Dead => v1::Standing::Dead,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_notes_when_partitions_would_move_to_a_node_that_is_down() {
        let note = stalled_change_warning(NodeId(3), 32, "it is lost").unwrap();
        assert!(note.contains("would have to fetch 32 partitions") && note.ends_with("If it is lost"), "{note}");
        assert_eq!(stalled_change_warning(NodeId(3), 0, ""), None);
    }

    #[test]
    fn a_partly_accepted_request_fails_with_a_code_that_is_not_retried() {
        let fault = || Fault::new(Reason::NoLeader, "no leader");
        assert_eq!(partial_change_fault(0, 2, fault()), fault());
        let partly = partial_change_fault(1, 2, fault());
        assert_eq!(partly.reason.code(), tonic::Code::DeadlineExceeded);
        assert!(partly.message.contains("1 of 2 changes were already accepted"), "{partly}");
    }
}
