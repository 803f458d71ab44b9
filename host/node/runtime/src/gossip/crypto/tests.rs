use super::*;
use std::collections::BTreeSet;

const KEY: [u8; 32] = [7; 32];
const CLUSTER_ID: u128 = 0xABCD_EF01_2345_6789_0000_0000_0000_0001;

fn encryptor(node: u64, nonce_prefix: u8) -> Encryptor {
    Encryptor::new(&KEY, NodeId(node), CLUSTER_ID, [nonce_prefix; 16])
}

fn decryptor() -> Decryptor {
    Decryptor::new(&KEY.into(), NodeId(2), CLUSTER_ID)
}

fn encrypt(encryptor: &Encryptor, incarnation: u64, data: &[u8]) -> Vec<u8> {
    let mut out = [0; ENCRYPTED_BYTES_MAX];
    let len = encryptor.encrypt(Incarnation(incarnation), data, &mut out).unwrap();
    out[..len].to_vec()
}

fn decrypt(decryptor: &mut Decryptor, datagram: &[u8]) -> Result<(u64, u64, Vec<u8>), DropReason> {
    let mut datagram = datagram.to_vec();
    decryptor
        .decrypt(&mut datagram)
        .map(|decrypted| (decrypted.from.0, decrypted.incarnation.0, decrypted.data.to_vec()))
}

#[test]
fn a_datagram_is_accepted_only_once() {
    let (encryptor, mut decryptor) = (encryptor(1, 1), decryptor());
    for data in [&b""[..], b"hello", &[3; gossip::DATAGRAM_BYTES_MAX]] {
        let datagram = encrypt(&encryptor, 5, data);
        assert_eq!(decrypt(&mut decryptor, &datagram), Ok((1, 5, data.to_vec())));
        assert_eq!(decrypt(&mut decryptor, &datagram), Err(DropReason::Replayed));
    }
}

#[test]
fn the_payload_is_not_readable_on_the_wire() {
    let (encryptor, secret) = (encryptor(1, 1), b"a payload that must remain secret");
    let (first, second) = (encrypt(&encryptor, 5, secret), encrypt(&encryptor, 5, secret));
    assert!(!first.windows(8).any(|window| secret.windows(8).any(|part| part == window)));
    assert_ne!(first[HEADER..], second[HEADER..], "equal payloads must have different ciphertexts");
}

#[test]
fn any_flipped_bit_is_detected_and_leaves_the_replay_window_unchanged() {
    let (encryptor, mut decryptor) = (encryptor(1, 1), decryptor());
    let datagram = encrypt(&encryptor, 5, b"hello");
    let mut reasons = BTreeSet::new();
    for bit in 0..datagram.len() * 8 {
        let mut damaged = datagram.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        reasons.insert(decrypt(&mut decryptor, &damaged).unwrap_err());
    }
    assert!(reasons.contains(&DropReason::Forged) && reasons.contains(&DropReason::OtherCluster));
    assert_eq!(decrypt(&mut decryptor, &datagram), Ok((1, 5, b"hello".to_vec())));
}

#[test]
fn a_truncated_datagram_is_dropped() {
    let (encryptor, mut decryptor) = (encryptor(1, 1), decryptor());
    let datagram = encrypt(&encryptor, 5, b"hello");
    for len in 0..datagram.len() {
        let expected = if len < HEADER + TAG { DropReason::TooShort } else { DropReason::Forged };
        assert_eq!(decrypt(&mut decryptor, &datagram[..len]), Err(expected));
    }
    assert_eq!(decrypt(&mut decryptor, &[0; ENCRYPTED_BYTES_MAX + 1]), Err(DropReason::TooLong));
    assert_eq!(decrypt(&mut decryptor, &[0; ENCRYPTED_BYTES_MAX]), Err(DropReason::Version));
}

#[test]
fn another_key_or_another_cluster_is_dropped() {
    let other_key = Encryptor::new(&[8; 32], NodeId(1), CLUSTER_ID, [1; 16]);
    let other_cluster = Encryptor::new(&KEY, NodeId(1), !CLUSTER_ID, [1; 16]);
    let same_prefix = Encryptor::new(&KEY, NodeId(1), CLUSTER_ID + 1, [1; 16]);
    let mut decryptor = decryptor();
    assert_eq!(decrypt(&mut decryptor, &encrypt(&other_key, 5, b"x")), Err(DropReason::Forged));
    assert_eq!(decrypt(&mut decryptor, &encrypt(&other_cluster, 5, b"x")), Err(DropReason::OtherCluster));
    assert_eq!(decrypt(&mut decryptor, &encrypt(&same_prefix, 5, b"x")), Err(DropReason::Forged));
    assert!(decryptor.senders.is_empty(), "a forged datagram must not create a replay window");
}

#[test]
fn a_datagram_with_the_receivers_own_id_is_dropped() {
    assert_eq!(decrypt(&mut decryptor(), &encrypt(&encryptor(2, 1), 5, b"x")), Err(DropReason::OwnId));
}

#[test]
fn a_node_without_an_incarnation_cannot_gossip() {
    let mut out = [0; ENCRYPTED_BYTES_MAX];
    assert_eq!(encryptor(1, 1).encrypt(Incarnation(0), b"x", &mut out), Err(DropReason::NoIncarnation));
    let mut datagram = encrypt(&encryptor(1, 1), 5, b"x");
    datagram[INCARNATION].fill(0);
    assert_eq!(decrypt(&mut decryptor(), &datagram), Err(DropReason::NoIncarnation));
}

#[test]
fn an_oversized_payload_is_rejected() {
    let mut out = [0; ENCRYPTED_BYTES_MAX];
    let data = [0; ENCRYPTED_BYTES_MAX - HEADER - TAG + 1];
    assert_eq!(encryptor(1, 1).encrypt(Incarnation(5), &data, &mut out), Err(DropReason::TooLong));
    assert!(encryptor(1, 1).encrypt(Incarnation(5), &data[1..], &mut out).is_ok());
}

#[test]
fn reordering_within_the_window_is_accepted_and_duplicates_are_not() {
    let (encryptor, mut decryptor) = (encryptor(1, 1), decryptor());
    let datagrams: Vec<_> = (0..3 * REPLAY_WINDOW).map(|n| encrypt(&encryptor, 5, &n.to_be_bytes())).collect();
    let window = REPLAY_WINDOW as usize;
    for (pair, chunk) in datagrams.chunks(2).enumerate() {
        for datagram in chunk.iter().rev() {
            assert!(decrypt(&mut decryptor, datagram).is_ok(), "pair {pair}");
        }
    }
    assert!(datagrams.iter().all(|datagram| decrypt(&mut decryptor, datagram) == Err(DropReason::Replayed)));
    // Test the edge of the replay window: a datagram just outside is rejected, and a datagram just inside is
    // accepted.
    let late: Vec<_> = (0..window + 1).map(|_| encrypt(&encryptor, 5, b"late")).collect();
    assert!(decrypt(&mut decryptor, &late[window]).is_ok());
    assert_eq!(decrypt(&mut decryptor, &late[0]), Err(DropReason::Replayed));
    assert!(decrypt(&mut decryptor, &late[1]).is_ok());
}

#[test]
fn a_gap_longer_than_the_window_resets_the_window() {
    let (encryptor, mut decryptor) = (encryptor(1, 1), decryptor());
    let first = encrypt(&encryptor, 5, b"x");
    assert!(decrypt(&mut decryptor, &first).is_ok());
    encryptor.sequence.fetch_add(10 * REPLAY_WINDOW, Ordering::Relaxed);
    assert!(decrypt(&mut decryptor, &encrypt(&encryptor, 5, b"x")).is_ok());
    assert!(decrypt(&mut decryptor, &encrypt(&encryptor, 5, b"x")).is_ok());
    assert_eq!(decrypt(&mut decryptor, &first), Err(DropReason::Replayed));
}

#[test]
fn a_new_incarnation_is_accepted_at_once_and_makes_the_old_one_stale() {
    let (before, after, mut decryptor) = (encryptor(1, 1), encryptor(1, 2), decryptor());
    for _ in 0..100 {
        assert!(decrypt(&mut decryptor, &encrypt(&before, 5, b"x")).is_ok());
    }
    let recorded = encrypt(&before, 5, b"never delivered");
    assert!(decrypt(&mut decryptor, &encrypt(&after, 6, b"x")).is_ok());
    assert_eq!(decrypt(&mut decryptor, &recorded), Err(DropReason::Stale));
    assert_eq!(
        decrypt(&mut decryptor, &encrypt(&encryptor(1, 3), 6, b"x")),
        Err(DropReason::Stale),
        "a second process"
    );
    assert!(decrypt(&mut decryptor, &encrypt(&after, 6, b"x")).is_ok());
}

#[test]
fn senders_are_bounded() {
    let mut decryptor = decryptor();
    for node in 10..10 + SENDERS_MAX as u64 {
        assert!(decrypt(&mut decryptor, &encrypt(&encryptor(node, 1), 1, b"")).is_ok());
    }
    assert_eq!(decrypt(&mut decryptor, &encrypt(&encryptor(9, 1), 1, b"")), Err(DropReason::Crowded));
    assert!(decrypt(&mut decryptor, &encrypt(&encryptor(10, 1), 2, b"")).is_ok(), "known senders are still accepted");
}

#[test]
fn the_wire_format_never_changes() {
    let datagram = encrypt(&encryptor(1, 9), 5, b"hello");
    let mut expected = vec![1];
    expected.extend([0xAB, 0xCD, 0xEF, 0x01, 0x23, 0x45, 0x67, 0x89]);
    expected.extend([0, 0, 0, 0, 0, 0, 0, 1]);
    expected.extend([0, 0, 0, 0, 0, 0, 0, 5]);
    expected.extend([9; 16]);
    expected.extend([0; 8]);
    assert_eq!(datagram[..HEADER], expected);
    assert_eq!(blake3::hash(&datagram).to_hex()[..16], *WIRE_FIXTURE);
}

/// The start of a sample datagram's hash, which catches accidental format changes. A deliberate change needs a new
/// [`VERSION`].
const WIRE_FIXTURE: &str = "0acfd3242fba2fe1";
