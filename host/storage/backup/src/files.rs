//! Reads and writes the files of a repository, and tries again while the store is unreachable.

use crate::error::{Error, ErrorKind, Result};
use crate::format::codec::{Codec, Document, file_bytes_max};
use crate::format::layout::{DAMAGED, OBJECTS, ObjectId, PARTS, Part, is_name};
use crate::format::manifest::Object;
use crate::store::{FILE_BYTES_MAX, ListedFile, Store};
use crate::store::{LISTED_MAX, too_many};
use crate::system::{blocking, random_bytes};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use mks_pacing::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A server that sends fewer files in a page, on average, can list fewer than [`LISTED_MAX`].
const PAGE_FILES_MIN: usize = 10;
/// How many files are read or removed at a time.
pub(crate) const FILES_IN_FLIGHT: usize = 4;
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Gets the reason when a wait begins, and `None` when it ends.
pub(crate) type OnWait = Arc<dyn Fn(Option<String>) + Send + Sync>;

/// How long to try again after errors that may go away.
#[derive(Clone)]
pub(crate) struct RetryPolicy {
    pub(crate) limit: Duration,
    pub(crate) on_wait: OnWait,
}

impl std::fmt::Debug for RetryPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.limit.fmt(f)
    }
}

impl RetryPolicy {
    pub(crate) fn of(limit: Duration) -> Self {
        Self { limit, on_wait: Arc::new(drop) }
    }

    /// Repeats `call` with growing pauses, while `transient` returns a reason for its error.
    ///
    /// The client's retry loop does not fit here: these calls also go to folders and to S3, and report their waits.
    pub(crate) async fn retry<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        transient: fn(&E) -> Option<String>,
        call: impl Fn() -> F,
    ) -> Result<T, E> {
        let began = Instant::now();
        let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
        let mut has_waited = false;
        loop {
            let left = match call().await {
                Err(error) => match (transient(&error), self.limit.checked_sub(began.elapsed())) {
                    (Some(reason), Some(left)) => {
                        (self.on_wait)(Some(reason));
                        left
                    }
                    _ => return Err(error),
                },
                Ok(value) => {
                    if has_waited {
                        (self.on_wait)(None);
                    }
                    return Ok(value);
                }
            };
            let jitter = 0.5 + f64::from(random_bytes::<1>()[0]) / 512.0;
            tokio::time::sleep(backoff.next_pause().mul_f64(jitter).min(left)).await;
            has_waited = true;
        }
    }
}

/// Runs `call` for each item, a few at a time. The results keep the order of the items.
pub(crate) fn each<I, F: Future>(items: Vec<I>, call: impl FnMut(I) -> F) -> impl Stream<Item = F::Output> + Unpin {
    stream::iter(items).map(call).buffered(FILES_IN_FLIGHT)
}

/// Turns the error of a damaged or archived file into `None`.
pub(crate) fn unless_damaged<T>(result: Result<Option<T>>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::Damaged | ErrorKind::Archived) => Ok(None),
        result => result,
    }
}

/// The sizes of the objects of a repository.
#[derive(Debug, Default)]
pub(crate) struct Inventory(pub(crate) BTreeMap<ObjectId, u64>);

impl Inventory {
    /// Whether the object exists, and has the expected size.
    pub(crate) fn has(&self, object: &Object) -> bool {
        self.0.get(&object.id) == Some(&object.stored_bytes.into())
    }
}

/// A store with its keys.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) codec: Arc<Codec>,
    pub(crate) retries: RetryPolicy,
}

impl Files {
    async fn retry<T, F: Future<Output = Result<T>>>(&self, call: impl Fn() -> F) -> Result<T> {
        let transient = |error: &Error| (error.kind() == ErrorKind::Unreachable).then(|| error.problem.clone());
        self.retries.retry(transient, call).await
    }

    pub(crate) async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>> {
        self.retry(|| self.store.get(path, bytes_max)).await
    }

    pub(crate) async fn put(&self, path: &str, file: Bytes) -> Result<()> {
        self.retry(|| self.store.put(path, file.clone())).await
    }

    /// Writes a file unless another one is there. Returns whether the path now has this file.
    pub(crate) async fn put_new(&self, path: &str, file: Bytes) -> Result<bool> {
        // A try whose answer was lost may have written the file.
        Ok(self.retry(|| self.store.put_new(path, file.clone())).await?
            || unless_damaged(self.get(path, FILE_BYTES_MAX).await)? == Some(file))
    }

    pub(crate) async fn remove(&self, path: &str) -> Result<()> {
        self.retry(|| self.store.remove(path)).await
    }

    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<ListedFile>> {
        let (mut files, mut token) = (Vec::new(), None);
        // A page may be empty, so the pages count too. Each has the whole time for its retries.
        for _ in 0..LISTED_MAX / PAGE_FILES_MIN {
            let page;
            (page, token) = self.retry(|| self.store.list(folder, token.clone())).await?;
            files.extend(page);
            if files.len() > LISTED_MAX {
                break;
            } else if token.is_none() {
                return Ok(files);
            }
        }
        Err(too_many(folder))
    }

    pub(crate) async fn list_root(&self) -> Result<Vec<String>> {
        self.retry(|| self.store.list_root()).await
    }

    pub(crate) async fn flush(&self) -> Result<()> {
        self.retry(|| self.store.flush()).await
    }

    /// Reads an object, and runs `then` with its checked content on a thread that may block. A damaged file gets a
    /// note, so that the next backup does not reuse it.
    pub(crate) async fn read_object<T: Send + 'static>(
        &self,
        object: Object,
        then: impl FnOnce(Bytes) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let path = object.id.path();
        let bytes = object.bytes as usize;
        let codec = self.codec.clone();
        let read = match self.get(&path, file_bytes_max(bytes)).await {
            Ok(Some(file)) => blocking(move || codec.decode_object(object.id, file, bytes).map(then)).await,
            Ok(None) => return Err(Error::damaged(&path, "it is missing")),
            Err(error) => Err(error),
        };
        if read.as_ref().is_err_and(|error| error.kind() == ErrorKind::Damaged) {
            // A caller that may only read gets the same error.
            drop(self.store.put(&object.id.note_path(), Bytes::new()).await);
        }
        read?
    }

    /// Reads a manifest or a part.
    pub(crate) async fn read<T: Document>(&self, path: &str) -> Result<Option<T>> {
        let Some(file) = self.get(path, FILE_BYTES_MAX).await? else { return Ok(None) };
        let codec = self.codec.clone();
        let path = path.to_owned();
        blocking(move || codec.decode_document(&path, file)).await.map(Some)
    }

    /// Encodes a manifest or a part as the file at `path`.
    pub(crate) async fn encode(&self, path: &str, value: impl Document) -> Result<Bytes> {
        let codec = self.codec.clone();
        let path = path.to_owned();
        blocking(move || codec.encode_document(&path, &value)).await
    }

    pub(crate) async fn write(&self, path: &str, value: impl Document) -> Result<()> {
        self.put(path, self.encode(path, value).await?).await
    }

    /// The files of a folder that are named like backups.
    pub(crate) async fn names(&self, folder: &str) -> Result<BTreeSet<String>> {
        Ok(self.list(folder).await?.into_iter().map(|file| file.name).filter(|name| is_name(name)).collect())
    }

    /// The files of all unfinished backups, by the name of the backup.
    pub(crate) async fn parts(&self) -> Result<BTreeMap<String, BTreeSet<Part>>> {
        let mut parts = BTreeMap::<String, BTreeSet<Part>>::new();
        for file in self.list(PARTS).await? {
            if let Some((backup, part)) = Part::of_listed(&file.name) {
                parts.entry(backup.to_owned()).or_default().insert(part);
            }
        }
        Ok(parts)
    }

    /// Removes the files of an unfinished backup. Its attempt goes last, as it says whose files they are.
    pub(crate) async fn remove_parts(&self, backup: &str) -> Result<()> {
        let parts = self.parts().await?.remove(backup).unwrap_or_default();
        let paths = parts.iter().filter(|part| **part != Part::Attempt).map(|part| part.path(backup)).collect();
        each(paths, |path: String| async move { self.remove(&path).await }).try_collect::<()>().await?;
        self.remove(&Part::Attempt.path(backup)).await
    }

    pub(crate) async fn inventory(&self) -> Result<Inventory> {
        let files = self.list(OBJECTS).await?;
        let parse = |file: ListedFile| Some((ObjectId::of_listed(&file.name)?, file.bytes));
        Ok(blocking(move || Inventory(files.into_iter().filter_map(parse).collect())).await)
    }

    /// The objects that a verification found damaged.
    pub(crate) async fn known_damaged(&self) -> Result<BTreeSet<ObjectId>> {
        Ok(self.list(DAMAGED).await?.iter().filter_map(|file| ObjectId::parse(&file.name)).collect())
    }
}
