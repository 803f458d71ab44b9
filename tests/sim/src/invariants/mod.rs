//! What must hold, whatever happens: an invariant is one file.

mod acks;
mod bounds;
mod convergence;
mod data_types;
mod dots;
mod drops;
mod epochs;
mod forks;
mod future;
mod handover;
mod joins;
mod leftovers;
mod levels;
mod liveness;
mod merging;
mod moves;
mod order;
mod outlines;
mod phantoms;
mod ranges;
mod replaced;
mod replies;
mod rights;
mod scrub;
mod seals;
mod sessions;
pub mod siblings;
mod stamps;
mod sums;
pub mod visibility;
mod watched;

use crate::clients::Asked;
use crate::sessions::SessionRead;
use crate::site::Site;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::{Job, WriteJob};
use mks_logic::protocol::message::Message;
use mks_logic::protocol::watch::Polled;

/// `Err`: what was seen that must not be.
pub type Verdict = Result<(), String>;

/// A reply that a client gets.
#[derive(Debug)]
pub struct Replied<'a> {
    /// From which node.
    pub node: NodeId,
    /// To what; `None`: nobody waits for it.
    pub asked: Option<&'a Asked>,
    /// The reply.
    pub reply: &'a Reply,
    /// Its parts: position of the event in the history, position of the key, what was said.
    pub parts: Vec<(usize, usize, Reply)>,
}

impl<'a> Replied<'a> {
    /// Takes a reply apart.
    #[must_use]
    pub fn new(node: NodeId, asked: Option<&'a Asked>, reply: &'a Reply, site: &Site) -> Self {
        let part = |(at, reply): (usize, Reply)| (at, site.history.events[at].key, reply);
        let parts = |asked: &Asked| asked.answers(reply, site).into_iter().map(part).collect();
        Self { node, asked, reply, parts: asked.map(parts).unwrap_or_default() }
    }
}

/// One thing that must hold; it looks where it needs to.
pub trait Invariant {
    /// As people write it.
    fn name(&self) -> &'static str;

    /// A node is about to take this input.
    fn takes(&mut self, _site: &Site, _node: NodeId, _input: &Input) -> Verdict {
        Ok(())
    }

    /// A node took an input and wants these effects.
    fn stepped(&mut self, _site: &Site, _node: NodeId, _effects: &[Effect]) -> Verdict {
        Ok(())
    }

    /// A node's disk did these jobs, or failed to.
    fn committed(&mut self, _site: &Site, _node: NodeId, _group: &[WriteJob]) -> Verdict {
        Ok(())
    }

    /// A node's disk removed a tombstone of this stamp, of the key at that position.
    fn purged(&mut self, _site: &Site, _node: NodeId, _key: usize, _stamp: Hlc) -> Verdict {
        Ok(())
    }

    /// A node applied an entry of the epoch log, or started with what it had.
    fn learned(&mut self, _site: &Site, _node: NodeId) -> Verdict {
        Ok(())
    }

    /// A client gets a reply.
    fn replied(&mut self, _site: &Site, _replied: &Replied<'_>) -> Verdict {
        Ok(())
    }

    /// The watcher with this number gets an answer.
    fn polled(&mut self, _site: &Site, _watcher: usize, _polled: &Polled) -> Verdict {
        Ok(())
    }

    /// A read with a session token gets its reply.
    fn read_in_session(&mut self, _site: &Site, _read: &SessionRead, _reply: &Reply) -> Verdict {
        Ok(())
    }

    /// Faults are over, and everybody has had time; nothing was asked since.
    fn settled(&mut self, _site: &Site) -> Verdict {
        Ok(())
    }

    /// The run is over, and nothing was wrong before.
    fn ended(&mut self, _site: &Site) -> Verdict {
        Ok(())
    }
}

/// All of them.
#[must_use]
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<acks::Acks>::default(),
        Box::<bounds::Bounds>::default(),
        Box::<convergence::Convergence>::default(),
        Box::<data_types::DataTypes>::default(),
        Box::<dots::Dots>::default(),
        Box::<drops::Drops>::default(),
        Box::<epochs::Epochs>::default(),
        Box::<forks::Forks>::default(),
        Box::<future::Future>::default(),
        Box::<handover::Handover>::default(),
        Box::<joins::Joins>::default(),
        Box::<leftovers::Leftovers>::default(),
        Box::<levels::Levels>::default(),
        Box::<liveness::Liveness>::default(),
        Box::<merging::Merging>::default(),
        Box::<moves::Moves>::default(),
        Box::<order::Order>::default(),
        Box::<outlines::Outlines>::default(),
        Box::<phantoms::Phantoms>::default(),
        Box::<ranges::Ranges>::default(),
        Box::<replaced::Replaced>::default(),
        Box::<replies::Replies>::default(),
        Box::<rights::Rights>::default(),
        Box::<scrub::Scrub>::default(),
        Box::<seals::Seals>::default(),
        Box::<sessions::Sessions>::default(),
        Box::<siblings::Siblings>::default(),
        Box::<stamps::Stamps>::default(),
        Box::<sums::Sums>::default(),
        Box::<visibility::Visibility>::default(),
        Box::<watched::Watched>::default(),
    ]
}

/// The version that an effect carries to an owner, of which key, and whether it is of this moment.
pub(crate) fn carried(effect: &Effect) -> Option<(&Key, &Version, bool)> {
    match effect {
        Effect::Send { message: Message::Write { key, version, fresh, .. }, .. } => Some((key, version, *fresh)),
        Effect::Disk(Job::Write(job)) => Some((&job.key, &job.version, job.fresh)),
        _ => None,
    }
}

/// Whether a record has a write in it, by its stamp, or one above it. In a causal keyspace: it holds the write, or
/// knows that it is superseded. Where owners join values a delete is for good, and above whatever comes later.
pub(crate) fn stands(site: &Site, record: &Record, written: Hlc, context: Option<&Context>) -> bool {
    let deleted = || site.plan.workload.is_joined() && record.versions().iter().any(Version::is_tombstone);
    context.map_or_else(|| record.latest() >= Some(written) || deleted(), |c| record.context().includes(c))
}
