//! A TCP connection, with or without TLS.

use crate::certificate::Certificate;
use crate::error::explain;
use crate::socket::connect;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio_rustls::TlsStream;

/// rustls reads 4 KiB at a time. Without a buffer, each of those reads is a system call.
const READ_BUFFER_BYTES: usize = 32 << 10;

pub(crate) fn buffered(socket: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(READ_BUFFER_BYTES, socket)
}

enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

/// An open connection.
pub struct Stream {
    transport: Transport,
    /// Reads fail after this future has completed. Set by [`Self::end_when`].
    end: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("tls", &self.plain().is_none()).finish_non_exhaustive()
    }
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self { transport: Transport::Plain(socket), end: None }
    }
}

impl Stream {
    pub(crate) fn tls(stream: impl Into<TlsStream<BufReader<TcpStream>>>) -> Self {
        Self { transport: Transport::Tls(Box::new(stream.into())), end: None }
    }

    /// Opens a socket that sends small messages at once (`TCP_NODELAY`). If an address of a name is silent for 300 ms,
    /// the next one is tried too.
    ///
    /// # Errors
    /// When the address can't be resolved or reached.
    pub async fn socket(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
        let addresses: Vec<_> = lookup_host(address).await?.collect();
        let socket = connect(&addresses).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// The socket of a connection without TLS.
    #[must_use]
    pub const fn plain(&self) -> Option<&TcpStream> {
        if let Transport::Plain(socket) = &self.transport { Some(socket) } else { None }
    }

    /// The socket with or without TLS, for setting its options.
    #[must_use]
    pub fn tcp(&self) -> &TcpStream {
        match &self.transport {
            Transport::Plain(socket) => socket,
            Transport::Tls(stream) => stream.get_ref().0.get_ref(),
        }
    }

    /// The verified certificate of the other side, if it has sent one.
    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        let Transport::Tls(stream) = &self.transport else { return None };
        Certificate::parse(stream.get_ref().1.peer_certificates()?.first()?)
    }

    /// Makes all reads fail after `revoked` has completed. That closes the connection, whichever library owns it.
    pub fn end_when(&mut self, revoked: impl Future<Output = ()> + Send + Sync + 'static) {
        self.end = Some(Box::pin(revoked));
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match &mut self.transport {
            Transport::Plain(socket) => Pin::new(socket),
            Transport::Tls(stream) => Pin::new(stream),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.end.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready()) {
            // A completed future must not be polled again, so replace it with one that is ready at once.
            self.end_when(async {});
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, "its certificate is revoked")));
        }
        match &mut self.transport {
            Transport::Plain(socket) => Pin::new(socket).poll_read(cx, buf),
            // In TLS 1.3, the rejection of a client certificate only arrives with the client's first read.
            Transport::Tls(stream) => Pin::new(stream).poll_read(cx, buf).map_err(explain),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }
}
