//! The client side of TLS for gRPC connections.

use crate::error::{Error, explain_connect};
use crate::pem::{Identity, provider, trusted_roots};
use crate::stream::{Stream, buffered};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The name of HTTP/2 in protocol negotiation (ALPN).
pub(crate) const H2: &[u8] = b"h2";

/// TLS for a client. It checks that a node's certificate has the host that the client connects to.
#[derive(Clone, Debug)]
pub struct ClientTls {
    files: Files,
    /// From the last read that has succeeded. Nothing waits for this mutex, because a fork may leave it locked.
    latest: Arc<Mutex<Arc<ClientConfig>>>,
}

#[derive(Clone, Debug)]
struct Files {
    /// `None`: the CAs of the system.
    ca: Option<PathBuf>,
    identity: Option<Identity>,
    may_key_be_open: bool,
}

impl Files {
    fn load(&self) -> Result<Arc<ClientConfig>, Error> {
        let builder = builder().with_root_certificates(trusted_roots(self.ca.as_deref())?);
        let Some(identity) = &self.identity else { return Ok(for_grpc(builder.with_no_client_auth())) };
        let (key, _) = identity.read_with_key(self.may_key_be_open)?;
        Ok(for_grpc(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))))
    }
}

impl ClientTls {
    /// Trusts the CAs in the file `ca`. Each connection reads the files again, so renewed ones need no restart.
    /// While they are missing or half renewed, it uses what they held before.
    ///
    /// # Errors
    /// When a file can't be used now.
    pub fn new(ca: PathBuf, identity: Option<Identity>) -> Result<Self, Error> {
        Self::of(Files { ca: Some(ca), identity, may_key_be_open: false })
    }

    /// Like [`Self::new`], for a library in another program. As other TLS libraries do, it trusts the CAs of the system
    /// if `ca` is `None`, and leaves the permissions of the key to that program.
    ///
    /// # Errors
    /// When a file can't be used now.
    pub fn embedded(ca: Option<PathBuf>, identity: Option<Identity>) -> Result<Self, Error> {
        Self::of(Files { ca, identity, may_key_be_open: true })
    }

    fn of(files: Files) -> Result<Self, Error> {
        Ok(Self { latest: Arc::new(Mutex::new(files.load()?)), files })
    }

    fn load(&self) -> Result<Arc<ClientConfig>, Error> {
        let loaded = self.files.load();
        let Ok(mut latest) = self.latest.try_lock() else { return loaded };
        if let Ok(config) = loaded {
            *latest = config;
        }
        Ok(Arc::clone(&latest))
    }

    /// Connects to the client port at `HOST:PORT`.
    ///
    /// # Errors
    /// When the connection or the handshake fails.
    pub async fn connect(&self, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        handshake(self.load().map_err(io::Error::other)?, name, Stream::socket(address).await?).await
    }
}

pub(crate) fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().expect("ring supports them")
}

pub(crate) fn for_grpc(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![H2.to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

pub(crate) async fn handshake(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    socket: TcpStream,
) -> io::Result<Stream> {
    TlsConnector::from(config).connect(name, buffered(socket)).await.map(Stream::tls).map_err(explain_connect)
}
