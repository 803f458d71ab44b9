//! Calls the nodes' admin API to read the cluster state and to request changes.

use crate::decide::ChangeRequest;
use crate::names::{CLIENT_PORT, MONITOR, Names, TARGET};
use crate::resource::{KeptPeriods, Number, Timing};
use crate::seen::{ClosedKeyspace, Cluster, Member, MemberState, Schedule};
use futures_util::future::join_all;
use mks_client::v1::access_client::AccessClient;
use mks_client::v1::admin_client::AdminClient;
use mks_client::v1::backup_client::BackupClient;
use mks_client::v1::change_access_request::Change;
use mks_client::v1::{self, wish};
use mks_client::{Channel, Client, ClientTls, Credentials, Error, Retry};
use std::time::Duration;

type Admin = AdminClient<Channel>;
type Access = AccessClient<Channel>;
type Backup = BackupClient<Channel>;

/// A node counts as unreachable if all its requests in one pass take longer than this.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// The cluster state as one node reports it, and a client for that node.
pub(crate) struct NodeReport {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    node: Number,
    applied: u64,
}

/// Queries all `nodes`, and returns the report of the node that has applied the most of the epoch log. Without any
/// report, fails with the first node's error if there is one.
pub(crate) async fn query_all(
    names: &Names,
    nodes: &[Number],
    tls: Option<ClientTls>,
) -> Result<Option<NodeReport>, String> {
    let credentials = tls.map_or_else(Credentials::default, |tls| Credentials::default().with_tls(tls));
    let query_node = |number: &Number| {
        let client = Client::new([format!("{}:{CLIENT_PORT}", names.host(Some(*number)))]);
        let client = client.map(|client| client.with_credentials(credentials.clone()));
        async move {
            let response = tokio::time::timeout(QUERY_TIMEOUT, query(client.map_err(|error| error.to_string())?)).await;
            response.map_err(|_| "no answer in time".to_owned())?.map_err(|error| error.to_string())
        }
    };
    let mut answers = Vec::new();
    let mut reasons = Vec::new();
    for result in join_all(nodes.iter().map(query_node)).await {
        match result {
            Ok(answer) => answers.extend(answer),
            Err(reason) => reasons.push(reason),
        }
    }
    let stable: Vec<_> = answers.iter().filter(|answer| answer.cluster.is_stable).map(|answer| answer.node).collect();
    let rank = |answer: &NodeReport| (answer.applied, answer.cluster.leader.is_some(), answer.cluster.serves);
    let Some(mut latest) = answers.into_iter().max_by_key(rank) else {
        return reasons.into_iter().next().map_or(Ok(None), Err);
    };
    latest.cluster.is_stable = latest.cluster.members.keys().all(|member| stable.contains(member));
    Ok(Some(latest))
}

/// Queries one node. Returns `None` if its cluster has not formed. The epoch is read first, so that no other field is
/// older than the epoch.
async fn query(client: Client) -> Result<Option<NodeReport>, Error> {
    let status = client.status().await?;
    let warns = |code: &str| status.warning_details.iter().any(|warning| warning.code == code);
    if ["STORE_OPENING", "NO_CLUSTER", "FORMING"].into_iter().any(warns) {
        return Ok(None);
    }
    let (members, moves, keyspaces) = tokio::try_join!(
        client.admin(Retry::Read, |mut admin: Admin| async move { admin.members(v1::MembersRequest {}).await }),
        client.admin(Retry::Read, |mut admin: Admin| async move { admin.moves(v1::MovesRequest {}).await }),
        client.admin(
            Retry::Read,
            |mut admin: Admin| async move { admin.list_keyspaces(v1::ListKeyspacesRequest {}).await }
        ),
    )?;
    let log = status.log.clone().unwrap_or_default();
    let copies = keyspaces
        .keyspaces
        .iter()
        .flat_map(|one| [one.keyspace.as_ref().and_then(|keyspace| keyspace.n), one.next.map(|next| next.n)]);
    let is_stable =
        |member: &v1::MemberStatus| member.alive && member.linked && member.hints == 0 && member.needs_sync == 0;
    let backups = status.backups.clone().unwrap_or_default();
    let closed = |one: v1::RestoreStatus| ClosedKeyspace { backup: one.backup, done: one.done, total: one.total };
    let cluster = Cluster {
        id: status.cluster.clone(),
        epoch: status.epoch,
        leader: (log.leader != 0 && !warns("NO_LEADER")).then_some(log.leader),
        is_stable: status.ready && !warns("DISK_STALLED") && members.members.iter().all(is_stable),
        members: members.members.iter().map(|one| (one.node, member(one))).collect(),
        removed: members.removed.into_iter().collect(),
        moving: moving(&moves),
        copies: copies.flatten().max().unwrap_or(1) as usize,
        serves: status.ready && !warns("QUORUM_MISSING"),
        lacks_monitor: client.credentials().has_tls() && lacks_monitor(&client).await?,
        schedule: backups.schedules.into_iter().find(|one| one.target == TARGET).map(schedule),
        closed: backups.restores.into_iter().map(closed).collect(),
    };
    Ok(Some(NodeReport { cluster, client, node: status.node, applied: log.applied }))
}

fn member(status: &v1::MemberStatus) -> Member {
    let state = match status.standing() {
        v1::Standing::Joining => MemberState::Joining,
        v1::Standing::Up | v1::Standing::Unspecified => MemberState::Up,
        v1::Standing::Leaving => MemberState::Leaving,
        v1::Standing::Dead => MemberState::Dead,
    };
    Member { state, is_alive: status.alive, has_zone: !status.zone.is_empty() }
}

fn schedule(status: v1::BackupSchedule) -> Schedule {
    let v1::BackupTiming { every_ms, offset_ms, keep } = status.timing.unwrap_or_default();
    let v1::BackupOptions { keep_hourly, keep_daily, keep_weekly, keep_monthly, .. } =
        status.options.unwrap_or_default();
    let keep_by_age =
        KeptPeriods { hourly: keep_hourly, daily: keep_daily, weekly: keep_weekly, monthly: keep_monthly };
    Schedule {
        timing: Timing { every_ms, offset_ms, keep, keep_by_age },
        last: status.last.map(|last| (last.name, last.began_ms)),
        failure: Some(status.failure).filter(|failure| !failure.is_empty()),
    }
}

fn moving(moves: &v1::MovesResponse) -> Option<String> {
    match &moves.change {
        Some(change) => {
            Some(moves.waits.first().cloned().unwrap_or_else(|| format!("{} partitions are left", change.left)))
        }
        None if !moves.rebuilds.is_empty() => Some(format!("node {} is being rebuilt", moves.rebuilds[0].node)),
        None => (moves.asked != moves.settled).then(|| "the cluster computes the new owners".to_owned()),
    }
}

async fn lacks_monitor(client: &Client) -> Result<bool, Error> {
    let list = |mut access: Access| async move { access.list(v1::ListAccessRequest {}).await };
    Ok(client.access(Retry::Read, list).await?.users.iter().all(|user| user.name != MONITOR))
}

pub(crate) async fn add_monitor(client: &Client) -> Result<(), Error> {
    let role = v1::RoleGrants { role: MONITOR.into(), grants: vec!["observe".into()] };
    let user = v1::UserSettings {
        reuse_name: true,
        name: MONITOR.into(),
        add_roles: vec![MONITOR.into()],
        ..Default::default()
    };
    for change in [Change::Grant(role), Change::AddUser(user)] {
        let send = |mut access: Access| {
            let request = v1::ChangeAccessRequest { change: Some(change.clone()) };
            async move { access.change(request).await }
        };
        client.access(Retry::Write, send).await?;
    }
    Ok(())
}

pub(crate) async fn set_schedule(client: &Client, timing: Option<Timing>) -> Result<(), Error> {
    let options = timing.map(|Timing { keep_by_age, .. }| v1::BackupOptions {
        keep_hourly: keep_by_age.hourly,
        keep_daily: keep_by_age.daily,
        keep_weekly: keep_by_age.weekly,
        keep_monthly: keep_by_age.monthly,
        ..v1::BackupOptions::default()
    });
    let timing = timing.map(|Timing { every_ms, offset_ms, keep, .. }| v1::BackupTiming { every_ms, offset_ms, keep });
    let send = |mut backup: Backup| {
        let request = v1::ScheduleRequest { target: TARGET.into(), timing, options: options.clone() };
        async move { backup.schedule(request).await }
    };
    client.backup(Retry::Write, send).await.map(drop)
}

pub(crate) async fn change(client: &Client, changes: &[ChangeRequest], epoch: u64) -> Result<(), Error> {
    let wish = |wish: &ChangeRequest| match wish.clone() {
        ChangeRequest::Place(node, zone) => wish::Wish::Zone(v1::PlaceNode { node, zone }),
        ChangeRequest::Accept(node) => wish::Wish::Accept(v1::AcceptNode { node }),
        ChangeRequest::Leave(node) => wish::Wish::Leave(v1::LeaveNode { node, dead: false }),
        ChangeRequest::Forget(node) => wish::Wish::Leave(v1::LeaveNode { node, dead: true }),
        ChangeRequest::Replace { gone, by } => wish::Wish::Replace(v1::ReplaceNode { gone, by }),
    };
    let wishes = changes.iter().map(|one| v1::Wish { wish: Some(wish(one)) }).collect();
    let request = v1::ChangeMembersRequest { wishes, force: false, planned_in: Some(epoch) };
    let send = |mut admin: Admin| {
        let request = request.clone();
        async move { admin.change_members(request).await }
    };
    client.admin(Retry::Write, send).await.map(drop)
}
