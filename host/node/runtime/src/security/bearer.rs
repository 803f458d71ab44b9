//! Parses the `Authorization` header, and signs and verifies the two kinds of bearer tokens.
//!
//! ```text
//! mks1.USER.VERSION.EXPIRES_MS.TAG    login token: signed with the cluster key, and stored nowhere
//! mks2.ID.SECRET                      API token: the epoch log has the hash of the secret
//! ```
//!
//! Tags and hashes are compared as `blake3::Hash`, which takes constant time.

use super::random;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use blake3::Hash;
use mks_format::keys::ClusterKeys;
use mks_logic::cluster::State;
use mks_logic::cluster::access::{Credential, ROOT};

/// A credential that is known to be authentic. Revocation and expiry are checked separately, for each operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    pub user: String,
    pub credential: Credential,
    /// The expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Proof {
    /// When a login token expires, which identifies it. `None` for other credentials.
    #[must_use]
    pub fn login_expires_ms(&self) -> Option<u64> {
        self.expires_ms.filter(|_| matches!(self.credential, Credential::Login { .. }))
    }

    /// The kind of the credential, with the id by which it can be revoked.
    pub fn kind(&self) -> String {
        match &self.credential {
            Credential::Root => "cluster key".to_owned(),
            Credential::Login { .. } => "password".to_owned(),
            Credential::Certificate { key, .. } => format!("certificate {key:032x}"),
            Credential::Token(id) => format!("token {id:016x}"),
        }
    }
}

/// The content of an `Authorization` header.
#[expect(missing_debug_implementations, reason = "it holds secrets")]
pub enum Authorization<'a> {
    Bearer(&'a str),
    /// HTTP Basic authentication.
    Basic {
        user: String,
        password: String,
    },
}

impl<'a> Authorization<'a> {
    /// Parses an `Authorization` header. Returns `None` if the header is malformed, or its scheme is neither Bearer nor
    /// Basic.
    #[must_use]
    pub fn parse(header: &'a [u8]) -> Option<Self> {
        let (scheme, rest) = std::str::from_utf8(header).ok()?.trim().split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Bearer(rest.trim()));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let pair = STANDARD.decode(rest.trim()).ok()?;
        let (user, password) = std::str::from_utf8(&pair).ok()?.split_once(':')?;
        Some(Self::Basic { user: user.to_owned(), password: password.to_owned() })
    }
}

#[expect(missing_debug_implementations, reason = "it has a secret")]
pub struct NewToken {
    pub id: u64,
    pub hash: [u8; 32],
    pub text: String,
}

impl NewToken {
    pub fn random() -> Self {
        let id = u64::from_be_bytes(random());
        let secret = URL_SAFE_NO_PAD.encode(random::<32>());
        Self { id, hash: blake3::hash(secret.as_bytes()).into(), text: format!("mks2.{id:016x}.{secret}") }
    }
}

/// Parses an API token's id from either the bare hexadecimal id or the whole token.
#[must_use]
pub fn token_id(text: &str) -> Option<u64> {
    let id = text.strip_prefix("mks2.").and_then(|rest| rest.split('.').next()).unwrap_or(text);
    if id.len() == 16 { u64::from_str_radix(id, 16).ok() } else { None }
}

/// Signs login tokens, and verifies login tokens and API tokens.
#[derive(Debug)]
pub struct Signer(ClusterKeys);

impl Signer {
    /// Creates a signer of login tokens. The tokens are valid on all nodes with the same cluster key.
    #[must_use]
    pub fn new(keys: &ClusterKeys) -> Self {
        Self(keys.derive("my-key-store 2026-12 login tokens, format 1"))
    }

    /// A token for the user `root`.
    #[must_use]
    pub fn root(&self, expires_ms: u64) -> String {
        self.login(0, ROOT, 0, expires_ms)
    }

    /// A token for a user who has logged in.
    #[must_use]
    pub fn login(&self, cluster: u128, user: &str, version: u64, expires_ms: u64) -> String {
        let claims = format!("{user}.{version}.{expires_ms}");
        format!("mks1.{claims}.{}", URL_SAFE_NO_PAD.encode(tag(&self.0.own, cluster, &claims).as_bytes()))
    }

    /// Verifies a token. `None` if this cluster did not issue the token, or has revoked it.
    #[must_use]
    pub fn verify(&self, state: &State, token: &str) -> Option<Proof> {
        if let Some(rest) = token.strip_prefix("mks1.") {
            return self.verify_login(state.cluster, rest);
        }
        let (id, secret) = token.strip_prefix("mks2.")?.split_once('.')?;
        let id = token_id(id)?;
        let stored = state.access.tokens.get(&id).filter(|stored| blake3::hash(secret.as_bytes()) == stored.hash)?;
        Some(Proof {
            user: stored.user.clone(),
            credential: Credential::Token(id),
            expires_ms: Some(stored.expires_ms),
        })
    }

    fn verify_login(&self, cluster: u128, token: &str) -> Option<Proof> {
        let (claims, given) = token.rsplit_once('.')?;
        let given = Hash::from_slice(&URL_SAFE_NO_PAD.decode(given).ok()?).ok()?;
        let (rest, expires_ms) = claims.rsplit_once('.')?;
        let (user, version) = rest.rsplit_once('.')?;
        // Tokens of `root` are signed with cluster id 0, because the CLI creates them itself and does not know the real
        // id.
        let (cluster, credential) = match user {
            ROOT => (0, Credential::Root),
            _ => (cluster, Credential::Login { user: user.to_owned(), version: version.parse().ok()? }),
        };
        self.0.accepted().find(|key| tag(key, cluster, claims) == given)?;
        Some(Proof { user: user.to_owned(), credential, expires_ms: Some(expires_ms.parse().ok()?) })
    }
}

fn tag(key: &[u8; 32], cluster: u128, claims: &str) -> Hash {
    blake3::Hasher::new_keyed(key).update(&cluster.to_be_bytes()).update(claims.as_bytes()).finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_token_is_bound_to_its_key_cluster_and_claims() {
        let (signer, state) = (Signer::new(&[1; 32].into()), State { cluster: 7, ..State::default() });
        let token = signer.login(7, "ada.l", 3, 99);
        let proof = signer.verify(&state, &token).unwrap();
        assert_eq!(proof.credential, Credential::Login { user: "ada.l".into(), version: 3 });
        assert_eq!(proof.expires_ms, Some(99));
        for (from, to) in [("ada.l", "root"), (".3.", ".4."), (".99.", ".999.")] {
            assert_eq!(signer.verify(&state, &token.replace(from, to)), None, "{to}");
        }
        assert_eq!(signer.verify(&State { cluster: 8, ..State::default() }, &token), None);
        assert_eq!(Signer::new(&[2; 32].into()).verify(&state, &token), None);
        let rotating = Signer::new(&ClusterKeys { own: [2; 32], second: Some([1; 32]) });
        assert_eq!(rotating.verify(&state, &token), Some(proof));
    }
}
