//! The places that keep the files of a repository: a folder, or a bucket in S3.

use crate::error::{Error, ErrorKind, Result};
use crate::system::blocking;
use crate::target::{Location, Target};
use bytes::Bytes;
use std::sync::Arc;

mod credential;
mod folder;
mod http;
mod s3;

/// The size limit of any file in a repository.
pub(crate) const FILE_BYTES_MAX: u64 = 130 << 20;
/// The most files that one listing may have. It bounds memory.
pub(crate) const LISTED_MAX: usize = 8_000_000;

/// One file of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ListedFile {
    /// The path below the listed folder. It is not trusted.
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// Some files of a folder, and the token of the next page, if there is one.
pub(crate) type ListedPage = (Vec<ListedFile>, Option<String>);

/// Files by path. A file appears whole or not at all, and a listing shows all writes that ended before it began.
#[async_trait::async_trait]
pub(crate) trait Store: std::fmt::Debug + Send + Sync {
    /// Reads a file. Returns `None` if there is none. A file above `bytes_max` counts as damaged.
    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>>;

    /// Writes or replaces a file.
    async fn put(&self, path: &str, content: Bytes) -> Result<()>;

    /// Writes a file unless it exists. Returns whether it was written.
    async fn put_new(&self, path: &str, content: Bytes) -> Result<bool>;

    /// Removes a file, if it exists.
    async fn remove(&self, path: &str) -> Result<()>;

    /// One page of the files below a folder of the repository, in any order. The first page has no `token`.
    async fn list(&self, folder: &str, token: Option<String>) -> Result<ListedPage>;

    /// The names of some of the files and folders at the top of the repository.
    async fn list_root(&self) -> Result<Vec<String>>;

    /// Makes all objects survive a power cut. Also removes what killed writers left.
    async fn flush(&self) -> Result<()> {
        Ok(())
    }
}

/// Reads the credential files of `target`, and returns its store. Sends no request.
pub(crate) async fn open(target: &Target) -> Result<Arc<dyn Store>> {
    let target = target.clone();
    blocking(move || -> Result<Arc<dyn Store>> {
        Ok(match target.location()? {
            Location::Folder(root) => Arc::new(folder::Folder::new(root)),
            Location::S3 { bucket, prefix } => Arc::new(s3::S3::new(&target, &bucket, &prefix)?),
        })
    })
    .await
}

fn too_large(path: &str) -> Error {
    Error::damaged(path, "it is larger than any file of its kind")
}

pub(crate) fn too_many(folder: &str) -> Error {
    let problem = format!("the repository has more than {LISTED_MAX} files in {folder}");
    Error::new(ErrorKind::Store, problem, "Use another folder or prefix for new backups")
}
