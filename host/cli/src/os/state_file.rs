//! Small files in which a command keeps its position for the next run.

use anyhow::Context as _;
use bytes::Bytes;
use mks_proto::context_text;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use tempfile::NamedTempFile;

/// The prefix of a token file. A file without it is never overwritten with a token.
const MARK: &str = "mks-token ";

/// Replaces a file atomically, so that a killed command leaves either the old or the new content. Only its
/// owner can read the new file.
pub(crate) fn replace(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let write = || -> std::io::Result<()> {
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(std::io::Error::other("it is not a regular file"));
        }
        let mut new = NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        new.write_all(content)?;
        new.persist(path).map(drop).map_err(Into::into)
    };
    write().with_context(|| format!("can't write {}", path.display()))
}

/// Reads the token from a file. Returns `None` if the file is empty or does not exist.
pub(crate) fn read_token(path: &Path) -> anyhow::Result<Option<Bytes>> {
    let text = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("can't read {}", path.display()))?,
    };
    if text.trim_ascii().is_empty() {
        return Ok(None);
    }
    let token = text.trim_ascii().strip_prefix(MARK.as_bytes()).and_then(|text| context_text::from_text(text).ok());
    token
        .map(Some)
        .with_context(|| format!("{} has no token of mks, and was not changed. Name a new file", path.display()))
}

pub(crate) fn write_token(path: &Path, token: &[u8]) -> anyhow::Result<()> {
    replace(path, format!("{MARK}{}\n", context_text::to_text(token)).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_reads_back_and_other_files_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        assert_eq!(read_token(&path).unwrap(), None);
        write_token(&path, b"\x01\xff").unwrap();
        assert_eq!(read_token(&path).unwrap().unwrap(), &b"\x01\xff"[..]);
        std::fs::write(&path, "note").unwrap();
        assert!(read_token(&path).unwrap_err().to_string().contains("was not changed"));
    }
}
