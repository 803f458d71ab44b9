//! Asks for confirmation before a change that would leave no user who can manage users.

use super::{Access, Change, list};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Args;
use mks_client::{Client, Retry};
use mks_logic::cluster::access::{ROOT, Right};
use mks_proto::v1::{ListAccessResponse, WhoamiRequest};
use std::io::{IsTerminal as _, stdin};

const RISK: &str = "after this change no user can manage users, and only the cluster key can add one";

/// The `--yes` flag of the commands that can remove the right `users` from a user.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Consent {
    /// Do not ask if this leaves no user who can manage users
    #[arg(long)]
    yes: bool,
}

/// Sends an access change. If the change removes the last administrator, asks for confirmation first.
pub(super) async fn change(client: &Client, change: Change, consent: Consent, output: &Output) -> Result<(), Failure> {
    if !consent.yes && removes_last(list(client).await?, &change) && !has_cluster_key(client).await? {
        if !stdin().is_terminal() {
            let remedy = "Give another user the role admin first, or add --yes";
            return Err(Failure::Usage(format!("{RISK}. Nothing was changed. {remedy}")));
        }
        let typed = output.ask(&format!("WARNING: {RISK}. To continue, type yes:"))?;
        if !typed.eq_ignore_ascii_case("yes") {
            return Err(Failure::Usage("nothing was changed".into()));
        }
    }
    super::change(client, change, output).await
}

async fn has_cluster_key(client: &Client) -> Result<bool, Failure> {
    let ask = |mut access: Access| async move { access.whoami(WhoamiRequest {}).await };
    Ok(client.access(Retry::Read, ask).await?.user == ROOT)
}

fn removes_last(mut access: ListAccessResponse, change: &Change) -> bool {
    let had_one = has_administrator(&access);
    match change {
        Change::RemoveUser(name) => access.users.retain(|user| user.name != *name),
        Change::RemoveRole(name) => access.roles.retain(|role| role.role != *name),
        Change::AlterUser(settings) => {
            for user in access.users.iter_mut().filter(|user| user.name == settings.name) {
                user.roles.retain(|role| !settings.remove_roles.contains(role));
                user.roles.extend_from_slice(&settings.add_roles);
                user.disabled = settings.disabled.unwrap_or(user.disabled);
            }
        }
        Change::Revoke(revoked) => {
            for role in access.roles.iter_mut().filter(|role| role.role == revoked.role) {
                role.grants.retain(|grant| !revoked.grants.contains(grant));
            }
        }
        _ => {}
    }
    had_one && !has_administrator(&access)
}

fn has_administrator(access: &ListAccessResponse) -> bool {
    let mut managing = access.roles.iter().filter(|role| role.grants.iter().any(|grant| grant == Right::Users.word()));
    managing.any(|role| access.users.iter().any(|user| !user.disabled && user.roles.contains(&role.role)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::{RoleGrants, UserInfo, UserSettings};

    #[test]
    fn every_way_to_remove_the_last_administrator_is_detected() {
        let role = RoleGrants { role: "staff".into(), grants: vec!["users".into()] };
        let user = |name: &str| UserInfo { name: name.into(), roles: vec!["staff".into()], ..UserInfo::default() };
        let ada = || UserSettings { name: "ada".into(), ..UserSettings::default() };
        let with = |users| ListAccessResponse { users, roles: vec![role.clone()], ..ListAccessResponse::default() };
        for (change, hits_all) in [
            (Change::RemoveUser("ada".into()), false),
            (Change::AlterUser(UserSettings { disabled: Some(true), ..ada() }), false),
            (Change::AlterUser(UserSettings { remove_roles: vec!["staff".into()], ..ada() }), false),
            (Change::RemoveRole("staff".into()), true),
            (Change::Revoke(role.clone()), true),
        ] {
            assert!(removes_last(with(vec![user("ada"), UserInfo { disabled: true, ..user("bob") }]), &change));
            assert_eq!(removes_last(with(vec![user("ada"), user("bob")]), &change), hits_all, "{change:?}");
        }
        assert!(!removes_last(with(vec![user("ada")]), &Change::AlterUser(ada())));
    }
}
