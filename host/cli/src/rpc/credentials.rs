//! The options for TLS and authentication, and the login that `mks login` saves.

use crate::os::state_file;
use crate::ui::failure::Failure;
use anyhow::Context as _;
use clap::Args;
use clap::builder::FalseyValueParser;
use mks_client::{Client, ClientTls, Credentials, Identity};
use mks_logic::cluster::access::LOGIN_MS;
use mks_os::clock::wall_ms;
use mks_runtime::security::bearer::Signer;
use mks_settings::read_key;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};

/// The files in the directory of a node or a user. Kubernetes uses the same names.
pub(crate) const CA_FILE: &str = "ca.crt";
pub(crate) const CERT_FILE: &str = "tls.crt";
pub(crate) const KEY_FILE: &str = "tls.key";
const HEADING: &str = "Credentials";

/// Options of every command that talks to nodes.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct CredentialArgs {
    /// Use TLS with ca.crt, tls.crt and tls.key from this directory, as `mks cert` creates it
    #[arg(long, env = "MKS_CERTS", global = true, value_name = "DIR", help_heading = HEADING)]
    certs: Option<PathBuf>,
    /// Use TLS, and trust the CAs in this file
    #[arg(long, env = "MKS_CA", global = true, value_name = "FILE", help_heading = HEADING)]
    tls_ca: Option<PathBuf>,
    /// Client certificate
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    tls_cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    tls_key: Option<PathBuf>,
    /// Act as the built-in user root, which has all rights
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    cluster_key: Option<PathBuf>,
    /// Send tokens and passwords to other machines without TLS, on a network that encrypts by itself
    #[arg(long, env = "MKS_PLAIN_CREDENTIALS", global = true, help_heading = HEADING)]
    #[arg(value_parser = FalseyValueParser::new())]
    plain_credentials: bool,
}

impl CredentialArgs {
    /// Builds a client with the first available credential of: cluster key, `MKS_TOKEN`, certificate, saved login.
    pub(crate) fn client(&self, addresses: &[String]) -> Result<Client, Failure> {
        let identity =
            match (self.file(self.tls_cert.as_deref(), CERT_FILE)?, self.file(self.tls_key.as_deref(), KEY_FILE)?) {
                (Some(cert), Some(key)) => Some(Identity { cert, key }),
                (None, None) => None,
                _ => return Err(Failure::Usage("a client certificate needs both --tls-cert and --tls-key".into())),
            };
        let has_certificate = identity.is_some();
        let client = match self.file(self.tls_ca.as_deref(), CA_FILE)? {
            Some(ca) => {
                let tls = ClientTls::new(ca, identity).map_err(anyhow::Error::from)?;
                let hosts = addresses.iter().map(|address| address.replace("https://", "").replace("grpcs://", ""));
                Client::new(hosts)?.with_credentials(Credentials::default().with_tls(tls))
            }
            None if has_certificate => return Err(Failure::Usage("a client certificate needs --tls-ca too".into())),
            None if self.plain_credentials => {
                Client::new(addresses)?.with_credentials(Credentials::default().allowing_plain_text())
            }
            None => Client::new(addresses)?,
        };
        let saved =
            || if !has_certificate && check_secrets(&client).is_ok() { SavedLogin::token_for(&client) } else { None };
        let given = env::var("MKS_TOKEN").ok().filter(|token| !token.trim().is_empty());
        match self.root_token()?.or(given).or_else(saved) {
            Some(token) => with_token(&client, &token),
            None => Ok(client),
        }
    }

    fn file(&self, given: Option<&Path>, name: &str) -> Result<Option<PathBuf>, Failure> {
        let file = given.map(Path::to_owned).or_else(|| Some(self.certs.as_ref()?.join(name)));
        file.as_deref().map(mks_format::path::resolve).transpose().map_err(Failure::Usage)
    }

    fn root_token(&self) -> anyhow::Result<Option<String>> {
        let key = self.cluster_key.as_deref().map(read_key).transpose()?;
        Ok(key.map(|key| Signer::new(&key.into()).root(wall_ms() + LOGIN_MS)))
    }
}

/// Refuses a client that would send a secret to another machine in plain text. A node's refusal would come too late.
pub(crate) fn check_secrets(client: &Client) -> Result<(), Failure> {
    match client.addresses().iter().find(|address| !client.credentials().may_send_secrets_to(address)) {
        Some(address) => Err(Failure::Usage(format!(
            "a token or a password must not travel to {address} in plain text. Nothing was sent; use TLS (--tls-ca \
             FILE), or add --plain-credentials if the network encrypts by itself"
        ))),
        None => Ok(()),
    }
}

pub(crate) fn with_token(client: &Client, token: &str) -> Result<Client, Failure> {
    check_secrets(client)?;
    let credentials = client.credentials().clone().with_token(token);
    Ok(client.clone().with_credentials(credentials.map_err(|error| Failure::Usage(error.to_string()))?))
}

/// The latest login. Its token is sent only to nodes of the same cluster, and only with the TLS setting of the login.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedLogin {
    pub(crate) addresses: BTreeSet<String>,
    pub(crate) tls: bool,
    pub(crate) token: String,
}

impl SavedLogin {
    pub(crate) fn path() -> anyhow::Result<PathBuf> {
        let configured = env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
        let home = configured.or_else(|| Some(env::home_dir()?.join(".config")));
        Ok(home.context("there is no home directory; use `mks login --print` and MKS_TOKEN")?.join("mks/login.json"))
    }

    fn token_for(client: &Client) -> Option<String> {
        let saved: Self = serde_json::from_slice(&std::fs::read(Self::path().ok()?).ok()?).ok()?;
        let is_same_cluster = client.addresses().iter().all(|address| saved.addresses.contains(address));
        (is_same_cluster && saved.tls == client.credentials().has_tls()).then_some(saved.token)
    }

    /// Writes the login to a file that only its owner can read, and returns the path.
    pub(crate) fn save(&self) -> anyhow::Result<PathBuf> {
        let path = Self::path()?;
        let directory = path.parent().unwrap_or(&path);
        std::fs::create_dir_all(directory).with_context(|| format!("can't create {}", directory.display()))?;
        state_file::replace(&path, &serde_json::to_vec(self)?)?;
        Ok(path)
    }
}
