//! A repository in a folder. A file is written under a temporary name, synced, and then renamed. Only its
//! owner can read it.

use super::{LISTED_MAX, ListedFile, ListedPage, Store, too_large};
use crate::error::{Error, ErrorKind, Result, shown};
use crate::format::layout::{DAMAGED, DELETED, DELETING, HEADER, HELD, OBJECTS, READING};
use crate::system::{blocking, random_id};
use bytes::Bytes;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind as Io, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The folder of files that are being written.
const TEMPORARY: &str = ".writing";
/// A temporary file of this age belongs to a writer that was killed.
const TEMPORARY_AGE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
pub(super) struct Folder {
    root: PathBuf,
}

impl Folder {
    pub(super) const fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Runs `work` with the root and `path` on a thread that may block, and explains its error.
    async fn run<T: Send + 'static>(&self, verb: &str, path: &str, work: impl FileOperation<T>) -> Result<T> {
        let root = self.root.clone();
        let relative = PathBuf::from(path);
        blocking(move || work(&root, &relative)).await.map_err(|error| explain(verb, &self.root.join(path), &error))
    }
}

trait FileOperation<T>: FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static {}
impl<T, F: FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static> FileOperation<T> for F {}

#[async_trait::async_trait]
impl Store for Folder {
    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>> {
        let read = move |root: &Path, path: &Path| if_found(read(&root.join(path), bytes_max));
        self.run("read", path, read).await?.map(|content| content.map_err(|problem| problem(path))).transpose()
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.run("write", path, move |root: &Path, path: &Path| write(root, path, &content, rename)).await.map(drop)
    }

    async fn put_new(&self, path: &str, content: Bytes) -> Result<bool> {
        self.run("write", path, move |root: &Path, path: &Path| write(root, path, &content, link)).await
    }

    async fn remove(&self, path: &str) -> Result<()> {
        let remove = |root: &Path, path: &Path| {
            if_found(fs::remove_file(root.join(path)))?.map_or(Ok(()), |()| sync_entry(root, path))
        };
        self.run("remove", path, remove).await
    }

    async fn list(&self, folder: &str, _: Option<String>) -> Result<ListedPage> {
        let list = |root: &Path, folder: &Path| {
            let mut files = Vec::new();
            list(&root.join(folder), "", &mut files).map(|()| files)
        };
        Ok((self.run("list", folder, list).await?, None))
    }

    async fn list_root(&self) -> Result<Vec<String>> {
        let names = |root: &Path, _: &Path| {
            entries(root)?.take(1_000).map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        };
        self.run("list", "", names).await
    }

    async fn flush(&self) -> Result<()> {
        self.run("sync", OBJECTS, flush).await
    }
}

fn explain(verb: &str, path: &Path, error: &io::Error) -> Error {
    let (kind, remedy) = match error.kind() {
        Io::StorageFull | Io::QuotaExceeded => (ErrorKind::Full, "Free space on that disk, or delete old backups"),
        Io::PermissionDenied => (ErrorKind::Denied, "Give the user of this process access to the folder"),
        Io::ReadOnlyFilesystem => (ErrorKind::Denied, "Mount the folder writable, or allow it in the service's unit"),
        Io::NotADirectory => (ErrorKind::Invalid, "Name a folder, not a file"),
        Io::StaleNetworkFileHandle | Io::TimedOut => (ErrorKind::Unreachable, "Check the file server"),
        _ => (ErrorKind::Store, "Check the disk and the mount of the folder"),
    };
    Error::new(kind, format!("can't {verb} {}: {error}", shown(path.display())), remedy)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == Io::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The entries of a folder, or none if the folder is missing.
fn entries(folder: &Path) -> io::Result<impl Iterator<Item = io::Result<fs::DirEntry>> + use<>> {
    Ok(if_found(fs::read_dir(folder))?.into_iter().flatten())
}

/// Builds the error for a file that must not be read, from its path in the repository.
type UnfitFileError = fn(&str) -> Error;

/// Reads a regular file. A link could lead out of the repository, and a pipe would block.
fn read(path: &Path, bytes_max: u64) -> io::Result<Result<Bytes, UnfitFileError>> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_file() {
        return Ok(Err(|path| Error::damaged(path, "it is not a regular file")));
    }
    if metadata.len() > bytes_max {
        return Ok(Err(too_large));
    }
    let read = || {
        let mut content = Vec::with_capacity(metadata.len() as usize);
        File::open(path)?.take(bytes_max).read_to_end(&mut content).map(|_| content)
    };
    match mks_sectors::read_twice(read) {
        // A file server that is away may fail all calls with the same code.
        Err(error) if mks_sectors::is_unreadable(&error) && is_listable(path.parent().unwrap_or(path)) => {
            Ok(Err(|path| Error::damaged(path, "it has an unreadable sector")))
        }
        read => read.map(|content| Ok(content.into())),
    }
}

fn is_listable(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some_and(|entry| entry.is_ok()))
}

/// Lists the files of `folder` and of its direct subfolders. Follows no link.
fn list(folder: &Path, prefix: &str, files: &mut Vec<ListedFile>) -> io::Result<()> {
    for entry in entries(folder)? {
        let entry = entry?;
        let (Some(metadata), Ok(name)) = (if_found(entry.metadata())?, entry.file_name().into_string()) else {
            continue;
        };
        if files.len() > LISTED_MAX {
            break;
        } else if !metadata.is_dir() {
            files.push(ListedFile { name: format!("{prefix}{name}"), bytes: metadata.len() });
        } else if prefix.is_empty() {
            list(&entry.path(), &format!("{name}/"), files)?;
        }
    }
    Ok(())
}

fn write(root: &Path, path: &Path, content: &[u8], publish: fn(&Path, &Path) -> io::Result<bool>) -> io::Result<bool> {
    let temporary = root.join(TEMPORARY).join(format!("{:032x}", random_id()));
    let end = root.join(path);
    if path != Path::new(HEADER) {
        check_root(root)?;
    }
    for inner in [Path::new(TEMPORARY), path.parent().unwrap_or(path)] {
        make_inner_folder(root, inner)?;
        if inner.ancestors().any(|folder| folder.file_name().is_some() && root.join(folder).is_symlink()) {
            return Err(io::Error::other("a folder of the repository is a symbolic link"));
        }
    }
    let written = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary).and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()?;
        publish(&temporary, &end)
    });
    // After a rename the file is gone. A file that stays is removed by a later flush.
    let _ = fs::remove_file(&temporary);
    written.and_then(|is_written| sync_entry(root, path).map(|()| is_written))
}

/// Fails if the repository's folder has gone, as it does with its mount. A write would create it on the local disk.
fn check_root(root: &Path) -> io::Result<()> {
    fs::metadata(root).map(drop)
}

fn rename(from: &Path, to: &Path) -> io::Result<bool> {
    fs::rename(from, to).map(|()| true)
}

/// Gives `from` the name `to`, unless that exists.
fn link(from: &Path, to: &Path) -> io::Result<bool> {
    match fs::hard_link(from, to) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == Io::AlreadyExists => Ok(false),
        // FAT and some network file systems have no hard links.
        Err(error) if matches!(error.kind(), Io::PermissionDenied | Io::Unsupported) => {
            Ok(!to.try_exists()? && rename(from, to)?)
        }
        Err(error) => Err(error),
    }
}

/// Creates a folder of the repository. One at the top gets the repository's owner, whom a restore or a delete by root
/// would otherwise lock out.
fn make_inner_folder(root: &Path, inner: &Path) -> io::Result<()> {
    let folder = root.join(inner);
    if folder.is_dir() {
        return Ok(());
    }
    make_folder(&folder)?;
    if inner.components().count() == 1 {
        let owner = fs::metadata(root)?;
        // Only root may give a folder away.
        let _ = lchown(&folder, Some(owner.uid()), Some(owner.gid()));
    }
    Ok(())
}

/// Creates a folder and its parents durably.
fn make_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    make_folder(parent)?;
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != Io::AlreadyExists => Err(error),
        _ => sync_folder(parent),
    }
}

/// Makes the creation or the removal of a file durable, unless it is an object. [`flush`] does that for all objects.
fn sync_entry(root: &Path, path: &Path) -> io::Result<()> {
    if path.starts_with(OBJECTS) { Ok(()) } else { sync_folder(&root.join(path.parent().unwrap_or(path))) }
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    match File::open(folder)?.sync_all() {
        // Some network file systems can't sync a folder.
        Err(error) if matches!(error.kind(), Io::InvalidInput | Io::Unsupported) => Ok(()),
        result => result,
    }
}

fn flush(root: &Path, objects: &Path) -> io::Result<()> {
    // On a full disk, a process can create empty files, but not their folders.
    check_root(root)?;
    [DELETED, DELETING, READING, HELD, DAMAGED]
        .into_iter()
        .try_for_each(|folder| make_inner_folder(root, folder.as_ref()))?;
    for entry in entries(&root.join(objects))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_folder(&entry.path())?;
        }
    }
    for entry in entries(&root.join(TEMPORARY))?.flatten() {
        let age = entry.metadata().and_then(|metadata| metadata.modified()).ok().and_then(|time| time.elapsed().ok());
        let is_ours =
            entry.file_name().to_str().is_some_and(|name| name.len() == 32 && u128::from_str_radix(name, 16).is_ok());
        if is_ours && age.is_some_and(|age| age > TEMPORARY_AGE_MAX) {
            if_found(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}
