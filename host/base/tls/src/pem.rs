//! Certificates and private keys in PEM files.

use crate::access::{explain_unreadable, remedy_for_open_key};
use crate::certificate::Certificate;
use crate::error::{Error, KEY_KINDS};
use rustls::RootCertStore;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Size limit of a PEM file. For comparison, a bundle of all public CAs has about 220 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The `ring` crypto provider, with AES-128-GCM as the preferred cipher suite because it costs the least CPU.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc takes minutes longer to build")]
    let mut provider = ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| *suite != TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// The text of a file, without the byte order marks and indentation that editors and YAML add.
fn read(path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| Error::file(path, format!("can't be read: {}", explain_unreadable(&error))))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', "").lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

/// The certificates of a file, at least one.
pub(crate) fn read_chain(path: &Path) -> Result<Vec<(CertificateDer<'static>, Certificate)>, Error> {
    let parse = |der: CertificateDer<'static>| Certificate::parse(&der).map(|certificate| (der, certificate));
    let text = read(path)?;
    let chain: Option<Vec<_>> = CertificateDer::pem_slice_iter(text.as_bytes()).map(|der| parse(der.ok()?)).collect();
    match chain {
        None => Err(Error::file(path, "has a certificate that is damaged or cut off; copy the file again")),
        Some(chain) if chain.is_empty() => {
            Err(Error::file(path, "has no certificate. It must be UTF-8 text in PEM form: -----BEGIN CERTIFICATE-----"))
        }
        Some(chain) => Ok(chain),
    }
}

/// The certificates of a PEM file, at least one.
///
/// # Errors
/// When the file can't be read, or has none.
pub fn read_certificates(path: &Path) -> Result<Vec<Certificate>, Error> {
    Ok(read_chain(path)?.into_iter().map(|(_, certificate)| certificate).collect())
}

fn parse_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(read(path)?.as_bytes()).map_err(|_| {
        Error::file(path, "has no private key. It must be in PEM form and not encrypted: -----BEGIN PRIVATE KEY-----")
    })
}

/// Reads a key that only its owner and its group can read.
pub(crate) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let key = parse_key(path)?;
    let mode = mode_of(path);
    // With `fsGroup`, Kubernetes gives the group read and write on each file of a volume.
    if mode & 0o007 != 0 {
        let problem = format!("is a key that other users can read (mode {mode:03o}); {}", remedy_for_open_key(path));
        return Err(Error::file(path, problem));
    }
    Ok(key)
}

#[cfg(unix)]
fn mode_of(path: &Path) -> u32 {
    path.metadata().map_or(0, |found| std::os::unix::fs::MetadataExt::mode(&found) & 0o777)
}

#[cfg(not(unix))]
const fn mode_of(_: &Path) -> u32 {
    0
}

/// Certificate authorities that are valid now.
pub(crate) struct Roots {
    pub(crate) store: Arc<RootCertStore>,
    /// The earliest expiry of any of these CAs, Unix seconds.
    pub(crate) not_after_s: u64,
    certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    /// Reads the CAs in `path`, and skips those that are not valid now. Other TLS libraries check a CA's dates, but
    /// rustls does not.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let mut store = RootCertStore::empty();
        let mut not_after_s = u64::MAX;
        let mut problem = String::new();
        let mut certificates = Vec::new();
        for (der, certificate) in read_chain(path)? {
            certificates.push(der.clone());
            match certificate.check_time().and_then(|()| store.add(der).map_err(|error| format!("is invalid: {error}")))
            {
                Ok(()) => not_after_s = not_after_s.min(certificate.not_after_s),
                Err(why) => problem = why,
            }
        }
        if store.is_empty() {
            return Err(Error::file(path, format!("has a CA certificate that {problem}")));
        }
        Ok(Self { store: Arc::new(store), not_after_s, certificates })
    }

    /// Returns the name of a trusted CA that has signed an intermediate CA. All other intermediates of that CA are then
    /// trusted too.
    pub(crate) fn parent_ca(&self, intermediates: &[CertificateDer<'static>]) -> Option<String> {
        let parse = |der| x509_parser::parse_x509_certificate(der).ok().map(|(_, parsed)| parsed);
        let trusted: Vec<_> = self.certificates.iter().filter_map(|der| parse(der.as_ref())).collect();
        let mut all = intermediates.iter().chain(&self.certificates).filter_map(|der| parse(der.as_ref()));
        let signed =
            all.find(|ca| ca.issuer() != ca.subject() && trusted.iter().any(|root| root.subject() == ca.issuer()))?;
        Some(signed.issuer().to_string())
    }
}

/// The CAs in the file `ca`, or else those of the system.
pub(crate) fn trusted_roots(ca: Option<&Path>) -> Result<Arc<RootCertStore>, Error> {
    if let Some(ca) = ca {
        return Ok(Roots::read(ca)?.store);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(Error::file(Path::new("/etc/ssl/certs"), "has no CAs; the package ca-certificates installs them"));
    }
    Ok(Arc::new(roots))
}

/// The certificate and key files with which a node or a user authenticates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The certificate, followed by those of intermediate CAs.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
}

impl Identity {
    pub(crate) fn read(&self) -> Result<(CertifiedKey, Certificate), Error> {
        self.read_with_key(false)
    }

    /// `may_be_open` accepts a key that other users can read.
    pub(crate) fn read_with_key(&self, may_be_open: bool) -> Result<(CertifiedKey, Certificate), Error> {
        let (chain, mut certificates): (Vec<_>, Vec<_>) = read_chain(&self.cert)?.into_iter().unzip();
        let certificate = certificates.swap_remove(0);
        certificate.check_time().map_err(|problem| Error::file(&self.cert, problem))?;
        let key = if may_be_open { parse_key(&self.key) } else { read_key(&self.key) };
        match CertifiedKey::from_der(chain, key?, &provider()) {
            Ok(key) => Ok((key, certificate)),
            Err(rustls::Error::InconsistentKeys(_)) => Err(self.mismatch()),
            Err(rustls::Error::General(_)) => {
                Err(Error::file(&self.key, format!("has a kind of key that is not supported. {KEY_KINDS}")))
            }
            Err(error) => Err(Error::file(&self.cert, format!("can't be used with its private key: {error}"))),
        }
    }

    pub(crate) fn mismatch(&self) -> Error {
        let key = self.key.display();
        Error::file(
            &self.cert,
            format!("does not match the private key {key}. Install a certificate and a key that belong together"),
        )
    }
}
