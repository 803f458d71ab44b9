//! The client side of TLS for servers that are not nodes, such as an object store.

use crate::client::builder;
use crate::error::Error;
use crate::pem::trusted_roots;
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
        let roots = trusted_roots(ca)?;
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
