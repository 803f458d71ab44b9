//! TLS for the three ports of a node, and mutual TLS (mTLS) towards other nodes.

use crate::certificate::{Certificate, Name};
use crate::client::{H2, builder, for_grpc, handshake};
use crate::error::{Error, explain, problem};
use crate::pem::{Identity, Roots, provider};
use crate::stream::{Stream, buffered};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

/// A port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    /// gRPC; a client certificate is optional.
    Client,
    /// HTTP/1.1; a client certificate is optional.
    Http,
    /// gRPC; a certificate is required.
    Peer,
}

/// The loaded certificate, key and CAs of a node.
#[derive(Debug)]
pub struct NodeTls {
    /// The node's certificate.
    pub certificate: Certificate,
    /// The earliest expiry of any trusted CA, Unix seconds.
    pub ca_not_after_s: u64,
    /// A trusted CA that has signed an intermediate CA of this cluster, and may have signed those of others.
    pub shared_ca: Option<String>,
    client: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    peer: Arc<ServerConfig>,
    outgoing: Arc<ClientConfig>,
}

impl NodeTls {
    /// Loads the node's certificate, key and CAs, and verifies the certificate as another node would.
    ///
    /// # Errors
    /// When a file can't be used, or the certificate is not that of this node.
    pub fn load(node: u64, identity: &Identity, ca: &Path) -> Result<Self, Error> {
        let roots = Roots::read(ca)?;
        let (key, certificate) = identity.read()?;
        let name = Name::Node(node);
        if certificate.name.as_ref() != Some(&name) {
            let holder = certificate.holder();
            let uri = name.uri();
            let problem = format!(
                "is the certificate of {holder}, but this is {name}. Install the files of {name} (with the URI name \
                 {uri}), or issue them with `mks cert node`"
            );
            return Err(Error::file(&identity.cert, problem));
        }
        let shared_ca = roots.parent_ca(&key.cert[1..]);
        let clients = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots.store), provider());
        let unusable = |error| Error::file(ca, format!("can't be used: {error}"));
        let required = clients().build().map_err(unusable)?;
        let optional = clients().allow_unauthenticated().build().map_err(unusable)?;
        let chains = ChainVerifier { roots: roots.store, algorithms: provider().signature_verification_algorithms };
        let own = &key.cert[0];
        let intermediates = &key.cert[1..];
        let now = UnixTime::now();
        chains
            .verify_server_cert(own, intermediates, &any_host(), &[], now)
            .and_then(|_| required.verify_client_cert(own, intermediates, now))
            .map_err(|error| Error::file(&identity.cert, problem(&error)))?;
        let key = Arc::new(SingleCertAndKey::from(key));
        let outgoing = builder().dangerous().with_custom_certificate_verifier(Arc::new(chains));
        Ok(Self {
            certificate,
            ca_not_after_s: roots.not_after_s,
            shared_ca,
            client: server(&key, Arc::clone(&optional), H2),
            http: server(&key, optional, b"http/1.1"),
            peer: server(&key, required, H2),
            outgoing: for_grpc(outgoing.with_client_cert_resolver(key)),
        })
    }

    /// Runs the server side of a handshake on `port`.
    ///
    /// # Errors
    /// Returns the error together with the socket, because the client can read the TLS alert only while the socket is
    /// open.
    pub async fn accept(&self, port: Port, socket: TcpStream) -> Result<Stream, (io::Error, TcpStream)> {
        let config = match port {
            Port::Client => &self.client,
            Port::Http => &self.http,
            Port::Peer => &self.peer,
        };
        let accepted = TlsAcceptor::from(Arc::clone(config)).accept(buffered(socket)).into_fallible().await;
        accepted.map(Stream::tls).map_err(|(error, socket)| (explain(error), socket.into_inner()))
    }

    /// Starts TLS on a connection to the peer port of the node `expected`, or of any node.
    ///
    /// # Errors
    /// When the handshake fails, or the certificate belongs to another holder.
    pub async fn connect(&self, socket: TcpStream, expected: Option<u64>) -> io::Result<Stream> {
        let stream = handshake(Arc::clone(&self.outgoing), any_host(), socket).await?;
        let certificate = stream.certificate().ok_or_else(|| io::Error::other("its certificate can't be read"))?;
        if matches!(certificate.name, Some(Name::Node(id)) if expected.is_none_or(|expected| expected == id)) {
            return Ok(stream);
        }
        let expected = expected.map_or_else(|| "a node".to_owned(), |id| Name::Node(id).to_string());
        let message = format!("it has the certificate of {}, not that of {expected}", certificate.holder());
        Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
    }
}

fn server(key: &Arc<SingleCertAndKey>, clients: Arc<dyn ClientCertVerifier>, protocol: &[u8]) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("ring supports them").with_client_cert_verifier(clients);
    let mut config = builder.with_cert_resolver(Arc::clone(key) as _);
    config.alpn_protocols = vec![protocol.to_vec()];
    // A resumed session would skip the check of the client's certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

fn any_host() -> ServerName<'static> {
    Ipv4Addr::UNSPECIFIED.into()
}

/// Verifies a node's certificate chain but not its host name, so a node can change its address. [`NodeTls::connect`]
/// checks the node id instead.
#[derive(Debug)]
struct ChainVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
