//! Redis: a primary with two replicas, and a few commands of its protocol (RESP).
//!
//! The keys of Redis have no order. So records with a sort key are members of a sorted set: the sort key, followed by
//! the value. An insert and a scan then take one command each. No workload updates such a record, or gets it.

use super::servers::{Servers, free_ports};
use crate::load::op::{Action, Operands, Outcome};
use bytes::Bytes;
use std::io::{self, ErrorKind, Write as _};
use std::process::Command;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

pub(super) const PROGRAM: &str = "redis-server";

/// Time that a put waits for its replicas, milliseconds.
const WAIT_MS: &[u8] = b"5000";
/// The most bytes that one system call reads. A scan returns 50 KiB on average.
const READ_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
enum Reply {
    Value,
    Null,
    Number(i64),
    /// Holds the number of elements, which follow as replies of their own.
    Array(u32),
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
        Some(Self { stream: BufReader::with_capacity(READ_BYTES, stream), buffer: Vec::new() })
    }

    /// Sends the commands with one system call, and returns their outcomes in order. One `WAIT` for this number of
    /// replicas covers all puts.
    pub(crate) async fn pipeline(&mut self, commands: &[Operands], replicas: u8) -> io::Result<Vec<Outcome>> {
        let is_put = |command: &Operands| matches!(command.action, Action::Put(_));
        let has_puts = commands.iter().any(is_put);
        self.buffer.clear();
        for command in commands {
            self.encode_command(command)?;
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
                Reply::Array(elements) => {
                    let mut records = 0;
                    for _ in 0..elements {
                        records += u32::from(self.reply().await? == Reply::Value);
                    }
                    Outcome::Page { records, next: Bytes::new() }
                }
                Reply::Value | Reply::Number(_) => Outcome::Done,
            });
        }
        if has_puts && !matches!(self.reply().await?, Reply::Number(reached) if reached >= replicas.into()) {
            let puts = outcomes.iter_mut().zip(commands).filter(|(_, command)| is_put(command));
            for (outcome, _) in puts.filter(|(outcome, _)| **outcome == Outcome::Done) {
                *outcome = Outcome::Failed("NOT_REPLICATED".to_owned());
            }
        }
        Ok(outcomes)
    }

    fn encode_command(&mut self, Operands { partition_key: key, sort_key, action }: &Operands) -> io::Result<()> {
        match action {
            Action::Get => self.encode(&[b"GET", key]),
            Action::Put(value) if sort_key.is_empty() => self.encode(&[b"SET", key, value]),
            Action::Put(value) => self.encode(&[b"ZADD", key, b"0", &[&sort_key[..], value].concat()]),
            Action::Scan { limit } => {
                let start = [&b"["[..], sort_key].concat();
                self.encode(&[b"ZRANGEBYLEX", key, &start, b"+", b"LIMIT", b"0", limit.to_string().as_bytes()])
            }
            // `BenchArgs::check` refuses --conditional with Redis.
            Action::PutIf { .. } => Err(ErrorKind::Unsupported.into()),
        }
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
        "*" => word.parse().map(Reply::Array).map_err(|_| invalid()),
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
    let put = Operands { partition_key: "ready".into(), sort_key: Bytes::new(), action: Action::Put(Bytes::new()) };
    primary.pipeline(&[put], 2).await.is_ok_and(|outcomes| outcomes == [Outcome::Done])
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
