//! Accepts TLS and plain text on the same port, and closes a connection when its certificate is revoked.

use super::audit::{AuditedCall, Event, Line};
use super::recent::LruMap;
use super::settings::setting_of;
use super::{Security, random};
use mks_format::fault::{Fault, Reason};
use mks_logic::model::id::NodeId;
use mks_os::clock::wall_ms;
use mks_os::dns;
use mks_tls::{Certificate, Name, Port, Stream};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The first byte of every TLS connection, and of no HTTP request.
const TLS_HANDSHAKE: u8 = 0x16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an open connection checks whether its certificate is revoked. Each request checks that too.
const REVOCATION_PERIOD: Duration = Duration::from_secs(1);

/// The addresses of clients and nodes that recently connected without TLS. Each open connection holds a clone of its
/// address's `Arc`, so the reference count shows whether the address is still connected.
pub(super) type PlainClients = LruMap<(Port, IpAddr), Arc<()>>;

/// The certificates with which users have recently connected, by user and end in Unix seconds. The `Arc` counts the
/// open connections, as in [`PlainClients`].
pub(super) type UserCertificates = LruMap<(String, u64), Arc<()>>;

/// What a node knows about the other side of an accepted connection.
#[derive(Debug)]
pub struct Connection {
    pub(super) security: Arc<Security>,
    pub(crate) address: IpAddr,
    pub(crate) port: Port,
    pub(crate) is_tls: bool,
    pub(crate) certificate: Option<Certificate>,
    /// Whether the audit log already has a login for this connection.
    pub(super) has_logged_in: AtomicBool,
    challenge: OnceLock<String>,
    plain: OnceLock<Arc<()>>,
    user_certificate: OnceLock<Arc<()>>,
}

impl Connection {
    pub(crate) fn new(security: Arc<Security>, port: Port, address: IpAddr) -> Self {
        Self {
            security,
            address: address.to_canonical(),
            port,
            is_tls: false,
            certificate: None,
            has_logged_in: AtomicBool::new(false),
            challenge: OnceLock::new(),
            plain: OnceLock::new(),
            user_certificate: OnceLock::new(),
        }
    }

    /// The random challenge that is unique to this connection.
    pub(crate) fn challenge(&self) -> &str {
        self.challenge.get_or_init(|| format!("{:032x}", u128::from_be_bytes(random())))
    }

    /// Rejects a plain text connection if the port requires TLS. If TLS is optional, records that this client connected
    /// without TLS.
    pub(crate) fn check_transport(&self) -> Result<(), Fault> {
        let security = &self.security;
        if self.is_tls || security.settings.tls.cert.is_none() {
            return Ok(());
        }
        if security.settings.tls.is_required(self.port) {
            let remedy = match self.port {
                Port::Client => "Give the client the CA certificate (mks --tls-ca FILE, or --certs DIR)",
                Port::Http => "Use https://",
                Port::Peer => "Give the calling node a [tls] section",
            };
            return Err(Fault::new(Reason::TlsRequired, format!("this port requires TLS. Nothing was done. {remedy}")));
        }
        self.plain.get_or_init(|| {
            security.counters.plain.fetch_add(1, Ordering::Relaxed);
            Arc::clone(security.plain.lock().touch((self.port, self.address), wall_ms()))
        });
        Ok(())
    }

    /// Whether this node takes tokens and passwords on this connection. Only a node with `security.insecure` takes them
    /// in plain text from other machines, as it does behind a proxy that ends TLS.
    pub(super) fn may_carry_secrets(&self) -> bool {
        self.is_tls || self.address.is_loopback() || self.security.settings.policy.insecure
    }

    /// Whether this node asks for a credential on this connection. A node that has TLS sends other machines there.
    pub(super) fn may_ask_for_secrets(&self) -> bool {
        let has_tls = self.security.settings.tls.cert.is_some();
        self.is_tls || self.address.is_loopback() || self.may_carry_secrets() && !has_tls
    }

    /// Records in the audit log that this node refused a TLS handshake, or a call from another node.
    pub(crate) fn record_refusal(&self, why: &str) {
        let credential = self.certificate.as_ref().map(|certificate| format!("certificate {}", certificate.key));
        let address = self.address;
        let method = setting_of(self.port);
        let source = AuditedCall { user: None, credential, address, method, operation: None, keyspace: None };
        let line = Line::new(Event::Refused, source, Reason::Unauthenticated.word());
        self.security.counters.refused.fetch_add(1, Ordering::Relaxed);
        self.security.record(Line { detail: Some(why.to_owned()), ..line });
    }
}

impl Security {
    /// Completes the TLS handshake if the remote side starts one. If the handshake is rejected, returns the TCP socket
    /// in `Err`.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        port: Port,
        socket: TcpStream,
    ) -> Result<(Stream, Arc<Connection>), Option<TcpStream>> {
        let mut connection = Connection::new(Arc::clone(self), port, socket.peer_addr().map_err(|_| None)?.ip());
        let Some(tls) = self.tls.load_full() else { return Ok((socket.into(), Arc::new(connection))) };
        let handshake = async {
            let mut first = [0];
            let is_tls = socket.peek(&mut first).await.is_ok() && first == [TLS_HANDSHAKE];
            if is_tls { tls.accept(port, socket).await } else { Ok(socket.into()) }
        };
        let mut stream =
            timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| None)?.map_err(|(error, socket)| {
                if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidData) {
                    let from = connection.address;
                    let port = setting_of(port);
                    tracing::debug!(%from, port, %error, "a TLS handshake failed");
                    connection.record_refusal(&format!("the TLS handshake failed: {error}"));
                }
                Some(socket)
            })?;
        connection.is_tls = stream.plain().is_none();
        connection.certificate = self.end_at_revocation(&mut stream);
        if let Some(Certificate { name: Some(Name::User(user)), key, not_after_s, .. }) = &connection.certificate
            && !self.is_revoked(*key)
        {
            let note_use = || Arc::clone(self.user_certificates.lock().touch((user.clone(), *not_after_s), wall_ms()));
            connection.user_certificate.get_or_init(note_use);
        }
        Ok((stream, Arc::new(connection)))
    }

    /// Connects to the peer port at `address`. If `expected` is set and TLS is used, the certificate must belong to
    /// that node.
    pub(crate) async fn connect(self: &Arc<Self>, address: &str, expected: Option<NodeId>) -> io::Result<Stream> {
        let plain = async || dns::connect(address).await.map(Stream::from);
        let Some(tls) = self.tls.load_full() else { return plain().await };
        let mut stream = match tls.connect(dns::connect(address).await?, expected.map(|node| node.0)).await {
            Err(error) if mks_tls::is_tls_unsupported(&error) && !self.settings.tls.is_required(Port::Peer) => {
                return plain().await;
            }
            connected => connected?,
        };
        if self.end_at_revocation(&mut stream).is_some_and(|certificate| self.is_revoked(certificate.key)) {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "its certificate is revoked"));
        }
        Ok(stream)
    }

    /// Returns the remote side's certificate, and arranges for the connection to close if that certificate is revoked.
    fn end_at_revocation(self: &Arc<Self>, stream: &mut Stream) -> Option<Certificate> {
        let certificate = stream.certificate()?;
        let security = Arc::clone(self);
        let key = certificate.key;
        stream.end_when(async move {
            // Don't close the connection at once for a revoked certificate. The client's first requests should fail
            // with a clear error, not a bare disconnect.
            sleep(REVOCATION_PERIOD).await;
            while !security.is_revoked(key) {
                sleep(REVOCATION_PERIOD).await;
            }
        });
        Some(certificate)
    }
}
