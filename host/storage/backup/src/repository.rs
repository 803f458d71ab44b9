//! Opens a repository, and lists its backups.

use crate::error::{Error, ErrorKind, Result, shown};
use crate::files::{Files, RetryPolicy, each, unless_damaged};
use crate::format::codec::Codec;
use crate::format::header::{HEADER_BYTES_MAX, Header};
use crate::format::layout::{BACKUPS, HEADER, IDENTITY, LATEST, Part, check_name, manifest_path, parse_id};
use crate::format::manifest::{Manifest, Pages, Summary};
use crate::format::parts::Attempt;
use crate::store::{self, Store};
use crate::system::random_id;
use crate::target::Target;
use futures_util::{StreamExt as _, TryStreamExt as _};
use std::sync::Arc;
use std::time::Duration;

/// A wrong endpoint shows at the first request, so that one is not repeated for long.
const OPEN_RETRY_TIME: Duration = Duration::from_secs(3);
/// How long to try again while the store is unreachable. A create has its own limit.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// How long a lease must be unchanged before other processes take its holder for dead.
const LEASE: Duration = Duration::from_secs(30);

/// The backups in one folder, or below one prefix of a bucket. Clones share the connections.
#[derive(Clone, Debug)]
pub struct Repository {
    pub(crate) files: Files,
    /// The URL, as errors show it.
    pub(crate) url: String,
    pub(crate) lease: Duration,
    /// Whether the place held a repository when it was opened. If it is empty later, it has probably been unmounted.
    pub(crate) has_existed: bool,
}

/// What the top of a repository holds.
pub(crate) enum HeaderState {
    Nothing,
    Intact(Header),
    /// The header is missing or damaged, and was rebuilt from a manifest.
    Rebuilt(Header),
}

/// A backup that has no manifest: it is running, or was interrupted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unfinished {
    pub name: String,
    /// In Unix milliseconds. `None` if the file that says so is missing or damaged.
    pub began_ms: Option<u64>,
    pub schedule: Option<String>,
}

/// The content of a repository.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// The finished backups, oldest first.
    pub backups: Vec<Summary>,
    /// The names of the manifests that are damaged or of a later format, each with its error.
    pub unreadable: Vec<(String, Error)>,
    pub unfinished: Vec<Unfinished>,
}

impl Repository {
    /// Opens an existing repository. `key` is the content of [`Target::key_file`]. Reads the credential files.
    ///
    /// # Errors
    /// If the target is invalid or unreachable, if it has no repository, or if the key is not that of the repository.
    pub async fn open(target: &Target, key: Option<[u8; 32]>) -> Result<Self> {
        let repository = Self::connect(target, key).await?;
        if !repository.has_existed {
            let problem = format!("there is no backup repository in {}", repository.url);
            let remedy = "Check the folder or prefix. `mks backup create` creates a repository";
            return Err(Error::new(ErrorKind::NoRepository, problem, remedy));
        }
        Ok(repository)
    }

    /// Opens a repository, or an empty place in which [`Self::create`] will start one. Writes nothing.
    ///
    /// # Errors
    /// Those of [`Self::open`]. Also if there is no key, and the target is not [`plain`](Target::plain).
    pub async fn open_for_create(target: &Target, key: Option<[u8; 32]>) -> Result<Self> {
        target.location()?;
        target.check_encryption(key.is_some())?;
        Self::connect(target, key).await
    }

    async fn connect(target: &Target, key: Option<[u8; 32]>) -> Result<Self> {
        if key.is_some() || target.key_file.is_some() {
            target.check_encryption(key.is_some())?;
        }
        let repository = Self::on(store::open(target).await?, &target.url, key.as_ref());
        let found = repository.with_retries(RetryPolicy::of(OPEN_RETRY_TIME)).find().await?;
        Ok(Self { has_existed: !matches!(found, HeaderState::Nothing), ..repository })
    }

    pub(crate) fn on(store: Arc<dyn Store>, url: &str, key: Option<&[u8; 32]>) -> Self {
        let files = Files { store, codec: Arc::new(Codec::new(key)), retries: RetryPolicy::of(RETRY_TIME) };
        Self { files, url: shown(url), lease: LEASE, has_existed: false }
    }

    pub(crate) fn with_retries(&self, retries: RetryPolicy) -> Self {
        Self { files: Files { retries, ..self.files.clone() }, ..self.clone() }
    }

    /// Identifies the key of the repository. `None` if it is not encrypted.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.files.codec.key_id.as_deref()
    }

    /// The random id that tells this repository from others of the same cluster. `None` if it has none.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn identity(&self) -> Result<Option<u128>> {
        let file = unless_damaged(self.files.get(IDENTITY, HEADER_BYTES_MAX).await)?;
        Ok(file.and_then(|file| parse_id(std::str::from_utf8(&file).ok()?.trim())))
    }

    /// Returns the [id](Self::identity) of the repository, and gives it one if it has none.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn identify(&self) -> Result<u128> {
        if let Some(id) = self.identity().await? {
            return Ok(id);
        }
        let id = random_id();
        self.files.put(IDENTITY, format!("{id:032x}\n").into()).await.map(|()| id)
    }

    /// Reads the header, and checks the key.
    pub(crate) async fn find(&self) -> Result<HeaderState> {
        let mut file = self.files.get(HEADER, HEADER_BYTES_MAX).await;
        let mut other = None;
        if matches!(file, Ok(None)) {
            // File systems and file managers create such entries in a new folder.
            other =
                self.files.list_root().await?.into_iter().find(|name| !name.starts_with('.') && name != "lost+found");
            if other.is_none() {
                return Ok(HeaderState::Nothing);
            }
            // Another process may just have started the repository.
            file = self.files.get(HEADER, HEADER_BYTES_MAX).await;
        }
        let error = match file.and_then(|file| file.map(|file| Header::decode(&file)).transpose()) {
            Ok(Some(header)) => return header.check_key(self.key_id()).map(|()| HeaderState::Intact(header)),
            Err(error) if error.kind() != ErrorKind::Damaged => return Err(error),
            Err(error) => Error::new(
                ErrorKind::Damaged,
                format!("{}, and no backup in {} can be read instead", error.problem, self.url),
                "Check the key file, or choose another folder or prefix",
            ),
            Ok(None) => Error::new(
                ErrorKind::Foreign,
                format!(
                    "{} is not a backup repository: it has \"{}\", but no {HEADER}",
                    self.url,
                    shown(other.unwrap_or_default())
                ),
                "Nothing was changed. Choose a repository, or an empty folder or prefix",
            ),
        };
        self.rebuild_header().await?.map(HeaderState::Rebuilt).ok_or(error)
    }

    /// One damaged header must not cost all backups. A manifest that the key decodes proves the key.
    async fn rebuild_header(&self) -> Result<Option<Header>> {
        for name in self.files.names(BACKUPS).await?.into_iter().take(16) {
            match self.read_head(&name).await {
                Ok(Some(Manifest { cluster, .. })) => {
                    return Ok(Some(Header { cluster, key_id: self.files.codec.key_id.clone() }));
                }
                Err(error) if !error.is_of_one_file() => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    pub(crate) async fn read_manifest(&self, name: &str) -> Result<Option<Manifest>> {
        let Some(mut manifest) = self.read_head(name).await? else { return Ok(None) };
        let Some(Pages { objects, .. }) = manifest.pages.clone() else { return Ok(Some(manifest)) };
        let mut pages = each(objects, |page| self.files.read_object(page, Ok));
        while let Some(page) = pages.next().await {
            match page {
                Ok(page) if manifest.add_page(&page).is_some() => {}
                Ok(_) => return Err(Error::damaged(&manifest_path(name), "one of its pages is malformed")),
                // A delete removes the manifest before its pages.
                Err(_) if self.read_head(name).await?.is_none_or(|now| now.id != manifest.id) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        manifest.check(name).map(|()| Some(manifest))
    }

    /// Reads the file of a manifest. If that has pages, the result lacks its runs.
    pub(crate) async fn read_head(&self, name: &str) -> Result<Option<Manifest>> {
        let manifest: Option<Manifest> = self.files.read(&manifest_path(name)).await?;
        manifest.map(|manifest| manifest.check(name).map(|()| manifest)).transpose()
    }

    /// Reads the attempt of an unfinished backup. Returns `None` if it is missing or unreadable.
    pub(crate) async fn read_attempt(&self, name: &str) -> Result<Option<Attempt>> {
        match self.files.read(&Part::Attempt.path(name)).await {
            Err(error) if error.is_of_one_file() => Ok(None),
            attempt => Ok(attempt?.filter(Attempt::is_valid)),
        }
    }

    /// Gives each manifest to `visit`, and returns the unreadable ones. Keeps only a few in memory.
    pub(crate) async fn visit_manifests(&self, visit: impl FnMut(Manifest)) -> Result<Vec<(String, Error)>> {
        self.visit(true, visit).await
    }

    async fn visit(&self, with_pages: bool, mut visit: impl FnMut(Manifest)) -> Result<Vec<(String, Error)>> {
        let names = self.files.names(BACKUPS).await?.into_iter().collect();
        let mut manifests = each(names, |name: String| async move {
            match if with_pages { self.read_manifest(&name).await } else { self.read_head(&name).await } {
                Err(error) if !error.is_of_one_file() => Err(error),
                read => Ok((name, read)),
            }
        });
        let mut unreadable = Vec::new();
        while let Some((name, read)) = manifests.try_next().await? {
            match read {
                Ok(manifest) => manifest.into_iter().for_each(&mut visit),
                Err(error) => unreadable.push((name, error)),
            }
        }
        Ok(unreadable)
    }

    /// Lists the backups. An unreadable manifest does not hide the others.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn list(&self) -> Result<Listing> {
        let parts = self.files.parts().await?;
        let mut listing = Listing::default();
        listing.unreadable = self.visit(false, |manifest| listing.backups.push(manifest.summary())).await?;
        listing.backups.sort_by_key(|backup| (backup.sequence, backup.began_ms));
        for name in parts.into_keys() {
            if !listing.has_manifest(&name) {
                let attempt = self.read_attempt(&name).await?;
                let began_ms = attempt.as_ref().map(|attempt| attempt.began_ms);
                listing.unfinished.push(Unfinished { name, began_ms, schedule: attempt.and_then(|it| it.schedule) });
            }
        }
        Ok(listing)
    }

    /// Reads the manifest of the backup `name`, or of the newest backup if `name` is [`LATEST`].
    ///
    /// # Errors
    /// If there is no such finished backup, or its manifest is unreadable. For [`LATEST`], all must be readable.
    pub async fn manifest(&self, name: &str) -> Result<Manifest> {
        check_name("backup", name)?;
        let name = if name == LATEST { self.latest(&self.list().await?)?.name.clone() } else { name.to_owned() };
        if let Some(manifest) = self.read_manifest(&name).await? {
            return Ok(manifest);
        }
        if self.read_attempt(&name).await?.is_some() {
            let remedy = "Wait for it, resume it with `mks backup create`, or use another backup";
            return Err(Error::new(ErrorKind::NoBackup, format!("the backup \"{name}\" is not finished"), remedy));
        }
        Err(self.no_backup(&name))
    }

    /// The newest finished backup in a `listing` of this repository.
    ///
    /// # Errors
    /// If there is none, or if any manifest is unreadable.
    pub fn latest<'a>(&self, listing: &'a Listing) -> Result<&'a Summary> {
        if let Some((_, error)) = listing.unreadable.last() {
            let problem =
                format!("can't tell which backup is the latest, because one of them can't be read: {}", error.problem);
            return Err(Error::new(error.kind(), problem, "Name a backup that `mks backup list` shows"));
        }
        let problem = format!("there is no finished backup in {}", self.url);
        let none = Error::new(ErrorKind::NoBackup, problem, "Create one with `mks backup create`");
        listing.backups.last().ok_or(none)
    }

    pub(crate) fn no_backup(&self, name: &str) -> Error {
        let problem = format!("there is no backup \"{name}\" in {}", self.url);
        Error::new(ErrorKind::NoBackup, problem, "`mks backup list` shows the names")
    }
}

impl Listing {
    pub(crate) fn has_manifest(&self, name: &str) -> bool {
        self.backups.iter().any(|backup| backup.name == name) || self.unreadable.iter().any(|(other, _)| other == name)
    }
}
