//! The file in a plugin's directory with which a resolver sets defaults for its keyspaces.

use anyhow::{Context as _, Result};
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::Path;

pub(in crate::plugin) const FILE: &str = "mks-plugin.toml";
/// The file of a new resolver.
pub(in crate::plugin) const TEMPLATE: &str = include_str!("../../../templates/mks-plugin.toml.txt");

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Defaults {
    deletes: Option<Deletes>,
}

#[derive(PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Deletes {
    Erase,
    Resolve,
}

/// Whether the plugin in `directory` asks for erasing deletes. Without the file, it does not.
pub(in crate::plugin) fn asks_for_erasing(directory: &Path) -> Result<bool> {
    let file = directory.join(FILE);
    let failure = || format!("can't read {}, so nothing was built", file.display());
    let text = match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        text => text.with_context(failure)?,
    };
    let defaults: Defaults = toml::from_str(text.trim_start_matches('\u{feff}')).with_context(failure)?;
    Ok(defaults.deletes == Some(Deletes::Erase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_says_so_makes_deletes_erase_and_a_misspelling_is_an_error() {
        let home = tempfile::tempdir().unwrap();
        assert!(!asks_for_erasing(home.path()).unwrap());
        let of = |text: &str| {
            std::fs::write(home.path().join(FILE), text).unwrap();
            asks_for_erasing(home.path()).ok()
        };
        assert_eq!([TEMPLATE, "\u{feff}deletes = 'erase'\r\n"].map(of), [Some(true); 2]);
        assert_eq!(["", "deletes = 'resolve'"].map(of), [Some(false); 2]);
        assert_eq!(["delete = 'erase'", "deletes = 'erased'"].map(of), [None; 2]);
    }
}
