//! Errors of repositories. Each is one line: what failed, and what to do next.

use std::fmt;

/// The most characters of a foreign text that an error shows.
const SHOWN_CHARS_MAX: usize = 400;

/// The class of an [`Error`], for callers that react to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting, a name or a credential file can't be used.
    Invalid,
    /// The key is not that of the repository, or the repository has none.
    WrongKey,
    /// The repository is encrypted, and no key was given.
    MissingKey,
    /// The place holds the repository of another cluster, or files that are no repository.
    Foreign,
    NoRepository,
    NoBackup,
    /// A finished backup has this name.
    Exists,
    /// The backup was deleted while it was being created.
    Deleted,
    /// Another process reads the backup, so it was not deleted.
    InUse,
    /// The disk or the quota of the store is full.
    Full,
    /// The store knows the caller, and refuses the access.
    Denied,
    /// The store does not accept the credential: it is wrong or has expired.
    Credential,
    NoBucket,
    /// The store does not answer, or is overloaded. A later try may work.
    Unreachable,
    /// The store failed in another way.
    Store,
    /// A file of the repository is missing, or is not what was written.
    Damaged,
    /// The store has the file in an archive, from which it can't be read.
    Archived,
    /// A later release wrote the file.
    FutureFormat,
    /// The cluster did not deliver its data.
    Source,
}

/// Why an operation on a repository failed. The text is safe for a terminal, and has no secrets.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem}. {remedy}")]
pub struct Error {
    kind: ErrorKind,
    pub(crate) problem: String,
    pub(crate) remedy: String,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn new(kind: ErrorKind, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), remedy: remedy.into() }
    }

    pub(crate) fn invalid(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, problem, remedy)
    }

    pub(crate) fn damaged(path: &str, problem: &str) -> Self {
        let remedy = "Restore the file from a copy of the repository, or use another backup";
        Self::new(ErrorKind::Damaged, format!("damaged file {path}: {problem}"), remedy)
    }

    pub(crate) fn future_format(path: &str, format: u64) -> Self {
        let problem = format!("{path} has format {format}, which a later release of mks wrote");
        Self::new(ErrorKind::FutureFormat, problem, "Nothing was changed. Use that release or a later one")
    }

    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether one file is the cause, so that other files may still be readable.
    #[must_use]
    pub const fn is_of_one_file(&self) -> bool {
        matches!(self.kind, ErrorKind::Damaged | ErrorKind::Archived | ErrorKind::FutureFormat)
    }
}

/// Makes foreign text safe for one line on a terminal: escapes control characters, and cuts off a long text.
pub(crate) fn shown(text: impl fmt::Display) -> String {
    let text = text.to_string();
    let mut safe = String::new();
    for character in text.chars().take(SHOWN_CHARS_MAX) {
        match character {
            '"' | '\'' | '\\' => safe.push(character),
            _ => safe.extend(character.escape_debug()),
        }
    }
    if text.chars().nth(SHOWN_CHARS_MAX).is_some() {
        safe.push_str("...");
    }
    safe
}
