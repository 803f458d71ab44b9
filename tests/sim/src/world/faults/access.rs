//! Simulates administrators who change users, roles and tokens concurrently. The changes reach the epoch log in a
//! random order, and then reach each node after a random delay.

use crate::clients::operators::{IDS, USERS};
use crate::mutation::Mutation;
use crate::plan::part;
use crate::rng::Rng;
use crate::world::World;
use mks_logic::cluster::Entry;
use mks_logic::cluster::access::{AccessChange, ApiToken, Credential, Grant, UserChange};
use mks_logic::model::id::NodeId;

/// The number of changes to users, roles and tokens that simulated administrators propose concurrently.
const CHANGES: usize = 8;
/// The number of changes to tokens that simulated users propose beside them.
const OWN_CHANGES: usize = 3;
const ROLES: [&str; 2] = ["one", "other"];
const GRANTS: [&str; 4] = ["read:a", "read:a*", "write:*", "users"];

fn draw_change(rng: &mut Rng) -> AccessChange {
    let name = rng.pick(&USERS).to_owned();
    let role = rng.pick(&ROLES).to_owned();
    let id = rng.below(IDS);
    let grants = [rng.pick(&GRANTS).parse::<Grant>().expect("the grants are well-formed")].into();
    let user = UserChange { name: name.clone(), ..UserChange::default() };
    match rng.below(21) {
        0..3 => AccessChange::AddUser(user),
        3..6 => AccessChange::AlterUser(UserChange { add_roles: [role].into(), ..user }),
        6 => AccessChange::AlterUser(UserChange { remove_roles: [role].into(), ..user }),
        7 => AccessChange::AlterUser(UserChange { disabled: Some(rng.chance(40)), ..user }),
        8 => AccessChange::AlterUser(UserChange { password: Some(None), ..user }),
        9 => AccessChange::RemoveUser(name),
        10..14 => AccessChange::Grant(role, grants),
        14 => AccessChange::Revoke(role, grants),
        15 => AccessChange::RemoveRole(role),
        16..18 => {
            let roles = rng.chance(50).then(|| [role].into());
            AccessChange::AddToken(id, ApiToken { user: name, hash: [0; 32], roles, expires_ms: 0 })
        }
        18 => AccessChange::RemoveToken(id),
        19 => AccessChange::RevokeKey(id.into()),
        _ => AccessChange::RestoreKey(id.into()),
    }
}

impl World {
    /// Proposes random changes to users, roles and tokens. Some changes have an author who is not allowed to make them.
    pub(crate) fn administer(&mut self, number: u64) {
        let mut rng = Rng::new(number, part::ACCESS);
        for _ in 0..CHANGES {
            let user = Credential::Certificate { user: rng.pick(&USERS).into(), key: rng.below(IDS).into() };
            let author = if rng.chance(80) { Credential::Root } else { user };
            self.propose(Entry::Access { author, change: Box::new(draw_change(&mut rng)) });
        }
        // Users also try to create and revoke tokens, their own and those of others.
        for _ in 0..OWN_CHANGES {
            let user = Credential::Certificate { user: rng.pick(&USERS).into(), key: rng.below(IDS).into() };
            let author = if rng.chance(70) { user } else { Credential::Token(rng.below(IDS)) };
            let token = ApiToken { user: rng.pick(&USERS).into(), hash: [0; 32], roles: None, expires_ms: 0 };
            let id = rng.below(IDS);
            let change = if rng.chance(60) { AccessChange::AddToken(id, token) } else { AccessChange::RemoveToken(id) };
            self.propose(Entry::Access { author, change: Box::new(change) });
        }
    }

    /// Copies the access permissions from a node's latest cluster state into the set that the node enforces.
    pub(crate) fn update_rights(&mut self, id: NodeId) {
        let mutation = self.sim.plan.mutation;
        let machine = self.machine(id);
        let before = std::mem::replace(&mut machine.enforced, machine.state.access.clone());
        match mutation {
            Some(Mutation::GrantsCached) => machine.enforced.roles.extend(before.roles),
            Some(Mutation::RevokedKeyAccepted) => machine.enforced.revoked.clear(),
            _ => {}
        }
    }
}
