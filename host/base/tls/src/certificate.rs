//! Parses X.509 certificates: the holder, key fingerprint, hosts and validity period.

use crate::error::{expired, not_yet_valid};
use rustls::pki_types::UnixTime;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use x509_parser::extensions::GeneralName;

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    Node(u64),
    User(String),
}

impl Name {
    pub(crate) fn uri(&self) -> String {
        match self {
            Self::Node(id) => format!("mks:node:{id}"),
            Self::User(name) => format!("mks:user:{name}"),
        }
    }

    fn from_uri(uri: &str) -> Option<Self> {
        match uri.strip_prefix("mks:")?.split_once(':')? {
            ("node", id) => id.parse().ok().map(Self::Node),
            ("user", name) => Some(Self::User(name.to_owned())),
            _ => None,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {id}"),
            Self::User(name) => write!(f, "user {name}"),
        }
    }
}

/// The fingerprint of a public key. A renewed certificate keeps it, so one revocation covers all renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(pub u128);

impl KeyId {
    pub(crate) fn of(public_key: &[u8]) -> Self {
        let mut bytes = [0; 16];
        blake3::Hasher::new().update(public_key).finalize_xof().fill(&mut bytes);
        Self(u128::from_be_bytes(bytes))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for KeyId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = if text.len() == 32 { u128::from_str_radix(text, 16).ok() } else { None };
        id.map(Self).ok_or("a key id has 32 hex digits; `mks cert show` prints it")
    }
}

/// The fields of an X.509 certificate that nodes and clients use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The holder. `None` if the certificate names no node or user, or more than one.
    pub name: Option<Name>,
    /// The common name (CN) of the subject.
    pub common_name: String,
    /// The fingerprint of the public key.
    pub key: KeyId,
    /// The DNS names and IP addresses that the certificate is valid for.
    pub hosts: Vec<String>,
    /// Start of the validity period, Unix seconds.
    pub not_before_s: u64,
    /// End of the validity period, Unix seconds.
    pub not_after_s: u64,
}

impl Certificate {
    /// Parses a certificate in DER form, without verifying it.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let mut names = Vec::new();
        let mut hosts = Vec::new();
        for name in parsed.subject_alternative_name().ok()?.iter().flat_map(|san| &san.value.general_names) {
            match name {
                GeneralName::URI(uri) => names.extend(Name::from_uri(uri)),
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => hosts.extend(ip_address(bytes).map(|ip| ip.to_string())),
                _ => {}
            }
        }
        let common_name = parsed.subject().iter_common_name().find_map(|name| name.as_str().ok());
        Some(Self {
            name: if names.len() == 1 { names.pop() } else { None },
            common_name: common_name.unwrap_or_default().to_owned(),
            key: KeyId::of(parsed.public_key().raw),
            hosts,
            not_before_s: parsed.validity().not_before.timestamp().try_into().unwrap_or(0),
            not_after_s: parsed.validity().not_after.timestamp().try_into().unwrap_or(0),
        })
    }

    /// The holder's name for messages: the node or user, or else the common name.
    #[must_use]
    pub fn holder(&self) -> String {
        self.name.as_ref().map_or_else(|| format!("{:?}", self.common_name), Name::to_string)
    }

    /// Checks that the certificate is valid now. The error text continues a sentence whose subject is the certificate.
    pub(crate) fn check_time(&self) -> Result<(), String> {
        match UnixTime::now().as_secs() {
            now if now < self.not_before_s => Err(not_yet_valid(self.not_before_s)),
            now if now > self.not_after_s => Err(expired(self.not_after_s)),
            _ => Ok(()),
        }
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
