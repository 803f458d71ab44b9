//! Reads paths as people type them, in settings and on the command line.
//!
//! No shell expands a path in a configuration file, in quotes, or after `--flag=`. Taken literally, `~/data` would
//! create a directory that is named `~`.

use std::env;
use std::path::{Path, PathBuf};

/// Replaces a leading `~` by the home directory. A path that exists under its literal name stays as it is.
///
/// # Errors
/// If the path is empty, or if a part of it that does not exist looks like a mistake.
pub fn resolve(path: &Path) -> Result<PathBuf, String> {
    if path.as_os_str().is_empty() {
        return Err("the path is empty".to_owned());
    }
    let existing = path.ancestors().find(|part| part.symlink_metadata().is_ok());
    if existing == Some(path) {
        return Ok(path.to_owned());
    }
    if let Ok(rest) = path.strip_prefix("~") {
        let home = env::home_dir().filter(|home| home.is_absolute());
        return resolve(&home.ok_or("this user has no home directory for ~; write the full path")?.join(rest));
    }
    let missing = existing.and_then(|existing| path.strip_prefix(existing).ok()).unwrap_or(path);
    match mistake(&missing.to_string_lossy()) {
        Some(mistake) => Err(format!("the path {path:?} {mistake}")),
        None => Ok(path.to_owned()),
    }
}

/// Applies [`resolve`] to the place of a backup repository, unless that is a URL.
///
/// # Errors
/// Those of [`resolve`].
pub fn resolve_unless_url(place: &str) -> Result<String, String> {
    if let Some(folder) = place.strip_prefix("file://").filter(|folder| folder.starts_with('/')) {
        resolve(folder.as_ref())?;
    }
    if place.is_empty() || place.contains("://") || place.starts_with("s3:") {
        return Ok(place.to_owned());
    }
    Ok(resolve(place.as_ref())?.to_string_lossy().into_owned())
}

/// Finds what a shell or `scp` would have read differently. Taken literally, it puts data where nobody looks for it.
fn mistake(path: &str) -> Option<&'static str> {
    let begins_variable =
        |rest: &str| rest.starts_with(|next: char| next.is_ascii_alphabetic() || "_{(".contains(next));
    let is_remote = |(host, rest): (&str, &str)| !host.contains('/') && (host.contains('@') || rest.starts_with('/'));
    if path.split('$').skip(1).any(begins_variable) {
        Some("has a variable, which mks does not expand; write its value")
    } else if path.starts_with('~') && path.contains('/') {
        Some("has a ~ that mks does not expand; begin it with ~/, or write the full path")
    } else if path.split_once(':').is_some_and(is_remote) {
        Some("names another machine; write a path of this machine")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory_and_ordinary_paths_stay() {
        assert_eq!(resolve("~/mks/data".as_ref()), Ok(env::home_dir().unwrap().join("mks/data")));
        for path in ["-", "data", "/srv/my data/1", "./a~", "~draft.csv", "50%", "price$.csv", "it's", "at-10:30/a"] {
            assert_eq!(resolve(path.as_ref()), Ok(path.into()));
        }
    }

    #[test]
    fn a_mistaken_path_is_refused_unless_it_exists() {
        let home = tempfile::tempdir().unwrap();
        for (path, reason) in [
            ("$HOME/data", "variable"),
            ("node-$ID", "variable"),
            ("ada@host:backups", "another machine"),
            ("host:/backups", "another machine"),
            ("s3://bucket/data", "another machine"),
            ("node-${ID}", "variable"),
            ("~ada/data", "a ~ that"),
        ] {
            assert!(resolve(path.as_ref()).unwrap_err().contains(reason), "{path}");
            let literal = home.path().join(path);
            std::fs::create_dir_all(&literal).unwrap();
            assert_eq!(resolve(&literal.join("new")), Ok(literal.join("new")));
        }
    }
}
