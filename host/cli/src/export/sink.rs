//! Writes the bytes of an export, with or without gzip.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::{self, Write};

pub(super) struct Sink {
    out: Box<dyn Write>,
    is_gzip: bool,
    /// The gzip member that has begun since the last flush.
    member: Option<GzEncoder<Vec<u8>>>,
}

impl Sink {
    pub(super) fn new(out: impl Write + 'static, is_gzip: bool) -> Self {
        Self { out: Box::new(out), is_gzip, member: None }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !self.is_gzip {
            return self.out.write_all(bytes);
        }
        let member = self.member.get_or_insert_with(|| GzEncoder::new(Vec::new(), Compression::default()));
        member.write_all(bytes)?;
        self.out.write_all(&std::mem::take(member.get_mut()))
    }

    /// Ends the gzip member. A gzip file is a series of members (RFC 1952), so a resumed export can append from here.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if let Some(member) = self.member.take() {
            self.out.write_all(&member.finish()?)?;
        }
        self.out.flush()
    }
}
