//! The TLS settings and the bearer token of a client.

use mks_proto::address::{self, Host};
use mks_tls::{ClientTls, Stream};
use std::io;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

/// A connection to a node that adds the client's token to each call.
pub type Channel = InterceptedService<tonic::transport::Channel, Bearer>;

/// TLS and a token. The default has neither.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    tls: Option<ClientTls>,
    pub(crate) bearer: Bearer,
    allows_plain_text: bool,
}

/// The error for a token that is not a valid header value.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a token is one line of ASCII; copy the entire token, without any text around it")]
pub struct MalformedToken;

impl Credentials {
    /// Uses TLS, with the client certificate if `tls` has one.
    #[must_use]
    pub fn with_tls(self, tls: ClientTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Sends an API token or a login token with each call. A token takes precedence over a client certificate.
    /// Without TLS, the client then connects only to this machine.
    ///
    /// # Errors
    /// When the token is not a valid header value, for example because it has several lines.
    pub fn with_token(self, token: &str) -> Result<Self, MalformedToken> {
        let token = token.trim_start_matches('\u{feff}').trim().trim_matches('"').trim_start_matches("Bearer ");
        let mut value: AsciiMetadataValue = format!("Bearer {token}").parse().map_err(|_| MalformedToken)?;
        // Keeps the token out of debug output.
        value.set_sensitive(true);
        Ok(Self { bearer: Bearer(Some(value)), ..self })
    }

    /// Sends the token to other machines without TLS too, for a network that encrypts by itself.
    #[must_use]
    pub fn allowing_plain_text(self) -> Self {
        Self { allows_plain_text: true, ..self }
    }

    /// Whether a token or a password may go to the node at `address`.
    #[must_use]
    pub fn may_send_secrets_to(&self, address: &str) -> bool {
        let is_loopback = |host| match host {
            Host::Ip(ip) => ip.to_canonical().is_loopback(),
            Host::Name(name) => name == "localhost",
        };
        self.has_tls() || self.allows_plain_text || address::parse(address).is_ok_and(|it| is_loopback(it.host))
    }

    /// Whether connections use TLS.
    #[must_use]
    pub const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The metadata `authorization` of each call, if there is a token.
    #[must_use]
    pub const fn authorization(&self) -> Option<&AsciiMetadataValue> {
        self.bearer.0.as_ref()
    }

    /// Opens a socket to `HOST:PORT`, with TLS if that is set, for a caller that has its own HTTP/2 client.
    ///
    /// # Errors
    /// When the node is unreachable, the TLS handshake fails, or the token would leave this machine in plain text.
    pub async fn open(&self, address: &str) -> io::Result<Stream> {
        if self.authorization().is_some() && !self.may_send_secrets_to(address) {
            let reason = "a token must not travel to another machine in plain text; use Credentials::with_tls";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        match &self.tls {
            Some(tls) => tls.connect(address).await,
            None => Stream::socket(address).await.map(Stream::from),
        }
    }
}

/// Adds the metadata `authorization` to calls.
#[derive(Clone, Debug, Default)]
pub struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}
