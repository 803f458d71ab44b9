//! Tests of users, roles and tokens. The simulator also checks random sequences of such changes against a model.

use crate::cluster::access::{AccessChange as Change, ApiToken, Credential, Grant, LOGIN_MS, Right, UserChange};
use crate::cluster::{ACCESS_LEVEL, Entry, LEVEL, OWN_ACCOUNT_LEVEL, Refusal, State};
use std::collections::BTreeSet;

fn set<T: Ord + core::str::FromStr<Err: core::fmt::Debug>>(words: &str) -> BTreeSet<T> {
    words.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

fn user(name: &str, roles: &str) -> UserChange {
    UserChange { name: name.into(), add_roles: set(roles), ..UserChange::default() }
}

fn change(state: &mut State, change: Change) -> Result<(), Refusal> {
    state.apply(&Entry::Access { author: Credential::Root, change: Box::new(change) }).map(drop)
}

/// A cluster with a user "ada", whose role "own" has the permissions in `grants`.
fn granting(grants: &str) -> State {
    let mut state = State { cluster: 1, level: ACCESS_LEVEL, ..State::default() };
    change(&mut state, Change::Grant("own".into(), set(grants))).unwrap();
    change(&mut state, Change::AddUser(user("ada", "own"))).unwrap();
    state
}

fn ada() -> Credential {
    Credential::Certificate { user: "ada".into(), key: 7 }
}

#[test]
fn a_grant_covers_its_keyspace_or_its_prefix_and_no_other_right() {
    let state = granting("read:orders write:shop-* operate");
    let allows = |right, keyspace| state.access.rights(&ada()).unwrap().allows(right, keyspace);
    assert!(allows(Right::Read, "orders") && allows(Right::Write, "shop-eu") && allows(Right::Observe, ""));
    assert!(!allows(Right::Read, "orders2") && !allows(Right::Read, "*") && !allows(Right::Write, "shop"));
    assert!(!allows(Right::Read, "shop-eu") && !allows(Right::Admin, "orders") && !allows(Right::Users, ""));
}

#[test]
fn a_token_has_the_intersection_of_its_roles_and_those_of_its_user() {
    let mut state = granting("read:shop-* write:shop-eu observe");
    change(&mut state, Change::Grant("job".into(), set("read:shop-eu write:* users"))).unwrap();
    let token = ApiToken { user: "ada".into(), hash: [0; 32], roles: Some(set("job")), expires_ms: 1 };
    change(&mut state, Change::AddToken(1, token)).unwrap();
    let grants = |state: &State| state.access.rights(&Credential::Token(1)).unwrap().grants();
    assert_eq!(grants(&state), set("read:shop-eu write:shop-eu"));
    change(&mut state, Change::RemoveRole("job".into())).unwrap();
    assert_eq!(grants(&state), set(""), "a token without roles does not inherit its user's roles");
}

#[test]
fn a_new_user_inherits_no_token_and_no_login_from_a_removed_one_of_that_name() {
    let mut state = granting("users");
    let token = ApiToken { user: "ada".into(), hash: [0; 32], roles: None, expires_ms: 1 };
    let login = Credential::Login { user: "ada".into(), version: state.access.users["ada"].version };
    for next in [Change::AddToken(1, token), Change::RemoveUser("ada".into()), Change::AddUser(user("ada", "own"))] {
        change(&mut state, next).unwrap();
    }
    for author in [login, Credential::Token(1)] {
        let late = Entry::Access { author, change: Box::new(Change::RevokeKey(7)) };
        assert_eq!(state.apply(&late), Err(Refusal::Forbidden));
    }
}

#[test]
fn a_refused_change_names_its_cause_and_changes_nothing() {
    let before = granting("read:*");
    let many: String = (0..64).map(|i| format!("write:k{i} ")).collect();
    for (refused, cause) in [
        (Change::Initialize, "set up already"),
        (Change::AddUser(user("ada", "")), "exists already"),
        (Change::AddUser(user("root", "")), "built in"),
        (Change::AddUser(user("Ada L", "")), "can't be named"),
        (Change::AddUser(user("bob", "missing")), "no role \"missing\""),
        (Change::Revoke("own".into(), set("read:orders")), "it has [read:*]"),
        (Change::Grant("admin".into(), set("observe")), "built in"),
        (Change::Grant("own".into(), set(&many)), "at most 64 grants"),
    ] {
        let mut state = before.clone();
        let message = change(&mut state, refused).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
        assert_eq!(state, before);
    }
    let mut old = State { cluster: 1, level: ACCESS_LEVEL - 1, ..State::default() };
    assert!(change(&mut old, Change::Initialize).is_err());
}

#[test]
fn grant_parsing_ignores_case_and_spaces_and_explains_errors() {
    assert_eq!(" Read: orders ".parse::<Grant>().unwrap().to_string(), "read:orders");
    for (text, hint) in
        [("read", "needs a keyspace"), ("observe:a", "whole cluster"), ("read:*a", "one '*'"), ("rw:a", "not a grant")]
    {
        assert!(text.parse::<Grant>().unwrap_err().contains(hint), "{text}");
    }
}

/// Pins the on-disk encoding of users, roles and tokens, which later releases must still read.
#[test]
fn the_stored_forms_of_level_2_stay_the_same() {
    let mut state = granting("read:a*");
    let token = ApiToken { user: "ada".into(), hash: [b'#'; 32], roles: Some(set("own")), expires_ms: 9 };
    let password = Some(Some("$h".into()));
    let changes = [
        Change::AlterUser(UserChange { password, bytes_per_second: Some(5), ..user("ada", "") }),
        Change::AddToken(6, token),
        Change::RevokeKey(7),
    ];
    for next in changes.clone() {
        change(&mut state, next).unwrap();
    }
    let token = [&b"\x06\x03ada"[..], &[b'#'; 32], b"\x01\x01\x03own\x09"].concat();
    let (users, roles) = (b"\x01\x03ada\x03\x01\x02$h\x01\x03own\0\0\x05", b"\x01\x03own\x01\0\x02a*");
    let stored = [&b"\0\x05"[..], users, roles, b"\x01", &token, b"\x01\x07"].concat();
    assert_eq!(postcard::to_vec(&state.access).unwrap(), stored);
    let stored = [&b"\x03\x03ada\x01\x01\x02$h\0\0\0\0\x01\x05\x08"[..], &token, b"\x0a\x07"].concat();
    assert_eq!(postcard::to_vec(&changes).unwrap(), stored);
    let entry = Entry::Access { author: ada(), change: Box::new(Change::Initialize) };
    assert_eq!(postcard::to_vec(&entry).unwrap(), b"\x1b\x01\x03ada\x07\0");
}

#[test]
fn a_restore_adds_missing_users_and_gives_existing_ones_nothing_back() {
    let mut state = granting("read:orders write:orders");
    let token = |user: &str| ApiToken { user: user.into(), hash: [0; 32], roles: None, expires_ms: 1 };
    let grace = [Change::AddUser(user("grace", "own")), Change::AddToken(2, token("grace"))];
    grace.into_iter().chain([Change::AddToken(1, token("ada"))]).for_each(|next| change(&mut state, next).unwrap());
    let backup = state.access.clone();
    let losses =
        [Change::RemoveUser("grace".into()), Change::RemoveToken(1), Change::Revoke("own".into(), set("write:orders"))];
    losses.into_iter().chain([Change::Restore(backup)]).for_each(|next| change(&mut state, next).unwrap());
    assert_eq!(state.access.rights(&Credential::Token(2)).unwrap().grants(), set("read:orders"));
    assert!(state.access.rights(&Credential::Token(1)).is_none());
}

#[test]
fn the_stored_form_of_a_restore_stays_the_same() {
    let restore = Change::Restore(granting("read:a").access);
    let stored = b"\x0c\0\x02\x01\x03ada\x02\0\x01\x03own\0\0\0\x01\x03own\x01\0\x01a\0\0";
    assert_eq!(postcard::to_vec(&restore).unwrap(), stored);
}

fn token_of(user: &str, id: u64) -> Change {
    Change::AddToken(id, ApiToken { user: user.into(), hash: [0; 32], roles: None, expires_ms: 1 })
}

fn change_as(state: &mut State, author: &Credential, change: Change) -> Result<(), Refusal> {
    state.apply(&Entry::Access { author: author.clone(), change: Box::new(change) }).map(drop)
}

#[test]
fn users_change_their_own_password_and_tokens_and_nothing_else() {
    let mut state = granting("read:orders");
    let others = [Change::AddUser(user("grace", "")), token_of("grace", 1), token_of("ada", 2), token_of("ada", 3)];
    others.into_iter().for_each(|next| change(&mut state, next).unwrap());
    let login = Credential::Login { user: "ada".into(), version: state.access.users["ada"].version };
    let password = |name, roles| UserChange { password: Some(Some("$h".into())), ..user(name, roles) };
    assert_eq!(change_as(&mut state, &login, token_of("ada", 4)), Err(Refusal::Forbidden), "the level is too low");
    state.level = OWN_ACCOUNT_LEVEL;
    let authors = [login.clone(), ada(), Credential::Token(2)];
    let cases = [
        (Change::AlterUser(password("ada", "")), [true, false, false]),
        (Change::AlterUser(password("ada", "admin")), [false; 3]),
        (Change::AlterUser(password("grace", "")), [false; 3]),
        (Change::AlterUser(UserChange { password: Some(None), ..user("ada", "") }), [false; 3]),
        (Change::AlterUser(UserChange { bytes_per_second: Some(0), ..password("ada", "") }), [false; 3]),
        (token_of("ada", 4), [true, true, false]),
        (token_of("grace", 4), [false; 3]),
        (Change::RemoveToken(1), [false; 3]),
        (Change::RemoveToken(2), [true; 3]),
        (Change::RemoveToken(3), [true, true, false]),
    ];
    for (next, expected) in cases {
        let allowed = authors.each_ref().map(|author| change_as(&mut state.clone(), author, next.clone()).is_ok());
        assert_eq!(allowed, expected, "{next}");
    }
    change_as(&mut state, &login, Change::AlterUser(password("ada", ""))).unwrap();
    assert_eq!(change_as(&mut state, &login, token_of("ada", 4)), Err(Refusal::Forbidden), "the login has ended");
}

#[test]
fn users_cannot_use_up_the_tokens_of_a_cluster() {
    let mut state = State { level: OWN_ACCOUNT_LEVEL, ..granting("") };
    assert_eq!((0..20).filter(|id| change_as(&mut state, &ada(), token_of("ada", *id)).is_ok()).count(), 16);
    change(&mut state, token_of("ada", 20)).unwrap();
    change(&mut state, Change::AddUser(user("grace", ""))).unwrap();
    let token = state.access.tokens[&20].clone();
    state.access.tokens.extend((100..1_124).map(|id| (id, token.clone())));
    let grace = Credential::Certificate { user: "grace".into(), key: 8 };
    assert!(matches!(change_as(&mut state, &grace, token_of("grace", 21)), Err(Refusal::Invalid(_))));
    change(&mut state, token_of("grace", 21)).unwrap();
}

#[test]
fn expired_tokens_give_way_at_a_limit_and_only_there() {
    let mut state = State { level: crate::cluster::LEVEL, ..granting("read:orders") };
    change(&mut state, Change::AddUser(user("grace", ""))).unwrap();
    change(&mut state, token_of("grace", 100)).unwrap();
    let mut add = |id: u64, at_ms| {
        let token = ApiToken { user: "ada".into(), hash: [0; 32], roles: None, expires_ms: 1_000 + id };
        let entry = Entry::Access { author: ada(), change: Box::new(Change::AddToken(id, token)) };
        state.apply(&entry.signed("ada", at_ms)).map(|_| Vec::from_iter(state.access.tokens.keys().copied()))
    };
    assert_eq!((1..=16).map(|id| add(id, 1_005).unwrap().len()).max(), Some(17));
    assert!(matches!(add(17, 1_000), Err(Refusal::Invalid(text)) if text.contains("16 tokens")));
    assert_eq!(add(17, 1_005), Ok((2..=17).chain([100]).collect()));
}

#[test]
fn own_tokens_end_with_the_password_or_the_certificate_that_created_them() {
    ["read:*", "users"].into_iter().for_each(assert_own_tokens_end);
}

fn assert_own_tokens_end(grants: &str) {
    let mut state = State { level: LEVEL, ..granting(grants) };
    let login = Credential::Login { user: "ada".into(), version: state.access.users["ada"].version };
    for (id, author) in [(1, login), (2, ada()), (3, Credential::Root)] {
        let token = ApiToken { user: "ada".into(), hash: [0; 32], roles: None, expires_ms: 1 };
        state.apply(&Entry::Access { author, change: Box::new(Change::AddToken(id, token)) }).unwrap();
    }
    let mut tokens_after = |next| {
        change(&mut state, next).unwrap();
        Vec::from_iter(state.access.tokens.keys().copied())
    };
    assert_eq!(tokens_after(Change::AlterUser(UserChange { disabled: Some(true), ..user("ada", "") })), [1, 2, 3]);
    assert_eq!(tokens_after(Change::RevokeKey(8)), [1, 2, 3]);
    assert_eq!(tokens_after(Change::AlterUser(UserChange { password: Some(None), ..user("ada", "") })), [2, 3]);
    assert_eq!(tokens_after(Change::RevokeKey(7)), [3]);
}

#[test]
fn the_name_of_a_removed_user_is_known_until_it_is_used_again() {
    let mut state = State { level: LEVEL, ..granting("read:*") };
    change(&mut state, Change::RemoveUser("ada".into())).unwrap();
    assert!(state.access_history.has_removed("ada") && !state.access_history.has_removed("bob"));
    change(&mut state, Change::AddUser(user("ada", ""))).unwrap();
    assert!(!state.access_history.has_removed("ada"));
}

#[test]
fn a_restore_brings_the_history_of_its_users_along() {
    let mut backup = State { level: LEVEL, ..granting("read:*") };
    backup.apply(&Entry::Access { author: ada(), change: Box::new(token_of("ada", 1)) }).unwrap();
    change(&mut backup, Change::AddUser(user("grace", ""))).unwrap();
    change(&mut backup, Change::RemoveUser("grace".into())).unwrap();
    let mut state = State { level: LEVEL, ..granting("read:*") };
    change(&mut state, Change::RemoveUser("ada".into())).unwrap();
    change(&mut state, Change::RestoreWith(backup.access, backup.access_history)).unwrap();
    assert!(state.access_history.has_removed("grace") && !state.access_history.has_removed("ada"));
    assert_eq!(state.access.tokens.len(), 1);
    change(&mut state, Change::RevokeKey(7)).unwrap();
    assert!(state.access.tokens.is_empty());
}

#[test]
fn level_9_stays_compatible() {
    let mut state = State { level: LEVEL, ..granting("read:*") };
    let token = ApiToken { user: "ada".into(), hash: [0; 32], roles: None, expires_ms: 1 };
    state.apply(&Entry::Access { author: ada(), change: Box::new(Change::AddToken(1, token)) }).unwrap();
    change(&mut state, Change::AddUser(user("grace", ""))).unwrap();
    change(&mut state, Change::RemoveUser("grace".into())).unwrap();
    let (keyspace, rule) = (super::keyspace("orders", 3, 2, 2), crate::cluster::CopiesRule::DEFAULT);
    let entries = vec![
        Entry::CreateWithRule { keyspace: keyspace.clone(), validator: None, rule },
        Entry::AlterWithRule { keyspace, seen: state.epoch, validator: None, rule: crate::cluster::CopiesRule::Chosen },
        Entry::Access {
            author: Credential::Root,
            change: Box::new(Change::RestoreWith(state.access.clone(), state.access_history.clone())),
        },
    ];
    state.copies_rules.insert(crate::model::id::KeyspaceId(2), rule);
    let (stored, fixture) =
        ((entries, state.copies_rules, state.access_history), include_bytes!("../../../fixtures/state_level9.bin"));
    assert_eq!(postcard::to_vec(&stored).unwrap(), fixture);
    assert_eq!(postcard::from_bytes(fixture), Ok(stored));
}

#[test]
fn a_user_ends_one_login_and_after_sixteen_all() {
    let mut state = State { level: LEVEL, ..granting("read:*") };
    let login = Credential::Login { user: "ada".into(), version: state.access.users["ada"].version };
    let end = |user: &str, expires_ms| Change::EndLogin { user: user.into(), expires_ms };
    change(&mut state, Change::AddUser(user("grace", ""))).unwrap();
    assert_eq!(change_as(&mut state, &login, end("grace", 1)), Err(Refusal::Forbidden));
    let (history, later_ms) = (state.history.clone(), 9 * LOGIN_MS);
    change_as(&mut state, &login, end("ada", 1)).unwrap();
    assert_eq!([1, 2].map(|expires_ms| state.ended_logins.include("ada", expires_ms)), [true, false]);
    // Later releases must still read these bytes.
    assert_eq!(postcard::to_vec(&(end("ada", 1), &state.ended_logins)).unwrap(), b"\x0e\x03ada\x01\x01\x03ada\x01\x01");
    for number in 0..=16 {
        change_as(&mut state, &login, end("ada", later_ms + number)).unwrap();
        assert!(!state.ended_logins.include("ada", 1), "an expired login needs no entry");
    }
    assert!(state.access.rights(&login).is_none() && state.history == history);
}
