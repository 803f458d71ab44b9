//! Reads and creates the cluster key, a 32-byte secret that all members share. The secrets of storage adapters use the
//! same file format.

use super::Config;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mks_tls::{explain_unreadable, remedy_for_open_key};
use serde::Deserialize;
use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// The maximum number of bytes that are read from a key file. A valid file has at most 64 characters and some white
/// space.
const KEY_FILE_BYTES_MAX: u64 = 1_024;
/// The file in the data directory in which a bootstrap node stores the key that it generates.
const OWN_KEY_FILE: &str = "cluster.key";

/// The secret that authenticates gossip and peer connections. It is never printed.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ClusterKey([u8; 32]);

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

/// Why a key could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// Neither the configuration nor the data directory has a cluster key.
    #[error(
        "no cluster key. Set cluster.key_file to a copy of the key file of the cluster; for a new cluster, create one \
         with `mks keygen FILE`. A single node needs only --bootstrap"
    )]
    Missing,
    /// Users other than the owner and the group have access to the file.
    #[error("other users can read the key file {} (mode {mode:03o}); {}", .path.display(), remedy_for_open_key(.path))]
    Exposed {
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file does not hold 32 bytes as hex or base64. The error omits the content, which may be a secret.
    #[error("the key file {} contains {problem}", .path.display())]
    Malformed {
        path: PathBuf,
        /// What is wrong with the key's format. The text does not reveal the key.
        problem: String,
    },
    /// The file could not be read or created.
    #[error("can't read the key file {}: {}", .path.display(), explain_unreadable(.error))]
    Io { path: PathBuf, error: io::Error },
}

impl ClusterKey {
    /// A new random key.
    ///
    /// # Errors
    /// If the operating system returns no random bytes.
    pub fn random() -> io::Result<Self> {
        use rand::TryRng as _;
        let mut bytes = [0; 32];
        rand::rngs::SysRng.try_fill_bytes(&mut bytes).map_err(io::Error::other)?;
        Ok(Self(bytes))
    }

    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Reads the cluster key from a file with [`read_key`].
    ///
    /// # Errors
    /// Those of [`read_key`].
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        read_key(path).map(Self)
    }

    /// Writes a new key file that only its owner may read.
    ///
    /// # Errors
    /// When the file exists (a key is never overwritten) or can't be written.
    pub fn write_new(&self, path: &Path) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let hex: String = self.0.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(file, "{hex}")?;
        file.sync_all()
    }
}

impl TryFrom<String> for ClusterKey {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        parse(&text).map(Self)
    }
}

/// Reads a key file: 64 hex digits or base64, optionally surrounded by white space.
///
/// # Errors
/// If the file is unreadable or malformed, or if users other than its owner and its group have access to it.
pub fn read_key(path: &Path) -> Result<[u8; 32], KeyError> {
    let io = |error| KeyError::Io { path: path.to_owned(), error };
    let file = std::fs::File::open(path).map_err(io)?;
    let mode = file.metadata().map_err(io)?.permissions().mode() & 0o777;
    // Allow access by the file's group: with `fsGroup`, Kubernetes makes each file of a volume readable and writable
    // for the group.
    if mode & 0o007 != 0 {
        return Err(KeyError::Exposed { path: path.to_owned(), mode });
    }
    let mut text = String::new();
    file.take(KEY_FILE_BYTES_MAX).read_to_string(&mut text).map_err(io)?;
    parse(&text).map_err(|problem| KeyError::Malformed { path: path.to_owned(), problem })
}

fn parse(text: &str) -> Result<[u8; 32], String> {
    let text = text.trim();
    let bytes = unhex(text).or_else(|| STANDARD.decode(text).ok());
    let bytes = bytes.ok_or("something other than 64 hex digits or base64; a key is 32 bytes")?;
    let length = bytes.len();
    bytes.try_into().map_err(|_| format!("{length} bytes; a key is 32 bytes"))
}

/// Decodes a key of exactly 64 hex digits. Returns `None` for any other text, which may still be a base64 key.
fn unhex(text: &str) -> Option<Vec<u8>> {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    (0..64).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok()).collect()
}

impl Config {
    /// The cluster key: `cluster.key`, else `cluster.key_file`, else the key that this node generated when it created
    /// the cluster.
    ///
    /// A bootstrap node without a key generates one in its data directory, which must exist. The operator copies that
    /// file to the other nodes.
    ///
    /// # Errors
    /// [`KeyError`], whose message includes the remedy.
    pub fn cluster_key(&self) -> Result<ClusterKey, KeyError> {
        if let Some(key) = self.existing_key()? {
            return Ok(key);
        }
        let own = self.node.data_dir.join(OWN_KEY_FILE);
        let made = ClusterKey::random().and_then(|key| key.write_new(&own).map(|()| key));
        let key = made.map_err(|error| KeyError::Io { path: own.clone(), error })?;
        tracing::info!(file = %own.display(), "created a cluster key; nodes that join need a copy of this file");
        Ok(key)
    }

    /// Reads the second cluster key from `cluster.second_key_file`, if set. During key rotation, the node accepts this
    /// key from peers, but never signs with it.
    pub fn second_key(&self) -> Result<Option<[u8; 32]>, KeyError> {
        self.cluster.second_key_file.as_deref().map(read_key).transpose()
    }

    /// Returns the cluster key. Returns `None` on a bootstrap node that has yet to generate the key at its first start.
    pub(super) fn existing_key(&self) -> Result<Option<ClusterKey>, KeyError> {
        if let Some(key) = &self.cluster.key {
            return Ok(Some(key.clone()));
        }
        if let Some(path) = &self.cluster.key_file {
            return ClusterKey::read(path).map(Some);
        }
        match ClusterKey::read(&self.node.data_dir.join(OWN_KEY_FILE)) {
            Err(KeyError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                if self.bootstraps() {
                    Ok(None)
                } else {
                    Err(KeyError::Missing)
                }
            }
            read => read.map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

    fn file(text: &str, mode: u32) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        (dir, path)
    }

    #[test]
    fn a_key_reads_as_hex_and_as_base64() {
        let hex = ClusterKey::try_from(HEX.to_owned()).unwrap();
        assert_eq!(hex.bytes()[31], 31);
        let base64 = ClusterKey::try_from(format!(" {}\n", STANDARD.encode(hex.bytes()))).unwrap();
        assert_eq!(hex, base64);
    }

    #[test]
    fn a_malformed_key_is_rejected_without_printing_it() {
        for (text, piece) in [("00ff", "3 bytes"), ("not a key!", "something other"), ("", "0 bytes")] {
            let error = ClusterKey::try_from(text.to_owned()).unwrap_err();
            assert!(error.contains(piece), "{text:?}: {error}");
            assert!(text.is_empty() || !error.contains(text));
        }
    }

    #[test]
    fn a_key_file_that_others_can_access_is_rejected_with_a_chmod_hint() {
        for mode in [0o644, 0o604, 0o602, 0o601] {
            let (_dir, path) = file(HEX, mode);
            let error = ClusterKey::read(&path).unwrap_err().to_string();
            assert!(error.contains(&format!("mode {mode:03o}")) && error.contains("chmod 600"), "{error}");
        }
        for mode in [0o600, 0o400, 0o440, 0o660] {
            let (_dir, path) = file(HEX, mode);
            ClusterKey::read(&path).unwrap();
        }
    }

    #[test]
    fn a_written_key_reads_back_and_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let key = ClusterKey::random().unwrap();
        key.write_new(&path).unwrap();
        assert_eq!(ClusterKey::read(&path).unwrap(), key);
        let again = ClusterKey::random().unwrap().write_new(&path).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(ClusterKey::read(&path).unwrap(), key);
    }

    #[test]
    fn a_bootstrap_node_generates_a_key_once_and_a_joining_node_needs_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data_dir = dir.path().to_owned();
        assert!(matches!(config.cluster_key(), Err(KeyError::Missing)));
        config.cluster.bootstrap = true;
        let key = config.cluster_key().unwrap();
        config.cluster.bootstrap = false;
        assert_eq!(config.cluster_key().unwrap(), key, "a restart finds the key again");
    }

    #[test]
    fn a_key_is_never_shown() {
        let key = ClusterKey::try_from(HEX.to_owned()).unwrap();
        assert_eq!(format!("{key:?}"), "ClusterKey(..)");
    }
}
