//! The client side of TLS for servers that are not nodes, such as an object store.

use crate::client::builder;
use crate::error::Error;
use crate::pem::Roots;
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use std::sync::Arc;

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
        Ok(Self::trusting(roots))
    }

    /// Trusts no server. A client that uses only plain HTTP then needs no CAs on its machine.
    #[must_use]
    pub fn without_cas() -> Self {
        Self::trusting(Arc::new(RootCertStore::empty()))
    }

    fn trusting(roots: Arc<RootCertStore>) -> Self {
        Self(Arc::new(builder().with_root_certificates(roots).with_no_client_auth()))
    }
}

impl From<WebTls> for Arc<ClientConfig> {
    fn from(tls: WebTls) -> Self {
        tls.0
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
