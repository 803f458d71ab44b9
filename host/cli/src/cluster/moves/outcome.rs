//! Compares the cluster with a change that a command has waited for. The moves also end if a later change cancels it.

use crate::ui::failure::Failure;
use anyhow::anyhow;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::wish::Wish;
use mks_proto::v1::{
    AcceptNode, KeyspaceResponse, LeaveNode, ListKeyspacesRequest, MemberStatus, PlaceNode, ReplaceNode, Standing,
    WeighNode,
};

pub(crate) async fn list_keyspaces(client: &Client) -> Result<Vec<KeyspaceResponse>, Failure> {
    let ask = |mut admin: AdminClient<Channel>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
    Ok(client.admin(Retry::Read, ask).await?.keyspaces)
}

/// The N, R and W that a keyspace has once its moves have ended.
pub(crate) fn wanted_copies(KeyspaceResponse { keyspace, next, .. }: &KeyspaceResponse) -> (u32, u32, u32) {
    let present = keyspace.as_ref().map(|keyspace| (keyspace.n(), keyspace.r(), keyspace.w()));
    next.map(|next| (next.n, next.r, next.w)).or(present).unwrap_or_default()
}

/// One sentence for each keyspace whose N was about to rise `before`, and stays lower.
pub(super) fn cancelled_rises(before: &[KeyspaceResponse], after: &[KeyspaceResponse]) -> Vec<String> {
    let cancelled = |before: &KeyspaceResponse| {
        let (keyspace, planned) = (before.keyspace.as_ref()?, before.next?.n);
        let (n, ..) = wanted_copies(after.iter().find(|after| after.id == before.id)?);
        let name = &keyspace.name;
        (planned > keyspace.n() && n < planned).then(|| format!("keyspace {name} has n = {n} instead of {planned}"))
    };
    before.iter().filter_map(cancelled).collect()
}

/// One sentence for each wish that the `members` contradict.
pub(super) fn unmet_wishes(wishes: &[Wish], members: &[MemberStatus]) -> Vec<String> {
    let staying = |node: u64| {
        let is_gone = |member: &MemberStatus| matches!(member.standing(), Standing::Leaving | Standing::Dead);
        members.iter().find(|member| member.node == node && !is_gone(member))
    };
    let unmet = |wish: &Wish| match wish {
        Wish::Accept(AcceptNode { node }) | Wish::Replace(ReplaceNode { by: node, .. }) => {
            staying(*node).is_none().then(|| format!("node {node} has left or is leaving"))
        }
        Wish::Leave(LeaveNode { node, .. }) => staying(*node).map(|_| format!("node {node} stays, so keep it running")),
        Wish::Weight(WeighNode { node, weight }) => {
            let found = staying(*node)?.weight;
            (found != *weight).then(|| format!("node {node} has the weight {found}"))
        }
        Wish::Zone(PlaceNode { node, zone }) => {
            let found = &staying(*node)?.zone;
            (found != zone).then(|| format!("node {node} has the zone {found:?}"))
        }
    };
    wishes.iter().filter_map(unmet).collect()
}

/// The failure of a command whose change has ended with these `differences`.
pub(crate) fn overtaken(differences: &[String]) -> Failure {
    Failure::Local(anyhow!(
        "the change has not ended as planned, because another one followed it: {}. `mks epoch` lists the changes",
        differences.join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::KeyspaceDefinition;

    fn keyspace(n: u32, next_n: Option<u32>) -> [KeyspaceResponse; 1] {
        let keyspace = Some(KeyspaceDefinition { name: "carts".into(), n: Some(n), ..Default::default() });
        let mut response = KeyspaceResponse { keyspace, ..Default::default() };
        if let Some(n) = next_n {
            response.next.get_or_insert_default().n = n;
        }
        [response]
    }

    #[test]
    fn a_cancelled_rise_of_n_is_reported() {
        let rising = keyspace(1, Some(3));
        assert_eq!(cancelled_rises(&rising, &keyspace(1, None)), ["keyspace carts has n = 1 instead of 3"]);
        for after in [&keyspace(3, None)[..], &keyspace(5, None), &rising, &[]] {
            assert!(cancelled_rises(&rising, after).is_empty(), "{after:?}");
        }
    }

    #[test]
    fn a_cancelled_change_of_a_member_is_reported() {
        let member = |node, standing: Standing| MemberStatus { node, standing: standing.into(), ..Default::default() };
        let members = [member(1, Standing::Up), member(2, Standing::Dead)];
        let accept = |node| Wish::Accept(AcceptNode { node });
        let leave = |node| Wish::Leave(LeaveNode { node, dead: false });
        let weigh = |weight| Wish::Weight(WeighNode { node: 1, weight });
        assert!(unmet_wishes(&[accept(1), leave(2), leave(3), weigh(0)], &members).is_empty());
        assert_eq!(unmet_wishes(&[accept(2), accept(3), leave(1), weigh(7)], &members).len(), 4);
    }
}
