//! Checks that a put in a plain keyspace takes effect at most once, however often and late its attempts arrive.
//!
//! Once a client has seen the put, each write that begins later and is acknowledged must stay above it. So the put must
//! not reach any disk with a new timestamp that exceeds theirs. `visibility` checks the same for acknowledged deletes.

use crate::clients::{number, numbers};
use crate::excuse::Excuse;
use crate::history::{Action, TimeUs};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::Job;
use mks_logic::protocol::message::Message;
use mks_logic::protocol::write::Write;
use std::collections::BTreeMap;

/// What has happened to the put of one value.
#[derive(Debug, Default)]
struct Put {
    /// When a client first saw its value.
    seen_at: Option<TimeUs>,
    /// The highest timestamp of its attempts.
    written: Hlc,
    /// The process that has given it that timestamp. `None` for a retry.
    issuer: Option<(NodeId, u128)>,
}

#[derive(Debug, Default)]
pub(crate) struct Once {
    /// By their values, which are unique.
    puts: BTreeMap<u64, Put>,
    /// The acknowledged writes: the position of each in the history, its timestamp, and whether it was overruled.
    acked: Vec<(usize, Hlc, bool)>,
}

impl Once {
    fn check(&mut self, sim: &SimState, node: NodeId, version: &Version) -> Verdict {
        let Some(value) = version.value.as_deref().map(number) else { return Ok(()) };
        let put = self.puts.entry(value).or_default();
        let issuer = (!version.is_backdated()).then(|| (node, sim.machine(node).boot_id));
        // A retry that has found its value stores it directly above.
        if version.written <= if issuer.is_some() { put.written } else { put.written.next() } {
            return Ok(());
        }
        let is_same_attempt = issuer.is_some() && core::mem::replace(&mut put.issuer, issuer) == issuer;
        (put.written, put.issuer) = (version.written, issuer);
        let events = &sim.history.events;
        let Some((seen_at, event)) = put.seen_at.zip(events.iter().find(|e| e.action == Action::Write(Some(value))))
        else {
            return Ok(());
        };
        let is_replaced = |(at, written, is_overruled): &&(usize, Hlc, bool)| {
            let later = &events[*at];
            // The resolver has kept the value against that write, and a retry stores again what it has found.
            let had_no_effect = *is_overruled && version.is_backdated();
            !had_no_effect && later.key == event.key && later.began > seen_at && *written < version.written
        };
        sim.count_checks(1);
        let Some((at, ..)) = self.acked.iter().find(is_replaced) else { return Ok(()) };
        let is_across_regions = events[*at].home != event.home || !sim.binds(event.home, event.home);
        if sim.excuses(Excuse::NewTimestamp, is_same_attempt && event.ended.is_none())
            || sim.excuses(Excuse::OtherRegion, is_across_regions)
        {
            return Ok(());
        }
        Err(format!("{node} writes {event:?} again as {version:?}, which replaces {:?}", events[*at]))
    }
}

fn applies(sim: &SimState) -> bool {
    !sim.plan.workload.is_causal() && !sim.plan.workload.is_typed() && sim.plan.paxos.is_none()
}

impl Invariant for Once {
    fn name(&self) -> &'static str {
        "once"
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in if applies(sim) { effects } else { &[] } {
            let write: &Write = match effect {
                Effect::Send { message: Message::Write { write, .. }, .. } => write,
                Effect::Disk(Job::Write(job)) => &job.write,
                _ => continue,
            };
            if write.origin.is_new() && !write.restores && !write.version.is_touched() {
                self.check(sim, node, &write.version)?;
            }
        }
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        for (at, _, reply) in if applies(sim) { &replied.parts[..] } else { &[] } {
            let event = &sim.history.events[*at];
            let shown: Vec<u64> = match (reply, &event.action) {
                (Ok(Answer::Found { versions, .. }), _) => {
                    versions.iter().filter_map(|version| version.value.as_deref()).flat_map(numbers).collect()
                }
                (Ok(Answer::Written { written, is_overruled, .. }), Action::Write(value)) => {
                    self.acked.extend(event.ended.map(|_| (*at, *written, *is_overruled)));
                    value.iter().copied().collect()
                }
                _ => continue,
            };
            for value in shown {
                self.puts.entry(value).or_default().seen_at.get_or_insert(sim.now_us);
            }
        }
        Ok(())
    }
}
