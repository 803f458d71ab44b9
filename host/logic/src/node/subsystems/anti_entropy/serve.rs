//! Serves the anti-entropy requests of other owners. This node keeps no state between two requests.

use super::{AntiEntropy, SyncNeighbors};
use crate::cluster::RingDigest;
use crate::index::digest::{Age, root};
use crate::model::id::{Epoch, Key, NodeId};
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::subsystems::acceptor::Acceptor;
use crate::protocol::event::Effect;
use crate::protocol::exchange::{Found, SyncAnswer, SyncAsk, SyncRefused, Work};
use crate::protocol::job::{Job, MoveJob, MoveOutcome, MoveWork};
use crate::protocol::message::{Message, Tag, WriteOutcome};
use alloc::vec::Vec;

/// An anti-entropy request from a peer. This node responds once its disk operations for the request are done.
#[derive(Debug)]
pub(super) struct ServedRequest {
    peer: NodeId,
    /// The id that the requesting owner gave its request. The response repeats it.
    tag: Tag,
    root: u128,
    /// The number of unfinished disk writes for the versions that the peer sent with its request. This node waits for
    /// these writes before it reads the records for its response.
    left: usize,
    then: Option<Work>,
    /// Whether the peer sent this anti-entropy request for a partition move. If so, this node flushes its store before
    /// it responds.
    is_move: bool,
    /// The number of versions that the peer sent and this node refused or failed to store.
    refused: u32,
    /// The response, held back until the flush completes.
    answer: Option<SyncAnswer>,
}

impl ServedRequest {
    pub(super) fn peer(&self) -> NodeId {
        self.peer
    }
}

impl AntiEntropy {
    /// Handles an anti-entropy request of another owner.
    pub(crate) fn on_request(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        peer: NodeId,
        tag: Tag,
        ring_digest: RingDigest,
        ask: SyncAsk,
    ) {
        // A node that fetches a partition takes over this node's Paxos promises, so those must be known.
        if ask.range().age == Age::Any && !neighbors.acceptor.load_promises(cx) {
            return Self::send_synced(cx, neighbors.acceptor, peer, tag, SyncAnswer::Refused(SyncRefused::Busy));
        }
        if let Some(answer) = self.answer_at_once(cx, neighbors, peer, ring_digest, &ask) {
            Self::send_synced(cx, neighbors.acceptor, peer, tag, answer);
            return;
        }
        let is_move = ask.range().age == Age::Any && ask.range().closed == Epoch(0);
        if is_move && neighbors.moves.may_withhold(cx.view, ask.range().partition) {
            return Self::send_synced(cx, neighbors.acceptor, peer, tag, SyncAnswer::Refused(SyncRefused::Busy));
        }
        self.served_partitions.note(cx.now.mono_us, &ask);
        let served = |root| ServedRequest { peer, tag, root, left: 0, then: None, is_move, refused: 0, answer: None };
        let own = cx.serial.tag();
        let (root, work) = match ask {
            SyncAsk::Root { range, root, .. } => (root, Work::Digests(range)),
            SyncAsk::Sketches { range, nonce, sketches } => (0, Work::List { range, nonce, sketches }),
            SyncAsk::Pull { range, buckets, after } => {
                let must_be_intact = range.age == Age::Any;
                (0, Work::Page { range, buckets, after, must_be_intact })
            }
            SyncAsk::Repair { range, nonce, records, wants, after } => {
                let sent: Vec<(Key, u64)> = records.iter().map(|(key, r)| (key.clone(), r.digest())).collect();
                let fetch = Work::Fetch { range, nonce, sent, wants, after };
                self.served.insert(own, served(0));
                let (left, refused) = self.merge_records(cx, neighbors, own, range, records);
                let refused = refused as u32;
                if left > 0 {
                    self.served.insert(own, ServedRequest { left, then: Some(fetch), refused, ..served(0) });
                    return;
                }
                self.served.insert(own, ServedRequest { refused, ..served(0) });
                (0, fetch)
            }
        };
        self.served.entry(own).or_insert(served(root));
        Self::start_read(cx, own, work);
    }

    /// Returns the response to an anti-entropy request that needs no disk access: a refusal, or a report that the
    /// owners' resolver plugins differ.
    fn answer_at_once(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        peer: NodeId,
        ring_digest: RingDigest,
        ask: &SyncAsk,
    ) -> Option<SyncAnswer> {
        let range = ask.range();
        if range.epoch != cx.view.state.epoch {
            return Some(SyncAnswer::Refused(SyncRefused::OtherEpoch(cx.view.state.epoch)));
        }
        if ring_digest != cx.view.ring_digests.of(range.epoch) {
            cx.stats.forks += 1;
            neighbors.forked.insert(peer);
            return Some(SyncAnswer::Refused(SyncRefused::RingMismatch));
        }
        let shared = Self::copies_shared_with(cx.view, range.partition, peer);
        // Accept a handover from a former owner only if this node owns the partition in every keyspace that is handed
        // over.
        let hands_over = || {
            let mine = cx.view.state.copies_at(cx.view.me, range.partition);
            range.age == Age::Any && mine.is_some_and(|mine| mine <= range.copies_min)
        };
        if shared != Some(range.copies_min) && !hands_over() {
            return Some(SyncAnswer::Refused(SyncRefused::NotOwner));
        }
        // Both owners must have purged tombstones up to the same epoch. Otherwise the comparison would bring purged
        // records back.
        let same_purge = shared != Some(range.copies_min)
            || neighbors.gc.comparable_epoch(cx.view, range.partition) == Some(range.purged);
        if !same_purge || !neighbors.gc.has_closed(range.closed) {
            return Some(SyncAnswer::Refused(SyncRefused::Busy));
        }
        let may_lack_writes = neighbors.scrub.may_lack_writes_in(range.partition, cx.view.state.partition_bits);
        if range.age == Age::Any && (may_lack_writes || !neighbors.moves.is_drained(cx.jobs)) {
            return Some(SyncAnswer::Refused(SyncRefused::Busy));
        }
        if self.served.len() >= cx.view.limits.sync_served_max || cx.jobs.len() >= cx.view.limits.disk_jobs_max {
            return Some(SyncAnswer::Refused(SyncRefused::Busy));
        }
        match ask {
            SyncAsk::Root { plugin: plugins_hash, .. }
                if *plugins_hash != Self::plugins_hash(cx.view, cx.resolve, range.copies_min) =>
            {
                Some(SyncAnswer::Drift)
            }
            _ => None,
        }
    }

    fn send_synced(cx: &mut NodeContext<'_>, acceptor: &Acceptor, peer: NodeId, tag: Tag, answer: SyncAnswer) {
        cx.send(peer, Message::Synced { tag, answer, promised: acceptor.highest_promise() });
    }

    pub(super) fn serve_written(&mut self, cx: &mut NodeContext<'_>, own: Tag, outcome: &WriteOutcome) {
        let Some(served) = self.served.get_mut(&own) else { return };
        served.refused += u32::from(!outcome.is_stored());
        served.left = served.left.saturating_sub(1);
        if served.left == 0
            && let Some(work) = served.then.take()
        {
            Self::start_read(cx, own, work);
        }
    }

    pub(super) fn serve_found(&mut self, cx: &mut NodeContext<'_>, acceptor: &Acceptor, own: Tag, found: Found) {
        let Some(served) = self.served.remove(&own) else { return };
        let ServedRequest { peer, tag, root: theirs, refused, .. } = served;
        let answer = match found {
            Found::Digests(None) => SyncAnswer::Refused(SyncRefused::Unready),
            Found::Digests(Some(digests)) if root(&digests) == theirs => SyncAnswer::Same,
            Found::Digests(Some(digests)) => {
                SyncAnswer::Digests(digests.into_iter().map(|digest| digest as u64).collect())
            }
            Found::Lists { lists, covered } => SyncAnswer::Lists { lists, covered },
            Found::Records { records, more, next } => SyncAnswer::Records { records, more, next, refused },
            Found::Sketches { .. } | Found::Differences { .. } | Found::Damaged(_) | Found::Failed => {
                SyncAnswer::Refused(SyncRefused::Store)
            }
        };
        if served.is_move {
            // During a partition move, flush the store before responding. After the response, the requesting node may
            // delete its own copy of the records.
            self.served.insert(own, ServedRequest { answer: Some(answer), ..served });
            let job = cx.new_job(JobFor::Sync(own));
            cx.out.push(Effect::Disk(Job::Move(MoveJob { job, work: MoveWork::Flush })));
        } else {
            Self::send_synced(cx, acceptor, peer, tag, answer);
        }
    }

    /// Sends the response that waited for a flush, or a refusal if the flush failed.
    pub(crate) fn on_flushed(
        &mut self,
        cx: &mut NodeContext<'_>,
        acceptor: &Acceptor,
        own: Tag,
        outcome: &MoveOutcome,
    ) {
        let Some(ServedRequest { peer, tag, answer: Some(answer), .. }) = self.served.remove(&own) else {
            return;
        };
        let failed = *outcome != MoveOutcome::Flushed;
        let answer = if failed { SyncAnswer::Refused(SyncRefused::Store) } else { answer };
        Self::send_synced(cx, acceptor, peer, tag, answer);
    }
}
