//! Replays the recorded peer messages of the last release, whose nodes serve beside ours. The current code must decode
//! them, and encode them to the same bytes.
//!
//! `tests/released/RELEASE/wire.txt` has the shortest message of each shape that was recorded in a cluster under load.
//! Its Raft calls and log entries are replayed in [`super::epoch_log`].

use super::releases;
use mks_format::keys::ClusterKeys;
use mks_logic::model::id::NodeId;
use mks_proto::v1::peer_message::Body;
use mks_proto::v1::{LoadReport, LoadReportRequest, PeerMessage, paxos, vote};
use mks_runtime::driver::peer::convert::{from_wire, to_wire};
use mks_runtime::gossip::crypto::Decryptor;
use prost::Message;
use std::collections::BTreeSet;
use std::fs;

/// The content of `wire.txt` for each release.
pub(super) fn recorded() -> Vec<String> {
    let texts: Vec<_> =
        releases().iter().filter_map(|release| fs::read_to_string(release.join("wire.txt")).ok()).collect();
    assert!(!texts.is_empty(), "no release left its messages");
    texts
}

/// The content of the one `wire.txt` that still has its messages and its gossip.
fn of_last_release() -> String {
    let mut texts = recorded();
    texts.retain(|text| lines(text, "message").next().is_some());
    assert_eq!(texts.len(), 1, "only the last release keeps its messages");
    texts.remove(0)
}

pub(super) fn bytes(hex: &str) -> Vec<u8> {
    hex.as_bytes().chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

/// The lines that start with the word `kind`, without that word.
pub(super) fn lines<'a>(text: &'a str, kind: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| line.strip_prefix(kind)?.strip_prefix(' '))
}

#[test]
fn peer_messages_of_the_last_release_round_trip_to_the_same_bytes() {
    let text = of_last_release();
    let mut kinds = BTreeSet::new();
    for hex in lines(&text, "message") {
        let old = bytes(hex);
        let message = PeerMessage::decode(&old[..]).unwrap();
        kinds.insert(message.body.as_ref().map(std::mem::discriminant).map(|kind| format!("{kind:?}")));
        let read = from_wire(message.clone()).unwrap_or_else(|error| panic!("{message:?}: {error}"));
        let now = to_wire(read);
        assert_eq!(now, message, "nodes of the release would read something else");
        assert_eq!(now.encode_to_vec(), old, "{message:?} has other bytes");
    }
    assert!(kinds.len() >= 8, "only {} kinds of messages were replayed", kinds.len());
}

/// A field that the current code has lost would be missing in the new encoding.
fn assert_round_trips<M: Message + Default + std::fmt::Debug>(hex: &str) {
    let message = M::decode(&bytes(hex)[..]).unwrap();
    assert_eq!(message.encode_to_vec(), bytes(hex), "{message:?} has other bytes");
}

#[test]
fn load_reports_of_the_last_release_round_trip_to_the_same_bytes() {
    let text = of_last_release();
    let calls: Vec<_> = lines(&text, "load").collect();
    assert!(!calls.is_empty(), "no release left a load report");
    for call in calls {
        let (request, report) = call.split_once(' ').expect("a request and a report");
        assert_round_trips::<LoadReportRequest>(request);
        assert_round_trips::<LoadReport>(report);
    }
}

#[test]
fn the_recorded_messages_have_each_step_of_paxos() {
    let text = of_last_release();
    let step = |hex| match PeerMessage::decode(&bytes(hex)[..]).unwrap().body? {
        Body::Paxos(request) => Some(match request.ask? {
            paxos::Ask::Peek(_) => "peek",
            paxos::Ask::Prepare(_) => "prepare",
            paxos::Ask::Accept(_) | paxos::Ask::Offer(_) => "accept",
        }),
        Body::Vote(response) => match response.vote? {
            vote::Vote::Report(_) => Some("report"),
            vote::Vote::Accepted(_) => Some("accepted"),
            _ => None,
        },
        _ => None,
    };
    let steps: BTreeSet<_> = lines(&text, "message").filter_map(step).collect();
    assert_eq!(steps, ["peek", "prepare", "accept", "report", "accepted"].into());
}

#[test]
fn gossip_of_the_last_release_is_accepted() {
    let text = of_last_release();
    let key: [u8; 32] = bytes(lines(&text, "key").next().unwrap()).try_into().unwrap();
    let cluster = u128::from_str_radix(lines(&text, "cluster").next().unwrap(), 16).unwrap();
    let mut senders = BTreeSet::new();
    for hex in lines(&text, "gossip") {
        let mut datagram = bytes(hex);
        // Use a new verifier for each datagram, because they are unordered and replay protection rejects old ones.
        let mut opener = Decryptor::new(&ClusterKeys::from(key), NodeId(99), cluster);
        let opened = opener.decrypt(&mut datagram).unwrap_or_else(|reason| panic!("{reason:?}: {hex}"));
        senders.insert(opened.from);
    }
    assert!(senders.len() >= 3, "only {senders:?} sent gossip");
}
