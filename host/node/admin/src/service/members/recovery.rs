//! Plans and begins the recovery from a lost majority, and gives a copy of a cluster its own id.

use crate::restore::random_id;
use crate::service::AdminService;
use crate::service::rights::signer_and_message;
use mks_epoch_log::{RecoveryRequest, Survey};
use mks_format::fault::Fault;
use mks_logic::cluster::access::Mode;
use mks_logic::cluster::{Copies, Entry, Keyspace, MemberState, State};
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::model::time::Hlc;
use mks_os::clock::wall_ms;
use mks_proto::moment;
use mks_proto::v1::{
    NewIdentityRequest, NewIdentityResponse, Quorums, RecoverRequest, RecoverResponse, RecoveredKeyspace,
};
use mks_runtime::service::status::lowered_copies;
use tonic::Request;

impl AdminService {
    pub(in crate::service) async fn recovery(
        &self,
        request: Request<RecoverRequest>,
    ) -> Result<RecoverResponse, Fault> {
        let (sign, RecoverRequest { confirmed, lost }) = signer_and_message(request);
        let who = if let Entry::Signed { who, .. } = sign(Entry::Advance)? { who } else { String::new() };
        let ahead_ms = self.handle.view.load().ahead_ms + self.handle.limits.clock_offset_max_ms;
        let (clock, lost) =
            (Hlc::from_ms(wall_ms() + ahead_ms), confirmed.then(|| lost.into_iter().map(NodeId).collect()));
        let Survey { state, silent, recovered } =
            self.handle.epoch_log.recover(RecoveryRequest { who, clock, lost }).await?;
        let answering = || state.members.keys().filter(|node| state.has_living(**node) && !silent.contains(node));
        let survivors = answering().map(|node| node.0).collect();
        let response =
            RecoverResponse { survivors, silent: silent.iter().map(|node| node.0).collect(), ..Default::default() };
        let Some(recovered) = recovered else {
            let restarting = answering().filter(|node| state.awaits_survivor(**node)).map(|node| node.0).collect();
            let (first_epoch, merging) = (state.generation.began.0, state.generation.merging.len() as u32);
            return Ok(RecoverResponse { first_epoch, restarting, merging, ..response });
        };
        let keyspaces =
            recovered.keyspaces.iter().map(|(id, keyspace)| describe(&state, &recovered, *id, keyspace)).collect();
        let (first_epoch, notes) = (recovered.generation.began.0, notes(&state, &recovered));
        Ok(RecoverResponse { is_needed: true, first_epoch, keyspaces, notes, ..response })
    }

    pub(in crate::service) async fn change_identity(
        &self,
        request: Request<NewIdentityRequest>,
    ) -> Result<NewIdentityResponse, Fault> {
        let (sign, NewIdentityRequest { cluster }) = signer_and_message(request);
        let original =
            u128::from_str_radix(&cluster, 16).map_err(|_| Fault::invalid("the id of a cluster has 32 hex digits"))?;
        self.propose(sign(Entry::NewIdentity { original, cluster: random_id()? })?).await?;
        Ok(NewIdentityResponse { cluster: format!("{:032x}", self.committed_state().cluster) })
    }
}

fn describe(before: &State, after: &State, id: KeyspaceId, keyspace: &Keyspace) -> RecoveredKeyspace {
    let quorums = |Copies { n, r, w }| Quorums { n: n.into(), r: r.into(), w: w.into() };
    RecoveredKeyspace {
        name: keyspace.name.clone(),
        lowered: Some(quorums(keyspace.copies())),
        restored: after.generation.copies.get(&id).copied().or_else(|| after.copies_wanted(id)).map(quorums),
        lost_partitions: before.count_lost_partitions(after, id) as u32,
        doubtful_partitions: before.count_lost_quorums(after, id) as u32,
    }
}

/// What a recovery means beyond the keys that may be missing.
fn notes(before: &State, after: &State) -> Vec<String> {
    let mut notes = Vec::new();
    let damaged = before.keyspaces.iter().filter(|(id, _)| before.loses_by_damage(after, **id));
    let damaged = Vec::from_iter(damaged.map(|(_, keyspace)| keyspace.name.as_str()));
    if !damaged.is_empty() {
        notes.push(format!(
            "A survivor has a damaged store. These keyspaces get DATA_LOST, and refuse quorum reads until you restore \
             them or run `mks keyspace accept-loss`: {}",
            damaged.join(", ")
        ));
    }
    let is_hit = |(id, keyspace): &(&KeyspaceId, &Keyspace)| {
        keyspace.is_linearizable() && before.count_lost_quorums(after, **id) > 0
    };
    let linearizable =
        Vec::from_iter(before.keyspaces.iter().filter(is_hit).map(|(_, keyspace)| keyspace.name.as_str()));
    if !linearizable.is_empty() {
        notes.push(format!(
            "In these linearizable keyspaces, a held lock may look free, and a counter may repeat its numbers: {}. \
             Stop all lock holders before the recovery, and afterwards raise any counter that generates ids. Revisions \
             keep rising",
            linearizable.join(", ")
        ));
    }
    let since = before.history.iter().map(|event| event.at_ms).max().unwrap_or_default();
    let access = if before.access.mode == Mode::Off {
        ""
    } else {
        ". Credentials and rights that you revoked after that time may be valid again, so revoke them again"
    };
    notes.push(format!(
        "The survivors have the configuration as of {} UTC. Later changes may be missing{access}",
        moment(since)
    ));
    let leaves = |node: &&NodeId| {
        before.members[*node].state == MemberState::Leaving
            && after.members.get(node).is_some_and(|it| it.state == MemberState::Up)
    };
    notes.extend(before.members.keys().filter(leaves).map(|node| format!("{node} no longer leaves")));
    if let Some(step) = lowered_copies(after).into_iter().flat_map(|warning| warning.steps).next() {
        notes.push(format!("N, R and W return to their earlier values automatically as the cluster grows. {step}"));
    }
    notes.push("Watchers are reset. The cluster keeps its id, users, plugins and backups".into());
    notes
}
