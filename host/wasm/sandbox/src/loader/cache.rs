//! An on-disk cache of the plugins' native code, so that a restart compiles nothing.
//!
//! ```text
//! <directory>/native/<BLAKE3 of the component>-<engine tag>.cwasm    mode 0600
//! <directory>/fingerprint                                            Merkle root of native/, then each file's hash
//! ```
//!
//! Native code runs outside the sandbox's checks, so a file is used only if it matches the hash recorded when it was
//! written. This protects against corruption and swapped files, not against an attacker who can write to the directory.
//!
//! The cache is only an optimization: unusable files are deleted and compiled again. The file `lock` keeps
//! other processes from changing a cache while one verifies it. At worst, they delete each other's files.
//!
//! A file can have 100 MB, and a request may wait for the code of a built-in plugin. So no thread reads or writes
//! native code while it holds a mutex.

use crate::error::SandboxError;
use merkle_hash::{Algorithm, Encodable, MerkleNode, MerkleTree};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The maximum number of cached files. When the cache is full, newly compiled code is not stored.
const FILES_MAX: usize = 256;
/// The name of the directory with the native code.
const NATIVE: &str = "native";
/// The format identifier in the first line of the file `fingerprint`, which lists the hashes of the cached files.
const FORMAT: &str = "my-key-store plugin cache 1";

/// The result of verifying the native code cache at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheState {
    /// The cache of compiled plugin code was intact: every file matched its recorded hash. A newly created cache also
    /// counts as intact.
    Intact,
    /// The cached files did not match their recorded hashes. The affected plugins are compiled again on their next use.
    Repaired {
        /// The sorted names of the deleted cache files. May be empty, for example if only the list of hashes was
        /// damaged.
        removed: Vec<String>,
    },
}

/// The on-disk cache of the plugins' native code, keyed by a plugin's content hash and a hash of the compiler settings.
pub(crate) struct NativeCodeCache {
    native: PathBuf,
    record: PathBuf,
    lock_path: PathBuf,
    tag: String,
    /// The expected names and hashes of the files in the cache of compiled plugins. This mutex also serializes changes
    /// to the file that records them.
    known: Mutex<DirectoryHashes>,
    /// The names of the files that are being written.
    writing: Mutex<BTreeSet<String>>,
}

/// The Merkle root of a directory, and the hash of each file in it by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DirectoryHashes {
    pub(crate) root: String,
    files: BTreeMap<String, String>,
}

impl NativeCodeCache {
    /// Opens the native code cache. Deletes the files that do not match their recorded hashes, and updates the file
    /// that records those hashes.
    pub(crate) fn open(directory: &Path, tag: String) -> Result<(Self, CacheState), SandboxError> {
        let unusable =
            |error: io::Error| SandboxError::Directory { directory: directory.to_owned(), reason: error.to_string() };
        let cache = Self {
            native: directory.join(NATIVE),
            record: directory.join("fingerprint"),
            lock_path: directory.join("lock"),
            tag,
            known: Mutex::default(),
            writing: Mutex::default(),
        };
        let state = cache.check().map_err(unusable)?;
        if let CacheState::Repaired { removed } = &state {
            tracing::warn!(?removed, directory = %directory.display(), "repaired the damaged plugin cache");
        }
        Ok((cache, state))
    }

    /// Returns the path of a component's native code, if the file is cached and matches its recorded hash.
    pub(crate) fn find(&self, component: &blake3::Hash) -> Option<PathBuf> {
        let name = self.name(component);
        let path = self.native.join(&name);
        let recorded = self.known.lock().files.get(&name)?.clone();
        match DirectoryHashes::hash(&path) {
            Ok(found) if found == recorded => Some(path),
            _ => {
                tracing::warn!(file = %path.display(), "native code of a plugin is damaged; compiling again");
                self.remove(component);
                None
            }
        }
    }

    /// Removes a component's native code. Does nothing if the component is not cached.
    pub(crate) fn remove(&self, component: &blake3::Hash) {
        let name = self.name(component);
        if self.known.lock().files.remove(&name).is_none() {
            return;
        }
        if let Err(error) = self.change(|| fs::remove_file(self.native.join(&name))) {
            tracing::warn!(name, %error, "native code of a plugin can't be removed; it is not used");
        }
    }

    /// Stores a component's native code. A failure is only logged, because it costs just a compilation at the next
    /// start.
    pub(crate) fn insert(&self, component: &blake3::Hash, code: &[u8]) {
        let files = self.known.lock().files.len();
        if files >= FILES_MAX {
            tracing::warn!(files, "the plugin cache is full; this component is compiled at each start");
            return;
        }
        let name = self.name(component);
        if !self.writing.lock().insert(name.clone()) {
            return;
        }
        let path = self.native.join(&name);
        let kept = self.change(|| {
            write_atomic(&path, code)?;
            let hash = DirectoryHashes::hash(&path)?;
            self.known.lock().files.insert(name.clone(), hash);
            Ok(())
        });
        self.writing.lock().remove(&name);
        if let Err(error) = kept {
            let what = "can't store the native code of a plugin; the next start compiles again";
            tracing::warn!(file = %path.display(), %error, "{what}");
        }
    }

    fn name(&self, component: &blake3::Hash) -> String {
        format!("{}-{}.cwasm", component.to_hex(), self.tag)
    }

    fn lock_file(&self) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&self.lock_path)
    }

    /// Adds or removes a file with `change`, and then records the known hashes.
    fn change(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let lock = self.lock_file()?;
        lock.lock_shared()?;
        change()?;
        let mut known = self.known.lock();
        known.update_root();
        write_atomic(&self.record, known.to_text().as_bytes())
    }

    /// Deletes cached files that are unknown, corrupt or compiled with other settings, and records the hashes of the
    /// rest.
    fn check(&self) -> io::Result<CacheState> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.native)?;
        let lock = self.lock_file()?;
        lock.lock()?;
        let text = match fs::read_to_string(&self.record) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => DirectoryHashes::of(Path::new(""))?.to_text(),
            Err(error) if error.kind() == io::ErrorKind::InvalidData || mks_sectors::is_unreadable(&error) => {
                String::new()
            }
            Err(error) => return Err(error),
        };
        let recorded = DirectoryHashes::from_text(&text).unwrap_or_default();
        let mut removed = remove_unrecorded(&self.native, &recorded)?;
        let found = loop {
            match DirectoryHashes::of(&self.native) {
                Ok(found) => break found,
                Err(error) => {
                    let unreadable = mks_sectors::find_unreadable(&self.native, &|| true).ok_or(error)?;
                    fs::remove_file(&unreadable)?;
                    removed.extend(unreadable.file_name().map(|name| name.to_string_lossy().into_owned()));
                }
            }
        };
        for (name, hash) in &found.files {
            if recorded.files.get(name) != Some(hash) {
                fs::remove_file(self.native.join(name))?;
                removed.push(name.clone());
            }
        }
        let intact = removed.is_empty() && found == recorded;
        for name in found.files.keys().filter(|name| !name.ends_with(&format!("-{}.cwasm", self.tag))) {
            if !removed.contains(name) {
                fs::remove_file(self.native.join(name))?;
            }
        }
        let mut tree = found;
        tree.files.retain(|name, _| self.native.join(name).exists());
        tree.update_root();
        let record = tree.to_text();
        // Save the file hashes if they have changed. Only log a failure, because a full disk must not keep the node
        // from starting.
        if fs::read(&self.record).ok().as_deref() != Some(record.as_bytes())
            && let Err(error) = write_atomic(&self.record, record.as_bytes())
        {
            tracing::warn!(%error, "can't write the index of the plugin cache; the next start compiles again");
        }
        *self.known.lock() = tree;
        removed.sort();
        Ok(if intact { CacheState::Intact } else { CacheState::Repaired { removed } })
    }
}

/// Deletes the entries of the cache directory that have no recorded hash. It does not read them, because they could be
/// symlinks to any path.
fn remove_unrecorded(native: &Path, recorded: &DirectoryHashes) -> io::Result<Vec<String>> {
    let mut removed = Vec::new();
    for entry in fs::read_dir(native)? {
        let entry = entry?;
        let name = entry.file_name();
        let kind = entry.file_type()?;
        if kind.is_file() && name.to_str().is_some_and(|name| recorded.files.contains_key(name)) {
            continue;
        }
        if kind.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
        removed.push(name.to_string_lossy().into_owned());
    }
    Ok(removed)
}

/// Writes a file atomically (temporary file, fsync, rename), so a power cut leaves no partial file. The mode is 0600.
pub(crate) fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&temporary, path));
    // On a full disk, a partial file would keep the last free space.
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

impl DirectoryHashes {
    /// Builds the Merkle tree of the files in `directory`, which must have no subdirectories. If `directory` is the
    /// empty string, returns the tree of an empty directory.
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        if directory.as_os_str().is_empty() || fs::read_dir(directory)?.next().is_none() {
            return Ok(Self { root: blake3::hash(b"").to_hex().to_string(), files: BTreeMap::new() });
        }
        let root = Self::node(directory)?;
        let files = root.children.iter();
        Ok(Self {
            root: root.item.hash.to_hex_string(),
            files: files.map(|file| (file.item.path.relative.to_string(), file.item.hash.to_hex_string())).collect(),
        })
    }

    /// Computes the root of the directory [`NATIVE`] from the hashes of its files, without reading them.
    fn update_root(&mut self) {
        let leaves: Vec<_> = self.files.values().filter_map(|hash| blake3::Hash::from_hex(hash).ok()).collect();
        let leaves: Vec<&[u8]> = leaves.iter().map(|hash| &hash.as_bytes()[..]).collect();
        let root = match Algorithm::Blake3.compute_merkle_hash(&leaves) {
            Some(content) => Algorithm::Blake3.compute_hash_from_slices(NATIVE.as_bytes(), &content),
            None => Algorithm::Blake3.compute_hash(b""),
        };
        self.root = root.to_hex_string();
    }

    /// Computes one file's leaf hash in the directory's Merkle tree, without reading the other files.
    fn hash(file: &Path) -> io::Result<String> {
        Ok(Self::node(file)?.item.hash.to_hex_string())
    }

    fn node(path: &Path) -> io::Result<MerkleNode> {
        let path = path.to_str().ok_or_else(|| io::Error::other("its path is not UTF-8"))?;
        let tree = MerkleTree::builder(path).algorithm(Algorithm::Blake3).hash_names(true).build();
        Ok(tree.map_err(|error| io::Error::other(error.to_string()))?.root)
    }

    fn to_text(&self) -> String {
        let mut text = format!("{FORMAT}\n{}\n", self.root);
        for (name, hash) in &self.files {
            text.push_str(&format!("{hash}  {name}\n"));
        }
        text
    }

    /// Parses the `fingerprint` file, which lists the hash of each file in the cache of compiled plugins. Returns
    /// `None` if the text is not in the expected format.
    fn from_text(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.split('\n');
        if lines.next() != Some(FORMAT) {
            return None;
        }
        let root = lines.next()?.to_owned();
        let file = |line: &str| line.split_once("  ").map(|(hash, name)| (name.to_owned(), hash.to_owned()));
        let files = lines.map(file).collect::<Option<_>>()?;
        Some(Self { root, files })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(directory: &Path, tag: &str) -> (NativeCodeCache, CacheState) {
        NativeCodeCache::open(directory, tag.into()).expect("a usable directory")
    }

    fn component(n: u8) -> blake3::Hash {
        blake3::hash(&[n])
    }

    fn removed(names: &[String]) -> CacheState {
        CacheState::Repaired { removed: names.to_vec() }
    }

    #[test]
    fn processes_can_share_a_cache_directory() {
        let home = tempfile::tempdir().expect("a directory");
        std::thread::scope(|scope| {
            for n in 0..4 {
                let home = home.path();
                scope.spawn(move || {
                    for _ in 0..50 {
                        let cache = open(home, "e1").0;
                        cache.insert(&component(n), b"code");
                        cache.remove(&component(n));
                    }
                });
            }
        });
        assert_eq!(open(home.path(), "e1").0.find(&component(0)), None);
    }

    #[test]
    fn cached_code_is_found_after_reopening() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, state) = open(home.path(), "e1");
        assert_eq!((state, cache.find(&component(1))), (CacheState::Intact, None));
        cache.insert(&component(1), b"code one");
        cache.insert(&component(2), b"code two");
        let (cache, state) = open(home.path(), "e1");
        assert_eq!(state, CacheState::Intact);
        let file = cache.find(&component(1)).expect("kept");
        assert_eq!(fs::read(&file).expect("readable"), b"code one");
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(fs::metadata(&file).expect("there").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn startup_removes_a_corrupt_file_and_keeps_the_others() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        cache.insert(&component(2), b"code two");
        let file = cache.find(&component(1)).expect("kept");
        fs::write(&file, b"code 0ne").expect("writable");
        let (cache, state) = open(home.path(), "e1");
        assert_eq!(state, removed(&[cache.name(&component(1))]));
        assert_eq!(cache.find(&component(1)), None);
        assert!(cache.find(&component(2)).is_some());
        assert_eq!(open(home.path(), "e1").1, CacheState::Intact, "the repair is recorded");
    }

    #[test]
    fn a_file_corrupted_after_startup_is_a_cache_miss() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        let file = cache.find(&component(1)).expect("kept");
        fs::write(&file, b"code 0ne").expect("writable");
        assert_eq!(cache.find(&component(1)), None);
        assert!(!file.exists());
        cache.insert(&component(1), b"code one");
        assert!(cache.find(&component(1)).is_some());
    }

    #[test]
    fn removing_an_entry_deletes_its_file_and_leaves_the_cache_intact() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        cache.insert(&component(2), b"code two");
        let file = cache.find(&component(1)).expect("kept");
        cache.remove(&component(1));
        cache.remove(&component(1));
        assert!(!file.exists() && cache.find(&component(2)).is_some());
        assert_eq!(open(home.path(), "e1").1, CacheState::Intact);
    }

    #[test]
    fn an_unknown_entry_does_not_affect_lookups() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        std::os::unix::fs::symlink("/nowhere", home.path().join("native/stranger")).expect("a link");
        assert!(cache.find(&component(1)).is_some());
    }

    #[test]
    fn an_insert_does_not_hide_the_corruption_of_another_file() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        fs::write(cache.find(&component(1)).expect("kept"), b"code 0ne").expect("writable");
        cache.insert(&component(2), b"code two");
        assert_eq!(cache.find(&component(1)), None);
        assert!(cache.find(&component(2)).is_some());
    }

    #[test]
    fn unknown_files_links_and_directories_are_removed_unread() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        let native = home.path().join("native");
        std::os::unix::fs::symlink("/", native.join("everything")).expect("a link");
        fs::create_dir_all(native.join("a/b")).expect("directories");
        fs::write(native.join("evil.cwasm"), b"not ours").expect("a file");
        let (cache, state) = open(home.path(), "e1");
        assert_eq!(state, removed(&["a".into(), "everything".into(), "evil.cwasm".into()]));
        assert!(cache.find(&component(1)).is_some());
        assert!(Path::new("/").exists());
    }

    #[test]
    fn a_lost_or_corrupt_fingerprint_only_empties_the_cache() {
        for damage in [None, Some(&b"garbage"[..]), Some(b"\xff\xfe"), Some(b"")] {
            let home = tempfile::tempdir().expect("a directory");
            let (cache, _) = open(home.path(), "e1");
            cache.insert(&component(1), b"code one");
            let record = home.path().join("fingerprint");
            match damage {
                None => fs::remove_file(record).expect("removable"),
                Some(bytes) => fs::write(record, bytes).expect("writable"),
            }
            let (cache, state) = open(home.path(), "e1");
            assert_eq!(state, removed(&[cache.name(&component(1))]));
            assert_eq!(cache.find(&component(1)), None);
        }
    }

    #[test]
    fn code_with_another_engine_tag_is_removed_and_is_not_corruption() {
        let home = tempfile::tempdir().expect("a directory");
        open(home.path(), "e1").0.insert(&component(1), b"code one");
        let (cache, state) = open(home.path(), "e2");
        assert_eq!((state, cache.find(&component(1))), (CacheState::Intact, None));
        assert_eq!(fs::read_dir(home.path().join("native")).expect("there").count(), 0);
    }

    #[test]
    fn a_missing_file_is_detected() {
        let home = tempfile::tempdir().expect("a directory");
        let (cache, _) = open(home.path(), "e1");
        cache.insert(&component(1), b"code one");
        fs::remove_file(cache.find(&component(1)).expect("kept")).expect("removable");
        assert_eq!(open(home.path(), "e1").1, removed(&[]));
    }
}
