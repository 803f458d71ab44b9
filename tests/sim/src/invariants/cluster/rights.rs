//! Checks access control against a reference model. A node may allow an action only if a grant permits it. Once the
//! node has applied the revocation of a grant, that grant must have no effect.
//!
//! The model is a flat set of facts, built from the accepted log entries. It shares no code with the real
//! implementation, `Access`.

use crate::clients::operators::{IDS, USERS};
use crate::fault::Fault;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::cluster::access::{AccessChange, Credential, Right};
use mks_logic::cluster::{ACCESS_HISTORY_LEVEL, Entry};
use mks_logic::model::id::NodeId;
use std::collections::BTreeSet;

/// The test cases for access control. Each is (right, keyspace name, grants that confer this right on this keyspace). A
/// node must allow the access if and only if the caller has one of those grants.
const PERMISSIONS: [(Right, &str, &[&str]); 6] = [
    (Right::Read, "a", &["read:a", "read:a*"]),
    (Right::Read, "ab", &["read:a*"]),
    (Right::Read, "b", &[]),
    (Right::Write, "b", &["write:*"]),
    (Right::Admin, "a", &[]),
    (Right::Users, "", &["users"]),
];

/// A fact of the access control model, as (subject, relation, object). Users, roles, tokens and keys never share a
/// name.
type Fact = (String, &'static str, String);

#[derive(Clone, Debug, Default)]
struct Model(BTreeSet<Fact>);

impl Model {
    fn objects<'a>(&'a self, subject: &'a str, relation: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |fact| fact.0 == subject && fact.1 == relation).map(|fact| fact.2.as_str())
    }

    fn is(&self, subject: &str, property: &str) -> bool {
        self.objects(subject, "is").any(|object| object == property)
    }

    fn set(&mut self, subject: &str, relation: &'static str, object: impl ToString, holds: bool) {
        let fact = (subject.to_owned(), relation, object.to_string());
        _ = if holds { self.0.insert(fact) } else { self.0.remove(&fact) };
    }

    fn forget(&mut self, name: &str) {
        self.0.retain(|(subject, _, object)| subject != name && object != name);
    }

    fn apply(&mut self, change: &AccessChange, revision: u64) {
        match change {
            AccessChange::AddUser(user) | AccessChange::AlterUser(user) => {
                user.add_roles.iter().for_each(|role| self.set(&user.name, "has", role, true));
                user.remove_roles.iter().for_each(|role| self.set(&user.name, "has", role, false));
                user.disabled.iter().for_each(|disabled| self.set(&user.name, "is", "disabled", *disabled));
                let is_new = matches!(change, AccessChange::AddUser(_));
                if is_new || user.password.is_some() || user.disabled == Some(true) {
                    self.0.retain(|fact| fact.0 != user.name || fact.1 != "logs in with");
                    self.set(&user.name, "logs in with", revision, true);
                }
            }
            AccessChange::RemoveUser(name) | AccessChange::RemoveRole(name) => self.forget(name),
            AccessChange::Grant(role, grants) => grants.iter().for_each(|g| self.set(role, "grants", g, true)),
            AccessChange::Revoke(role, grants) => grants.iter().for_each(|g| self.set(role, "grants", g, false)),
            AccessChange::AddToken(id, token) => {
                let name = format!("token {id}");
                self.forget(&name);
                self.set(&name, "belongs to", &token.user, true);
                self.set(&name, "is", "narrowed", token.roles.is_some());
                token.roles.iter().flatten().for_each(|role| self.set(&name, "has", role, true));
            }
            AccessChange::RemoveToken(id) => self.forget(&format!("token {id}")),
            AccessChange::RevokeKey(key) => self.set(&format!("key {key}"), "is", "revoked", true),
            AccessChange::RestoreKey(key) => self.set(&format!("key {key}"), "is", "revoked", false),
            AccessChange::Initialize | AccessChange::Mode(_) => {}
            AccessChange::EndLogin { .. } => unreachable!("no run ends a login"),
            AccessChange::Restore(_) | AccessChange::RestoreWith(..) => unreachable!("no run restores users"),
        }
    }

    /// Ends the tokens that a user has created for themselves, when their certificate is revoked.
    fn track_authors(&mut self, own_author: Option<&Credential>, change: &AccessChange) {
        match (own_author, change) {
            (Some(Credential::Certificate { key, .. }), AccessChange::AddToken(id, _)) => {
                self.set(&format!("key {key}"), "has created", format!("token {id}"), true);
            }
            (_, AccessChange::RevokeKey(key)) => {
                let tokens = Vec::from_iter(self.objects(&format!("key {key}"), "has created").map(str::to_owned));
                tokens.iter().for_each(|token| self.forget(token));
            }
            _ => {}
        }
    }

    /// Whether `change` only concerns the account of `author`, whose credential must be a valid certificate or token.
    fn is_own(&self, author: &Credential, change: &AccessChange) -> bool {
        let owner = |id| self.objects(&format!("token {id}"), "belongs to").next().map(str::to_owned);
        let (holder, concerned) = match (author, change) {
            (Credential::Certificate { key, .. }, _) if self.is(&format!("key {key}"), "revoked") => return false,
            (Credential::Certificate { user, .. }, AccessChange::AddToken(_, token)) => {
                (Some(user.clone()), Some(token.user.clone()))
            }
            (Credential::Certificate { user, .. }, AccessChange::RemoveToken(id)) => (Some(user.clone()), owner(id)),
            (Credential::Token(own), AccessChange::RemoveToken(id)) if own == id => (owner(own), owner(id)),
            _ => return false,
        };
        holder == concerned && holder.is_some_and(|user| !self.is(&user, "disabled"))
    }

    fn allows(&self, credential: &Credential, covering: &[&str]) -> bool {
        let granted = |holder: &str| {
            let mut grants = self.objects(holder, "has").flat_map(|role| self.objects(role, "grants"));
            !self.is(holder, "disabled") && grants.any(|grant| covering.contains(&grant))
        };
        match credential {
            Credential::Root => true,
            Credential::Certificate { user, key } => granted(user) && !self.is(&format!("key {key}"), "revoked"),
            Credential::Login { user, version } => {
                granted(user) && self.objects(user, "logs in with").any(|valid| valid.parse() == Ok(*version))
            }
            Credential::Token(id) => {
                let name = format!("token {id}");
                self.objects(&name, "belongs to").any(granted) && (!self.is(&name, "narrowed") || granted(&name))
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Rights {
    /// The expected users, roles and grants after each entry of the epoch log.
    models: Vec<Model>,
    revision: u64,
    /// Every login credential that was valid at some point of the run, as (user name, version of the user's record).
    logins: BTreeSet<(String, u64)>,
}

impl Rights {
    fn replay(&mut self, sim: &SimState) -> Verdict {
        for (entry, state) in sim.log.entries.iter().zip(&sim.log.states).skip(self.models.len()) {
            let mut model = self.models.last().cloned().unwrap_or_default();
            if let Entry::Access { author, change } = entry
                && state.access.revision > self.revision
            {
                let is_own = model.is_own(author, change);
                if !model.allows(author, &["users"]) && !is_own {
                    return Err(format!("the log accepted a change of {author:?}, who had no right to it: {change}"));
                }
                self.revision += 1;
                model.apply(change, self.revision);
                if state.level >= ACCESS_HISTORY_LEVEL {
                    model.track_authors(is_own.then_some(author), change);
                }
                self.logins.extend(state.access.users.iter().map(|(name, user)| (name.clone(), user.version)));
            }
            self.models.push(model);
        }
        Ok(())
    }

    fn credentials(&self) -> impl Iterator<Item = Credential> {
        let certificates = |id: u64| USERS.map(|user| Credential::Certificate { user: user.into(), key: id.into() });
        let logins = self.logins.iter().cloned().map(|(user, version)| Credential::Login { user, version });
        (0..IDS).flat_map(certificates).chain((0..IDS).map(Credential::Token)).chain(logins)
    }
}

impl Invariant for Rights {
    fn name(&self) -> &'static str {
        "rights"
    }

    fn applied(&mut self, sim: &SimState, node: NodeId) -> Verdict {
        let machine = sim.machine(node);
        if !sim.plan.faults.has(Fault::Access) || machine.applied == 0 {
            return Ok(());
        }
        sim.count_checks(1);
        self.replay(sim)?;
        let model = &self.models[machine.applied - 1];
        for credential in self.credentials() {
            for (right, keyspace, covering) in PERMISSIONS {
                let allowed = machine.enforced.rights(&credential).is_some_and(|r| r.allows(right, keyspace));
                if allowed != model.allows(&credential, covering) {
                    let verb = if allowed { "allows" } else { "refuses" };
                    return Err(format!("{node} {verb} {right:?} on {keyspace:?} for {credential:?}, with {model:?}"));
                }
            }
        }
        Ok(())
    }
}
