//! Redis: a primary with two replicas, and the commands `SET`, `WAIT` and `GET` of its protocol (RESP).

use super::servers::{Servers, free_ports};
use crate::load::Outcome;
use crate::load::workload::{Op, Operands};
use bytes::Bytes;
use std::io::{self, ErrorKind, Write as _};
use std::process::Command;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

pub(super) const PROGRAM: &str = "redis-server";

/// Time that a put waits for its replicas, milliseconds.
const WAIT_MS: &[u8] = b"5000";

#[derive(Debug, PartialEq, Eq)]
enum Reply {
    Value,
    Null,
    Number(i64),
    /// Holds the first word of the error, such as `OOM`.
    Error(String),
}

/// A connection with one pipeline of operations in flight. `WAIT` blocks a connection, so pipelines can't overlap.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    buffer: Vec<u8>,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> Option<Self> {
        let stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        Some(Self { stream: BufReader::new(stream), buffer: Vec::new() })
    }

    /// Sends the operations with one system call, and returns their outcomes in order.
    pub(crate) async fn pipeline(&mut self, ops: impl IntoIterator<Item = Op>) -> io::Result<Vec<Outcome>> {
        let operands = ops.into_iter().map(Op::into_operands);
        self.run(&operands.map(|Operands { key, value, .. }| (key, value)).collect::<Vec<_>>(), 1).await
    }

    /// Sends a `SET` for each key with a value, and a `GET` for the others. One `WAIT` at the end covers all puts.
    async fn run(&mut self, commands: &[(Bytes, Option<Bytes>)], replicas: u8) -> io::Result<Vec<Outcome>> {
        let has_puts = commands.iter().any(|(_, value)| value.is_some());
        self.buffer.clear();
        for command in commands {
            match command {
                (key, Some(value)) => self.encode(&[b"SET", key, value])?,
                (key, None) => self.encode(&[b"GET", key])?,
            }
        }
        if has_puts {
            self.encode(&[b"WAIT", &[b'0' + replicas], WAIT_MS])?;
        }
        self.stream.write_all(&self.buffer).await?;
        let mut outcomes = Vec::with_capacity(commands.len());
        for _ in commands {
            outcomes.push(match self.reply().await? {
                Reply::Null => Outcome::Absent,
                Reply::Error(reason) => Outcome::Failed(reason),
                Reply::Value | Reply::Number(_) => Outcome::Done,
            });
        }
        if has_puts && !matches!(self.reply().await?, Reply::Number(reached) if reached >= replicas.into()) {
            let puts = outcomes.iter_mut().zip(commands).filter(|(_, (_, value))| value.is_some());
            for (outcome, _) in puts.filter(|(outcome, _)| **outcome == Outcome::Done) {
                *outcome = Outcome::Failed("NOT_REPLICATED".to_owned());
            }
        }
        Ok(outcomes)
    }

    fn encode(&mut self, command: &[&[u8]]) -> io::Result<()> {
        write!(self.buffer, "*{}\r\n", command.len())?;
        for word in command {
            write!(self.buffer, "${}\r\n", word.len())?;
            self.buffer.extend_from_slice(word);
            self.buffer.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    async fn reply(&mut self) -> io::Result<Reply> {
        read_reply(&mut self.stream, &mut self.buffer).await
    }
}

async fn read_reply(stream: &mut (impl AsyncBufRead + Unpin), buffer: &mut Vec<u8>) -> io::Result<Reply> {
    let invalid = || io::Error::from(ErrorKind::InvalidData);
    buffer.clear();
    stream.read_until(b'\n', buffer).await?;
    let (kind, rest) = str::from_utf8(buffer).ok().and_then(|line| line.split_at_checked(1)).ok_or_else(invalid)?;
    let word = rest.split_whitespace().next().unwrap_or_default();
    match kind {
        "+" => Ok(Reply::Value),
        "-" => Ok(Reply::Error(word.to_owned())),
        ":" => word.parse().map(Reply::Number).map_err(|_| invalid()),
        "$" if word == "-1" => Ok(Reply::Null),
        "$" => {
            let bytes: u32 = word.parse().map_err(|_| invalid())?;
            buffer.resize(bytes as usize + b"\r\n".len(), 0);
            stream.read_exact(buffer).await?;
            Ok(Reply::Value)
        }
        _ => Err(invalid()),
    }
}

pub(super) async fn start(mut servers: Servers, syncs: bool) -> anyhow::Result<Servers> {
    let ports = free_ports::<3>()?;
    for port in ports {
        let mut command = Command::new(PROGRAM);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--appendonly", "yes"]).args([
            "--appendfsync",
            if syncs { "always" } else { "everysec" },
            "--repl-diskless-sync-delay",
            "0",
        ]);
        if port != ports[0] {
            command.args(["--replicaof", "127.0.0.1", &ports[0].to_string()]);
        }
        servers.spawn(&mut command, port)?;
    }
    servers.ready(both_replicate).await
}

async fn both_replicate(addresses: &[String]) -> bool {
    let Some(mut primary) = Connection::open(&addresses[0]).await else { return false };
    primary.run(&[("ready".into(), Some(Bytes::new()))], 2).await.is_ok_and(|outcomes| outcomes == [Outcome::Done])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replies_are_read_one_after_the_other_until_the_connection_ends() {
        let mut stream = &b"+OK\r\n:1\r\n$4\r\n\r\n:2\r\n$-1\r\n-OOM command not allowed\r\n$9\r\ncut"[..];
        for expected in [Reply::Value, Reply::Number(1), Reply::Value, Reply::Null, Reply::Error("OOM".into())] {
            assert_eq!(read_reply(&mut stream, &mut Vec::new()).await.unwrap(), expected);
        }
        assert!(read_reply(&mut stream, &mut Vec::new()).await.is_err(), "a value that is cut off");
        assert!(read_reply(&mut stream, &mut Vec::new()).await.is_err(), "the end");
    }
}
