//! One module per fuzz target. `run` panics if an invariant is violated, and `seeds` returns valid inputs.

#[cfg(feature = "node")]
pub mod component;
#[cfg(feature = "node")]
pub mod config;
#[cfg(feature = "node")]
pub mod frame;
#[cfg(feature = "node")]
pub mod http;
pub mod context;
pub mod log;
pub mod member;
#[cfg(feature = "node")]
pub mod node;
pub mod record;
#[cfg(feature = "node")]
pub mod request;
#[cfg(feature = "node")]
pub mod datagram;
pub mod stored;
#[cfg(feature = "node")]
pub mod token;

use bytes::Bytes;
#[cfg(feature = "node")]
use mks_logic::cluster::{Entry, Keyspace, KeyspaceMode, LEVEL, State};
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Epoch, Incarnation, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::trail::{Attempt, TRAIL_MAX, Trail, TrailEntry};
use mks_logic::model::version::{Lineage, Version, value_digest};
#[cfg(feature = "node")]
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;

/// Splits an input into a script of steps. Each step is an opcode byte and a payload.
///
/// A step is encoded as the opcode, a two-byte length and the payload. A truncated payload ends with the input.
fn parts(mut input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (head, rest) = input.split_at_checked(3)?;
        let length = usize::from(u16::from_be_bytes([head[1], head[2]])).min(rest.len());
        let (part, rest) = rest.split_at(length);
        input = rest;
        Some((head[0], part))
    })
}

/// Encodes steps as an input: the inverse of [`parts`].
fn script<P: AsRef<[u8]>>(parts: impl IntoIterator<Item = (u8, P)>) -> Vec<u8> {
    let mut out = Vec::new();
    for (what, part) in parts {
        let part = part.as_ref();
        out.push(what);
        out.extend_from_slice(&(part.len() as u16).to_be_bytes());
        out.extend_from_slice(part);
    }
    out
}

/// A causal context of two actors, one of them with a gap in its counters.
fn sample_context() -> Context {
    let dot = |node, counter| Dot { node: NodeId(node), incarnation: Incarnation(1), counter };
    [dot(1, 1), dot(1, 2), dot(1, 7), dot(2, 300)].into_iter().collect()
}

/// A version that node `node` wrote.
fn version(node: u64, counter: u64, value: Option<&'static [u8]>) -> Version {
    Version {
        dot: Dot { node: NodeId(node), incarnation: Incarnation(1), counter },
        written: Hlc(1_800_000_000_000 << 16 | (counter & 0xFFFF)),
        epoch: Epoch(7),
        expires_ms: 0,
        lineage: Lineage::NONE,
        trail: None,
        digest: value_digest(value),
        value: value.map(Bytes::from_static),
    }
}

/// A version of a key in a linearizable keyspace, which remembers two writes.
fn register(value: Option<&'static [u8]>) -> Version {
    let base = version(1, 128, value);
    let mut trail = Trail::of_revision(base.written);
    for (id, revision) in [(7, Hlc(base.written.0 - 1)), (8, base.written)] {
        let (attempt, arrived_ms) = (if id == 8 { Attempt::Retried } else { Attempt::First }, revision.ms());
        trail.push(TrailEntry { id, revision, attempt, arrived_ms, ahead_ms: 0, is_applied: id == 8 }, TRAIL_MAX);
    }
    Version { dot: Version::REGISTER_DOT, trail: Some(trail.into()), ..base }
}

/// A cluster of three nodes, with the default keyspace (id 1) and the linearizable keyspace `locks` (id 2).
#[cfg(feature = "node")]
fn cluster() -> State {
    let mut state = State { level: LEVEL, ..mks_tests_sim::log::form(3) };
    let default = state.keyspaces.values().next().cloned().expect("a cluster has a default keyspace");
    let (mode, durability) = (KeyspaceMode::Linearizable, mks_logic::port::Durability::Sync);
    let keyspace = Keyspace { name: "locks".into(), mode, durability, ..default };
    state.apply(&Entry::CreateKeyspace { keyspace }).expect("the keyspace is valid");
    state
}

/// A client request with a quorum, a deadline and a request id.
#[cfg(feature = "node")]
fn request_of(operation: Operation) -> Request {
    Request { quorum: Some(2), deadline_ms: Some(800), request_id: Some(9), ..Request::new(operation) }
}
