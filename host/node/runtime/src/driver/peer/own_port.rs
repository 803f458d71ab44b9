//! Whether an address leads to this node's own peer port, under any name and through any address translation.

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use mks_os::dns;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const WAIT: Duration = Duration::from_secs(1);

/// Checks whether `address` leads back to this node's listening socket `port`. Sends random bytes to `address`, and
/// checks whether they arrive on `port`.
///
/// Call this only before the server starts on `port`. The check closes the connections that are waiting on `port`, so
/// other nodes must reconnect.
pub(super) async fn leads_to(port: &TcpListener, address: &str) -> bool {
    matches!(tokio::time::timeout(WAIT, probe(port, address)).await, Ok(Ok(())))
}

async fn probe(port: &TcpListener, address: &str) -> io::Result<()> {
    use rand::TryRng as _;
    let mut nonce = [0; 16];
    rand::rngs::SysRng.try_fill_bytes(&mut nonce).map_err(io::Error::other)?;
    let mut sent = dns::connect(address).await?;
    sent.write_all(&nonce).await?;
    let mut arrivals = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = port.accept() => arrivals.push(begins_with(accepted?.0, nonce)),
            Some(is_own) = arrivals.next() => if is_own { return Ok(()) },
        }
    }
}

async fn begins_with(mut stream: TcpStream, nonce: [u8; 16]) -> bool {
    let mut first = [0; 16];
    stream.read_exact(&mut first).await.is_ok() && first == nonce
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_own_port_is_recognized_by_an_alias_and_another_port_is_not() {
        let (own, other) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let _another_node = TcpStream::connect(own.local_addr().unwrap()).await.unwrap();
        let name = |port: &TcpListener| format!("localhost:{}", port.local_addr().unwrap().port());
        assert!(leads_to(&own, &name(&own)).await);
        assert!(!leads_to(&own, &name(&other)).await);
    }
}
