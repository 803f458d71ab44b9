//! Fuzzes the authentication of gossip datagrams. A datagram is accepted only unchanged, only with the cluster key, and
//! only once.

use mks_logic::model::id::{Incarnation, NodeId};
use mks_runtime::gossip::DropReason;
use mks_runtime::gossip::crypto::{Decryptor, ENCRYPTED_BYTES_MAX, Encryptor};

const KEY: [u8; 32] = [7; 32];
const CLUSTER: u128 = 0xC0FFEE << 64;
/// The offsets of the sender's id, incarnation and boot id in a datagram.
const SENDER: std::ops::Range<usize> = 9..17;
const INCARNATION: std::ops::Range<usize> = 17..25;
const BOOT_ID: std::ops::Range<usize> = 25..41;

fn opener() -> Decryptor {
    Decryptor::new(&KEY.into(), NodeId(2), CLUSTER)
}

fn protected(sender: &Encryptor, incarnation: u64, payload: &[u8]) -> Option<Vec<u8>> {
    let mut out = [0; ENCRYPTED_BYTES_MAX];
    let length = sender.encrypt(Incarnation(incarnation), payload, &mut out).ok()?;
    Some(out[..length].to_vec())
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

pub fn run(input: &[u8]) {
    let mut datagram = input.to_vec();
    if let Ok(opened) = opener().decrypt(&mut datagram) {
        let boot_id = input[BOOT_ID].try_into().expect("16 bytes");
        let twin = Encryptor::new(&KEY, NodeId(number(&input[SENDER])), CLUSTER, boot_id);
        // Each seed is the first datagram of its sender, so a new sender reproduces it.
        let again = protected(&twin, number(&input[INCARNATION]), opened.data);
        assert_eq!(again.as_deref(), Some(input), "a forged datagram was accepted");
    }
    as_payload(input);
}

/// Sends the input as a payload, and checks that a flipped bit and a replay are both rejected.
fn as_payload(input: &[u8]) {
    let Some((&[high, low, bit], payload)) = input.split_first_chunk() else { return };
    let Some(good) = protected(&Encryptor::new(&KEY, NodeId(1), CLUSTER, [9; 16]), 5, payload) else { return };
    let mut opener = opener();
    let mut bad = good.clone();
    let at = usize::from(u16::from_be_bytes([high, low])) % bad.len();
    bad[at] ^= 1 << (bit % 8);
    assert!(opener.decrypt(&mut bad).is_err(), "bit {} of byte {at} was flipped", bit % 8);
    let mut first = good.clone();
    assert_eq!(opener.decrypt(&mut first).map(|opened| opened.data.to_vec()), Ok(payload.to_vec()));
    assert_eq!(opener.decrypt(&mut good.clone()), Err(DropReason::Replayed));
}

#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let sender = |node, boot_id| Encryptor::new(&KEY, NodeId(node), CLUSTER, [boot_id; 16]);
    let texts: [(u64, &[u8]); 3] = [(1, b"hello"), (u64::MAX, b""), (3, &[0xFF; 200])];
    texts.into_iter().filter_map(|(node, text)| protected(&sender(node, node as u8), 5, text)).collect()
}
