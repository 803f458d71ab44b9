//! Why a caller is not authenticated.

use mks_format::fault::{Fault, Reason};
use mks_os::clock::wall_ms;
use mks_proto::moment;

/// Why a caller's authentication failed. The call is rejected only if access control is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denial {
    #[error("authentication required: run `mks login`, send a token (MKS_TOKEN), or use a user's certificate")]
    Missing,
    #[error("authentication failed: the header must be `authorization: Bearer TOKEN`, or HTTP Basic")]
    Malformed,
    #[error(
        "authentication failed: wrong user name or password. To set a new password, run: mks --cluster-key FILE user \
         alter NAME --password"
    )]
    Password,
    #[error(
        "authentication failed: the token is invalid or revoked, or made with another cluster key. Use a new token"
    )]
    Token,
    #[error(
        "authentication failed: the token expired on {} UTC, and the clock of this node shows {} UTC. Run `mks \
         login` or use a new token; if it is new, correct the clocks (NTP)",
        moment(*.0),
        moment(wall_ms())
    )]
    Expired(u64),
    #[error(
        "authentication failed: the credential is revoked, or its user is disabled or does not exist. Log in again, \
         or ask an administrator"
    )]
    Revoked,
    #[error("authentication failed: security.blocked_file of this node lists the user or the credential")]
    Blocked,
    #[error(
        "this node accepts passwords and tokens from other machines only over TLS. Use TLS, and replace the \
         credential: it was sent in plain text"
    )]
    PlainText,
    #[error(
        "authentication required, and only over TLS: use https://, or give the client the CA certificate (mks --tls-ca \
         FILE). Then send a credential"
    )]
    NeedsTls,
    #[error("too many failed logins for this user from this address. Wait a second, then try again")]
    Throttled,
    #[error("this node is busy checking other passwords. This attempt changed nothing; try again")]
    Busy,
}

impl From<Denial> for Fault {
    fn from(denial: Denial) -> Self {
        let reason = match denial {
            Denial::PlainText | Denial::NeedsTls => Reason::TlsRequired,
            Denial::Throttled => Reason::RateLimited,
            Denial::Busy => Reason::Busy,
            _ => Reason::Unauthenticated,
        };
        Self::new(reason, denial.to_string())
    }
}
