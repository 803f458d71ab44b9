//! Tests of the plugin life cycle in the cluster's Raft state machine alone, without distributing plugins to nodes.

use super::*;
use crate::cluster::DOCUMENTS_LEVEL;
use crate::port::{Policy, Role};

fn hash_of(n: u8) -> ResolverHash {
    ResolverHash([n; 32])
}

fn install(plugin: u8, node: u64, version: &str) -> Entry {
    let (plugin, node) = (hash_of(plugin), NodeId(node));
    let role = Role::Resolver;
    Entry::InstallPlugin { plugin, node, name: "biggest".into(), version: version.into(), bytes: 20_000, role }
}

fn install_as(role: Role, plugin: u8, node: u64, version: &str) -> Entry {
    match install(plugin, node, version) {
        Entry::InstallPlugin { plugin, node, name, version, bytes, .. } => {
            Entry::InstallPlugin { plugin, node, name, version, bytes, role }
        }
        other => other,
    }
}

fn hold(plugin: u8, node: u64) -> Entry {
    Entry::HoldPlugin { plugin: hash_of(plugin), node: NodeId(node) }
}

fn remove(plugin: u8) -> Entry {
    Entry::RemovePlugin { plugin: hash_of(plugin) }
}

fn quarantine(plugin: u8, node: u64) -> Entry {
    Entry::QuarantinePlugin { plugin: hash_of(plugin), node: NodeId(node), reason: "it trapped".into() }
}

fn pause(plugin: u8, node: u64) -> Entry {
    Entry::PausePlugin { plugin: hash_of(plugin), node: NodeId(node), reason: "it trapped".into() }
}

fn release(plugin: u8) -> Entry {
    Entry::ReleasePlugin { plugin: hash_of(plugin) }
}

fn shadow(plugin: u8, keyspace: &str, on: bool) -> Entry {
    Entry::ShadowPlugin { plugin: hash_of(plugin), keyspace: keyspace.into(), on }
}

fn resolved_by(plugin: u8, version: &str) -> Keyspace {
    let resolver = format!("biggest@{version}");
    Keyspace { resolver, resolver_hash: hash_of(plugin), ..super::keyspace("default", 3, 2, 2) }
}

fn alter_to(plugin: u8, version: &str) -> Entry {
    Entry::AlterKeyspace { keyspace: resolved_by(plugin, version) }
}

fn apply(state: &mut State, entries: &[Entry]) {
    for entry in entries {
        state.apply(entry).unwrap_or_else(|refusal| panic!("{entry:?}: {refusal}"));
        super::check_invariants(state);
    }
}

/// A cluster of three members that all have the first version of a plugin.
fn armed() -> State {
    let mut state = formed();
    apply(&mut state, &[install(1, 2, "1.0.0"), hold(1, 1), hold(1, 3)]);
    state
}

fn refused(state: &State, entry: &Entry) -> Refusal {
    let mut changed = state.clone();
    let refusal = changed.apply(entry).expect_err("the entry is refused");
    assert_eq!(&changed, state, "{entry:?}: the state changed");
    refusal
}

fn policy(state: &State) -> Policy {
    state.keyspace(DEFAULT_KEYSPACE).unwrap().1.policy()
}

pub(super) fn entries() -> impl Strategy<Value = Entry> {
    (0u8..13, 0u8..5, 0u64..6, 0u8..3).prop_map(|(what, plugin, node, version)| {
        let version = ["1.0.0", "1.1.0", "no version"][usize::from(version)];
        match what {
            0 => install(plugin, node, version),
            1..=3 => hold(plugin, node),
            4 => remove(plugin),
            5 => quarantine(plugin, node),
            6 => release(plugin),
            7 => shadow(plugin, DEFAULT_KEYSPACE, true),
            8 => shadow(plugin, DEFAULT_KEYSPACE, node > 2),
            9 => pause(plugin, node),
            10 => Entry::ResumePlugin { plugin: hash_of(plugin), since: Epoch(node) },
            _ => alter_to(plugin, version),
        }
    })
}

/// Asserts that the plugin data in one cluster state is consistent. For example, no two plugins have the same name and
/// version, and only members hold plugins.
pub(super) fn check_invariants(state: &State) {
    assert!(state.plugins.len() <= PLUGINS_MAX);
    let mut names: Vec<String> = state.plugins.values().map(Plugin::full_name).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "two plugins have the same name and version");
    for plugin in state.plugins.values() {
        assert!(plugin.holders.iter().all(|node| state.members.contains_key(node)), "a holder is not a member");
        let waits = !state.plugin_waits(plugin).is_empty();
        assert!(plugin.armed.is_some() || plugin.quarantine.is_some() || waits, "a ready plugin is not armed");
        assert!(plugin.armed.is_none_or(|epoch| epoch <= state.epoch));
    }
    for (keyspace, shadow) in &state.shadows {
        let (plugin, keyspace) = (&state.plugins[shadow], &state.keyspaces[keyspace]);
        assert!(plugin.armed.is_some() && keyspace.resolver_hash != *shadow && keyspace.role == plugin.role);
    }
    for keyspace in state.keyspaces.values() {
        let plugin = state.plugins.get(&keyspace.resolver_hash);
        assert_eq!(keyspace.quarantined, plugin.is_some_and(|plugin| plugin.quarantine.is_some()));
        assert_eq!(keyspace.policy().resolver == ResolverHash::NONE, keyspace.quarantined);
        match plugin {
            Some(plugin) => assert!(plugin.armed.is_some() && keyspace.resolver == plugin.full_name()),
            None => assert!(!keyspace.resolver.contains('@'), "a keyspace uses a plugin that is not installed"),
        }
    }
}

#[test]
fn the_first_quarantine_ends_by_itself_and_the_next_one_does_not() {
    let mut state = armed();
    let ends = |state: &State| state.paused().next().map(|(plugin, since)| Entry::ResumePlugin { plugin, since });
    apply(&mut state, &[pause(1, 2), pause(1, 3)]);
    let first = ends(&state).expect("the quarantine is temporary");
    apply(&mut state, std::slice::from_ref(&first));
    assert!(state.plugins[&hash_of(1)].quarantine.is_none());
    assert!(matches!(refused(&state, &first), Refusal::Order(_)), "another node was faster");
    apply(&mut state, &[pause(1, 2)]);
    assert_eq!((ends(&state), state.ends_by_itself(hash_of(1))), (None, false));
    // A plugin's first quarantine is temporary, and its second is permanent. When an operator lifts the quarantine, the
    // count restarts, so the next quarantine is temporary.
    apply(&mut state, &[release(1), pause(1, 2)]);
    assert!(state.ends_by_itself(hash_of(1)));
    // When an operator quarantines a plugin, the quarantine is permanent, even if a temporary one was in effect.
    apply(&mut state, &[quarantine(1, 3)]);
    assert_eq!((ends(&state), state.plugins[&hash_of(1)].quarantine.as_ref().unwrap().node), (None, NodeId(3)));
    apply(&mut state, &[release(1), quarantine(1, 1)]);
    assert_eq!(ends(&state), None);
}

#[test]
fn a_plugin_is_armed_at_the_epoch_in_which_the_last_member_holds_it() {
    let mut state = formed();
    let mut epochs = vec![state.epoch.0];
    for entry in [install(1, 2, "1.0.0"), hold(1, 1), hold(1, 1), install(1, 2, "1.0.0")] {
        apply(&mut state, &[entry]);
        epochs.push(state.epoch.0);
    }
    let first = epochs[0];
    assert_eq!(epochs, [first, first + 1, first + 1, first + 1, first + 1], "only the install begins an epoch");
    let plugin = &state.plugins[&hash_of(1)];
    assert_eq!((plugin.armed, state.plugin_waits(plugin)), (None, vec![NodeId(3)]));
    match refused(&state, &alter_to(1, "1.0.0")) {
        Refusal::PluginNotArmed { plugin, waits } => {
            assert_eq!((&plugin[..], waits), ("biggest@1.0.0", vec![NodeId(3)]))
        }
        other => panic!("{other:?}"),
    }
    apply(&mut state, &[hold(1, 3)]);
    assert_eq!(state.plugins[&hash_of(1)].armed, Some(Epoch(first + 2)));
    let (hash, plugin) = state.plugin("biggest@1.0.0").unwrap();
    assert_eq!((hash, plugin.full_name()), (hash_of(1), "biggest@1.0.0".to_string()));
    assert_eq!(state.plugin("biggest").map(|(hash, _)| hash), Some(hash_of(1)), "the name alone is unambiguous");
    let events: Vec<&str> = state.history.iter().map(|event| event.what.as_str()).collect();
    assert!(events.ends_with(&[
        "plugin biggest@1.0.0 was installed through n2",
        "plugin biggest@1.0.0 is armed: all members have it"
    ]));
}

#[test]
fn an_upgrade_and_a_rollback_are_one_entry_each_at_an_epoch_of_their_own() {
    let mut state = armed();
    apply(&mut state, &[install(2, 1, "1.1.0"), hold(2, 2), hold(2, 3)]);
    let mut seen = Vec::new();
    for entry in [alter_to(1, "1.0.0"), alter_to(2, "1.1.0"), alter_to(1, "1.0.0")] {
        apply(&mut state, &[entry]);
        seen.push((state.epoch.0, policy(&state).resolver));
    }
    let first = seen[0].0;
    assert_eq!(seen, [(first, hash_of(1)), (first + 1, hash_of(2)), (first + 2, hash_of(1))]);
    assert_eq!(state.plugin("biggest"), None, "the name alone is ambiguous");
}

#[test]
fn a_name_and_a_version_identify_exactly_one_plugin() {
    let state = armed();
    match refused(&state, &install(2, 1, "1.0.0")) {
        Refusal::PluginExists { plugin, hash } => assert_eq!((&plugin[..], hash), ("biggest@1.0.0", hash_of(1))),
        other => panic!("{other:?}"),
    }
    assert!(matches!(refused(&state, &install(1, 1, "1.0.1")), Refusal::Invalid(_)), "one hash has one version");
    assert!(matches!(refused(&state, &alter_to(1, "1.0.1")), Refusal::Invalid(_)));
    for version in ["", "1 0", "1@0", "\n", &"1".repeat(VERSION_BYTES_MAX + 1)] {
        assert!(matches!(refused(&state, &install(3, 1, version)), Refusal::Invalid(_)), "{version:?}");
    }
    assert!(matches!(refused(&state, &install(3, 9, "2")), Refusal::NodeUnknown { .. }));
    assert!(matches!(refused(&State { ring: None, ..state.clone() }, &install(3, 1, "2")), Refusal::Order(_)));
    assert!(matches!(refused(&state, &install(7, 1, "2")), Refusal::Invalid(_)), "the plugin is built in");
    assert!(matches!(refused(&state, &hold(3, 1)), Refusal::PluginUnknown(_)));
    assert!(matches!(refused(&state, &hold(1, 9)), Refusal::NodeUnknown { .. }));
    let causal = Keyspace { name: "carts".into(), mode: KeyspaceMode::Causal, ..resolved_by(1, "1.0.0") };
    assert!(matches!(refused(&state, &Entry::CreateKeyspace { keyspace: causal }), Refusal::Invalid(_)));
}

#[test]
fn a_keyspace_can_use_only_a_plugin_with_the_matching_role() {
    let mut state = armed();
    apply(&mut state, &[install_as(Role::ReadMerger, 2, 1, "2.0.0"), hold(2, 2), hold(2, 3)]);
    apply(&mut state, &[install_as(Role::DataType, 3, 1, "3.0.0"), hold(3, 2), hold(3, 3)]);
    apply(&mut state, &[install_as(Role::WriteMerger, 4, 1, "4.0.0"), hold(4, 2), hold(4, 3)]);
    let roles = [Role::Resolver, Role::ReadMerger, Role::DataType, Role::WriteMerger];
    for ((plugin, version), is) in [(1, "1.0.0"), (2, "2.0.0"), (3, "3.0.0"), (4, "4.0.0")].into_iter().zip(roles) {
        for role in roles {
            let causal = !role.resolves_on_write();
            let name = format!("{role:?}-{plugin}").to_lowercase();
            let made = Keyspace {
                name,
                mode: if causal { KeyspaceMode::Causal } else { KeyspaceMode::Plain },
                role,
                ttl_ms: 0,
                ..resolved_by(plugin, version)
            };
            let create = Entry::CreateKeyspace { keyspace: made };
            if role == is {
                apply(&mut state, &[create]);
            } else {
                assert!(matches!(refused(&state, &create), Refusal::Invalid(reason) if reason.contains(is.name())));
            }
        }
    }
    let plain = Keyspace { name: "plain".into(), role: Role::ReadMerger, ..resolved_by(2, "2.0.0") };
    assert!(matches!(refused(&state, &Entry::CreateKeyspace { keyspace: plain }), Refusal::Invalid(_)), "not causal");
    let same = install_as(Role::Resolver, 2, 1, "2.0.0");
    assert!(matches!(refused(&state, &same), Refusal::Invalid(_)), "one plugin has one role");
}

#[test]
fn a_causal_keyspace_can_switch_between_keeping_and_merging_siblings() {
    let mut state = armed();
    apply(&mut state, &[install_as(Role::ReadMerger, 2, 1, "2.0.0"), hold(2, 2), hold(2, 3)]);
    let keeps = Keyspace { name: "carts".into(), mode: KeyspaceMode::Causal, ..super::keyspace("carts", 3, 2, 2) };
    let merges = Keyspace {
        role: Role::ReadMerger,
        name: "carts".into(),
        mode: KeyspaceMode::Causal,
        ..resolved_by(2, "2.0.0")
    };
    apply(&mut state, &[Entry::CreateKeyspace { keyspace: keeps.clone() }]);
    for keyspace in [&merges, &keeps, &merges] {
        apply(&mut state, &[Entry::AlterKeyspace { keyspace: keyspace.clone() }]);
        assert_eq!(state.keyspace("carts").unwrap().1, keyspace);
    }
    let typed = Keyspace { role: Role::DataType, ..keeps };
    assert!(matches!(refused(&state, &Entry::AlterKeyspace { keyspace: typed }), Refusal::Invalid(_)));
}

#[test]
fn a_write_merger_needs_a_keyspace_that_is_not_causal_and_has_no_ttl() {
    let mut state = armed();
    apply(&mut state, &[install_as(Role::WriteMerger, 2, 1, "2.0.0"), hold(2, 2), hold(2, 3)]);
    let merging = |ttl_ms| Keyspace { role: Role::WriteMerger, ttl_ms, ..resolved_by(2, "2.0.0") };
    let alter = |keyspace| Entry::AlterKeyspace { keyspace };
    assert!(matches!(refused(&state, &alter(merging(5))), Refusal::Invalid(reason) if reason.contains("a lifetime")));
    let causal = Keyspace { name: "carts".into(), mode: KeyspaceMode::Causal, ..merging(0) };
    let create = Entry::CreateKeyspace { keyspace: causal };
    assert!(matches!(refused(&state, &create), Refusal::Invalid(reason) if reason.contains("causal")));
    apply(&mut state, &[alter(merging(0))]);
    assert_eq!((policy(&state).resolver, policy(&state).role), (hash_of(2), Role::WriteMerger));
    assert!(
        matches!(refused(&state, &shadow(1, "default", true)), Refusal::Invalid(reason) if reason.contains("by metadata"))
    );
    apply(&mut state, &[install_as(Role::WriteMerger, 3, 1, "3.0.0"), hold(3, 2), hold(3, 3)]);
    apply(&mut state, &[shadow(3, "default", true), alter_to(1, "1.0.0")]);
    assert!(shadowing(&state).is_none() && policy(&state).role == Role::Resolver);
}

#[test]
fn a_plugin_can_be_removed_only_if_no_keyspace_uses_it() {
    let mut state = armed();
    apply(&mut state, &[alter_to(1, "1.0.0")]);
    match refused(&state, &remove(1)) {
        Refusal::PluginUsed { keyspaces, .. } => assert_eq!(keyspaces, ["default"]),
        other => panic!("{other:?}"),
    }
    apply(&mut state, &[alter("default", 3, 2, 2), remove(1)]);
    assert!(state.plugins.is_empty());
    assert!(matches!(refused(&state, &remove(1)), Refusal::PluginUnknown(_)));
    assert!(matches!(refused(&state, &alter_to(1, "1.0.0")), Refusal::PluginUnknown(_)));
    assert_eq!(state.history.back().unwrap().what, "plugin biggest@1.0.0 was removed");
}

#[test]
fn a_quarantined_resolver_is_off_until_it_is_released_or_replaced() {
    let mut state = armed();
    apply(&mut state, &[alter_to(1, "1.0.0")]);
    let epoch = state.epoch;
    apply(&mut state, &[quarantine(1, 3), quarantine(1, 2)]);
    let quarantined = state.plugins[&hash_of(1)].quarantine.clone().unwrap();
    assert_eq!((quarantined.node, quarantined.since, state.epoch), (NodeId(3), Epoch(epoch.0 + 1), Epoch(epoch.0 + 1)));
    assert_eq!(policy(&state).resolver, ResolverHash::NONE);

    // The keyspace's R and W can still be altered while its resolver plugin is quarantined (disabled). The plugin stays
    // quarantined.
    let altered = Keyspace { r: 1, w: 3, ..resolved_by(1, "1.0.0") };
    apply(&mut state, &[Entry::AlterKeyspace { keyspace: altered.clone() }]);
    assert_eq!(policy(&state).resolver, ResolverHash::NONE);
    let other = Keyspace { name: "other".into(), ..altered };
    assert!(matches!(refused(&state, &Entry::CreateKeyspace { keyspace: other }), Refusal::PluginQuarantined { .. }));

    apply(&mut state, &[release(1), release(1)]);
    assert_eq!(policy(&state).resolver, hash_of(1));
    apply(&mut state, &[quarantine(1, 1), alter("default", 3, 2, 2)]);
    assert_eq!(policy(&state).resolver, hash_of(7));
    let long =
        Entry::QuarantinePlugin { plugin: hash_of(1), node: NodeId(1), reason: "x".repeat(REASON_BYTES_MAX + 1) };
    assert!(matches!(refused(&state, &long), Refusal::Invalid(_)));
}

/// The shadow of the default keyspace, if any.
fn shadowing(state: &State) -> Option<Shadow> {
    state.shadowed().get(&state.keyspace(DEFAULT_KEYSPACE).unwrap().0).copied()
}

#[test]
fn a_shadow_runs_until_it_is_turned_off_promoted_or_removed() {
    let mut state = armed();
    let epoch = state.epoch;
    apply(&mut state, &[shadow(1, "default", true), shadow(1, "default", true)]);
    assert_eq!(state.epoch, Epoch(epoch.0 + 1), "a repeated entry changes nothing");
    assert_eq!(shadowing(&state), Some(Shadow { active: hash_of(7), plugin: hash_of(1), runs: true }));
    assert_eq!((policy(&state).resolver, state.plugin_shadows(hash_of(1))), (hash_of(7), vec!["default".to_string()]));
    assert!(state.plugin_keyspaces(hash_of(1)).is_empty(), "a shadow is the resolver of no keyspace");
    assert_eq!(state.history.back().unwrap().what, "plugin biggest@1.0.0 shadows keyspace \"default\"");

    let ends = [shadow(1, "default", false), alter_to(1, "1.0.0"), remove(1)];
    for end in ends {
        let mut state = state.clone();
        apply(&mut state, std::slice::from_ref(&end));
        assert_eq!(shadowing(&state), None, "{end:?}");
    }
    // Altering the keyspace's R and W does not end its shadow. Another shadow replaces it.
    apply(&mut state, &[alter("default", 3, 1, 3), install(2, 1, "1.1.0"), hold(2, 2), hold(2, 3)]);
    assert!(shadowing(&state).is_some());
    apply(&mut state, &[shadow(2, "default", true)]);
    assert_eq!(shadowing(&state).unwrap().plugin, hash_of(2));
    // The cluster refuses to stop testing a plugin that is not the keyspace's shadow.
    assert!(matches!(refused(&state, &shadow(1, "default", false)), Refusal::Invalid(_)));
}

#[test]
fn a_quarantine_suspends_a_shadow_and_prevents_a_new_one() {
    let mut state = armed();
    apply(&mut state, &[shadow(1, "default", true), quarantine(1, 2)]);
    assert!(!shadowing(&state).unwrap().runs);
    assert_eq!(policy(&state).resolver, hash_of(7), "the keyspace keeps its resolver");
    apply(&mut state, &[release(1)]);
    assert!(shadowing(&state).unwrap().runs);
    // A shadow also pauses while the keyspace's active resolver is in quarantine.
    apply(&mut state, &[install(2, 1, "1.1.0"), hold(2, 2), hold(2, 3), alter_to(1, "1.0.0")]);
    apply(&mut state, &[shadow(2, "default", true), quarantine(1, 2)]);
    assert!(!shadowing(&state).unwrap().runs);
    apply(&mut state, &[quarantine(2, 2), shadow(2, "default", false)]);
    assert!(matches!(refused(&state, &shadow(2, "default", true)), Refusal::PluginQuarantined { .. }));
}

#[test]
fn only_an_armed_plugin_with_the_resolvers_role_can_shadow_a_keyspace() {
    let mut state = armed();
    apply(&mut state, &[install(2, 1, "1.1.0")]);
    for (role, plugin) in [(Role::ReadMerger, 3), (Role::ReadMerger, 4), (Role::DataType, 5)] {
        let version = format!("{plugin}");
        apply(&mut state, &[install_as(role, plugin, 1, &version), hold(plugin, 2), hold(plugin, 3)]);
    }
    let made = |name: &str, role, plugin: u8| {
        let keyspace = Keyspace {
            role,
            mode: KeyspaceMode::Causal,
            name: name.into(),
            ..resolved_by(plugin, &format!("{plugin}"))
        };
        Entry::CreateKeyspace { keyspace }
    };
    let keeps = Keyspace { mode: KeyspaceMode::Causal, ..super::keyspace("siblings", 3, 2, 2) };
    apply(&mut state, &[made("carts", Role::ReadMerger, 3), made("counts", Role::DataType, 5)]);
    apply(&mut state, &[Entry::CreateKeyspace { keyspace: keeps }]);
    let invalid = [
        (1, "carts", "keep all siblings"),
        (1, "siblings", "keep all siblings"),
        (1, "counts", "has the data type"),
        (3, "carts", "already"),
        (4, "default", "when they are read"),
        (4, "siblings", "when they are read"),
        (5, "default", "is a data type"),
    ];
    for (plugin, keyspace, why) in invalid {
        match refused(&state, &shadow(plugin, keyspace, true)) {
            Refusal::Invalid(reason) => assert!(reason.contains(why), "{reason}"),
            other => panic!("{other:?}"),
        }
    }
    assert!(matches!(refused(&state, &shadow(2, "default", true)), Refusal::PluginNotArmed { .. }));
    assert!(matches!(refused(&state, &shadow(9, "default", true)), Refusal::PluginUnknown(_)));
    assert!(matches!(refused(&state, &shadow(1, "nowhere", true)), Refusal::KeyspaceUnknown(_)));
    apply(&mut state, &[shadow(4, "carts", true)]);
    let keeps = Keyspace { name: "carts".into(), mode: KeyspaceMode::Causal, ..super::keyspace("carts", 3, 2, 2) };
    apply(&mut state, &[Entry::AlterKeyspace { keyspace: keeps }]);
    assert!(state.shadows.is_empty(), "a read merger can't shadow a resolver that keeps siblings");
}

#[test]
fn arming_ignores_dead_members_and_a_later_join_does_not_disarm() {
    let mut state = formed();
    apply(&mut state, &[install(1, 1, "1.0.0"), hold(1, 2)]);
    let replace = ChangeRequest::Replace { gone: NodeId(3), by: NodeId(4), dead: true };
    let dead = Entry::Change { request: replace, seen: None };
    apply(&mut state, &[open(4, 41)]);
    assert_eq!(state.plugin_waits(&state.plugins[&hash_of(1)]), [NodeId(3), NodeId(4)]);
    apply(&mut state, &[hold(1, 4), dead]);
    assert!(state.plugins[&hash_of(1)].armed.is_some());
    apply(&mut state, &[open(5, 51)]);
    let plugin = &state.plugins[&hash_of(1)];
    assert!(plugin.armed.is_some() && state.plugin_waits(plugin) == [NodeId(5)]);
}

#[test]
fn a_plugin_quarantined_before_arming_is_armed_when_it_is_released() {
    let mut state = formed();
    apply(&mut state, &[install(1, 1, "1.0.0"), quarantine(1, 2), hold(1, 2), hold(1, 3)]);
    assert_eq!(state.plugins[&hash_of(1)].armed, None);
    apply(&mut state, &[release(1)]);
    assert!(state.plugins[&hash_of(1)].armed.is_some());
}

#[test]
fn all_plugins_together_may_have_256_mib() {
    let sized = |n: u8, bytes| Entry::InstallPlugin {
        plugin: hash_of(n),
        node: NodeId(1),
        name: "large".into(),
        version: n.to_string(),
        bytes,
        role: Role::DataType,
    };
    let mut state = formed();
    (10..18).for_each(|n| apply(&mut state, &[sized(n, 32 << 20)]));
    for bytes in [1, u64::MAX] {
        assert!(refused(&state, &sized(18, bytes)).to_string().contains("256 MiB"));
    }
    apply(&mut state, &[sized(10, 32 << 20), remove(10), sized(18, 32 << 20)]);
}

#[test]
fn the_number_of_plugins_is_bounded() {
    let numbered = |n: usize| {
        let mut plugin = hash_of(9);
        plugin.0[..2].copy_from_slice(&(n as u16).to_be_bytes());
        let (name, version) = ("biggest".into(), format!("1.{n}"));
        Entry::InstallPlugin { plugin, node: NodeId(1), name, version, bytes: 1, role: Role::Resolver }
    };
    for (level, max) in [(PARAMETERS_LEVEL - 1, 64), (PARAMETERS_LEVEL, PLUGINS_MAX)] {
        let mut state = State { level, ..formed() };
        assert!((0..max).all(|n| state.apply(&numbered(n)).is_ok()));
        let reason = refused(&state, &numbered(max)).to_string();
        assert!(reason.contains(&format!("{max} plugins")) && reason.contains("plugin remove"), "{reason}");
    }
}

/// A cluster at the latest level, whose members all have an inspector with the hash 2.
fn with_inspector() -> State {
    let mut state = armed();
    state.level = LEVEL;
    apply(&mut state, &[install_as(Role::Inspector, 2, 1, "2.0.0"), hold(2, 2), hold(2, 3)]);
    state
}

fn validate(state: &State, keyspace: Keyspace, validator: Option<u8>) -> Entry {
    Entry::AlterValidated { keyspace, seen: state.epoch, validator: validator.map(hash_of) }
}

#[test]
fn a_validator_stays_until_it_is_removed_or_its_keyspace_is_dropped() {
    let mut state = with_inspector();
    let orders = super::keyspace("orders", 3, 2, 2);
    apply(&mut state, &[Entry::CreateValidated { keyspace: orders.clone(), validator: hash_of(2) }]);
    apply(&mut state, &[Entry::AlterKeyspace { keyspace: orders.clone() }]);
    assert!(matches!(refused(&state, &remove(2)), Refusal::PluginUsed { keyspaces, .. } if keyspaces == ["orders"]));
    for entry in [validate(&state, orders, None), Entry::DropKeyspace { keyspace: "orders".into(), seen: None }] {
        apply(&mut state.clone(), &[entry, remove(2)]);
    }
}

#[test]
fn the_entries_of_validators_keep_their_stored_bytes() {
    let keyspace = super::keyspace("orders", 3, 2, 2);
    let definition = postcard::to_vec(&keyspace).unwrap();
    let created = Entry::CreateValidated { keyspace: keyspace.clone(), validator: hash_of(2) };
    assert_eq!(postcard::from_bytes(&[&[31][..], &definition, &[2; 32]].concat()), Ok(created));
    let altered = Entry::AlterValidated { keyspace, seen: Epoch(9), validator: Some(hash_of(2)) };
    assert_eq!(postcard::from_bytes(&[&[32][..], &definition, &[9, 1], &[2; 32]].concat()), Ok(altered));
    assert_eq!(postcard::from_bytes(&[4]), Ok(Role::Inspector));
}

#[test]
fn the_validators_of_a_state_keep_their_stored_bytes() {
    let state = State { validators: [(KeyspaceId(300), hash_of(2))].into(), ..State::default() };
    let mut stored = postcard::to_vec(&State::default()).unwrap();
    let later_fields = (&state.regions, &state.erasing_began, &state.plugin_uses, &state.rebuilds, &state.losses);
    let State { copies_rules, access_history, ended_logins, gained_by_survivors, snapshots, pending_drops, .. } =
        &state;
    let of_level_9 = (copies_rules, access_history, ended_logins, gained_by_survivors, snapshots, pending_drops);
    let later_fields = (later_fields, &state.generation, &state.backup_makers, of_level_9);
    let later_fields = stored.split_off(stored.len() - postcard::to_vec(&later_fields).unwrap().len());
    assert_eq!(stored.pop(), Some(0));
    stored.extend([1, 172, 2].into_iter().chain([2; 32]).chain(later_fields));
    assert_eq!(postcard::to_vec(&state).unwrap(), stored);
    assert_eq!(postcard::from_bytes(&stored), Ok(state));
}

#[test]
fn only_a_usable_inspector_is_a_validator_and_it_is_nothing_else() {
    let state = with_inspector();
    let default = || super::keyspace(DEFAULT_KEYSPACE, 3, 2, 2);
    let text = |state: &State, entry: Entry| refused(state, &entry).to_string();
    assert!(text(&state, validate(&state, default(), Some(1))).contains("must be an inspector"));
    assert!(text(&state, shadow(2, DEFAULT_KEYSPACE, true)).contains("is an inspector"));
    refused(&state, &alter_to(2, "2.0.0"));
    refused(&state, &Entry::AlterKeyspace { keyspace: Keyspace { role: Role::Inspector, ..resolved_by(2, "2.0.0") } });
    let typed = Keyspace { name: "hits".into(), role: Role::DataType, mode: KeyspaceMode::Causal, ..default() };
    let validated = Entry::CreateValidated { keyspace: typed, validator: hash_of(2) };
    assert!(
        text(&State { level: DOCUMENTS_LEVEL - 1, ..state.clone() }, validated.clone()).contains("earlier release")
    );
    apply(&mut state.clone(), &[validated]);
    let mut stopped = state.clone();
    apply(&mut stopped, &[quarantine(2, 1)]);
    assert!(matches!(refused(&stopped, &validate(&stopped, default(), Some(2))), Refusal::PluginQuarantined { .. }));
    let earlier = State { level: INSPECTOR_LEVEL - 1, ..state };
    assert!(text(&earlier, validate(&earlier, default(), Some(2))).contains("earlier release"));
}

#[test]
fn a_bare_name_never_selects_the_parameters_of_another_keyspace() {
    let mut state = formed();
    let bound = bound_version("1.0.0", hash_of(3));
    assert_eq!(bound, "1.0.0+03030303");
    apply(&mut state, &[install(3, 1, &bound)]);
    let hash = |found: Option<(ResolverHash, &Plugin)>| found.map(|(hash, _)| hash);
    assert_eq!((hash(state.plugin("biggest")), hash(state.plugin_to_use("biggest"))), (Some(hash_of(3)), None));
    assert_eq!(hash(state.plugin_to_use("biggest@1.0.0+03030303")), Some(hash_of(3)));
    apply(&mut state, &[install(1, 1, "1.0.0")]);
    assert_eq!(hash(state.plugin_to_use("biggest")), Some(hash_of(1)));
}

#[test]
fn a_plugin_with_parameters_goes_after_a_week_unless_a_rollback_or_a_filter_needs_it() {
    const WEEK: usize = 7 * 96;
    let mut state = State { level: LEVEL, ..armed() };
    for plugin in 2..=5 {
        let version = crate::cluster::bound_version("1.0.0", hash_of(plugin));
        apply(&mut state, &[install(plugin, 2, &version), hold(plugin, 1), hold(plugin, 3)]);
        if plugin < 5 {
            apply(&mut state, &[alter_to(plugin, &version)]);
        }
    }
    apply(&mut state, &[Entry::FilterUsed { plugin: hash_of(5) }]);
    assert!(state.plugin_uses.is_filter_in_use(hash_of(5)));
    let mut after = |periods| {
        apply(&mut state, &vec![Entry::Advance; periods]);
        assert!(!state.plugin_uses.is_filter_in_use(hash_of(5)));
        state.plugins.keys().map(|hash| hash.0[0]).collect::<Vec<u8>>()
    };
    assert_eq!(after(WEEK), [1, 2, 3, 4, 5]);
    assert_eq!(after(1), [1, 3, 4, 5], "1 has no parameters, 3 is for a rollback, 4 is in use, and 5 was a filter");
    assert_eq!(after(5 * WEEK), [1, 3, 4]);
}
