//! Tests of several failure detectors on a simulated network with a virtual clock.

use super::*;
use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};
use proptest::prelude::*;
use std::hash::DefaultHasher;

const MS: u64 = 1_000;
const SECOND: u64 = 1_000 * MS;

/// The time within which these tests expect gossip to detect a dead node, with the default settings and a few nodes.
const NOTICED_WITHIN: u64 = 5 * SECOND / 2;

struct Net {
    now: MonoUs,
    nodes: BTreeMap<NodeId, Membership>,
    members: BTreeMap<NodeId, cluster::Member>,
    /// Paused nodes. Their timers and incoming datagrams wait.
    paused: BTreeSet<NodeId>,
    /// Crashed nodes. Datagrams from and to them are dropped.
    dead: BTreeSet<NodeId>,
    /// One side of a network partition. Datagrams between these nodes and all others are dropped.
    cut: BTreeSet<NodeId>,
    wire: BTreeMap<(MonoUs, u64), (NodeId, Incarnation, NodeId, Bytes)>,
    sent: u64,
    loss_percent: u64,
    delay_us: u64,
    random: u64,
    trace: DefaultHasher,
}

impl Net {
    fn new(count: u64, seed: u64) -> Self {
        let mut net = Self {
            now: 77 * SECOND,
            nodes: BTreeMap::new(),
            members: BTreeMap::new(),
            paused: BTreeSet::new(),
            dead: BTreeSet::new(),
            cut: BTreeSet::new(),
            wire: BTreeMap::new(),
            sent: 0,
            loss_percent: 0,
            delay_us: 500,
            random: seed,
            trace: DefaultHasher::new(),
        };
        for id in 1..=count {
            net.open(NodeId(id));
        }
        net.publish();
        net
    }

    /// Starts or restarts a simulated node, and gives it a new, higher incarnation number.
    fn open(&mut self, id: NodeId) {
        let highest = self.members.values().map(|m| m.incarnation.0).max().unwrap_or(0);
        let incarnation = Incarnation(highest + 1);
        let member = cluster::Member {
            directory: u128::from(id.0),
            boot_id: u128::from(incarnation.0),
            incarnation,
            addresses: cluster::Addresses::default(),
            zone: String::new(),
            weight: 100,
            state: cluster::MemberState::Up,
        };
        self.members.insert(id, member);
        let seed = self.draw();
        self.nodes.insert(id, Membership::new(id, incarnation, seed, &GossipSettings::default()));
        self.dead.remove(&id);
    }

    /// Gives the current member list to all running nodes.
    fn publish(&mut self) {
        let ids: Vec<NodeId> = self.running();
        for id in ids {
            self.publish_to(id);
        }
    }

    fn publish_to(&mut self, id: NodeId) {
        let mut out = Vec::new();
        let now = self.clock();
        self.nodes.get_mut(&id).unwrap().roster(now, &self.members, &mut out);
        self.send(id, out);
    }

    fn running(&self) -> Vec<NodeId> {
        let idle = |id: &&NodeId| !self.paused.contains(*id) && !self.dead.contains(*id);
        self.nodes.keys().filter(idle).copied().collect()
    }

    fn clock(&self) -> MonoUs {
        self.now
    }

    /// Returns the next random number of the simulated network (SplitMix64).
    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn send(&mut self, from: NodeId, out: Datagrams) {
        let incarnation = self.nodes[&from].incarnation;
        for (to, data) in out {
            assert_ne!(to, from);
            assert!(data.len() <= DATAGRAM_BYTES_MAX);
            (self.now, from, to, &data).hash(&mut self.trace);
            let (delay, roll) = (self.delay_us + self.draw() % 4_500, self.draw() % 100);
            if roll >= self.loss_percent {
                self.sent += 1;
                self.wire.insert((self.now + delay, self.sent), (from, incarnation, to, data));
            }
        }
    }

    fn deliver(&mut self, from: NodeId, incarnation: Incarnation, to: NodeId, data: &[u8]) {
        if self.dead.contains(&to) || self.dead.contains(&from) || self.cut.contains(&from) != self.cut.contains(&to) {
            return;
        }
        let (mut out, now) = (Vec::new(), self.clock());
        // The receiver may reject the datagram, for example if it was sent before a restart. Ignore that error.
        let _ = self.nodes.get_mut(&to).unwrap().datagram(now, from, incarnation, data, &mut out);
        self.send(to, out);
    }

    /// Advances the virtual clock by `for_us`, and processes the timers and datagrams in order.
    fn run(&mut self, for_us: u64) {
        let end = self.now + for_us;
        loop {
            let wake = self.running().into_iter().filter_map(|id| Some((self.nodes[&id].next_wake()?, id))).min();
            let paused = &self.paused;
            let arrives = self.wire.iter().find(|(_, (_, _, to, _))| !paused.contains(to)).map(|(key, _)| *key);
            // After a pause, let a node fire its overdue timers before it reads queued datagrams. This order is the
            // harder one for the failure detector.
            let wakes_first =
                |(at, _): &(MonoUs, NodeId)| *at <= self.now || arrives.is_none_or(|(then, _)| *at <= then);
            if let Some((at, id)) = wake.filter(wakes_first).filter(|(at, _)| *at <= end) {
                self.now = self.now.max(at);
                let (mut out, now) = (Vec::new(), self.clock());
                self.nodes.get_mut(&id).unwrap().tick(now, &mut out);
                self.send(id, out);
            } else if let Some(key) = arrives.filter(|(at, _)| *at <= end) {
                self.now = self.now.max(key.0);
                let (from, incarnation, to, data) = self.wire.remove(&key).unwrap();
                self.deliver(from, incarnation, to, &data);
            } else {
                self.now = end;
                return;
            }
        }
    }

    /// Runs until `done` is true, and returns the elapsed time. Panics if that takes longer than `within`.
    fn run_until(&mut self, within: u64, what: &str, done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < within, "not within {} ms: {what}", within / MS);
            self.run(10 * MS);
        }
        self.now - start
    }

    /// Whether every running node sees exactly the running nodes as alive.
    fn is_true_view(&self) -> bool {
        let running = self.running();
        running
            .iter()
            .all(|viewer| self.members.keys().all(|id| self.nodes[viewer].is_alive(*id) == running.contains(id)))
    }

    fn sees(&self, viewer: u64, other: u64) -> bool {
        self.nodes[&NodeId(viewer)].is_alive(NodeId(other))
    }

    /// Runs until a datagram from node 1 to node 2 is in flight, and returns a copy of it.
    fn capture(&mut self) -> Bytes {
        loop {
            let found = self.wire.values().find(|(from, _, to, _)| (from.0, to.0) == (1, 2));
            if let Some((_, _, _, data)) = found {
                return data.clone();
            }
            self.run(MS);
        }
    }
}

#[test]
fn a_healthy_cluster_sees_all_members_alive() {
    for count in [1, 2, 3, 5, 30] {
        let mut net = Net::new(count, count);
        assert!(net.is_true_view(), "members are presumed alive");
        for _ in 0..100 {
            net.run(SECOND / 5);
            assert!(net.is_true_view());
        }
    }
}

#[test]
fn on_long_links_only_a_dead_node_is_declared_down() {
    let mut net = Net::new(3, 1);
    net.nodes.values_mut().for_each(|node| node.allow_for(SECOND));
    net.run(SECOND);
    net.delay_us = SECOND / 2;
    for _ in 0..300 {
        net.run(SECOND / 5);
        assert!(net.is_true_view());
    }
    net.dead.insert(NodeId(2));
    net.run_until(5 * NOTICED_WITHIN, "all nodes see n2 as dead", Net::is_true_view);
}

#[test]
fn a_dead_node_is_detected_in_time() {
    for seed in 0..50 {
        let mut net = Net::new(3, seed);
        net.run(5 * SECOND + seed * 37 * MS);
        net.dead.insert(NodeId(2));
        net.run_until(NOTICED_WITHIN, "all nodes see n2 as dead", Net::is_true_view);
        net.run(5 * SECOND);
        assert!(net.is_true_view());
    }
}

#[test]
fn a_member_that_never_ran_is_detected_in_time() {
    let mut net = Net::new(3, 9);
    net.dead.insert(NodeId(2));
    net.run_until(NOTICED_WITHIN, "all nodes see n2 as dead", Net::is_true_view);
}

#[test]
fn a_node_rejoins_with_the_same_incarnation_after_a_long_pause() {
    for seed in 0..20 {
        let mut net = Net::new(3, seed);
        net.run(5 * SECOND);
        net.paused.insert(NodeId(3));
        net.run_until(NOTICED_WITHIN, "n3 is seen as dead", |net| !net.sees(1, 3) && !net.sees(2, 3));
        net.run(20 * SECOND);
        net.paused.clear();
        net.run_until(3 * SECOND, "n3 is back", Net::is_true_view);
        assert!(net.nodes[&NodeId(3)].swim.identity().renewal > 0);
    }
}

#[test]
fn no_node_is_declared_down_after_a_short_pause() {
    for seed in 0..20 {
        let mut net = Net::new(3, seed);
        net.run(5 * SECOND);
        net.paused.insert(NodeId(3));
        net.run(700 * MS);
        net.paused.clear();
        for _ in 0..100 {
            assert!(net.is_true_view());
            net.run(50 * MS);
        }
    }
}

/// A node that resumes after a pause has outdated information about the other nodes, and must not declare them dead.
#[test]
fn a_node_that_was_paused_declares_no_other_node_down() {
    for seed in 0..20 {
        let mut net = Net::new(3, seed);
        net.run(5 * SECOND + seed * 23 * MS);
        net.paused.insert(NodeId(3));
        net.run(10 * SECOND);
        net.paused.clear();
        for _ in 0..100 {
            net.run(20 * MS);
            assert!(net.sees(3, 1) && net.sees(3, 2));
        }
    }
}

/// Node 3 suspects node 2, and is then paused until the suspicion has timed out. On resuming, node 3 must first read
/// the queued refutation, and must not declare node 2 down.
#[test]
fn a_paused_node_reads_refutations_before_a_suspicion_expires() {
    for seed in 0..20 {
        let mut net = Net::new(3, seed);
        net.run(5 * SECOND);
        net.paused.insert(NodeId(2));
        net.run_until(2 * SECOND, "n3 suspects n2", |net| {
            let known = net.nodes[&NodeId(3)].swim.iter_membership_state();
            known.into_iter().any(|m| m.id().node == NodeId(2) && m.state() == foca::State::Suspect)
        });
        net.paused = BTreeSet::from([NodeId(3)]);
        net.run(10 * SECOND);
        net.paused.clear();
        for _ in 0..100 {
            net.run(20 * MS);
            assert!(net.sees(3, 2));
        }
    }
}

#[test]
fn a_node_keeps_probing_after_it_rejoins() {
    let mut net = Net::new(2, 1);
    net.run(2 * SECOND);
    let message = forged(&net, Message::TurnUndead, None);
    let one = net.members[&NodeId(1)].incarnation;
    net.deliver(NodeId(1), one, NodeId(2), &message);
    assert_eq!(net.nodes[&NodeId(2)].swim.identity().renewal, 1);
    net.dead.insert(NodeId(1));
    net.run_until(NOTICED_WITHIN, "n2 sees n1 as dead", Net::is_true_view);
}

#[test]
fn datagrams_of_the_old_incarnation_are_dropped_after_a_restart() {
    let mut net = Net::new(3, 4);
    net.run(5 * SECOND);
    let old = net.nodes[&NodeId(2)].incarnation;
    net.dead.insert(NodeId(2));
    net.run_until(NOTICED_WITHIN, "n2 is seen as dead", Net::is_true_view);
    net.open(NodeId(2));
    // The nodes learn the new member list at different times.
    for id in [2, 1, 3] {
        net.publish_to(NodeId(id));
        net.run(200 * MS);
    }
    net.run_until(SECOND, "n2 is back", Net::is_true_view);
    let (mut out, now) = (Vec::new(), net.clock());
    let refused = net.nodes.get_mut(&NodeId(1)).unwrap().datagram(now, NodeId(2), old, b"", &mut out);
    assert_eq!((refused, out.len()), (Err(Dropped::Stale), 0));
}

#[test]
fn both_sides_reconnect_after_a_network_partition_heals() {
    for seed in 0..20 {
        let mut net = Net::new(5, seed);
        net.run(5 * SECOND);
        net.cut.extend([NodeId(1), NodeId(2)]);
        net.run(10 * SECOND);
        assert!(net.sees(1, 2) && net.sees(4, 5) && !net.sees(1, 3) && !net.sees(5, 2));
        net.cut.clear();
        net.run_until(4 * SECOND, "both sides see each other", Net::is_true_view);
    }
}

#[test]
fn nodes_that_see_no_live_member_reconnect() {
    let mut net = Net::new(2, 3);
    net.run(5 * SECOND);
    net.cut.insert(NodeId(1));
    net.run(30 * SECOND);
    assert!(!net.sees(1, 2) && !net.sees(2, 1));
    net.cut.clear();
    net.run_until(4 * SECOND, "both see each other", Net::is_true_view);
}

#[test]
fn twenty_percent_packet_loss_rarely_flaps_and_the_view_recovers() {
    let (mut samples, mut wrong) = (0, 0);
    for seed in 0..10 {
        let mut net = Net::new(3, seed);
        net.loss_percent = 20;
        for _ in 0..600 {
            net.run(100 * MS);
            samples += 1;
            wrong += usize::from(!net.is_true_view());
        }
        net.loss_percent = 0;
        net.run_until(4 * SECOND, "the view is correct without loss", Net::is_true_view);
    }
    assert!(wrong * 50 < samples, "the view was wrong in {wrong} of {samples} samples");
}

#[test]
fn a_removed_member_is_forgotten_and_its_datagrams_are_dropped() {
    let mut net = Net::new(3, 5);
    net.run(5 * SECOND);
    let gone = net.members.remove(&NodeId(3)).unwrap();
    net.publish();
    assert!(!net.sees(1, 3) && !net.sees(2, 3));
    assert!(!net.sees(3, 1), "a removed node sees no other node as alive");
    assert_eq!(net.nodes[&NodeId(1)].swim.iter_membership_state().count(), 1);
    assert_eq!(net.nodes[&NodeId(3)].swim.iter_membership_state().count(), 0);
    let now = net.clock();
    let refused =
        net.nodes.get_mut(&NodeId(1)).unwrap().datagram(now, NodeId(3), gone.incarnation, b"", &mut Vec::new());
    assert_eq!(refused, Err(Dropped::Stranger));
    net.members.insert(NodeId(3), gone);
    net.publish();
    net.run_until(3 * SECOND, "n3 has rejoined", Net::is_true_view);
}

#[test]
fn a_member_that_was_never_admitted_is_not_alive() {
    let mut net = Net::new(2, 6);
    let mut waiting = net.members[&NodeId(1)].clone();
    waiting.incarnation = Incarnation(0);
    net.members.insert(NodeId(9), waiting);
    net.publish();
    assert!(!net.sees(1, 9));
}

#[test]
fn each_liveness_change_is_reported_once() {
    let mut net = Net::new(3, 7);
    let take = |net: &mut Net| net.nodes.get_mut(&NodeId(1)).unwrap().take_changes();
    assert_eq!(take(&mut net), [(NodeId(2), true), (NodeId(3), true)]);
    net.run(5 * SECOND);
    assert_eq!(take(&mut net), []);
    net.dead.insert(NodeId(2));
    net.run(NOTICED_WITHIN);
    assert_eq!(take(&mut net), [(NodeId(2), false)]);
    assert_eq!(take(&mut net), []);
}

#[test]
fn the_same_seed_and_inputs_give_the_same_datagrams() {
    let trace = |seed| {
        let mut net = Net::new(5, seed);
        net.loss_percent = 10;
        net.run(3 * SECOND);
        net.dead.insert(NodeId(2));
        net.run(5 * SECOND);
        net.open(NodeId(2));
        net.publish();
        net.run(5 * SECOND);
        net.trace.finish()
    };
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1), trace(2));
}

#[test]
fn member_table_and_timers_are_bounded_by_the_member_list() {
    let mut net = Net::new(4, 8);
    net.loss_percent = 60;
    net.run(120 * SECOND);
    for node in net.nodes.values() {
        assert!(node.swim.iter_membership_state().count() <= 3);
        assert!(node.timers.len() <= 4 + 3);
    }
}

#[test]
fn each_kind_of_invalid_datagram_is_dropped_with_its_reason() {
    let mut net = Net::new(3, 2);
    net.run(2 * SECOND);
    let data = net.capture();
    let now = net.clock();
    let one = net.members[&NodeId(1)].incarnation;
    let mut try_at = |to: u64, from: u64, incarnation: Incarnation, data: &[u8]| {
        let mut out = Vec::new();
        let dropped = net.nodes.get_mut(&NodeId(to)).unwrap().datagram(now, NodeId(from), incarnation, data, &mut out);
        assert!(dropped.is_ok() || out.is_empty(), "a dropped datagram gets no answer");
        dropped
    };
    assert_eq!(try_at(2, 8, one, &data), Err(Dropped::Stranger));
    assert_eq!(try_at(2, 2, Incarnation(2), &data), Err(Dropped::Stranger));
    assert_eq!(try_at(2, 1, Incarnation(0), &data), Err(Dropped::Stale));
    assert_eq!(try_at(2, 1, Incarnation(u64::MAX), &data), Err(Dropped::Ahead));
    assert_eq!(try_at(2, 3, Incarnation(3), &data), Err(Dropped::Mismatch));
    assert_eq!(try_at(3, 1, one, &data), Err(Dropped::Misdirected));
    assert_eq!(try_at(2, 1, one, b""), Err(Dropped::Malformed));
    assert_eq!(try_at(2, 1, one, &[0; DATAGRAM_BYTES_MAX + 1]), Err(Dropped::Malformed));
    assert_eq!(try_at(2, 1, one, &[&data[..], &[0]].concat()), Err(Dropped::Malformed));
    assert_eq!(try_at(2, 1, one, &data), Ok(()));
}

/// Builds a datagram from node 1 to node 2 with the given message and updates.
fn forged(net: &Net, message: Message<Identity>, updates: Option<Vec<foca::Member<Identity>>>) -> Vec<u8> {
    let id = |node: u64| *net.nodes[&NodeId(node)].swim.identity();
    let header = foca::Header { src: id(1), src_incarnation: 0, dst: id(2), message };
    let mut data = Vec::new();
    Datagram { header, updates }.write(&mut data).unwrap();
    data
}

#[test]
fn updates_about_non_members_and_other_incarnations_are_ignored() {
    let mut net = Net::new(3, 2);
    net.run(2 * SECOND);
    let at = |node, incarnation| Identity::new(NodeId(node), Incarnation(incarnation));
    let updates = vec![
        foca::Member::alive(at(7, 1)),
        foca::Member::alive(at(3, 99)),
        foca::Member::down(at(3, 2)),
        foca::Member::down(Identity { renewal: u32::MAX, ..at(3, 3) }),
    ];
    let data = forged(&net, Message::Gossip, Some(updates));
    let (now, one) = (net.clock(), net.members[&NodeId(1)].incarnation);
    let node = net.nodes.get_mut(&NodeId(2)).unwrap();
    assert_eq!(node.datagram(now, NodeId(1), one, &data, &mut Vec::new()), Ok(()));
    let known: BTreeSet<Identity> = node.swim.iter_membership_state().map(|m| *m.id()).collect();
    assert_eq!(known, BTreeSet::from([at(1, 1), at(3, 3)]));
    assert!(node.is_alive(NodeId(3)));
    let stranger = forged(&net, Message::PingReq { target: at(7, 1), probe_number: 1 }, None);
    let node = net.nodes.get_mut(&NodeId(2)).unwrap();
    assert_eq!(node.datagram(now, NodeId(1), one, &stranger, &mut Vec::new()), Err(Dropped::Stranger));
}

/// A live member must come to be seen as alive again after forged gossip declares it down. The forgery also inflates
/// the member's rejoin count, so that its real messages look outdated.
#[test]
fn a_node_recovers_from_a_down_update_with_a_false_renewal() {
    for renewal in [1, 1_000, RENEWALS_MAX - 1] {
        let mut net = Net::new(3, 2);
        net.run(2 * SECOND);
        let id = Identity { renewal, ..Identity::new(NodeId(3), Incarnation(3)) };
        let data = forged(&net, Message::Gossip, Some(vec![foca::Member::down(id)]));
        let one = net.members[&NodeId(1)].incarnation;
        net.deliver(NodeId(1), one, NodeId(2), &data);
        assert!(!net.sees(2, 3));
        net.run_until(4 * SECOND, "n3 is seen as alive again", Net::is_true_view);
    }
}

#[test]
fn invalid_settings_are_clamped_to_workable_values() {
    let zero = GossipSettings {
        probe_period_ms: 0,
        probe_timeout_ms: 0,
        suspicion_ms: 0,
        gossip_period_ms: 0,
        announce_period_ms: 0,
        fanout: 0,
    };
    let late = GossipSettings { probe_timeout_ms: 900, ..GossipSettings::default() };
    for settings in [zero, late] {
        let mut net = Net::new(2, 1);
        let node = net.nodes.get_mut(&NodeId(1)).unwrap();
        *node = Membership::new(NodeId(1), node.incarnation, 1, &settings);
        net.publish_to(NodeId(1));
        net.run(SECOND / 10);
        net.run_until(SECOND, "n1 sees n2", |net| net.sees(1, 2));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Corrupt datagrams from a member cause no panic. Once they stop, all nodes again see each other as alive.
    #[test]
    fn garbage_from_a_member_does_no_lasting_harm(
        seed in 0u64..8,
        garbage in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..80), 1..20),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..40),
    ) {
        let mut net = Net::new(3, seed);
        net.run(2 * SECOND);
        let one = net.members[&NodeId(1)].incarnation;
        for data in &garbage {
            net.deliver(NodeId(1), one, NodeId(2), data);
        }
        for (at, value) in flips {
            let mut data = net.capture().to_vec();
            let at = at.index(data.len());
            data[at] ^= value;
            net.deliver(NodeId(1), one, NodeId(2), &data);
            net.run(20 * MS);
        }
        net.run_until(10 * SECOND, "the view is correct again", Net::is_true_view);
    }

    /// Gossip from a non-member must be ignored. Otherwise two forged datagrams would be enough to make the SWIM
    /// library declare every member dead.
    #[test]
    fn a_datagram_from_a_non_member_changes_nothing(node in 4u64.., incarnation: u64, renewal: u32) {
        let mut net = Net::new(3, 1);
        net.run(SECOND);
        let downs = (1..=3).map(|id| foca::Member::down(*net.nodes[&NodeId(id)].swim.identity())).collect();
        let mut data = forged(&net, Message::Gossip, Some(downs));
        let (now, before) = (net.clock(), format!("{:?}", net.nodes[&NodeId(2)]));
        let target = net.nodes.get_mut(&NodeId(2)).unwrap();
        let mut out = Vec::new();
        // The authenticated sender is not a member.
        let dropped = target.datagram(now, NodeId(node), Incarnation(incarnation), &data, &mut out);
        prop_assert_eq!(dropped, Err(Dropped::Stranger));
        // A member signs the datagram, but the datagram's header names a non-member as the sender.
        let id = Identity { node: NodeId(node), incarnation: Incarnation(incarnation), renewal };
        let mut datagram = Datagram::read(&data).unwrap();
        datagram.header.src = id;
        datagram.write(&mut data).unwrap();
        prop_assert_eq!(target.datagram(now, NodeId(1), Incarnation(1), &data, &mut out), Err(Dropped::Mismatch));
        prop_assert!(out.is_empty());
        prop_assert_eq!(format!("{target:?}"), before);
    }
}
