//! Challenge-response authentication, by which a node proves to another node that it has the cluster key.
//!
//! The called node rejects the first call on a connection and returns a random challenge. Every further call carries a
//! MAC of the challenge. The MAC is valid only on that connection, which prevents replay attacks. Only TLS stops an
//! attacker who modifies traffic.
//!
//! Each call also shows the history of the caller's disk, so that a mark keeper can refuse an old copy of that disk.

use crate::security::{Connection, Security};
use blake3::Hash;
use mks_epoch_log::marks::{self, Marks, OldCopy};
use mks_format::keys::ClusterKeys;
use mks_logic::cluster::{DiskHistory, Refusal, Removed, State};
use mks_logic::model::id::NodeId;
use mks_tls::Name;
use std::sync::Arc;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

const FROM: &str = "mks-node";
/// The header that names a call's intended receiver by node id. An address is not enough, because addresses can be
/// reassigned to other nodes.
const TO: &str = "mks-to";
/// The header that carries a connection's authentication challenge. The caller leaves the header empty at first. The
/// server rejects that call and returns a challenge. The caller then includes the challenge in later calls.
const CHALLENGE: &str = "mks-challenge";
const RESPONSE: &str = "mks-response";
/// The header with the caller's [`DiskHistory`].
const DISK: &str = "mks-disk-bin";
/// The header with which a mark keeper refuses an old copy of a data directory. It has the keeper's id.
/// Its name is part of the wire format.
const MARK_KEEPER: &str = "mks-witness";

/// The header with which a member refuses a removed node. It has the id of that node.
const REMOVED: &str = "mks-removed";

/// Signs outgoing peer calls and verifies incoming ones.
#[derive(Clone, Debug)]
pub struct Trust {
    me: NodeId,
    /// The node to which the signed calls are addressed. If this is set, only that node accepts the calls.
    pub(super) to: Option<NodeId>,
    keys: ClusterKeys,
    pub(super) security: Arc<Security>,
    pub marks: Arc<Marks>,
}

/// Computes the MAC that answers an authentication challenge.
fn mac(key: &[u8; 32], from: NodeId, challenge: &str) -> Hash {
    blake3::Hasher::new_keyed(key).update(&from.0.to_be_bytes()).update(challenge.as_bytes()).finalize()
}

fn text<'a>(metadata: &'a MetadataMap, name: &str) -> Option<&'a str> {
    metadata.get(name)?.to_str().ok()
}

fn put(metadata: &mut MetadataMap, name: &'static str, text: &str) {
    if let Ok(value) = MetadataValue::try_from(text) {
        metadata.insert(name, value);
    }
}

fn shown_history(metadata: &MetadataMap) -> Option<DiskHistory> {
    marks::decode(&metadata.get_bin(DISK)?.to_bytes().ok()?)
}

/// Refuses a caller that runs on the data directory of a removed node. A node of another cluster may have the same id.
pub(super) fn check_not_removed(state: &State, from: NodeId, metadata: &MetadataMap) -> Result<(), Status> {
    let is_its_directory =
        |removed: &Removed| shown_history(metadata).is_some_and(|it| it.directory == removed.directory);
    if state.removed.get(&from).is_some_and(is_its_directory) { Err(removal_notice(from)) } else { Ok(()) }
}

fn removal_notice(from: NodeId) -> Status {
    let mut status = Status::failed_precondition(Refusal::Removed { node: from }.to_string());
    status.metadata_mut().insert(REMOVED, MetadataValue::from(from.0));
    status
}

/// Extracts the authentication challenge, if any, from a gRPC error. A call that was challenged had no effect.
pub(super) fn challenge_of(status: &Status) -> Option<&str> {
    text(status.metadata(), CHALLENGE)
}

impl Trust {
    /// Creates a signer and verifier of peer calls. It trusts every node that has the cluster key.
    #[must_use]
    pub fn new(me: NodeId, keys: &ClusterKeys, security: Arc<Security>) -> Self {
        Self { me, to: None, keys: keys.derive("my-key-store 1 peer stream proof"), security, marks: Arc::default() }
    }

    #[cfg(test)]
    pub(super) fn of_test(node: u64) -> Self {
        Self::new(NodeId(node), &[7; 32].into(), Security::of_test(node))
    }

    /// Returns a signer that addresses its calls to `node`, so that every other node rejects them.
    #[must_use]
    pub fn to(&self, node: NodeId) -> Self {
        Self { to: Some(node), ..self.clone() }
    }

    /// Signs an outgoing call. `challenge` is empty until the other node has sent one.
    pub(super) fn sign(&self, metadata: &mut MetadataMap, challenge: &str) {
        metadata.insert(FROM, MetadataValue::from(self.me.0));
        if let Some(to) = self.to {
            metadata.insert(TO, MetadataValue::from(to.0));
        }
        if let Some(history) = self.marks.shown() {
            metadata.insert_bin(DISK, MetadataValue::from_bytes(history));
        }
        put(metadata, CHALLENGE, challenge);
        if !challenge.is_empty() {
            put(metadata, RESPONSE, &mac(&self.keys.own, self.me, challenge).to_hex());
        }
    }

    /// Verifies an incoming call and returns the caller's id. The caller must have the cluster key, and the call must
    /// be addressed to this node. Over TLS, the caller must also present its own certificate.
    pub(super) fn check(&self, connection: &Connection, metadata: &MetadataMap) -> Result<NodeId, Status> {
        if text(metadata, CHALLENGE).is_some_and(|answered| answered != connection.challenge()) {
            let mut status = Status::unauthenticated("answer the challenge of this connection");
            put(status.metadata_mut(), CHALLENGE, connection.challenge());
            return Err(status);
        }
        let from = self.authenticate(connection, metadata).map_err(|why| {
            connection.record_refusal(&why);
            Status::unauthenticated(why)
        })?;
        match text(metadata, TO).map(|id| id.parse().map(NodeId)) {
            Some(to) if to != Ok(self.me) => {
                Err(Status::failed_precondition(format!("this is {}, but the call is for another node", self.me)))
            }
            _ => Ok(from),
        }
    }

    /// Refuses an authenticated call if its process runs on an old copy of a data directory, or on one that a recovery
    /// has given up. Returns the boot id of that process, if it shows its disk.
    pub(super) fn check_disk(&self, from: NodeId, metadata: &MetadataMap) -> Result<Option<u128>, Status> {
        let Some(history) = shown_history(metadata) else { return Ok(None) };
        if self.security.state().has_given_up(from, history.directory) {
            return Err(removal_notice(from));
        }
        if !self.marks.is_old_copy(from, &history) {
            return Ok(Some(history.boot_id));
        }
        tracing::warn!(node = %from, "refused a process that runs on an old copy of a member's data directory");
        let mut status = Status::failed_precondition(OldCopy { node: from, keeper: self.me }.to_string());
        status.metadata_mut().insert(MARK_KEEPER, MetadataValue::from(self.me.0));
        Err(status)
    }

    /// Stops this process if `status` is a refusal of its data directory.
    pub(super) fn note_refusal(&self, status: &Status) {
        if text(status.metadata(), REMOVED).and_then(|id| id.parse().ok()) == Some(self.me.0) {
            self.marks.note_removal();
        }
        if let Some(keeper) = text(status.metadata(), MARK_KEEPER).and_then(|id| id.parse().ok()).map(NodeId) {
            self.marks.note_refusal(OldCopy { node: self.me, keeper });
        }
    }

    fn authenticate(&self, connection: &Connection, metadata: &MetadataMap) -> Result<NodeId, String> {
        const WRONG_KEY: &str = "this port is for nodes of this cluster, and the caller has another cluster key";
        connection.check_transport().map_err(|fault| fault.message)?;
        let from = text(metadata, FROM).and_then(|id| id.parse().ok()).map(NodeId).ok_or(WRONG_KEY)?;
        if connection.is_tls {
            let certificate = connection.certificate.as_ref().ok_or("the caller's certificate can't be read")?;
            if certificate.name != Some(Name::Node(from.0)) {
                return Err(format!(
                    "the caller says that it is {from}, with the certificate of {}",
                    certificate.holder()
                ));
            }
            if self.security.is_revoked(certificate.key) {
                return Err(format!("the certificate of {from} is revoked. Issue a new one with `mks cert node`"));
            }
        }
        // Parse the received MAC as a `blake3::Hash`, because that type compares in constant time.
        let given = text(metadata, RESPONSE).and_then(|hex| Hash::from_hex(hex).ok());
        let has_key = self.keys.accepted().any(|key| Some(mac(key, from, connection.challenge())) == given);
        if has_key { Ok(from) } else { Err(WRONG_KEY.to_owned()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_tls::{Certificate, KeyId, Port};
    use tokio::sync::watch;

    fn trust(node: u64) -> Trust {
        let (trust, mut state) = (Trust::of_test(node), State::default());
        state.access.revoked.insert(13);
        trust.security.follow(watch::channel(Arc::new(state)).1);
        trust
    }

    fn connection(trust: &Trust) -> Connection {
        Connection::new(Arc::clone(&trust.security), Port::Peer, [10, 0, 0, 1].into())
    }

    fn signed(trust: &Trust, challenge: &str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        trust.sign(&mut metadata, challenge);
        metadata
    }

    #[test]
    fn a_response_is_bound_to_its_connection_sender_receiver_and_key() {
        let (caller, called) = (trust(1).to(NodeId(2)), trust(2));
        let (first, second) = (connection(&called), connection(&called));
        let refusal = called.check(&first, &signed(&caller, "")).unwrap_err();
        let recorded = signed(&caller, challenge_of(&refusal).unwrap());
        assert_eq!(called.check(&first, &recorded).ok(), Some(NodeId(1)));
        assert!(called.check(&second, &recorded).is_err());
        for (connection, name, value) in [(&second, CHALLENGE, second.challenge()), (&first, FROM, "3")] {
            let mut changed = recorded.clone();
            put(&mut changed, name, value);
            assert!(called.check(connection, &changed).is_err(), "{name}");
        }
        assert!(trust(3).check(&first, &recorded).unwrap_err().message().contains("this is n3"));
        assert!(Trust::new(NodeId(2), &[8; 32].into(), Security::of_test(2)).check(&first, &recorded).is_err());
    }

    #[test]
    fn over_tls_a_caller_also_needs_its_own_valid_certificate() {
        let called = trust(2);
        let check = |name, key| {
            let mut connection = connection(&called);
            let (name, key, common_name) = (Some(name), KeyId(key), String::new());
            connection.is_tls = true;
            connection.certificate =
                Some(Certificate { name, common_name, key, hosts: Vec::new(), not_before_s: 0, not_after_s: 0 });
            called.authenticate(&connection, &signed(&trust(1), connection.challenge()))
        };
        assert_eq!(check(Name::Node(1), 1), Ok(NodeId(1)));
        assert!(check(Name::Node(3), 1).unwrap_err().contains("certificate of node 3"));
        assert!(check(Name::User("admin".into()), 1).unwrap_err().contains("certificate of user admin"));
        assert!(check(Name::Node(1), 13).unwrap_err().contains("revoked"));
    }
}
