//! Decides which traffic of a demo crosses the cut between one node and all others.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, duplex};

/// The header in which a node names itself in each call to another node.
const CALLER: &str = "mks-node";
/// The size of the buffers between the relay and its HTTP/2 parser.
const PARSER_BYTES: usize = 64 << 10;

/// The links between one node and all others. They are cut while a file exists.
#[derive(Debug)]
pub(super) struct Cut {
    pub(super) file: PathBuf,
    pub(super) node: usize,
    /// The address on which the node listens for other nodes, and from which it sends gossip.
    pub(super) peer: SocketAddr,
}

impl Cut {
    /// It is checked for each message, so nothing crosses once the user's `touch` has returned.
    pub(super) fn is_on(&self) -> bool {
        self.file.exists()
    }

    /// Whether the node has opened a connection. All nodes share one IP address, so this reads the headers of the first
    /// call. It appends the bytes that it has read to `first_bytes`.
    pub(super) async fn has_opened(
        &self,
        mut caller: impl AsyncRead + Unpin,
        first_bytes: &mut Vec<u8>,
    ) -> io::Result<bool> {
        let (mut input, parser) = duplex(PARSER_BYTES);
        let parse = async {
            let mut connection = h2::server::handshake(parser).await.ok()?;
            let (call, _) = connection.accept().await?.ok()?;
            Some(call.headers().get(CALLER).is_some_and(|caller| *caller == self.node.to_string()))
        };
        let read = async {
            while let bytes @ 1.. = caller.read_buf(first_bytes).await? {
                input.write_all(&first_bytes[first_bytes.len() - bytes..]).await?;
            }
            Err(io::ErrorKind::UnexpectedEof.into())
        };
        tokio::select! {
            parsed = parse => parsed.ok_or_else(|| io::ErrorKind::InvalidData.into()),
            ended = read => ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::codegen::http::Request;

    #[tokio::test]
    async fn the_first_call_names_the_caller_however_its_bytes_are_split() {
        let cut = Cut { file: PathBuf::new(), node: 2, peer: SocketAddr::from(([127, 0, 0, 1], 0)) };
        for (caller, bytes_at_once) in [("2", 1), ("2", 1_000), ("23", 7)] {
            let (client, relay) = duplex(bytes_at_once);
            tokio::spawn(async move {
                let (mut calls, connection) = h2::client::handshake(client).await.unwrap();
                let call = Request::post("http://node/").header(CALLER, caller).body(()).unwrap();
                let _open = calls.send_request(call, false).unwrap();
                connection.await
            });
            let mut first_bytes = Vec::new();
            assert_eq!(cut.has_opened(relay, &mut first_bytes).await.unwrap(), caller == "2");
            assert!(first_bytes.starts_with(b"PRI * HTTP/2.0"));
        }
    }
}
