//! Stores for tests: a folder, memory, and a wrapper that stops or fails at chosen steps.

use super::cluster::KEY;
use crate::error::{Error, ErrorKind, Result};
use crate::store::{ListedFile, ListedPage, Store};
use crate::{Repository, Target};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Semaphore;

/// No lease runs out during a test, unless the test shortens it.
const LONG_LEASE: Duration = Duration::from_secs(3_600);

/// Reports that the running test is skipped. `./dev test` lists it, and CI fails.
pub(super) fn skipped(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test of backups"));
    drop(std::io::stderr().write_all(line.as_bytes()));
}

/// Returns the text of an error, after checking its kind and that it is one line with a remedy.
#[track_caller]
pub(super) fn failure<T: std::fmt::Debug>(result: Result<T>, kind: ErrorKind) -> String {
    let error = result.unwrap_err();
    let text = error.to_string();
    assert_eq!(error.kind(), kind, "{text}");
    assert!(!text.contains(char::is_control) && !text.contains('<') && !error.remedy.is_empty(), "{text:?}");
    text
}

/// A folder in memory if the machine has one, as the tests call fsync thousands of times.
pub(super) fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

pub(super) fn folder_target(folder: &Path, key: Option<[u8; 32]>) -> Target {
    Target { url: folder.to_str().unwrap().into(), plain: key.is_none(), ..Target::default() }
}

pub(super) async fn in_folder(folder: &Path, key: Option<[u8; 32]>) -> Repository {
    let repository = Repository::open_for_create(&folder_target(folder, key), key).await.unwrap();
    Repository { lease: LONG_LEASE, ..repository }
}

/// All files below `folder`.
pub(super) fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

pub(super) fn copy_folder(from: &Path) -> tempfile::TempDir {
    let copy = scratch();
    for file in files_in(from) {
        let to = copy.path().join(file.strip_prefix(from).unwrap());
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::copy(file, to).unwrap();
    }
    copy
}

/// Checks that the repository has exactly the objects that its backups need, and no temporary files.
pub(super) async fn assert_is_tidy(repository: &Repository) {
    let mut needed = BTreeSet::new();
    repository.visit_manifests(|manifest| needed.extend(manifest.objects().map(|object| object.id))).await.unwrap();
    assert_eq!(repository.files.inventory().await.unwrap().0.into_keys().collect::<BTreeSet<_>>(), needed);
    for folder in ["parts", "deleted", "damaged"] {
        assert_eq!(repository.files.list(folder).await.unwrap(), [], "{folder}");
    }
}

#[derive(Debug, Default)]
pub(super) struct Memory(pub(super) Mutex<BTreeMap<String, Bytes>>);

impl Memory {
    pub(super) fn repository(self: &Arc<Self>, key: Option<[u8; 32]>) -> Repository {
        Repository { lease: LONG_LEASE, ..Repository::on(self.clone(), "memory", key.as_ref()) }
    }

    pub(super) fn copy(&self) -> Arc<Self> {
        Arc::new(Self(Mutex::new(self.0.lock().unwrap().clone())))
    }
}

pub(super) fn in_memory() -> Repository {
    Arc::<Memory>::default().repository(Some(KEY))
}

#[async_trait::async_trait]
impl Store for Memory {
    async fn get(&self, path: &str, _: u64) -> Result<Option<Bytes>> {
        Ok(self.0.lock().unwrap().get(path).cloned())
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        assert!(path.split('/').all(|segment| !segment.is_empty() && !segment.starts_with('.')), "{path}");
        self.0.lock().unwrap().insert(path.into(), content);
        Ok(())
    }

    async fn put_new(&self, path: &str, content: Bytes) -> Result<bool> {
        let is_new = !self.0.lock().unwrap().contains_key(path);
        if is_new { self.put(path, content).await.map(|()| true) } else { Ok(false) }
    }

    async fn remove(&self, path: &str) -> Result<()> {
        self.0.lock().unwrap().remove(path);
        Ok(())
    }

    async fn list(&self, folder: &str, _: Option<String>) -> Result<ListedPage> {
        let listed = |(path, file): (&String, &Bytes)| {
            Some(ListedFile { name: path.strip_prefix(folder)?.strip_prefix('/')?.into(), bytes: file.len() as u64 })
        };
        Ok((self.0.lock().unwrap().iter().filter_map(listed).collect(), None))
    }

    async fn list_root(&self) -> Result<Vec<String>> {
        Ok(self.0.lock().unwrap().keys().map(|path| path.split('/').next().unwrap().into()).collect())
    }
}

/// Gets the number and the text of a step, such as `put parts/a.p1`. May return an error for it.
type Fault = Box<dyn Fn(usize, &str) -> Option<Failing> + Send + Sync>;

pub(super) enum Failing {
    /// The step has no effect.
    Before(ErrorKind),
    /// The step has its effect, but its answer is lost.
    After(ErrorKind),
    /// The step has no effect, but reports success.
    Silently,
}

/// A store that takes a step only when the test allows it.
pub(super) struct Stepped {
    inner: Arc<dyn Store>,
    fault: Fault,
    permits: Semaphore,
    allowed: AtomicUsize,
    asked: AtomicUsize,
    done: AtomicUsize,
}

impl std::fmt::Debug for Stepped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

impl Stepped {
    fn wrap(repository: &Repository, fault: Fault) -> (Repository, Arc<Self>) {
        let [allowed, asked, done] = <[AtomicUsize; 3]>::default();
        let (inner, mut repository) = (repository.files.store.clone(), repository.clone());
        let stepped = Arc::new(Self { inner, fault, permits: Semaphore::new(0), allowed, asked, done });
        repository.files.store = stepped.clone();
        (repository, stepped)
    }

    pub(super) fn of(repository: &Repository) -> (Repository, Arc<Self>) {
        Self::wrap(repository, Box::new(|_, _| None))
    }

    /// A repository that never stops, and fails as `fault` says.
    pub(super) fn failing(
        repository: &Repository,
        fault: impl Fn(usize, &str) -> Option<Failing> + Send + Sync + 'static,
    ) -> Repository {
        let (repository, stepped) = Self::wrap(repository, Box::new(fault));
        stepped.allow_all();
        repository
    }

    pub(super) fn allow_all(&self) {
        self.permits.add_permits(1 << 24);
    }

    /// Runs `future` until it has taken `steps` more steps and asks for the next. Returns its result if it ends.
    pub(super) async fn run<F: Future>(&self, future: &mut Pin<Box<F>>, steps: usize) -> Option<F::Output> {
        let allowed = self.allowed.fetch_add(steps, SeqCst) + steps;
        self.permits.add_permits(steps);
        std::future::poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if self.done.load(SeqCst) == allowed && self.asked.load(SeqCst) > allowed => {
                Poll::Ready(None)
            }
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    async fn step<T: Default>(&self, verb: &str, path: &str, effect: impl Future<Output = Result<T>>) -> Result<T> {
        let number = self.asked.fetch_add(1, SeqCst);
        self.permits.acquire().await.unwrap().forget();
        let error = |kind| Error::new(kind, format!("can't {verb} {path}"), "Repair the store");
        let result = match (self.fault)(number, &format!("{verb} {path}")) {
            None => effect.await,
            Some(Failing::Silently) => Ok(T::default()),
            Some(Failing::Before(kind)) => Err(error(kind)),
            Some(Failing::After(kind)) => effect.await.and(Err(error(kind))),
        };
        self.done.fetch_add(1, SeqCst);
        result
    }
}

#[async_trait::async_trait]
impl Store for Stepped {
    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>> {
        self.step("get", path, self.inner.get(path, bytes_max)).await
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.step("put", path, self.inner.put(path, content)).await
    }

    async fn put_new(&self, path: &str, content: Bytes) -> Result<bool> {
        self.step("put", path, self.inner.put_new(path, content)).await
    }

    async fn remove(&self, path: &str) -> Result<()> {
        self.step("remove", path, self.inner.remove(path)).await
    }

    async fn list(&self, folder: &str, token: Option<String>) -> Result<ListedPage> {
        self.step("list", folder, self.inner.list(folder, token)).await
    }

    async fn list_root(&self) -> Result<Vec<String>> {
        self.step("list", "", self.inner.list_root()).await
    }

    async fn flush(&self) -> Result<()> {
        self.step("flush", "", self.inner.flush()).await
    }
}
