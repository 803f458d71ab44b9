//! Failure detection with SWIM (Das et al. 2002, with suspicion and refutation), implemented by the foca crate.
//!
//! The cluster's epoch log decides which nodes are *members*; this module only detects which members *respond*. The
//! result affects routing and hints, never ownership.
//!
//! foca trusts all its input, so this module validates each datagram first. The whole datagram must be well-formed. The
//! authenticated sender must be a member, and must use its current incarnation (start number). Updates about other
//! nodes reach foca only if they name a member with its current incarnation.

use crate::cluster;
use crate::model::id::{Incarnation, NodeId};
use crate::model::time::MonoUs;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use codec::{Datagram, GossipCodec, Identity, RENEWALS_MAX};
use core::fmt;
use core::num::{NonZeroU8, NonZeroUsize};
use core::time::Duration;
use foca::{Foca, Message, NoCustomBroadcast, Notification, PeriodicParams, Timer};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use timers::{TimerAction, Timers};

mod codec;
mod timers;

#[cfg(test)]
mod tests;

/// Maximum size of a datagram before it is signed, in bytes. With the signature it still fits one Ethernet frame.
pub const DATAGRAM_BYTES_MAX: usize = 1_300;

/// An indirect SWIM probe uses this many members more than the gossip fanout.
///
/// Under packet loss, each extra member makes false suspicions five times rarer. That matters in large clusters, where
/// every suspicion is gossiped to all members.
const EXTRA_PROBERS: usize = 2;

/// Maximum number of apparently dead members that this node tries to contact per round. The next round tries the rest.
const ANNOUNCES_MAX: usize = 16;

/// Long links make the failure detector at most this many times slower.
const SLOWDOWN_MAX: u64 = 10;

/// Timing of the failure detector. The defaults suit one data centre: a dead node is detected within about two seconds.
/// A node that hangs for less than a second is not declared down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GossipSettings {
    /// Interval between probes of one other member, in milliseconds.
    pub probe_period_ms: u64,
    /// Timeout of a direct probe before indirect probes are sent, in milliseconds. Less than the probe period.
    pub probe_timeout_ms: u64,
    /// Time that a suspected member has to refute the suspicion, in milliseconds. At least the probe period.
    pub suspicion_ms: u64,
    /// Interval between gossip rounds, in milliseconds. Each round spreads membership updates, which also travel
    /// piggybacked on the failure detector's probes.
    pub gossip_period_ms: u64,
    /// Interval between attempts to contact members that seem dead, in milliseconds.
    pub announce_period_ms: u64,
    /// Number of members that a node sends to in each gossip round. An indirect probe uses `fanout + 2` members.
    pub fanout: u8,
}

impl Default for GossipSettings {
    fn default() -> Self {
        Self {
            probe_period_ms: 300,
            probe_timeout_ms: 120,
            suspicion_ms: 900,
            gossip_period_ms: 100,
            announce_period_ms: 1_000,
            fanout: 3,
        }
    }
}

impl GossipSettings {
    /// Clamps the gossip settings to workable values, since a zero period would cause an endless loop. Config
    /// validation already rejects values outside these bounds.
    fn clamped(&self) -> Self {
        let probe_period_ms = self.probe_period_ms.max(2);
        Self {
            probe_period_ms,
            probe_timeout_ms: self.probe_timeout_ms.clamp(1, probe_period_ms - 1),
            suspicion_ms: self.suspicion_ms.max(1),
            gossip_period_ms: self.gossip_period_ms.max(1),
            announce_period_ms: self.announce_period_ms.max(1),
            fanout: self.fanout.max(1),
        }
    }

    fn foca(&self) -> foca::Config {
        let fanout = NonZeroUsize::new(usize::from(self.fanout)).unwrap_or(NonZeroUsize::MIN);
        let gossip = PeriodicParams { frequency: Duration::from_millis(self.gossip_period_ms), num_members: fanout };
        foca::Config {
            probe_period: Duration::from_millis(self.probe_period_ms),
            probe_rtt: Duration::from_millis(self.probe_timeout_ms),
            num_indirect_probes: fanout.saturating_add(EXTRA_PROBERS),
            max_transmissions: const { NonZeroU8::new(10).expect("10 is not 0") },
            suspect_to_down_after: Duration::from_millis(self.suspicion_ms),
            // The SWIM library must never remove a member by itself. Members are removed only when the caller passes a
            // new member list to `Membership::roster`.
            remove_down_after: None,
            max_packet_size: const { NonZeroUsize::new(DATAGRAM_BYTES_MAX).expect("the limit is not 0") },
            notify_down_members: true,
            // Turn off the SWIM library's periodic attempts to contact other members (announces), because this module
            // makes its own. The library gives up when all members seem dead, which is exactly when a node needs these
            // attempts.
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(gossip),
        }
    }
}

/// Why a gossip datagram was dropped. A dropped datagram has no effect on the failure detector.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, thiserror::Error)]
pub enum Dropped {
    /// The datagram's sender is not a member, or the datagram is an indirect probe that names a non-member.
    #[error("it is from or about a node that is not a member")]
    Stranger,
    /// The datagram was sent before its sender's latest restart, so it has an outdated incarnation.
    #[error("its sender has restarted since")]
    Stale,
    /// The gossip datagram was dropped because its sender has restarted, and this node has not yet applied the epoch
    /// log entry that records the restart.
    #[error("its sender's incarnation is not in our epoch log yet")]
    Ahead,
    /// The datagram is addressed to another node, or to another run of this node. It was replayed or misrouted.
    #[error("it is not for this incarnation of this node")]
    Misdirected,
    /// The sender in the header is not the node that signed the datagram.
    #[error("it names another sender than the one that authenticated it")]
    Mismatch,
    /// The datagram can't be decoded, or its content is invalid.
    #[error("it can't be read")]
    Malformed,
}

impl Dropped {
    /// All reasons for dropping a gossip datagram, so that each can have a counter.
    pub const ALL: [Self; 6] =
        [Self::Stranger, Self::Stale, Self::Ahead, Self::Misdirected, Self::Mismatch, Self::Malformed];

    /// A short, stable name for the reason why a datagram was dropped, for use in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stranger => "stranger",
            Self::Stale => "stale",
            Self::Ahead => "ahead",
            Self::Misdirected => "misdirected",
            Self::Mismatch => "mismatch",
            Self::Malformed => "malformed",
        }
    }
}

type Swim = Foca<Identity, GossipCodec, ChaCha8Rng, NoCustomBroadcast>;

/// Outgoing datagrams: the recipient, and the bytes that the caller must sign and send.
pub type Datagrams = Vec<(NodeId, Bytes)>;

/// The SWIM failure detector of this node. It is tied to one incarnation (start number) of the node, so a new
/// incarnation needs a new detector.
pub struct Membership {
    me: NodeId,
    incarnation: Incarnation,
    swim: Swim,
    timers: Timers,
    /// The admitted members, including this node. Empty if this node is not a member.
    roster: BTreeMap<NodeId, Incarnation>,
    /// Other members that seem alive.
    alive: BTreeSet<NodeId>,
    /// The members that seemed alive at the last call of [`Membership::take_changes`].
    reported: BTreeSet<NodeId>,
    /// The round-robin cursor for contacting members that seem dead: the last one that this node tried.
    announced: NodeId,
    announce_us: u64,
    /// The configured period. If a timer is later than that, the failure detector assumes that this process was paused.
    probe_period_us: u64,
    /// The factor by which probes and suspicions take longer than configured.
    slowdown: u64,
    /// Total time that this process was paused. The failure detector excludes this time when it measures timeouts.
    paused_us: u64,
    scratch: Vec<u8>,
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership")
            .field("identity", self.swim.identity())
            .field("roster", &self.roster)
            .field("alive", &self.alive)
            .finish_non_exhaustive()
    }
}

impl Membership {
    /// Creates a failure detector that has no members until the first call of [`Membership::roster`].
    ///
    /// `incarnation` is the start number that the cluster assigned to this process. Equal seeds and inputs give equal
    /// outputs.
    #[must_use]
    pub fn new(me: NodeId, incarnation: Incarnation, seed: u64, settings: &GossipSettings) -> Self {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        let settings = settings.clamped();
        Self {
            me,
            incarnation,
            swim: Foca::new(Identity::new(me, incarnation), settings.foca(), rng, GossipCodec),
            timers: Timers::default(),
            roster: BTreeMap::new(),
            alive: BTreeSet::new(),
            reported: BTreeSet::new(),
            announced: me,
            announce_us: settings.announce_period_ms.saturating_mul(1_000),
            probe_period_us: settings.probe_period_ms.saturating_mul(1_000),
            slowdown: 1,
            paused_us: 0,
            scratch: Vec::new(),
        }
    }

    /// Sets the list of cluster members. Call this whenever the members may have changed.
    ///
    /// This node gossips only with the listed members, and forgets all others. It assumes that a new or restarted
    /// member is alive, and starts to probe it. If that member is in fact down, the probes detect this in the usual
    /// time.
    pub fn roster(&mut self, now: MonoUs, members: &BTreeMap<NodeId, cluster::Member>, out: &mut Datagrams) {
        let mut roster = BTreeMap::new();
        // A node that is not a member gossips with no other node.
        if members.contains_key(&self.me) {
            // Skip members whose incarnation (start number) is zero. The cluster has not yet recorded any start of
            // them.
            roster.extend(members.iter().map(|(id, m)| (*id, m.incarnation)).filter(|(_, i)| *i > Incarnation(0)));
            roster.insert(self.me, self.incarnation);
        }
        if roster == self.roster {
            return;
        }
        let before = core::mem::replace(&mut self.roster, roster);
        let now = self.running_time(now);
        for id in before.keys().filter(|id| !self.roster.contains_key(id)).copied().collect::<Vec<_>>() {
            self.forget(now, id, out);
        }
        let newcomers: Vec<Identity> = self
            .roster
            .iter()
            .filter(|(id, incarnation)| **id != self.me && before.get(id) != Some(incarnation))
            .map(|(id, incarnation)| Identity::new(*id, *incarnation))
            .collect();
        for id in newcomers {
            let presumed = core::iter::once(foca::Member::alive(id));
            self.drive(now, out, |swim, runtime| swim.apply_many(presumed, false, &mut *runtime));
            self.drive(now, out, |swim, runtime| swim.announce(id, &mut *runtime));
        }
        self.timers.set(now.saturating_add(self.announce_us), TimerAction::Announce);
        self.resume_probing(now, out);
    }

    /// Handles a gossip datagram. The caller has verified the sender's node id (`from`) and start number
    /// (`incarnation`) by the datagram's signature.
    ///
    /// # Errors
    /// [`Dropped`] if the datagram is rejected. The failure detector is then unchanged.
    pub fn datagram(
        &mut self,
        now: MonoUs,
        from: NodeId,
        incarnation: Incarnation,
        data: &[u8],
        out: &mut Datagrams,
    ) -> Result<(), Dropped> {
        let mut datagram = self.admit(from, incarnation, data)?;
        let now = self.running_time(now);
        let renewal = self.reported_rejoin_count(&datagram);
        if renewal > self.swim.identity().renewal {
            self.renew_above(now, renewal, out);
        }
        if let Some(updates) = &mut datagram.updates {
            let me = *self.swim.identity();
            let roster = &self.roster;
            updates.retain(|member| {
                let id = member.id();
                if id.node == me.node { *id == me } else { is_current(roster, id) }
            });
        }
        // Invalid membership updates have been removed from the datagram. Encode it again, so that the SWIM library
        // (foca) reads only validated data.
        let mut checked = core::mem::take(&mut self.scratch);
        let written = datagram.write(&mut checked).is_ok();
        let taken =
            written && self.drive(now, out, |swim, runtime| swim.handle_data(&checked, &mut *runtime)).is_some();
        self.scratch = checked;
        self.resume_probing(now, out);
        if taken { Ok(()) } else { Err(Dropped::Malformed) }
    }

    /// Stretches probes and suspicions until a probe period holds the longest round trip. Otherwise all probes of a far
    /// member would fail.
    pub fn allow_for(&mut self, round_trip_us: u64) {
        self.slowdown = (round_trip_us + round_trip_us / 4).div_ceil(self.probe_period_us).clamp(1, SLOWDOWN_MAX);
    }

    /// Fires all timers that are due.
    pub fn tick(&mut self, now: MonoUs, out: &mut Datagrams) {
        let now = self.running_time(now);
        // The loop terminates because no period is zero: a timer that fires is rescheduled for later than `now`.
        while let Some(due) = self.timers.pop(now) {
            match due {
                TimerAction::Announce => self.announce(now, out),
                TimerAction::Swim(timer) => {
                    let done = self.drive(now, out, |swim, runtime| swim.handle_timer(timer, &mut *runtime));
                    debug_assert!(done.is_some(), "foca got a timer out of order");
                }
            }
        }
        self.resume_probing(now, out);
    }

    /// When [`Membership::tick`] must be called next; `None` before the first member list is set.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonoUs> {
        self.timers.next().map(|at| at.saturating_add(self.paused_us))
    }

    /// Whether `node` seems alive. Always true for this node itself. False for non-members, and for members that have
    /// never started in this cluster.
    ///
    /// A member counts as alive until probes of it fail. This is the safer error: a write sent to a dead member only
    /// costs a hint, but a write that skips a live member may miss its quorum.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.me || self.alive.contains(&node)
    }

    /// The other members whose liveness has changed since the last call, sorted by id. `true` means alive.
    pub fn take_changes(&mut self) -> Vec<(NodeId, bool)> {
        if self.alive == self.reported {
            return Vec::new();
        }
        let changes = self.alive.symmetric_difference(&self.reported).map(|id| (*id, self.alive.contains(id)));
        let changes = changes.collect();
        self.reported.clone_from(&self.alive);
        changes
    }

    /// Decodes and validates a datagram. The datagram must be complete, come from a member, and be addressed to this
    /// node. If it belongs to an indirect probe, the third node involved must be a member too.
    fn admit(&self, from: NodeId, incarnation: Incarnation, data: &[u8]) -> Result<Datagram, Dropped> {
        if from == self.me {
            return Err(Dropped::Stranger);
        }
        let known = self.roster.get(&from).ok_or(Dropped::Stranger)?;
        if incarnation != *known {
            return Err(if incarnation < *known { Dropped::Stale } else { Dropped::Ahead });
        }
        if data.len() > DATAGRAM_BYTES_MAX {
            return Err(Dropped::Malformed);
        }
        let datagram = Datagram::read(data).map_err(|_| Dropped::Malformed)?;
        let header = &datagram.header;
        if (header.src.node, header.src.incarnation) != (from, incarnation) {
            return Err(Dropped::Mismatch);
        }
        if (header.dst.node, header.dst.incarnation) != (self.me, self.incarnation) {
            return Err(Dropped::Misdirected);
        }
        if header.src.renewal > RENEWALS_MAX || header.dst.renewal > RENEWALS_MAX {
            return Err(Dropped::Malformed);
        }
        let carries_updates = !matches!(header.message, Message::Announce | Message::TurnUndead);
        if datagram.updates.is_some() && !carries_updates {
            return Err(Dropped::Malformed);
        }
        match &header.message {
            Message::PingReq { target: id, .. }
            | Message::IndirectPing { origin: id, .. }
            | Message::IndirectAck { target: id, .. }
            | Message::ForwardedAck { origin: id, .. } => {
                if id.node == self.me {
                    return Err(Dropped::Malformed);
                }
                if !is_current(&self.roster, id) {
                    return Err(Dropped::Stranger);
                }
            }
            _ => {}
        }
        Ok(datagram)
    }

    /// Returns how often this node has rejoined gossip after being wrongly declared down, according to the highest
    /// count in `datagram`. Ignores counts from before the node's last restart.
    fn reported_rejoin_count(&self, datagram: &Datagram) -> u32 {
        let about = datagram.updates.iter().flatten().map(foca::Member::id);
        about
            .chain(core::iter::once(&datagram.header.dst))
            .filter(|id| (id.node, id.incarnation) == (self.me, self.incarnation) && id.renewal <= RENEWALS_MAX)
            .map(|id| id.renewal)
            .max()
            .unwrap_or(0)
    }

    /// Raises this node's rejoin count above `renewal`, a count that gossip wrongly reports for it. Otherwise the other
    /// members would ignore this node's messages as outdated.
    fn renew_above(&mut self, now: MonoUs, renewal: u32, out: &mut Datagrams) {
        let heard = Identity { renewal, ..*self.swim.identity() };
        if let Some(next) = foca::Identity::renew(&heard) {
            self.drive(now, out, |swim, runtime| swim.change_identity(next, &mut *runtime));
        }
    }

    /// Contacts members that seem dead, so that the two sides of a healed network partition find each other.
    fn announce(&mut self, now: MonoUs, out: &mut Datagrams) {
        let after = self.roster.range((core::ops::Bound::Excluded(self.announced), core::ops::Bound::Unbounded));
        let targets: Vec<Identity> = after
            .chain(self.roster.range(..=self.announced))
            .filter(|(id, _)| **id != self.me && !self.alive.contains(id))
            .take(ANNOUNCES_MAX)
            .map(|(id, incarnation)| self.identity_of(*id, *incarnation))
            .collect();
        for id in targets {
            self.announced = id.node;
            self.drive(now, out, |swim, runtime| swim.announce(id, &mut *runtime));
        }
        self.timers.set(now.saturating_add(self.announce_us), TimerAction::Announce);
    }

    /// Returns the SWIM identity to address a member by: the one last seen in gossip, or else one with a rejoin count
    /// of zero. A wrong guess is harmless, because the member can correct it.
    fn identity_of(&self, node: NodeId, incarnation: Incarnation) -> Identity {
        let known = self.swim.iter_membership_state().map(foca::Member::id).find(|id| id.node == node);
        known.filter(|id| id.incarnation == incarnation).copied().unwrap_or(Identity::new(node, incarnation))
    }

    fn forget(&mut self, now: MonoUs, node: NodeId, out: &mut Datagrams) {
        let known = self.swim.iter_membership_state().map(foca::Member::id).find(|id| id.node == node).copied();
        if let Some(id) = known.filter(|id| id.node != self.me) {
            let down = core::iter::once(foca::Member::down(id));
            self.drive(now, out, |swim, runtime| swim.apply_many(down, false, &mut *runtime));
            self.drive(now, out, |swim, runtime| swim.handle_timer(Timer::RemoveDown(id), &mut *runtime));
        }
        self.timers.forget(node);
        self.alive.remove(&node);
    }

    /// Makes the SWIM library (foca) resume probing. When this node takes a new SWIM identity, foca stops probing until
    /// it gets input. So pass it an empty list of membership updates, which wakes it up.
    fn resume_probing(&mut self, now: MonoUs, out: &mut Datagrams) {
        self.drive(now, out, |swim, runtime| swim.apply_many(core::iter::empty(), false, &mut *runtime));
    }

    /// The failure detector's clock: monotonic time, minus the time that this process was paused.
    ///
    /// Right after a pause, the acks of other members are still unread in the socket. If the pause counted, all pending
    /// probes would time out.
    fn running_time(&mut self, now: MonoUs) -> MonoUs {
        let seen = now.saturating_sub(self.paused_us);
        match self.timers.next() {
            Some(due) if seen.saturating_sub(due) > self.probe_period_us => {
                self.paused_us += seen - due;
                due
            }
            _ => seen,
        }
    }

    /// Calls the SWIM library (foca), and carries out its sends, timers and notifications. `None` if the call failed.
    fn drive(
        &mut self,
        now: MonoUs,
        out: &mut Datagrams,
        call: impl FnOnce(&mut Swim, &mut FocaRuntime<'_>) -> Result<(), foca::Error>,
    ) -> Option<()> {
        let mut runtime = FocaRuntime {
            now,
            slowdown: self.slowdown,
            roster: &self.roster,
            timers: &mut self.timers,
            alive: &mut self.alive,
            out,
        };
        call(&mut self.swim, &mut runtime).ok()
    }
}

/// Returns true if a SWIM identity belongs to a member's latest start, and its count of gossip rejoins is plausible (at
/// most [`RENEWALS_MAX`]).
fn is_current(roster: &BTreeMap<NodeId, Incarnation>, id: &Identity) -> bool {
    id.renewal <= RENEWALS_MAX && roster.get(&id.node) == Some(&id.incarnation)
}

/// Receives the datagrams, timers and notifications that one call of the SWIM library (foca) produces.
struct FocaRuntime<'a> {
    now: MonoUs,
    slowdown: u64,
    roster: &'a BTreeMap<NodeId, Incarnation>,
    timers: &'a mut Timers,
    alive: &'a mut BTreeSet<NodeId>,
    out: &'a mut Datagrams,
}

impl foca::Runtime<Identity> for FocaRuntime<'_> {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(id) => drop(self.alive.insert(id.node)),
            Notification::MemberDown(id) => drop(self.alive.remove(&id.node)),
            // Ignore the notification that a member has a new SWIM identity. If the member also went up or down, a
            // separate notification reports that.
            Notification::Rename(..)
            // Ignore notifications about this node. If others declare it down, it keeps running and rejoins.
            | Notification::Active | Notification::Idle | Notification::Defunct | Notification::Rejoin(_) => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        if is_current(self.roster, &to) {
            self.out.push((to.node, Bytes::copy_from_slice(data)));
        }
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        let slowdown = if matches!(timer, Timer::PeriodicGossip(_)) { 1 } else { self.slowdown };
        let after_us = u64::try_from(after.as_micros()).unwrap_or(u64::MAX).saturating_mul(slowdown);
        self.timers.set(self.now.saturating_add(after_us), TimerAction::Swim(timer));
    }
}
