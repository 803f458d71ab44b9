//! A TCP relay between clients and a node. It shows where requests went, and delays or loses answers.
//!
//! The relay does not parse gRPC, so it treats unary calls and `Kv.Session` alike. It recognizes a request by a *mark*,
//! which is a short text in square brackets anywhere in the request.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

const MARK_BYTES_MAX: usize = 200;
const CHUNK_BYTES: usize = 16 << 10;
/// How many delayed chunks a connection holds before it stops reading from the node.
const DELAYED_CHUNKS_MAX: usize = 1_024;

/// What the relays of one cluster have seen, and the faults that they inject.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// For each mark: the nodes that got it, in that order.
    receivers: Mutex<HashMap<Vec<u8>, Vec<u64>>>,
    /// The marks whose next answer gets lost. The connection breaks when the channel closes.
    losses: Mutex<HashMap<Vec<u8>, oneshot::Receiver<()>>>,
    delays: Mutex<HashMap<u64, Duration>>,
}

/// Withholds an answer. Dropping the value breaks the connection on which the client waits for it.
#[derive(Debug)]
#[must_use = "the connection breaks when this value is dropped"]
pub(super) struct LostAnswer {
    _open: oneshot::Sender<()>,
}

impl Traffic {
    /// The nodes that got a request with this mark, in that order.
    pub(super) fn receivers(&self, mark: &str) -> Vec<u64> {
        self.receivers.lock().get(mark.as_bytes()).cloned().unwrap_or_default()
    }

    /// Lets the next request with this mark reach its node. Its connection then returns nothing more.
    pub(super) fn lose_answer(&self, mark: &str) -> LostAnswer {
        let (open, closed) = oneshot::channel();
        self.losses.lock().insert(mark.into(), closed);
        LostAnswer { _open: open }
    }

    /// Delays all that the node sends to clients from now on.
    pub(super) fn set_delay(&self, node: u64, delay: Duration) {
        self.delays.lock().insert(node, delay);
    }

    /// Records that a node gets a mark. Returns the channel of its [`LostAnswer`], if it has one.
    fn record(&self, node: u64, mark: &[u8]) -> Option<oneshot::Receiver<()>> {
        self.receivers.lock().entry(mark.into()).or_default().push(node);
        self.losses.lock().remove(mark)
    }
}

/// The relay of one node. Dropping it closes its port and its connections, and must happen outside of async code.
#[derive(Debug)]
pub(super) struct Relay {
    _runtime: Runtime,
}

impl Relay {
    /// Relays the connections to `address` to the node `node`, which listens on `target`.
    ///
    /// # Panics
    /// If `address` is in use.
    pub(super) fn start(traffic: &Arc<Traffic>, node: u64, address: SocketAddr, target: SocketAddr) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a thread can start");
        let listener = runtime.block_on(TcpListener::bind(address)).expect("the relay's address is free");
        let traffic = Arc::clone(traffic);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let connection = Connection { traffic: Arc::clone(&traffic), node, is_mute: AtomicBool::new(false) };
                tokio::spawn(connection.relay(client, target));
            }
        });
        Self { _runtime: runtime }
    }
}

struct Connection {
    traffic: Arc<Traffic>,
    node: u64,
    is_mute: AtomicBool,
}

/// Bytes on their way to the client.
struct Chunk {
    due: Option<Instant>,
    bytes: Vec<u8>,
}

impl Connection {
    async fn relay(self, mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
        let mut node = TcpStream::connect(target).await?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (from_client, to_client) = client.split();
        let (from_node, to_node) = node.split();
        let (sender, receiver) = mpsc::channel(DELAYED_CHUNKS_MAX);
        tokio::select! {
            ended = self.pass_requests(from_client, to_node) => ended,
            ended = self.take_answers(from_node, sender) => ended,
            ended = deliver(receiver, to_client) => ended,
        }
    }

    async fn pass_requests(&self, mut client: ReadHalf<'_>, mut node: WriteHalf<'_>) -> io::Result<()> {
        let mut marks = Marks::default();
        while let Some(bytes) = read_chunk(&mut client).await? {
            let mut loss = None;
            for mark in marks.find(&bytes) {
                loss = loss.or(self.traffic.record(self.node, &mark));
            }
            self.is_mute.store(loss.is_some(), Ordering::Relaxed);
            node.write_all(&bytes).await?;
            if let Some(closed) = loss {
                // The rest of the request may still come. Nothing returns to the client.
                let rest = async {
                    drop(tokio::io::copy(&mut client, &mut node).await);
                    std::future::pending().await
                };
                return tokio::select! { _ = closed => Ok(()), ended = rest => ended };
            }
        }
        Ok(())
    }

    async fn take_answers(&self, mut node: ReadHalf<'_>, chunks: mpsc::Sender<Chunk>) -> io::Result<()> {
        while let Some(bytes) = read_chunk(&mut node).await? {
            if !self.is_mute.load(Ordering::Relaxed) {
                let due = self.traffic.delays.lock().get(&self.node).map(|delay| Instant::now() + *delay);
                chunks.send(Chunk { due, bytes }).await.map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

async fn deliver(mut chunks: mpsc::Receiver<Chunk>, mut client: WriteHalf<'_>) -> io::Result<()> {
    while let Some(Chunk { due, bytes }) = chunks.recv().await {
        if let Some(due) = due {
            sleep_until(due).await;
        }
        client.write_all(&bytes).await?;
    }
    Ok(())
}

/// The next bytes, or `None` at the end of the stream.
async fn read_chunk(stream: &mut ReadHalf<'_>) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::with_capacity(CHUNK_BYTES);
    Ok((stream.read_buf(&mut bytes).await? > 0).then_some(bytes))
}

/// Finds the marks in a stream of bytes.
#[derive(Default)]
struct Marks {
    /// The bytes since the last opening bracket.
    open: Option<Vec<u8>>,
}

impl Marks {
    /// The marks that end in these bytes, with their brackets.
    fn find(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        for &byte in bytes {
            if byte == b'[' {
                self.open = Some(Vec::new());
            }
            let Some(mark) = self.open.as_mut().filter(|mark| mark.len() < MARK_BYTES_MAX) else { continue };
            mark.push(byte);
            if byte == b']' {
                found.extend(self.open.take());
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_found_among_other_brackets_and_across_reads() {
        let mut marks = Marks::default();
        assert_eq!(marks.find(b"]\0[\xff[one]] [tw"), [b"[one]"]);
        assert_eq!(marks.find(b"o]"), [b"[two]"]);
    }
}
