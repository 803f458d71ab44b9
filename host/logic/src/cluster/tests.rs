use super::*;
use crate::cluster::ring::RING_WIDTH_MAX;
use crate::port::Durability;
use alloc::vec;
use proptest::prelude::*;

mod access;
mod backups;
mod change;
mod copies;
mod following;
mod keyspaces;
mod level;
mod plugins;
mod gc;
mod voters;
mod regions;
mod rebuilds;
mod losses;
mod recovery;

fn found() -> Entry {
    Entry::Found {
        cluster: 77,
        partition_bits: 4,
        expect: 3,
        resolver: "lww".into(),
        resolver_hash: ResolverHash([7; 32]),
    }
}

/// The stored bytes of a state, without the fields that later levels have added at its end.
fn bytes_of_level_7(state: &State) -> Vec<u8> {
    let State { erasing_began, plugin_uses, rebuilds, losses, generation, backup_makers, .. } = state;
    let of_level_8 = (erasing_began, plugin_uses, rebuilds, losses, generation, backup_makers);
    let State { copies_rules, access_history, ended_logins, gained_by_survivors, snapshots, pending_drops, .. } = state;
    let of_level_9 = (copies_rules, access_history, ended_logins, gained_by_survivors, snapshots, pending_drops);
    let later = postcard::to_vec(&(of_level_8, of_level_9)).unwrap();
    postcard::to_vec(state).unwrap().strip_suffix(&later[..]).unwrap().to_vec()
}

fn addresses(node: u64) -> Addresses {
    let at = |port: &str| format!("host{node}:{port}");
    Addresses { client: at("7001"), peer: at("7002"), http: at("7003") }
}

/// Builds the log entry with which `node` joins or rejoins the cluster. Its data directory has the id `100 + node`.
fn open(node: u64, boot_id: u128) -> Entry {
    Entry::Open {
        node: NodeId(node),
        directory: 100 + u128::from(node),
        boot_id,
        addresses: addresses(node),
        zone: String::new(),
        weight: 100,
        boot_ids: BootIds::default(),
    }
}

fn with(entry: &Entry, change: impl FnOnce(&mut Addresses, &mut String, &mut u32)) -> Entry {
    let mut entry = entry.clone();
    if let Entry::Open { addresses, zone, weight, .. } = &mut entry {
        change(addresses, zone, weight);
    }
    entry
}

fn keyspace(name: &str, n: u8, r: u8, w: u8) -> Keyspace {
    Keyspace {
        name: name.into(),
        n,
        r,
        w,
        durability: Durability::Os,
        ttl_ms: 0,
        resolver: "lww".into(),
        resolver_hash: ResolverHash([7; 32]),
        mode: KeyspaceMode::Plain,
        quarantined: false,
        role: Role::Resolver,
    }
}

fn create(name: &str, n: u8, r: u8, w: u8) -> Entry {
    Entry::CreateKeyspace { keyspace: keyspace(name, n, r, w) }
}

fn alter(name: &str, n: u8, r: u8, w: u8) -> Entry {
    Entry::AlterKeyspace { keyspace: keyspace(name, n, r, w) }
}

/// The state after `entries`. Panics if an entry is refused.
fn after(entries: &[Entry]) -> State {
    let mut state = State::default();
    for entry in entries {
        state.apply(entry).unwrap_or_else(|refusal| panic!("{entry:?}: {refusal}"));
    }
    state
}

fn joined() -> State {
    after(&[found(), open(1, 11), open(2, 21), open(3, 31)])
}

fn formed() -> State {
    let mut state = joined();
    let form = state.form_entry().unwrap();
    state.apply(&form).unwrap();
    state
}

/// The error that a test expects for a refused log entry: its kind, and for some kinds a substring of its message.
#[derive(Clone, Copy)]
enum Why {
    Order(&'static str),
    Invalid(&'static str),
    IdTaken,
    Superseded,
    Exists,
    Unknown,
    NodeUnknown,
    Stale,
}

fn check_refusal(claim: &str, state: &State, entry: &Entry, why: Why) {
    let mut changed = state.clone();
    let refusal = changed.apply(entry).expect_err(claim);
    assert_eq!(&changed, state, "{claim}: the state changed");
    let fits = match (&refusal, why) {
        (Refusal::Order(text), Why::Order(part)) | (Refusal::Invalid(text), Why::Invalid(part)) => text.contains(part),
        (Refusal::IdTaken { .. }, Why::IdTaken)
        | (Refusal::Superseded { .. }, Why::Superseded)
        | (Refusal::KeyspaceExists(_), Why::Exists)
        | (Refusal::KeyspaceUnknown(_), Why::Unknown)
        | (Refusal::NodeUnknown { .. }, Why::NodeUnknown)
        | (Refusal::Stale { .. }, Why::Stale) => true,
        _ => false,
    };
    assert!(fits, "{claim}: {refusal:?}");
}

#[test]
fn a_refused_entry_gives_the_reason_and_changes_nothing() {
    let empty = State::default();
    let founded_state = after(&[found()]);
    let (joined, formed) = (joined(), formed());
    let form = joined.form_entry().unwrap();
    let lone = |zone: &str, weight| with(&open(4, 41), |_, z, w| (*z, *w) = (zone.into(), weight));
    let at = |client: &str| with(&open(4, 41), |a, _, _| a.client = client.into());
    let founded = |cluster, partition_bits, expect, resolver: &str| Entry::Found {
        cluster,
        partition_bits,
        expect,
        resolver: resolver.into(),
        resolver_hash: ResolverHash([7; 32]),
    };
    let stolen = |directory, boot_id| Entry::Open {
        node: NodeId(1),
        directory,
        boot_id,
        addresses: addresses(1),
        zone: String::new(),
        weight: 100,
        boot_ids: BootIds::default(),
    };
    let claims: &[(&str, &State, Entry, Why)] = &[
        ("no node joins before bootstrap", &empty, open(1, 11), Why::Order("does not exist yet")),
        ("no epoch begins before bootstrap", &empty, Entry::Advance, Why::Order("does not exist yet")),
        ("a cluster is founded once", &founded_state, found(), Why::Order("already")),
        ("the cluster id is not zero", &empty, founded(0, 8, 3, "lww"), Why::Invalid("zero")),
        ("too few partitions", &empty, founded(1, 0, 3, "lww"), Why::Invalid("partitions")),
        ("too many partitions", &empty, founded(1, 15, 3, "lww"), Why::Invalid("2^15")),
        ("at least one node is expected", &empty, founded(1, 8, 0, "lww"), Why::Invalid("not 0")),
        ("too many nodes are expected", &empty, founded(1, 8, 1025, "lww"), Why::Invalid("1025")),
        ("a resolver has a name", &empty, founded(1, 8, 3, ""), Why::Invalid("resolver")),
        ("an id stays with its directory", &joined, stolen(999, 12), Why::IdTaken),
        ("a directory id is not zero", &joined, stolen(0, 12), Why::Invalid("directory")),
        ("a boot id is not zero", &joined, stolen(101, 0), Why::Invalid("process")),
        ("a weight is not zero", &joined, lone("", 0), Why::Invalid("is 0")),
        ("a weight is bounded", &joined, lone("", 10_001), Why::Invalid("10001")),
        ("a zone has no spaces", &joined, lone("a b", 100), Why::Invalid("\"a b\"")),
        ("a zone is short", &joined, lone(&"z".repeat(65), 100), Why::Invalid("64")),
        ("an address is not empty", &joined, at(""), Why::Invalid("host:port")),
        ("an address has a host", &joined, at(":80"), Why::Invalid("host:port")),
        ("an address has a port", &joined, at("host"), Why::Invalid("host:port")),
        ("a port is not zero", &joined, at("host:0"), Why::Invalid("host:port")),
        ("an address has no spaces", &joined, at("ho st:1"), Why::Invalid("host:port")),
        ("an address is short", &joined, at(&format!("{}:1", "h".repeat(300))), Why::Invalid("host:port")),
        ("an address belongs to one node", &joined, at("host2:7003"), Why::Invalid("and n2 have the same address")),
        ("the ring waits for all expected nodes", &founded_state, form.clone(), Why::Order("0 of 3")),
        ("the ring is made once", &formed, form, Why::Order("already formed")),
        ("a ring is verified", &joined, Entry::Form { ring: Ring::default() }, Why::Invalid("owners per partition")),
        ("a forming cluster has no keyspaces", &joined, create("a", 3, 2, 2), Why::Order("3 of 3")),
        ("a forming cluster has no periodic epochs", &joined, Entry::Advance, Why::Order("forming")),
    ];
    for (claim, state, entry, why) in claims {
        check_refusal(claim, state, entry, *why);
    }
}

#[test]
fn a_refused_keyspace_gives_the_reason_and_changes_nothing() {
    let formed = formed();
    let claims: &[(&str, Entry, Why)] = &[
        ("a keyspace has a name", create("", 3, 2, 2), Why::Invalid("keyspace")),
        ("a name is lower case", create("Users", 3, 2, 2), Why::Invalid("\"Users\"")),
        ("a name is no path", create("../x", 3, 2, 2), Why::Invalid("name")),
        ("a name is short", create(&"k".repeat(65), 3, 2, 2), Why::Invalid("64")),
        ("n is not zero", create("a", 0, 1, 1), Why::Invalid("n = 0")),
        ("n fits the ring", create("a", 4, 2, 2), Why::Invalid("1 to 3")),
        ("r is not zero", create("a", 3, 0, 2), Why::Invalid("r = 0")),
        ("r fits n", create("a", 2, 3, 2), Why::Invalid("r = 3")),
        ("w is not zero", create("a", 3, 2, 0), Why::Invalid("w = 0")),
        ("w fits n", create("a", 2, 2, 3), Why::Invalid("w = 3")),
        ("a name is taken once", create("default", 3, 2, 2), Why::Exists),
        ("the keyspace must exist", alter("a", 3, 2, 2), Why::Unknown),
        ("n fits the number of members", alter("default", 4, 3, 3), Why::Invalid("n = 4")),
        ("n is at most five", alter("default", 6, 4, 4), Why::Invalid("1 to 5")),
        (
            "the causal flag can't change",
            Entry::AlterKeyspace { keyspace: Keyspace { mode: KeyspaceMode::Causal, ..keyspace("default", 3, 2, 2) } },
            Why::Invalid("plain"),
        ),
    ];
    for (claim, entry, why) in claims {
        check_refusal(claim, &formed, entry, *why);
    }
}

#[test]
fn a_formed_cluster_has_a_ring_and_the_default_keyspace() {
    let state = formed();
    let (id, keyspace) = state.keyspace(DEFAULT_KEYSPACE).unwrap();
    assert_eq!((id, keyspace.n, keyspace.r, keyspace.w), (KeyspaceId(1), 3, 2, 2));
    assert_eq!((keyspace.resolver.as_str(), keyspace.resolver_hash), ("lww", ResolverHash([7; 32])));
    assert_eq!(keyspace.durability, Durability::Sync);
    assert_eq!((state.forming(), state.ring_width(), state.owners(PartitionId(5), 3).len()), (None, 3, 3));
    assert_eq!(state.form_entry(), None);
}

#[test]
fn a_single_node_forms_a_cluster_with_n_r_and_w_of_one() {
    let mut state = State::default();
    let mut first = found();
    if let Entry::Found { expect, .. } = &mut first {
        *expect = 1;
    }
    state.apply(&first).unwrap();
    state.apply(&open(1, 11)).unwrap();
    state.apply(&state.form_entry().unwrap()).unwrap();
    let (_, keyspace) = state.keyspace(DEFAULT_KEYSPACE).unwrap();
    assert_eq!((keyspace.n, keyspace.r, keyspace.w), (1, 1, 1));
}

#[test]
fn more_nodes_than_expected_may_join_before_the_ring_is_made() {
    let mut state = joined();
    for node in 4..=9 {
        state.apply(&open(node, 41)).unwrap();
    }
    state.apply(&state.form_entry().unwrap()).unwrap();
    assert_eq!(state.ring_width(), REGION_WIDTH_MAX);
    assert_eq!(state.keyspace(DEFAULT_KEYSPACE).unwrap().1.n, 3);
}

#[test]
fn a_node_that_joins_a_formed_cluster_owns_nothing() {
    let mut state = formed();
    let ring = state.ring.clone();
    assert_eq!(state.apply(&open(4, 41)), Ok(Applied::Opened(Incarnation(1))));
    assert_eq!(state.ring, ring);
    assert_eq!(state.ring.unwrap().owned_by(NodeId(4), RING_WIDTH_MAX), 0);
}

#[test]
fn each_boot_id_gets_its_own_incarnation() {
    let mut state = formed();
    assert_eq!(state.apply(&open(1, 11)), Ok(Applied::Opened(Incarnation(1))), "a retry changes nothing");
    assert_eq!(state.apply(&open(1, 12)), Ok(Applied::Opened(Incarnation(2))));
    assert_eq!(state.apply(&open(1, 12)), Ok(Applied::Opened(Incarnation(2))));
    check_refusal("a late entry does not fence the current process", &state, &open(1, 11), Why::Superseded);
    for boot_id in 13..40 {
        state.apply(&open(1, boot_id)).unwrap();
    }
    assert_eq!(state.superseded[&NodeId(1)].len(), SUPERSEDED_MAX);
    assert_eq!(state.members[&NodeId(1)].incarnation, Incarnation(29));
}

#[test]
fn a_node_may_rejoin_with_another_address() {
    let mut state = formed();
    let moved = with(&open(1, 12), |addresses, _, _| addresses.peer = "elsewhere:1".into());
    state.apply(&moved).unwrap();
    assert_eq!(state.members[&NodeId(1)].addresses.peer, "elsewhere:1");
}

#[test]
fn a_rejoining_member_takes_over_the_address_of_another_member() {
    let mut state = formed();
    let moved = with(&open(2, 22), |now, _, _| *now = addresses(3));
    check_refusal("the level is too low", &state, &moved, Why::Invalid("and n3 have the same address"));
    state.apply(&state.level_entry(|_, _| Some(ADDRESSES_MOVE_LEVEL)).unwrap()).unwrap();
    state.apply(&moved).unwrap();
    assert_eq!(state.members[&NodeId(2)].addresses, addresses(3));
    assert_eq!(state.members[&NodeId(3)].addresses, Addresses::default(), "n3 has no address until it rejoins");
    state.apply(&with(&open(3, 32), |now, _, _| *now = addresses(2))).unwrap();
    assert_eq!(state.members[&NodeId(3)].addresses, addresses(2));
    let late = with(&open(1, 11), |now, _, _| *now = addresses(2));
    state.apply(&late).unwrap();
    let before = state.clone();
    let stolen = with(&open(3, 31), |now, _, _| *now = addresses(1));
    check_refusal("an old process takes no address", &before, &stolen, Why::Superseded);
}

#[test]
fn the_epoch_rises_with_each_change_that_owners_must_agree_on() {
    let mut state = State::default();
    let mut epochs = vec![];
    let entries = [found(), open(1, 11), open(2, 21), open(1, 12), open(3, 31)];
    for entry in entries {
        state.apply(&entry).unwrap();
        epochs.push(state.epoch.0);
    }
    assert_eq!(epochs, [1, 2, 3, 3, 4], "a restart does not advance the epoch");
    for entry in [state.form_entry().unwrap(), create("a", 3, 2, 2), alter("a", 3, 1, 3), Entry::Advance] {
        let before = state.epoch;
        state.apply(&entry).unwrap();
        assert_eq!(state.epoch.0, before.0 + 1, "{entry:?}");
    }
}

#[test]
fn the_number_of_keyspaces_is_bounded() {
    let mut state = formed();
    for i in 1..KEYSPACES_MAX {
        state.apply(&create(&format!("k{i}"), 3, 2, 2)).unwrap();
    }
    check_refusal("one too many", &state, &create("more", 3, 2, 2), Why::Invalid("256"));
}

#[test]
fn the_number_of_members_is_bounded() {
    let mut state = formed();
    for node in 4..=MEMBERS_MAX as u64 {
        state.apply(&open(node, 41)).unwrap();
    }
    check_refusal("one too many", &state, &open(5000, 41), Why::Invalid("1024"));
    state.apply(&open(7, 42)).expect("a member may restart in a full cluster");
}

fn requests() -> impl Strategy<Value = ChangeRequest> {
    let node = || (1u64..7).prop_map(NodeId);
    prop_oneof![
        node().prop_map(|node| ChangeRequest::Accept { node }),
        (node(), any::<bool>()).prop_map(|(node, dead)| ChangeRequest::Leave { node, dead }),
        (node(), node(), any::<bool>()).prop_map(|(gone, by, dead)| ChangeRequest::Replace { gone, by, dead }),
        (node(), 0u32..3).prop_map(|(node, weight)| ChangeRequest::Weight { node, weight: weight * 100 }),
        (node(), 0u8..3).prop_map(|(node, zone)| ChangeRequest::Zone { node, zone: "z".repeat(zone.into()) }),
    ]
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let opens = (0u64..6, 0u128..4, 0u128..6, 0u32..3, 0u64..7).prop_map(|(node, directory, boot_id, weight, host)| {
        let (addresses, weight) = (addresses(host), weight * 100);
        Entry::Open {
            node: NodeId(node),
            directory,
            boot_id,
            addresses,
            zone: String::new(),
            weight,
            boot_ids: BootIds::default(),
        }
    });
    let honest = (1u64..6, 1u128..6).prop_map(|(node, boot_id)| open(node, boot_id));
    let names = prop_oneof![Just("a"), Just("b"), Just("default"), Just("NO")];
    let keyspaces = (names, 0u8..5, 0u8..5, 0u8..5);
    let entry = prop_oneof![
        1 => Just(found()),
        3 => opens,
        3 => honest,
        1 => Just(Entry::Form { ring: Ring::default() }),
        2 => Just(Entry::Form { ring: joined().form_entry().map_or(Ring::default(), |e| match e {
            Entry::Form { ring } => ring,
            _ => Ring::default(),
        }) }),
        2 => keyspaces.clone().prop_map(|(name, n, r, w)| create(name, n, r, w)),
        2 => keyspaces.clone().prop_map(|(name, n, r, w)| alter(name, n, r, w)),
        1 => keyspaces.prop_map(|(name, ..)| Entry::DropKeyspace { keyspace: name.into(), seen: None }),
        1 => (1u64..6, 0u64..20).prop_map(|(node, at)| Entry::DropsApplied { node: NodeId(node), epoch: Epoch(at) }),
        1 => Just(Entry::Advance),
        4 => requests().prop_map(|request| Entry::Change { request, seen: None }),
        2 => (0u64..3, 1u64..6, 0u16..16).prop_map(|(change, node, p)| {
            Entry::Hold { change, node: NodeId(node), partitions: (p..16).map(PartitionId).collect() }
        }),
        2 => (0u64..3, 1u64..6).prop_map(|(change, node)| Entry::Seen { change, node: NodeId(node) }),
        1 => (1u64..6).prop_map(|node| Entry::Left { node: NodeId(node) }),
        1 => (0u32..3, 1u128..6).prop_map(|(level, boot_id)| {
            Entry::Level { level, members: (1..4).map(|node| (NodeId(node), boot_id)).collect() }
        }),
        6 => plugins::entries(),
    ];
    prop::collection::vec(entry, 0..60)
}

/// Asserts the invariants of every reachable state.
fn check_invariants(state: &State) {
    if state.cluster == 0 {
        assert_eq!(state, &State::default());
        return;
    }
    let mut addresses: Vec<&str> = state.members.values().flat_map(|m| m.addresses.all().map(|(_, a)| a)).collect();
    addresses.retain(|address| !address.is_empty());
    addresses.sort_unstable();
    assert!(addresses.windows(2).all(|pair| pair[0] != pair[1]), "two members share an address");
    assert!(state.members.values().all(|m| m.incarnation.0 > 0 && m.directory != 0 && m.boot_id != 0));
    assert!(state.members.iter().all(|(id, m)| !state.superseded.get(id).is_some_and(|s| s.contains(&m.boot_id))));
    assert!(state.keyspaces.keys().all(|id| id.0 < state.keyspace_next));
    assert!(state.copies_rules.keys().all(|id| state.keyspaces.contains_key(id)));
    for (name, held) in &state.held_names {
        assert!(state.keyspace(name).is_none() && !held.waits.is_empty());
        assert!(held.waits.iter().all(|node| state.has_living(*node)));
    }
    match &state.ring {
        None => assert!(state.keyspaces.is_empty()),
        Some(ring) => {
            assert!(ring.iter().all(|(_, owners)| owners.iter().all(|owner| state.members.contains_key(owner))));
            let next = state.change.as_ref().map(|change| &change.next);
            for ring in [ring].into_iter().chain(next) {
                assert!(state.keyspaces.values().all(|keyspace| keyspace.check(ring.width()).is_ok()));
            }
            let copies = state.change.as_ref().is_some_and(|change| !change.copies.is_empty());
            let may = |member_state| member_state == MemberState::Up || copies && member_state == MemberState::Leaving;
            let gainers = state.change.iter().filter(|c| c.closing.is_none()).flat_map(|change| change.waits.values());
            assert!(gainers.flatten().all(|node| may(state.members[node].state)), "a move that can't end");
            let mut names: Vec<&str> = state.keyspaces.values().map(|keyspace| keyspace.name.as_str()).collect();
            names.sort_unstable();
            assert!(names.windows(2).all(|pair| pair[0] != pair[1]) && names.contains(&DEFAULT_KEYSPACE));
        }
    }
    plugins::check_invariants(state);
}

proptest! {
    #[test]
    fn no_sequence_of_entries_breaks_an_invariant(mut entries in entries(), founded: bool, level in 0..=LEVEL) {
        if founded {
            entries.insert(0, found());
            let members = BTreeMap::new();
            entries.splice(1..1, (level > 0).then_some(Entry::Level { level, members }));
        }
        let (mut state, mut twin) = (State::default(), State::default());
        for entry in &entries {
            let before = state.clone();
            // The test applies random epoch log entries. But if the cluster can create its first ring or begin a
            // change, apply the entry that does so instead.
            let entry = &state.due().unwrap_or_else(|| entry.clone());
            let outcome = state.apply(entry);
            prop_assert_eq!(&outcome, &twin.apply(entry), "two nodes disagree");
            prop_assert!(state.epoch >= before.epoch, "the epoch went back");
            for (id, member) in &before.members {
                if state.removed.contains_key(id) {
                    continue;
                }
                prop_assert!(state.members[id].incarnation >= member.incarnation, "an incarnation went back");
                prop_assert_eq!(state.members[id].directory, member.directory);
            }
            if outcome.is_err() {
                prop_assert_eq!(&state, &before, "a refusal changed the state");
            }
            check_invariants(&state);
        }
        prop_assert_eq!(&state, &twin);
    }

    #[test]
    fn entries_and_states_round_trip_through_postcard(entries in entries()) {
        let mut state = State::default();
        for entry in [found()].iter().chain(&entries) {
            let _ = state.apply(entry);
            let bytes = postcard::to_vec(entry).unwrap();
            prop_assert_eq!(&postcard::from_bytes::<Entry>(&bytes).unwrap(), entry);
        }
        let bytes = postcard::to_vec(&state).unwrap();
        prop_assert_eq!(postcard::from_bytes::<State>(&bytes).unwrap(), state);
    }
}
