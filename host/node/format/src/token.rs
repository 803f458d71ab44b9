//! Signs and verifies context tokens and session tokens, with a secret derived from the cluster key.
//!
//! A context token names the versions of one key that a client has read. A forged one could supersede future writes,
//! which would be lost. So its tag is a MAC over the format version, cluster, keyspace, key and context.
//!
//! ```text
//! format version (1 byte) | context, as `mks_logic::model::context` encodes it | BLAKE3 tag (32 bytes)
//! ```
//!
//! A session token is `format version (1 byte) | session | tag (4 bytes)` (see [`Session`]). A forged one could inflate
//! the timestamps of the session's later writes.

use crate::cursor;
use crate::keys::ClusterKeys;
use bytes::{BufMut, Bytes};
use mks_logic::cluster::State;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::kind::Feature;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::operation::{OperationKind, Target};
use mks_logic::protocol::page::{Filter, Span};
use mks_logic::protocol::request::Request;
use mks_logic::protocol::session::Session;
use std::fmt;
use std::sync::Arc;

/// The size limit of a context token. Typical tokens have less than 100 bytes.
pub const TOKEN_BYTES_MAX: usize = 128 << 10;

const FORMAT: u8 = 1;
const TAG: usize = blake3::OUT_LEN;
const SESSION_TAG: usize = 4;

/// Key derivation contexts, which separate tokens from every other use of the cluster key.
const KEY_CONTEXT: &str = "my-key-store 2026-11 causal context tokens, format 1";
const SESSION_KEY_CONTEXT: &str = "my-key-store 2026-12 session tokens, format 1";

/// Why a context token was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadToken {
    /// The token is longer than [`TOKEN_BYTES_MAX`].
    #[error("the context is {0} bytes, but a context has at most {TOKEN_BYTES_MAX}")]
    TooLong(usize),
    /// The token is malformed, or has the format of a later release.
    #[error("the context is invalid, or from a release that this node does not know")]
    Format,
    /// The token's message authentication code (MAC) is wrong.
    #[error("the context is not from this cluster and key, or was modified")]
    Forged,
}

/// Signs and verifies the tokens of one cluster.
pub struct Tokens {
    keys: ClusterKeys,
    session_keys: ClusterKeys,
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tokens(..)")
    }
}

impl Tokens {
    /// Derives the signing keys from the cluster key. All nodes share that key, so every node accepts the tokens of the
    /// others.
    #[must_use]
    pub fn new(keys: &ClusterKeys) -> Self {
        Self { keys: keys.derive(KEY_CONTEXT), session_keys: keys.derive(SESSION_KEY_CONTEXT) }
    }

    /// Encodes and signs the context of `key` as a token.
    #[must_use]
    pub fn sign(&self, cluster: u128, key: &Key, context: &Context) -> Bytes {
        let mut token = vec![FORMAT];
        context.encode(&mut token);
        let tag = Self::tag(&self.keys.own, cluster, key, &token);
        token.put_slice(tag.as_bytes());
        token.into()
    }

    /// Verifies a token and returns its context.
    ///
    /// # Errors
    /// [`BadToken`] if this cluster did not issue the token for `key`. No input causes a panic.
    pub fn verify(&self, cluster: u128, key: &Key, token: &Bytes) -> Result<Context, BadToken> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(BadToken::TooLong(token.len()));
        }
        if token.first() != Some(&FORMAT) || token.len() < 1 + TAG {
            return Err(BadToken::Format);
        }
        let signed = token.slice(..token.len() - TAG);
        let tag: [u8; TAG] = token[signed.len()..].try_into().map_err(|_| BadToken::Format)?;
        // `blake3::Hash` compares in constant time, so the timing does not reveal how much of a guessed tag is right.
        if self.keys.accepted().all(|secret| Self::tag(secret, cluster, key, &signed) != tag) {
            return Err(BadToken::Forged);
        }
        Context::from_bytes(signed.slice(1..)).map_err(|_| BadToken::Format)
    }

    /// Encodes a client's read-your-writes session as a signed token of at most 201 bytes, or 203 with regions.
    #[must_use]
    pub fn sign_session(&self, cluster: u128, session: &Session) -> Bytes {
        Self::session_token(&self.session_keys.own, cluster, session)
    }

    fn session_token(secret: &[u8; 32], cluster: u128, session: &Session) -> Bytes {
        let content = session.to_bytes();
        let tag = blake3::Hasher::new_keyed(secret).update(&cluster.to_be_bytes()).update(&content).finalize();
        [&[FORMAT], &content[..], &tag.as_bytes()[..SESSION_TAG]].concat().into()
    }

    /// Verifies a token and returns its session, or `None` if this cluster did not issue it. A token with only the
    /// format byte starts a new session.
    #[must_use]
    pub fn verify_session(&self, cluster: u128, token: &[u8]) -> Option<Session> {
        if token == [FORMAT] {
            return Some(Session::default());
        }
        let session = Session::from_bytes(token.get(1..token.len().checked_sub(SESSION_TAG)?)?)?;
        self.session_keys
            .accepted()
            .any(|secret| Self::session_token(secret, cluster, &session) == token)
            .then_some(session)
    }

    fn tag(secret: &[u8; 32], cluster: u128, key: &Key, signed: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(secret);
        hasher.update(&cluster.to_be_bytes()).update(&key.keyspace.0.to_be_bytes());
        for part in [&key.partition_key, &key.sort_key] {
            hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
        }
        hasher.update(signed).finalize()
    }
}

/// The session of a client's request to the node `me`, with the request's home region recorded in it.
pub fn session_at_home(state: &State, me: NodeId, request: &Request) -> Option<Box<Session>> {
    let mut session = request.session.clone()?;
    session.was_used_in(state, request.reach.home(state, me));
    Some(session)
}

/// Signs the tokens in one reply: causal context, session and pagination. Holds `None` if the reply needs none.
#[derive(Debug, Default)]
pub struct TokenSigner(Option<Box<SignerState>>);

#[derive(Debug)]
struct SignerState {
    tokens: Arc<Tokens>,
    cluster: u128,
    keys: Vec<Key>,
    /// For a range read or scan: its key range, and true if it is a scan. Needed for the pagination token.
    list: Option<(Span, bool)>,
    filter: Option<Arc<Filter>>,
    session: Option<Box<Session>>,
}

impl TokenSigner {
    /// Creates the signer for a request that the node `me` has got from a client.
    #[must_use]
    pub fn of(tokens: &Arc<Tokens>, state: &State, me: NodeId, request: &Request) -> Self {
        let has_token = |key: &Key| {
            let keyspace = state.keyspaces.get(&key.keyspace);
            request.session.is_some() || keyspace.is_some_and(|keyspace| keyspace.kind().has(Feature::Context))
        };
        let signer = |keys, list| {
            let tokens = Arc::clone(tokens);
            let session = session_at_home(state, me, request);
            let filter = request.filter.clone();
            Self(Some(Box::new(SignerState { tokens, cluster: state.cluster, keys, list, filter, session })))
        };
        match request.operation.target() {
            Target::Key(key, _) if has_token(key) => signer(vec![key.clone()], None),
            Target::Items(items) if items.iter().any(|item| has_token(&item.key)) => {
                signer(items.iter().map(|item| item.key.clone()).collect(), None)
            }
            Target::Transaction(items) if request.session.is_some() => {
                signer(items.iter().map(|item| item.key.clone()).collect(), None)
            }
            Target::Key(..) | Target::Items(_) | Target::Transaction(_) => Self::default(),
            Target::Span(span) => {
                signer(Vec::new(), Some((span.clone(), request.operation.kind() == OperationKind::Scan)))
            }
        }
    }

    /// Returns the client's session token, updated with the reads and writes in `reply`. Empty if the request carried
    /// no session token.
    #[must_use]
    pub fn sign_session(&self, reply: &Reply) -> Bytes {
        let Some(SignerState { tokens, cluster, keys, session: Some(session), .. }) = self.0.as_deref() else {
            return Bytes::new();
        };
        let replies = if let Ok(Answer::Batch { replies }) = reply { replies } else { std::slice::from_ref(reply) };
        let mut session = Session::clone(session);
        if let Ok(Answer::Transacted(transacted)) = reply {
            keys.iter().zip(&transacted.ballots).for_each(|(key, ballot)| session.read(key, *ballot));
        }
        for (key, reply) in keys.iter().zip(replies) {
            match reply {
                Ok(Answer::Written { written, .. } | Answer::Applied { written, .. }) => session.wrote(key, *written),
                Ok(Answer::Found { latest, .. }) => session.read(key, *latest),
                _ => {}
            }
        }
        tokens.sign_session(*cluster, &session)
    }

    /// The causal context token for one key in the result of a range or scan. Empty if there is no context.
    #[must_use]
    pub fn sign_item(&self, key: &Key, context: Option<&Context>) -> Bytes {
        let signer = self.0.as_deref().zip(context);
        signer.map(|(signer, context)| signer.tokens.sign(signer.cluster, key, context)).unwrap_or_default()
    }

    /// The token for the next page of results, which begins at the key `rest`. Empty if there is no next page.
    #[must_use]
    pub fn next_page_token(&self, rest: Option<&Bytes>) -> Bytes {
        let (Some(SignerState { cluster, list: Some((span, scans)), filter, .. }), Some(rest)) =
            (self.0.as_deref(), rest)
        else {
            return Bytes::new();
        };
        cursor::encode(cursor::salt(*cluster, filter.as_deref()), span, *scans, rest)
    }

    /// Whether the request had a filter.
    #[must_use]
    pub fn is_filtered(&self) -> bool {
        self.0.as_ref().is_some_and(|signer| signer.filter.is_some())
    }

    /// Signs a key's causal context, and returns the token. Returns an empty token if there is no context. `part` is
    /// the key's index in a batch request, or 0 in a single-key request.
    #[must_use]
    pub fn sign(&self, part: usize, context: Option<&Context>) -> Bytes {
        let of = |signer: &SignerState, context: &Context| {
            let SignerState { tokens, cluster, keys, .. } = signer;
            keys.get(part).map(|key| tokens.sign(*cluster, key, context))
        };
        self.0.as_deref().zip(context).and_then(|(signer, context)| of(signer, context)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{Dot, Incarnation, KeyspaceId, NodeId};

    const CLUSTER: u128 = 7;

    fn key() -> Key {
        Key { keyspace: KeyspaceId(3), partition_key: "cart".into(), sort_key: "a".into() }
    }

    fn context() -> Context {
        (5..9).map(|counter| Dot { node: NodeId(1), incarnation: Incarnation(2), counter }).collect()
    }

    /// Clients keep session tokens across upgrades, so the encoding must not change.
    #[test]
    fn a_session_token_has_a_stable_encoding_of_at_most_201_bytes_and_detects_changes() {
        let (tokens, mut session) = (Tokens::new(&[1; 32].into()), Session::default());
        let mut write = |number: u64| {
            let key = Key { keyspace: KeyspaceId(1), partition_key: number.to_string().into(), sort_key: "s".into() };
            session.wrote(&key, mks_logic::model::time::Hlc::from_ms(1_790_000_000_000 + number));
            tokens.sign_session(7, &session)
        };
        assert_eq!(mks_proto::context_text::to_text(&write(0)), "AQAAAAAAAABsUMSgaZkSbGkhPxGV");
        let all: Vec<Bytes> = (1..100).map(write).collect();
        let token = all.last().unwrap();
        assert_eq!((token.len(), tokens.verify_session(7, token)), (201, Some(session)));
        assert_eq!(tokens.verify_session(8, token), None);
        for at in 2..token.len() {
            let mut changed = token.to_vec();
            changed[at] ^= 1;
            assert_eq!((tokens.verify_session(7, &changed), tokens.verify_session(7, &token[..at])), (None, None));
        }
    }

    #[test]
    fn a_token_is_short_and_yields_its_context_on_every_node() {
        let token = Tokens::new(&[1; 32].into()).sign(CLUSTER, &key(), &context());
        assert_eq!(Tokens::new(&[1; 32].into()).verify(CLUSTER, &key(), &token), Ok(context()));
        assert!(token.len() < 50, "{}", token.len());
    }

    #[test]
    fn a_key_without_any_write_has_a_token_too() {
        let tokens = Tokens::new(&[1; 32].into());
        let token = tokens.sign(CLUSTER, &key(), &Context::default());
        assert_eq!(tokens.verify(CLUSTER, &key(), &token), Ok(Context::default()));
    }

    #[test]
    fn a_token_is_valid_only_for_its_key_and_cluster() {
        let tokens = Tokens::new(&[1; 32].into());
        let token = tokens.sign(CLUSTER, &key(), &context());
        let keys = [
            Key { keyspace: KeyspaceId(4), ..key() },
            Key { partition_key: "carta".into(), sort_key: Bytes::new(), ..key() },
            Key { partition_key: "car".into(), sort_key: "ta".into(), ..key() },
        ];
        for other in keys {
            assert_eq!(tokens.verify(CLUSTER, &other, &token), Err(BadToken::Forged), "{other:?}");
        }
        assert_eq!(tokens.verify(CLUSTER + 1, &key(), &token), Err(BadToken::Forged));
        assert_eq!(Tokens::new(&[2; 32].into()).verify(CLUSTER, &key(), &token), Err(BadToken::Forged));
    }

    #[test]
    fn a_modified_truncated_or_oversized_token_is_rejected() {
        let tokens = Tokens::new(&[1; 32].into());
        let token = tokens.sign(CLUSTER, &key(), &context());
        for at in 0..token.len() {
            let mut changed = token.to_vec();
            changed[at] ^= 1 << (at % 8);
            assert!(tokens.verify(CLUSTER, &key(), &changed.into()).is_err(), "{at}");
            assert!(tokens.verify(CLUSTER, &key(), &token.slice(..at)).is_err(), "{at}");
        }
        let long = Bytes::from(vec![FORMAT; TOKEN_BYTES_MAX + 1]);
        assert_eq!(tokens.verify(CLUSTER, &key(), &long), Err(BadToken::TooLong(long.len())));
    }
}
