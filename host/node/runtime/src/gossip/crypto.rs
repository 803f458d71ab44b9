//! Authenticated encryption (XChaCha20-Poly1305) and replay protection for gossip datagrams.
//!
//! ```text
//! version 1 | cluster 8 | sender 8 | incarnation 8 | prefix 16 | sequence 8 | encrypted payload | tag 16
//!                                                   `------ nonce -------'
//! ```
//! The header is plaintext, and the tag authenticates both header and payload. Numbers are big-endian.
//!
//! - Nonces never repeat: each process draws a random prefix, and counts the sequence number up.
//! - A receiver accepts each sequence number once. A datagram can still be replayed to another node, or after the
//!   receiver has restarted. The membership protocol drops such a replay, because the payload names the receiver's
//!   incarnation (restart counter).

use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{Key, Tag, XChaCha20Poly1305, XNonce};
use mks_format::keys::ClusterKeys;
use mks_logic::cluster::gossip;
use mks_logic::model::id::{Incarnation, NodeId};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// The size limit of an encrypted datagram. It fits into one Ethernet frame, with a margin for tunnel headers.
pub const ENCRYPTED_BYTES_MAX: usize = 1_400;

/// The size of the replay window. A datagram is rejected if it is this many sequence numbers or more behind the
/// sender's newest datagram.
pub const REPLAY_WINDOW: u64 = 1_024;

/// The most senders whose sequence numbers are tracked to detect replays. Only authenticated senders are tracked.
pub const SENDERS_MAX: usize = 4_096;

const VERSION: u8 = 1;
const TAG: usize = 16;
const CLUSTER: Range<usize> = 1..9;
const SENDER: Range<usize> = 9..17;
const INCARNATION: Range<usize> = 17..25;
const NONCE: Range<usize> = 25..49;
const NONCE_PREFIX: Range<usize> = 25..41;
const SEQUENCE: Range<usize> = 41..49;
const HEADER: usize = NONCE.end;

const _: () = assert!(HEADER + gossip::DATAGRAM_BYTES_MAX + TAG <= ENCRYPTED_BYTES_MAX);

/// The key derivation context, which separates gossip from every other use of the cluster key.
const KEY_CONTEXT: &str = "my-key-store 2026-11 gossip datagrams, format 1";

/// Why a datagram was dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DropReason {
    /// The datagram is too short to hold a header and an authentication tag.
    TooShort,
    /// The datagram is longer than [`ENCRYPTED_BYTES_MAX`].
    TooLong,
    /// The format version is unknown.
    Version,
    /// The gossip datagram's header carries the id of another cluster.
    OtherCluster,
    /// The datagram claims to come from this node. Either another node uses the same id, or this node's own datagram
    /// was sent back.
    OwnId,
    /// The cluster has not admitted the sender yet, so the sender has no incarnation (restart counter).
    NoIncarnation,
    /// The datagram is not from the sending node's current process. Either the datagram predates a restart, or a second
    /// process is impersonating the current one.
    Stale,
    /// The sequence number was already accepted, or is older than the replay window.
    Replayed,
    /// Authentication failed: the sender has another key, or the datagram was modified.
    Forged,
    /// The gossip datagram was dropped because its sender is new, and this node already tracks the maximum of
    /// [`SENDERS_MAX`] senders.
    Crowded,
    /// The send call failed: the socket's buffer is full, or the address is unreachable.
    NotSent,
    /// The receive call failed.
    NotReceived,
}

impl DropReason {
    /// All reasons for dropping a datagram, for metrics.
    pub const ALL: [Self; 12] = [
        Self::TooShort,
        Self::TooLong,
        Self::Version,
        Self::OtherCluster,
        Self::OwnId,
        Self::NoIncarnation,
        Self::Stale,
        Self::Replayed,
        Self::Forged,
        Self::Crowded,
        Self::NotSent,
        Self::NotReceived,
    ];

    /// Returns the short, stable name under which metrics count datagrams that were dropped for this reason.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::TooShort => "too_short",
            Self::TooLong => "too_long",
            Self::Version => "version",
            Self::OtherCluster => "other_cluster",
            Self::OwnId => "own_id",
            Self::NoIncarnation => "no_incarnation",
            Self::Stale => "stale",
            Self::Replayed => "replayed",
            Self::Forged => "forged",
            Self::Crowded => "crowded",
            Self::NotSent => "not_sent",
            Self::NotReceived => "not_received",
        }
    }
}

/// Creates the cipher of one cluster. Its key is derived from the cluster key and the cluster id.
fn cipher(key: &[u8; 32], cluster: u128) -> XChaCha20Poly1305 {
    let mut derivation = blake3::Hasher::new_derive_key(KEY_CONTEXT);
    derivation.update(key).update(&cluster.to_be_bytes());
    XChaCha20Poly1305::new(&Key::from(*derivation.finalize().as_bytes()))
}

/// The part of the cluster id in the plaintext header. It lets a receiver drop other clusters' datagrams without
/// decrypting.
fn cluster_prefix(cluster: u128) -> [u8; 8] {
    ((cluster >> 64) as u64).to_be_bytes()
}

/// The sender that a datagram names, if it has the form of gossip. Without the id of its cluster, nothing proves that.
pub(super) fn claimed_sender(datagram: &[u8]) -> Option<NodeId> {
    let has_form = datagram.len() >= HEADER + TAG && datagram[0] == VERSION;
    if !has_form {
        return None;
    }
    Some(NodeId(u64::from_be_bytes(datagram.get(SENDER)?.try_into().ok()?)))
}

/// Encrypts outgoing gossip datagrams and assigns their sequence numbers. A process must have only one encryptor per
/// encryption key.
pub struct Encryptor {
    cipher: XChaCha20Poly1305,
    me: NodeId,
    cluster: [u8; 8],
    nonce_prefix: [u8; 16],
    sequence: AtomicU64,
}

impl fmt::Debug for Encryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("me", &self.me).finish_non_exhaustive()
    }
}

impl Encryptor {
    /// `nonce_prefix` must be random, so that different processes never use the same nonce.
    #[must_use]
    pub fn new(key: &[u8; 32], me: NodeId, cluster: u128, nonce_prefix: [u8; 16]) -> Self {
        let cluster_shown = cluster_prefix(cluster);
        Self { cipher: cipher(key, cluster), me, cluster: cluster_shown, nonce_prefix, sequence: AtomicU64::new(0) }
    }

    /// Encrypts `data` into `out` and returns the length of the datagram.
    ///
    /// # Errors
    /// [`DropReason::NoIncarnation`] if `incarnation`, the sender's restart counter, is zero. [`DropReason::TooLong`]
    /// if `data` does not fit. After an error, the content of `out` is undefined.
    pub fn encrypt(
        &self,
        incarnation: Incarnation,
        data: &[u8],
        out: &mut [u8; ENCRYPTED_BYTES_MAX],
    ) -> Result<usize, DropReason> {
        if incarnation == Incarnation(0) {
            return Err(DropReason::NoIncarnation);
        }
        let end = HEADER + data.len();
        if end + TAG > ENCRYPTED_BYTES_MAX {
            return Err(DropReason::TooLong);
        }
        // `Relaxed` is enough: sequence numbers only have to be unique, which `fetch_add` guarantees.
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        out[0] = VERSION;
        out[CLUSTER].copy_from_slice(&self.cluster);
        out[SENDER].copy_from_slice(&self.me.0.to_be_bytes());
        out[INCARNATION].copy_from_slice(&incarnation.0.to_be_bytes());
        out[NONCE_PREFIX].copy_from_slice(&self.nonce_prefix);
        out[SEQUENCE].copy_from_slice(&sequence.to_be_bytes());
        out[HEADER..end].copy_from_slice(data);
        let (header, payload) = out.split_at_mut(HEADER);
        let (payload, tail) = payload.split_at_mut(data.len());
        let tag = self
            .cipher
            .encrypt_inout_detached(&nonce(header), header, payload.into())
            .map_err(|_| DropReason::TooLong)?;
        tail[..TAG].copy_from_slice(&tag);
        Ok(end + TAG)
    }
}

/// Authenticates and decrypts incoming datagrams, and rejects replays.
pub struct Decryptor {
    /// One cipher for each accepted cluster key.
    ciphers: Vec<XChaCha20Poly1305>,
    me: NodeId,
    cluster: [u8; 8],
    senders: BTreeMap<NodeId, ReplayWindow>,
}

impl fmt::Debug for Decryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opener").field("me", &self.me).field("senders", &self.senders.len()).finish_non_exhaustive()
    }
}

/// The payload of a datagram, and its authenticated sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decrypted<'a> {
    pub from: NodeId,
    pub incarnation: Incarnation,
    pub data: &'a [u8],
}

impl Decryptor {
    /// Creates a decryptor for datagrams that nodes of `cluster` have encrypted with one of `keys`. It rejects
    /// datagrams that name this node (`me`) as their sender.
    #[must_use]
    pub fn new(keys: &ClusterKeys, me: NodeId, cluster: u128) -> Self {
        let ciphers = keys.accepted().map(|key| cipher(key, cluster)).collect();
        Self { ciphers, me, cluster: cluster_prefix(cluster), senders: BTreeMap::new() }
    }

    /// Authenticates and decrypts a datagram in place. An invalid datagram costs at most one authentication of
    /// [`ENCRYPTED_BYTES_MAX`] bytes for each key.
    ///
    /// # Errors
    /// [`DropReason`]. The replay windows are then unchanged, but `datagram` may be modified.
    pub fn decrypt<'a>(&mut self, datagram: &'a mut [u8]) -> Result<Decrypted<'a>, DropReason> {
        if datagram.len() < HEADER + TAG {
            return Err(DropReason::TooShort);
        }
        if datagram.len() > ENCRYPTED_BYTES_MAX {
            return Err(DropReason::TooLong);
        }
        let (header, ciphertext) = datagram.split_at_mut(HEADER);
        let claim = self.precheck(header)?;
        let (payload, tag) = ciphertext.split_at_mut(ciphertext.len() - TAG);
        // The conversion can't fail, because the authentication tag was split off at exactly `TAG` bytes.
        let tag = Tag::try_from(&*tag).map_err(|_| DropReason::TooShort)?;
        // A failed decryption leaves the payload unchanged, so the next key can be tried.
        self.ciphers
            .iter()
            .find_map(|cipher| cipher.decrypt_inout_detached(&nonce(header), header, (&mut *payload).into(), &tag).ok())
            .ok_or(DropReason::Forged)?;
        // Update the replay window only after decryption has authenticated the header.
        let window = self.senders.entry(claim.from).or_insert_with(|| ReplayWindow::new(&claim));
        if window.incarnation < claim.incarnation {
            *window = ReplayWindow::new(&claim);
        }
        window.mark(claim.sequence);
        Ok(Decrypted { from: claim.from, incarnation: claim.incarnation, data: payload })
    }

    /// Parses the header of a received gossip datagram. Runs all checks that are possible before the datagram is
    /// decrypted.
    fn precheck(&self, header: &[u8]) -> Result<UnverifiedHeader, DropReason> {
        if header[0] != VERSION {
            return Err(DropReason::Version);
        }
        if header[CLUSTER] != self.cluster {
            return Err(DropReason::OtherCluster);
        }
        let mut nonce_prefix = [0; 16];
        nonce_prefix.copy_from_slice(&header[NONCE_PREFIX]);
        let from = NodeId(number(&header[SENDER]));
        let incarnation = Incarnation(number(&header[INCARNATION]));
        let claim = UnverifiedHeader { from, incarnation, nonce_prefix, sequence: number(&header[SEQUENCE]) };
        if claim.from == self.me {
            return Err(DropReason::OwnId);
        }
        if claim.incarnation == Incarnation(0) {
            return Err(DropReason::NoIncarnation);
        }
        match self.senders.get(&claim.from) {
            None if self.senders.len() >= SENDERS_MAX => Err(DropReason::Crowded),
            None => Ok(claim),
            Some(window) => window.check(&claim).map(|()| claim),
        }
    }
}

/// The fields of a header that is not authenticated yet.
struct UnverifiedHeader {
    from: NodeId,
    incarnation: Incarnation,
    nonce_prefix: [u8; 16],
    sequence: u64,
}

/// The accepted sequence numbers of one sender, as a bitmap that slides with the highest number.
struct ReplayWindow {
    incarnation: Incarnation,
    nonce_prefix: [u8; 16],
    highest: u64,
    accepted: [u64; REPLAY_WINDOW as usize / 64],
}

impl ReplayWindow {
    const fn new(claim: &UnverifiedHeader) -> Self {
        let accepted = [0; REPLAY_WINDOW as usize / 64];
        Self { incarnation: claim.incarnation, nonce_prefix: claim.nonce_prefix, highest: 0, accepted }
    }

    /// Rejects replayed datagrams, and those that are not from the sender's current process.
    ///
    /// An older incarnation number means that the sender has restarted since. The current number with a different nonce
    /// prefix means a second process, which the cluster never admitted.
    fn check(&self, claim: &UnverifiedHeader) -> Result<(), DropReason> {
        if claim.incarnation > self.incarnation {
            return Ok(());
        }
        if claim.incarnation < self.incarnation || claim.nonce_prefix != self.nonce_prefix {
            return Err(DropReason::Stale);
        }
        let is_old = self.highest.saturating_sub(claim.sequence) >= REPLAY_WINDOW;
        let (word, bit) = Self::bit_of(claim.sequence);
        if is_old || (claim.sequence <= self.highest && self.accepted[word] & bit != 0) {
            return Err(DropReason::Replayed);
        }
        Ok(())
    }

    fn mark(&mut self, sequence: u64) {
        if sequence > self.highest {
            if sequence - self.highest >= REPLAY_WINDOW {
                self.accepted.fill(0);
            } else {
                for passed in self.highest + 1..sequence {
                    let (word, bit) = Self::bit_of(passed);
                    self.accepted[word] &= !bit;
                }
            }
            self.highest = sequence;
        }
        let (word, bit) = Self::bit_of(sequence);
        self.accepted[word] |= bit;
    }

    const fn bit_of(sequence: u64) -> (usize, u64) {
        let slot = sequence % REPLAY_WINDOW;
        ((slot / 64) as usize, 1 << (slot % 64))
    }
}

fn nonce(header: &[u8]) -> XNonce {
    let mut nonce = XNonce::default();
    nonce.copy_from_slice(&header[NONCE]);
    nonce
}

/// Decodes eight big-endian bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests;
