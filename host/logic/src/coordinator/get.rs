//! One read as its coordinator sees it: a record from one owner, digests from R - 1 others, and whatever it takes to
//! make R of them agree. More owners are asked when one refuses, its link breaks, or the answers are late (a hedge).
//!
//! After the reply the differences that it met are mended: owners that hold something else than the merged record get
//! what they lack (DDIA chapter 5, read repair).

use crate::coordinator::put::reasons;
use crate::coordinator::quorum::{Spread, Tally, Verdict};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::port::{Policy, Resolve};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::message::{ReadOutcome, Refused, Want};
use crate::replica;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The digest of the empty record.
const ABSENT: u64 = 0;

/// What one owner said so far.
#[derive(Clone, Debug)]
enum Heard {
    Nothing,
    Digest(u64),
    Record(u64, Record),
    Refused,
}

#[derive(Clone, Debug)]
struct Owner {
    node: NodeId,
    heard: Heard,
    /// The last question; `None`: not asked.
    asked: Option<Want>,
    /// Its link broke while the answer was under way.
    lost: bool,
    /// The merged record that it was sent what it lacks of, by digest.
    mended: Option<u64>,
}

impl Owner {
    /// The digest of what this owner holds, as far as it told. Nothing while a record that it shall still show is on
    /// its way: that will tell more.
    fn told(&self) -> Option<u64> {
        match self.heard {
            Heard::Record(digest, _) => Some(digest),
            Heard::Digest(digest) => (self.lost || !self.owes(Want::Record)).then_some(digest),
            Heard::Nothing | Heard::Refused => None,
        }
    }

    /// Versions of a merged record that this owner lacks, and the causal context to send with them. An owner that lacks
    /// none has more than the merge left: it gets all versions, so that its resolver runs again.
    ///
    /// Each version travels in its own message, and messages get lost. If each carried the whole context, the owner
    /// would delete the predecessors of a version that never arrives. So the context goes with the last missing
    /// version, which a later read finds.
    fn lacks(&self, merged: &Record) -> (Vec<Version>, Context) {
        let all = merged.versions();
        let is_missing = |v: &&Version| !matches!(&self.heard, Heard::Record(_, record) if record.holds(v));
        let missing: Vec<Version> = all.iter().filter(is_missing).cloned().collect();
        let past = if missing.len() > 1 { Context::default() } else { merged.past().clone() };
        (if missing.is_empty() { all.to_vec() } else { missing }, past)
    }

    /// The digest of the record that we hold of this owner.
    fn held(&self) -> Option<u64> {
        match self.heard {
            Heard::Record(digest, _) => Some(digest),
            Heard::Nothing | Heard::Digest(_) | Heard::Refused => None,
        }
    }

    fn owes(&self, want: Want) -> bool {
        let open = match self.heard {
            Heard::Nothing => true,
            Heard::Digest(_) => want == Want::Record,
            Heard::Record(..) | Heard::Refused => false,
        };
        open && self.asked == Some(want)
    }
}

/// A read under way.
#[derive(Clone, Debug)]
pub struct ReadOp {
    /// Which record.
    pub key: Key,
    policy: Policy,
    needed: u8,
    owners: Vec<Owner>,
    refusals: BTreeSet<Refused>,
    spread: Spread,
    began: (MonoUs, Epoch),
    tells_deletes: bool,
    quorum: Option<u8>,
    floor: Hlc,
}

/// What one owner lacks, found by a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repair {
    /// Who.
    pub owner: NodeId,
    /// True when it holds nothing of the key.
    pub absent: bool,
    /// To be merged into its record as they are: nothing of them is new.
    pub versions: Vec<Version>,
    /// Dots that those supersede.
    pub past: Context,
}

/// What an answer leads to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Wait for more answers.
    Wait,
    /// Ask these owners.
    Ask(Vec<(NodeId, Want)>),
    /// It is over.
    Done(Reply),
}

impl ReadOp {
    /// A read of `key` that needs `needed` of `owners`, the ones that will answer soonest first: the first is asked for
    /// its record, the next for their digests, and no more than are needed.
    #[must_use]
    pub fn new(key: Key, owners: impl IntoIterator<Item = NodeId>, needed: u8, policy: Policy) -> Self {
        let want = |i| match i {
            0 => Some(Want::Record),
            i if i < usize::from(needed) => Some(Want::Digest),
            _ => None,
        };
        let owner = |(i, node)| Owner { node, heard: Heard::Nothing, asked: want(i), lost: false, mended: None };
        let owners = owners.into_iter().enumerate().map(owner).collect();
        let (refusals, spread) = (BTreeSet::new(), Spread::default());
        let began = (0, Epoch(0));
        Self {
            key,
            policy,
            needed,
            owners,
            refusals,
            spread,
            began,
            tells_deletes: false,
            quorum: None,
            floor: Hlc::ZERO,
        }
    }

    /// The same, answered by owners that lie so far apart.
    #[must_use]
    pub fn spread(self, spread: Spread) -> Self {
        let mut op = Self { spread, ..self };
        if spread.zones_min > 1 {
            // Those in zones of their own first; they are asked for their digests when the first owner has answered.
            while let Some(i) = op.lacking() {
                op.owners[i].asked = Some(Want::Digest);
            }
        }
        op
    }

    /// The same, begun at that moment, in that epoch.
    #[must_use]
    pub fn began(self, began: (MonoUs, Epoch)) -> Self {
        Self { began, ..self }
    }

    /// The same for somebody who wants to hear of deletes as well, among the versions of a good answer, if `tells`.
    #[must_use]
    pub fn telling_deletes(self, tells: bool) -> Self {
        Self { tells_deletes: tells, ..self }
    }

    /// Whether deletes are among the versions of a good answer.
    #[must_use]
    pub fn tells_deletes(&self) -> bool {
        self.tells_deletes
    }

    /// The same for a client that has said how many owners must answer, if it has.
    #[must_use]
    pub fn asked(self, quorum: Option<u8>) -> Self {
        Self { quorum, ..self }
    }

    /// Makes the read wait for a version with at least this timestamp: see [`crate::protocol::session`].
    #[must_use]
    pub fn at_least(self, floor: Hlc) -> Self {
        Self { floor, ..self }
    }

    /// The timestamp that the answer must reach.
    #[must_use]
    pub const fn floor(&self) -> Hlc {
        self.floor
    }

    /// True when a quorum has answered, and only with versions below [`Self::floor`].
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.latest() < self.floor && self.tally().verdict() == Verdict::Won
    }

    fn latest(&self) -> Hlc {
        self.records().filter_map(Record::latest).max().unwrap_or(Hlc::ZERO)
    }

    /// Owners that must answer, if the client has said it, and the distinct zones that they must lie in.
    #[must_use]
    pub fn wants(&self) -> (Option<u8>, u8) {
        (self.quorum, self.spread.zones_min)
    }

    /// Whether these are the owners that it asks, in any order.
    #[must_use]
    pub fn is_for(&self, owners: &[NodeId]) -> bool {
        self.owners.len() == owners.len() && self.owners.iter().all(|owner| owners.contains(&owner.node))
    }

    /// When it began, and in which epoch: owners and quorum are those of then.
    #[must_use]
    pub fn begun(&self) -> (MonoUs, Epoch) {
        self.began
    }

    /// The owner to ask next, if those who were asked and may answer are too few, or too close together.
    fn lacking(&self) -> Option<usize> {
        let in_play = |o: &Owner| o.asked.is_some() && !o.lost && !matches!(o.heard, Heard::Refused);
        let seats = self.owners.iter().enumerate().fold(0, |seats, (i, o)| seats | u16::from(in_play(o)) << i);
        if self.tally().suffices(seats, &self.spread) {
            return None;
        }
        let fresh = (0..self.owners.len()).filter(|i| self.owners[*i].asked.is_none());
        self.spread.next_to_ask(seats, fresh)
    }

    /// Who owes an answer, and to which question.
    pub fn unanswered(&self) -> impl Iterator<Item = (NodeId, Want)> + '_ {
        self.owners.iter().filter_map(|o| o.asked.filter(|want| o.owes(*want)).map(|want| (o.node, want)))
    }

    /// Takes in one owner's answer.
    pub fn answered(&mut self, node: NodeId, outcome: ReadOutcome, resolve: &dyn Resolve, wall_ms: u64) -> Next {
        if self.hear(node, outcome) { self.next(resolve, wall_ms) } else { Next::Wait }
    }

    /// Takes in an answer that nobody waits for any more; [`Self::repairs`] says what it leads to.
    pub fn late(&mut self, node: NodeId, outcome: ReadOutcome) {
        self.hear(node, outcome);
    }

    /// False for a node that is no owner.
    fn hear(&mut self, node: NodeId, outcome: ReadOutcome) -> bool {
        let Some(owner) = self.owners.iter_mut().find(|o| o.node == node) else { return false };
        owner.lost = false;
        match outcome {
            ReadOutcome::Record(record) => owner.heard = Heard::Record(record.digest(), record),
            ReadOutcome::Digest(digest) if matches!(owner.heard, Heard::Nothing | Heard::Refused) => {
                owner.heard = Heard::Digest(digest);
            }
            ReadOutcome::Digest(_) => {}
            // Of a read that nobody waits for any more: the others are asked again in the owner's epoch.
            ReadOutcome::StaleEpoch { .. } => owner.heard = Heard::Refused,
            ReadOutcome::Refused(refused) => {
                owner.heard = Heard::Refused;
                self.refusals.insert(refused);
            }
        }
        true
    }

    /// The link to an owner broke: what it owes will not come, so somebody else is asked, if there is somebody.
    pub fn lost(&mut self, node: NodeId) -> Next {
        match self.owners.iter_mut().find(|o| o.node == node && o.asked.is_some_and(|want| o.owes(want))) {
            Some(owner) => {
                owner.lost = true;
                self.ask(false)
            }
            None => Next::Wait,
        }
    }

    /// The answers are late: everybody is asked.
    pub fn hedge(&mut self) -> Next {
        self.ask(true)
    }

    /// Owners whose record we hold, or whose digest equals a record that we hold, count.
    fn tally(&self) -> Tally {
        let mut tally = Tally::new(self.owners.len(), self.needed).spread(self.spread);
        for (i, owner) in self.owners.iter().enumerate() {
            match &owner.heard {
                Heard::Record(..) => tally.ack(i),
                Heard::Digest(digest) if self.holds(*digest) => tally.ack(i),
                Heard::Refused => tally.refuse(i),
                Heard::Nothing | Heard::Digest(_) => {}
            }
        }
        tally
    }

    fn holds(&self, digest: u64) -> bool {
        self.owners.iter().any(|o| o.held() == Some(digest))
    }

    fn next(&mut self, resolve: &dyn Resolve, wall_ms: u64) -> Next {
        let tally = self.tally();
        match tally.verdict() {
            Verdict::Won if self.is_behind() => self.ask(true),
            Verdict::Won => Next::Done(Ok(self.answer(resolve, wall_ms))),
            Verdict::Lost => Next::Done(Err(quorum_lost(&tally, &self.refusals))),
            Verdict::Pending => self.ask(false),
        }
    }

    /// Questions that the answers so far lead to; with `everybody` also to owners that nobody needs yet.
    fn ask(&mut self, everybody: bool) -> Next {
        let mut asks = Vec::new();
        let mut put = |owner: &mut Owner, want| {
            owner.asked = Some(want);
            asks.push((owner.node, want));
        };
        let held: Vec<u64> = self.owners.iter().filter_map(Owner::held).collect();
        if held.is_empty() {
            // One record at least must be on its way; where answers are late one more, for owners remember digests.
            if everybody || !self.owners.iter().any(|o| o.owes(Want::Record) && !o.lost) {
                let known = self.owners.iter().position(|o| matches!(o.heard, Heard::Digest(_)) && o.told().is_some());
                let fresh = || self.owners.iter().position(|o| o.asked.is_none());
                if let Some(i) = known.or_else(fresh) {
                    put(&mut self.owners[i], Want::Record);
                }
            }
        } else {
            // A digest that matches nothing we hold has to be looked at.
            let odd = |o: &&mut Owner| matches!(o.heard, Heard::Digest(d) if !held.contains(&d));
            self.owners
                .iter_mut()
                .filter(odd)
                .filter(|o| o.asked != Some(Want::Record))
                .for_each(|o| put(o, Want::Record));
        }
        if everybody {
            self.owners.iter_mut().filter(|o| o.asked.is_none()).for_each(|o| put(o, Want::Digest));
        }
        while let Some(i) = self.lacking() {
            let owner = &mut self.owners[i];
            owner.asked = Some(Want::Digest);
            asks.push((owner.node, Want::Digest));
        }
        if asks.is_empty() { Next::Wait } else { Next::Ask(asks) }
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.owners.iter().filter_map(|o| match &o.heard {
            Heard::Record(_, record) => Some(record),
            Heard::Nothing | Heard::Digest(_) | Heard::Refused => None,
        })
    }

    fn answer(&self, resolve: &dyn Resolve, wall_ms: u64) -> Answer {
        let merged = replica::merge(resolve, self.policy, self.records().cloned());
        let context = self.policy.causal.then(|| merged.context());
        let told = |v: &Version| if self.tells_deletes { !v.is_expired(wall_ms) } else { !v.is_absent(wall_ms) };
        let versions = merged.into_versions().into_iter().filter(told).collect();
        Answer::Found { versions, context, latest: self.latest() }
    }

    /// Owners that hold something else than the merge of all records that were seen, each once per merged record.
    /// Tombstones and expired versions are mended like all others: whether they show is the business of readers.
    pub fn repairs(&mut self, resolve: &dyn Resolve) -> Vec<Repair> {
        let mut told = self.owners.iter().filter_map(Owner::told);
        let first = told.next();
        if told.all(|digest| Some(digest) == first) {
            return Vec::new();
        }
        let merged = replica::merge(resolve, self.policy, self.records().cloned());
        if merged.is_empty() {
            return Vec::new();
        }
        let digest = merged.digest();
        let differs = |o: &&mut Owner| o.mended != Some(digest) && o.told().is_some_and(|told| told != digest);
        let mend = |owner: &mut Owner| {
            owner.mended = Some(digest);
            let absent = owner.told() == Some(ABSENT);
            let (versions, past) = owner.lacks(&merged);
            Repair { owner: owner.node, absent, versions, past }
        };
        self.owners.iter_mut().filter(differs).map(mend).collect()
    }

    /// Bytes of the values that it holds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records().flat_map(Record::versions).map(Version::value_bytes).sum()
    }

    /// The error at the deadline.
    #[must_use]
    pub fn timed_out(&self) -> OpError {
        if self.is_behind() {
            return OpError::BehindSession;
        }
        let heard = |o: &&Owner| matches!(o.heard, Heard::Digest(_) | Heard::Record(..));
        OpError::Timeout {
            write: false,
            acks: self.owners.iter().filter(heard).count() as u8,
            needed: self.needed,
            owners: self.owners.len() as u8,
            hints: 0,
        }
    }
}

/// The error of a read that too many owners have refused.
pub(crate) fn quorum_lost(tally: &Tally, refusals: &BTreeSet<Refused>) -> OpError {
    let (acks, needed, owners) = (tally.acks(), tally.needed(), tally.owners());
    OpError::QuorumLost { write: false, acks, needed, owners, hints: 0, refused: reasons(refusals) }
}

#[cfg(test)]
mod tests;
