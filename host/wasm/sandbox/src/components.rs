//! Content-addressed storage for the plugin components that nodes exchange, with one file per component.
//!
//! ```text
//! <directory>/components/<BLAKE3 of the component>.wasm    uploaded; mode 0600
//! <directory>/builtin/<BLAKE3 of the component>.wasm       built into this or another binary; mode 0600
//! ```
//!
//! A file that does not match the hash in its name is deleted, and the node fetches the component again from a peer.
//! The file names make an index unnecessary. Directories with the same plugins have the same Merkle root on all nodes.

use crate::error::SandboxError;
use crate::loader::cache::{DirectoryHashes, write_atomic};
use mks_logic::port::ResolverHash;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const EXTENSION: &str = "wasm";

/// A node's on-disk store of plugin binaries (WebAssembly components). Each file is named by the hash of its content.
#[derive(Debug)]
pub struct Components {
    directory: PathBuf,
    /// The directory for the files of built-in plugins. They are kept apart from uploaded plugins, because the limits
    /// on uploads do not apply to them.
    builtin: PathBuf,
    fingerprint: Mutex<Option<Fingerprint>>,
}

/// The latest Merkle root of the uploaded components. The dashboard asks for it often, and it covers up to 256 MiB.
#[derive(Debug)]
struct Fingerprint {
    root: String,
    /// The path, size and time of change that each file had.
    files: BTreeSet<(PathBuf, u64, SystemTime)>,
}

impl Components {
    /// Opens the component directories, and deletes unknown and corrupt entries. Also returns the sorted names of the
    /// deleted entries.
    ///
    /// # Errors
    /// Fails if a directory can't be used.
    pub fn open(directory: &Path) -> Result<(Self, Vec<String>), SandboxError> {
        let components = Self {
            directory: directory.join("components"),
            builtin: directory.join("builtin"),
            fingerprint: Mutex::default(),
        };
        let mut removed = Vec::new();
        for folder in [&components.directory, &components.builtin] {
            let unusable =
                |error: io::Error| SandboxError::Directory { directory: folder.clone(), reason: error.to_string() };
            make_directory(folder).map_err(unusable)?;
            removed.extend(check(folder).map_err(unusable)?);
        }
        removed.sort();
        Ok((components, removed))
    }

    /// Reads the WebAssembly file of the plugin with this hash. Returns `None` if the file is missing or corrupt, and
    /// deletes a corrupt file.
    ///
    /// # Errors
    /// When the disk can't be read.
    pub fn read(&self, hash: ResolverHash) -> io::Result<Option<Vec<u8>>> {
        for folder in [&self.directory, &self.builtin] {
            if let Some(bytes) = read_verified(&path(folder, hash), hash)? {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Whether this node has a file for the built-in plugin `hash`, which peers can download. The file's content is not
    /// verified.
    #[must_use]
    pub fn is_builtin(&self, hash: ResolverHash) -> bool {
        path(&self.builtin, hash).exists()
    }

    /// Reads a chunk of a component for a peer, and returns the total size and the chunk. The peer verifies the hash of
    /// the complete component.
    ///
    /// # Errors
    /// When the disk can't be read.
    pub fn piece(&self, hash: ResolverHash, offset: u64, bytes_max: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        let uploaded = if_exists(File::open(path(&self.directory, hash)))?;
        let found = uploaded.map_or_else(|| if_exists(File::open(path(&self.builtin, hash))), |file| Ok(Some(file)));
        let Some(mut file) = found? else { return Ok(None) };
        let total = file.metadata()?.len();
        file.seek(SeekFrom::Start(offset.min(total)))?;
        let mut bytes = Vec::new();
        file.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(Some((total, bytes)))
    }

    /// Stores an uploaded component durably, so that other nodes can rely on this copy.
    ///
    /// # Errors
    /// Fails if the disk can't be written. No partial component is stored in that case.
    pub fn write(&self, bytes: &[u8]) -> io::Result<ResolverHash> {
        write(&self.directory, bytes)
    }

    /// Stores a built-in component durably.
    ///
    /// # Errors
    /// Fails if the disk can't be written. No partial component is stored in that case.
    pub fn write_builtin(&self, bytes: &[u8]) -> io::Result<ResolverHash> {
        write(&self.builtin, bytes)
    }

    /// Removes a component. Succeeds if the component does not exist.
    ///
    /// # Errors
    /// When the disk can't be written.
    pub fn remove(&self, hash: ResolverHash) -> io::Result<()> {
        if_exists(fs::remove_file(path(&self.directory, hash)))?;
        if_exists(fs::remove_file(path(&self.builtin, hash)))?;
        Ok(())
    }

    /// Lists the hashes of all stored components, uploaded and built-in.
    ///
    /// # Errors
    /// Fails if a directory can't be read. A missing directory counts as empty.
    pub fn list(&self) -> io::Result<BTreeSet<ResolverHash>> {
        let mut all = BTreeSet::new();
        for folder in [&self.directory, &self.builtin] {
            for entry in if_exists(fs::read_dir(folder))?.into_iter().flatten() {
                all.extend(hash_from_name(&entry?.path()));
            }
        }
        Ok(all)
    }

    /// The Merkle root over the names and contents of all uploaded components, as 64 hex digits.
    ///
    /// # Errors
    /// When the directory can't be read.
    pub fn fingerprint(&self) -> io::Result<String> {
        let mut files = BTreeSet::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let about = entry.metadata()?;
            files.insert((entry.path(), about.len(), about.modified()?));
        }
        let mut latest = self.fingerprint.lock();
        let current = match latest.take().filter(|latest| latest.files == files) {
            Some(unchanged) => unchanged,
            None => Fingerprint { root: DirectoryHashes::of(&self.directory)?.root, files },
        };
        Ok(latest.insert(current).root.clone())
    }
}

fn make_directory(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

fn path(folder: &Path, hash: ResolverHash) -> PathBuf {
    folder.join(format!("{}.{EXTENSION}", blake3::Hash::from(hash.0).to_hex()))
}

/// Maps a `NotFound` error to `None`.
fn if_exists<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Reads a file and verifies its hash. On a mismatch or an unreadable sector, deletes the file and returns `None`.
fn read_verified(path: &Path, hash: ResolverHash) -> io::Result<Option<Vec<u8>>> {
    let damage = match if_exists(mks_sectors::read_twice(|| fs::read(path))) {
        Err(error) if mks_sectors::is_unreadable(&error) => "has an unreadable sector",
        Ok(Some(bytes)) if blake3::hash(&bytes) != blake3::Hash::from(hash.0) => "does not match its content hash",
        read => return read,
    };
    tracing::warn!(file = %path.display(), "a component {damage}, and is removed");
    fs::remove_file(path)?;
    Ok(None)
}

fn write(folder: &Path, bytes: &[u8]) -> io::Result<ResolverHash> {
    let hash = ResolverHash(*blake3::hash(bytes).as_bytes());
    // Recreate the plugin directory, in case it was deleted while the node was running.
    make_directory(folder)?;
    write_atomic(&path(folder, hash), bytes)?;
    File::open(folder)?.sync_all()?;
    Ok(hash)
}

fn check(folder: &Path) -> io::Result<Vec<String>> {
    let mut removed = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        let kind = entry.file_type()?;
        // Delete every entry that is not a valid plugin file. Read only regular files that are named by a hash, because
        // a symlink could point anywhere.
        let is_intact = match hash_from_name(&path) {
            Some(hash) if kind.is_file() => read_verified(&path, hash)?.is_some(),
            _ if kind.is_dir() => fs::remove_dir_all(&path).map(|()| false)?,
            _ => fs::remove_file(&path).map(|()| false)?,
        };
        if !is_intact {
            removed.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(removed)
}

/// Parses the content hash from a component's file name.
fn hash_from_name(path: &Path) -> Option<ResolverHash> {
    if path.extension()? != EXTENSION {
        return None;
    }
    let hash = blake3::Hash::from_hex(path.file_stem()?.to_str()?).ok()?;
    Some(ResolverHash(*hash.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(home: &Path) -> (Components, Vec<String>) {
        Components::open(home).expect("a usable directory")
    }

    #[test]
    fn a_component_can_be_read_whole_and_in_chunks_after_reopening() {
        let home = tempfile::tempdir().expect("a directory");
        let (components, removed) = open(home.path());
        assert!(removed.is_empty());
        let hash = components.write(b"a component").expect("writable");
        let (components, removed) = open(home.path());
        assert_eq!((removed, components.list().expect("readable")), (vec![], BTreeSet::from([hash])));
        assert_eq!(components.read(hash).expect("readable").as_deref(), Some(&b"a component"[..]));
        let piece = |offset, bytes_max| components.piece(hash, offset, bytes_max).expect("readable");
        assert_eq!(piece(0, 4), Some((11, b"a co".to_vec())));
        assert_eq!(piece(4, 100), Some((11, b"mponent".to_vec())));
        assert_eq!((piece(11, 4), piece(u64::MAX, 4)), (Some((11, vec![])), Some((11, vec![]))));
        components.remove(hash).expect("writable");
        components.remove(hash).expect("absent is fine");
        assert_eq!((components.read(hash).expect("readable"), piece(0, 4)), (None, None));
        fs::remove_dir_all(home.path()).expect("removable");
        assert_eq!(components.write(b"a component").expect("the directory comes back"), hash);
    }

    #[test]
    fn a_built_in_component_is_served_but_not_in_the_fingerprint() {
        let home = tempfile::tempdir().expect("a directory");
        let (components, _) = open(home.path());
        let empty = components.fingerprint().expect("readable");
        let hash = components.write_builtin(b"of a binary").expect("writable");
        assert!(components.is_builtin(hash));
        let (components, removed) = open(home.path());
        assert_eq!((removed, components.list().expect("readable")), (vec![], BTreeSet::from([hash])));
        assert_eq!(components.read(hash).expect("readable").as_deref(), Some(&b"of a binary"[..]));
        assert_eq!(components.piece(hash, 3, 6).expect("readable"), Some((11, b"a bina".to_vec())));
        assert_eq!(components.fingerprint().expect("readable"), empty);
        components.remove(hash).expect("writable");
        assert_eq!(components.read(hash).expect("readable"), None);
    }

    #[test]
    fn corrupt_files_and_unknown_entries_are_removed() {
        let home = tempfile::tempdir().expect("a directory");
        let (components, _) = open(home.path());
        let (hash, other) = (components.write(b"one").expect("writable"), components.write(b"two").expect("writable"));
        let file = |hash| path(&components.directory, hash);
        fs::write(file(hash), b"0ne").expect("writable");
        assert_eq!(components.read(hash).expect("readable"), None);
        assert!(!file(hash).exists(), "the corrupt file must be deleted");

        fs::write(file(other), b"tw0").expect("writable");
        let folder = home.path().join("components");
        std::os::unix::fs::symlink("/", folder.join("everything")).expect("a link");
        fs::create_dir_all(folder.join("a/b")).expect("directories");
        fs::write(folder.join("beside.tmp"), b"half").expect("a file");
        let (components, removed) = open(home.path());
        let damaged = format!("{}.wasm", blake3::Hash::from(other.0).to_hex());
        assert!(removed.contains(&damaged) && removed.len() == 4, "{removed:?}");
        assert!(components.list().expect("readable").is_empty() && Path::new("/").exists());
    }

    #[test]
    fn equal_directories_have_equal_fingerprints() {
        let homes = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let [(one, _), (two, _)] = [open(homes[0].path()), open(homes[1].path())];
        let print = |components: &Components| components.fingerprint().expect("readable");
        assert_eq!(print(&one), print(&two));
        let empty = print(&one);
        for component in [&b"first"[..], b"second"] {
            one.write(component).expect("writable");
        }
        assert_ne!(print(&one), print(&two));
        for component in [&b"second"[..], b"first"] {
            two.write(component).expect("writable");
        }
        assert_eq!(print(&one), print(&two));
        assert_ne!(print(&one), empty);
    }
}
