//! A private certificate authority (CA). All keys are ECDSA P-256, which every TLS library accepts.

use crate::certificate::{Certificate, KeyId, Name};
use crate::error::Error;
use crate::pem::{Identity, provider, read_chain, read_key};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use std::path::Path;
use std::time::{Duration, SystemTime};
use x509_parser::parse_x509_certificate;

/// A certificate is valid from this long before its creation, for machines whose clocks are behind.
const CLOCK_SLACK: Duration = Duration::from_secs(3_600);

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    pub from: SystemTime,
    pub until: SystemTime,
}

impl Validity {
    /// A period that ends `lifetime` from now. It starts an hour ago, to allow for clock skew.
    #[must_use]
    pub fn lasting(lifetime: Duration) -> Self {
        let now = SystemTime::now();
        Self { from: now - CLOCK_SLACK, until: now + lifetime }
    }
}

/// A new certificate and its private key, in PEM form.
#[expect(missing_debug_implementations, reason = "it holds a private key")]
pub struct Issued {
    pub cert: String,
    pub key: String,
}

/// A CA with its private key.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    der: Vec<u8>,
}

impl Authority {
    /// Creates the self-signed certificate and the private key of a new CA.
    ///
    /// # Errors
    /// When the system has no random bytes.
    pub fn create(validity: Validity) -> Result<Issued, Error> {
        let key = KeyPair::generate()?;
        Ok(Issued { cert: self_signed(&key, validity)?, key: key.serialize_pem() })
    }

    /// Loads a CA that [`Self::create`] has created, even if it has expired.
    ///
    /// # Errors
    /// When the files can't be read, or the key does not match the certificate.
    pub fn open(files: &Identity) -> Result<Self, Error> {
        let (der, certificate) = read_chain(&files.cert)?.swap_remove(0);
        let key = KeyPair::try_from(&read_key(&files.key)?)?;
        if certificate.key != KeyId::of(&key.subject_public_key_info()) {
            return Err(files.mismatch());
        }
        if certificate.common_name != common_name(&key) {
            return Err(Error::file(&files.cert, "is not a CA of `mks cert init`; use the tools that created it"));
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(&der, key)?, der: der.to_vec() })
    }

    /// Renews the CA's own certificate with the same name and key, so the certificates that it has signed stay valid.
    ///
    /// # Errors
    /// When the system has no random bytes.
    pub fn renew_itself(&self, validity: Validity) -> Result<String, Error> {
        self_signed(self.issuer.key(), validity)
    }

    /// Issues a certificate with a new key. Clients accept a node's certificate for these `hosts`.
    ///
    /// # Errors
    /// When a name is not ASCII.
    pub fn issue(&self, name: &Name, hosts: &[String], validity: Validity) -> Result<Issued, Error> {
        let key = KeyPair::generate()?;
        Ok(Issued { cert: self.sign(name, hosts, &key, validity)?, key: key.serialize_pem() })
    }

    /// Renews the certificate in the file `path`, with the same name, hosts and key.
    ///
    /// # Errors
    /// When this CA has not signed that certificate.
    pub fn renew(&self, path: &Path, validity: Validity) -> Result<String, Error> {
        let (der, Certificate { name, hosts, .. }) = read_chain(path)?.swap_remove(0);
        let (Some(name), Some(key)) = (name, self.signed_key(&der)) else {
            return Err(Error::file(path, "was not issued by this CA, so it was not renewed"));
        };
        self.sign(&name, &hosts, &key, validity)
    }

    /// The public key of a certificate, if this CA has signed it.
    fn signed_key(&self, der: &[u8]) -> Option<SubjectPublicKeyInfo> {
        let (_, ours) = parse_x509_certificate(&self.der).ok()?;
        let (_, theirs) = parse_x509_certificate(der).ok()?;
        theirs.verify_signature(Some(ours.public_key())).ok()?;
        SubjectPublicKeyInfo::from_der(theirs.public_key().raw).ok()
    }

    fn sign(&self, name: &Name, hosts: &[String], key: &impl PublicKeyData, when: Validity) -> Result<String, Error> {
        let mut params = params(&name.to_string(), hosts, when)?;
        params.subject_alt_names.push(SanType::URI(name.uri().try_into()?));
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(name, Name::Node(_)) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// The CA's name includes its key id, because the old and the new CA need different names during a CA rotation.
fn common_name(key: &KeyPair) -> String {
    format!("my-key-store CA {:.8}", KeyId::of(&key.subject_public_key_info()).to_string())
}

fn self_signed(key: &KeyPair, validity: Validity) -> Result<String, Error> {
    let mut params = params(&common_name(key), &[], validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params.self_signed(key)?.pem())
}

fn params(common_name: &str, hosts: &[String], validity: Validity) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = validity.from.into();
    params.not_after = validity.until.into();
    // By default rcgen derives the serial number from the key, so a renewal would repeat it.
    let mut serial = [0; 16];
    provider().secure_random.fill(&mut serial).map_err(|_| Error::Issue("the system has no random bytes".into()))?;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}
