//! The client side of TLS for gRPC connections.

use crate::error::{Error, explain_connect};
use crate::pem::{Identity, Roots, provider};
use crate::stream::{Stream, buffered};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The name of HTTP/2 in protocol negotiation (ALPN).
pub(crate) const H2: &[u8] = b"h2";

/// TLS for a client. It checks that a node's certificate has the host that the client connects to.
#[derive(Clone, Debug)]
pub struct ClientTls {
    ca: PathBuf,
    identity: Option<Identity>,
}

impl ClientTls {
    /// Trusts the CAs in the file `ca`. Each connection reads the files again, so renewed ones need no restart.
    ///
    /// # Errors
    /// When a file can't be used now.
    pub fn new(ca: PathBuf, identity: Option<Identity>) -> Result<Self, Error> {
        let tls = Self { ca, identity };
        tls.load().map(|_| tls)
    }

    fn load(&self) -> Result<Arc<ClientConfig>, Error> {
        let builder = builder().with_root_certificates(Roots::read(&self.ca)?.store);
        Ok(for_grpc(match &self.identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.read()?.0))),
            None => builder.with_no_client_auth(),
        }))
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
