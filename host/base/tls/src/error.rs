//! Errors of certificate files and TLS handshakes. Each message includes a remedy.

use mks_proto::moment;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription as Alert, CertificateError};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

/// Advice that lists the key types which the cryptography library supports.
pub(crate) const KEY_KINDS: &str = "Use ECDSA with P-256 or P-384 (not P-521), Ed25519, or RSA with 2048 to 4096 bits";

/// Why certificates can't be loaded or issued.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate or key file can't be used.
    #[error("{} {problem}", .path.display())]
    File {
        path: PathBuf,
        /// What is wrong with the file, and how to fix it.
        problem: String,
    },
    /// A name is not allowed in a certificate, or the system has no random bytes.
    #[error("can't create the certificate: {0}")]
    Issue(String),
}

impl Error {
    pub(crate) fn file(path: &Path, problem: impl Display) -> Self {
        Self::File { path: path.to_owned(), problem: problem.to_string() }
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        Self::Issue(error.to_string())
    }
}

pub(crate) fn expired(not_after_s: u64) -> String {
    format!("expired on {}. {}; if that is right, run `mks cert renew`", utc(not_after_s), clock())
}

pub(crate) fn not_yet_valid(not_before_s: u64) -> String {
    format!(
        "is not valid before {}. {}. Correct this clock (NTP), or that of the CA's machine and run `mks cert renew`",
        utc(not_before_s),
        clock()
    )
}

fn clock() -> String {
    format!("The clock of this machine shows {}", utc(UnixTime::now().as_secs()))
}

fn utc(seconds: u64) -> String {
    format!("{} UTC", moment(seconds * 1_000))
}

/// Describes why rustls rejected a certificate. The text continues a sentence whose subject is the certificate.
pub(crate) fn problem(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(error) = error else { return format!("is not accepted: {error}") };
    match error {
        CertificateError::ExpiredContext { not_after, .. } => expired(not_after.as_secs()),
        CertificateError::NotValidYetContext { not_before, .. } => not_yet_valid(not_before.as_secs()),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA. Use the ca.crt of this cluster, and certificates that it has signed".into()
        }
        CertificateError::NotValidForNameContext { expected, .. } => format!(
            "is not valid for the host {}. Use a host that `mks cert show` lists, or issue one with `mks cert node`",
            expected.to_str()
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "has a kind of signature that is not supported, or its CA has such a key. {KEY_KINDS}; sign with SHA-256 \
             or SHA-384, and with RSA-PSS use a salt as long as the hash"
        ),
        error => format!("is not accepted: {error}"),
    }
}

/// Replaces a known rustls error with a message that includes a remedy.
pub(crate) fn explain(error: io::Error) -> io::Error {
    let Some(cause) = error.get_ref().and_then(|inner| inner.downcast_ref()) else { return error };
    let message = match cause {
        rustls::Error::InvalidCertificate(_) => format!("its certificate {}", problem(cause)),
        rustls::Error::AlertReceived(Alert::CertificateExpired) => {
            "by its clock, our certificate is expired or not valid yet. Check both clocks, then `mks cert show`".into()
        }
        rustls::Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "it does not trust the CA of our certificate. Give both sides the ca.crt of this cluster".into()
        }
        rustls::Error::AlertReceived(Alert::CertificateRequired) => {
            "this is the peer port of a node, which needs a node certificate. Use the client port".into()
        }
        rustls::Error::AlertReceived(Alert::NoApplicationProtocol) => {
            "this is the HTTP port of a node; gRPC has its own port".into()
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// Explains a handshake error on the client side. A connection that the server closed suggests a server without TLS.
pub(crate) fn explain_connect(error: io::Error) -> io::Error {
    if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
        let message = "it closed the connection in the TLS handshake; its configuration may have no [tls] section";
        return io::Error::new(io::ErrorKind::Unsupported, message);
    }
    explain(error)
}

/// Whether a handshake failed because the other side does not speak TLS, and not because of a certificate.
#[must_use]
pub fn is_tls_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
}
