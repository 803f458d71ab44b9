//! The client side of TLS for servers that are not nodes, such as an object store.

use crate::client::builder;
use crate::error::Error;
use crate::pem::Roots;
use crate::stream::{Stream, buffered};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// TLS for HTTP/1.1. It checks that the server's certificate has the host that the client connects to.
#[derive(Clone, Debug)]
pub struct WebTls(Arc<ClientConfig>);

impl WebTls {
    /// Trusts the CAs in the file `ca`, or else those of the system.
    ///
    /// # Errors
    /// When there is no usable CA.
    pub fn new(ca: Option<&Path>) -> Result<Self, Error> {
        let roots = ca.map_or_else(system_roots, |ca| Roots::read(ca).map(|roots| roots.store))?;
        Ok(Self(Arc::new(builder().with_root_certificates(roots).with_no_client_auth())))
    }

    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// When the connection fails. A failed handshake has the kind [`io::ErrorKind::InvalidData`].
    pub async fn connect(&self, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let socket = buffered(Stream::socket(address).await?);
        TlsConnector::from(self.0.clone()).connect(name, socket).await.map(Stream::tls)
    }
}

fn system_roots() -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(Error::file(Path::new("/etc/ssl/certs"), "has no CAs; the package ca-certificates installs them"));
    }
    Ok(Arc::new(roots))
}
