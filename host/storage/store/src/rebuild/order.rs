//! The file that tells the next start to rebuild a store. It has a line of flags, and then the reason.

use crate::directory::StoreDirectory;
use crate::files;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

const REQUESTED: &str = "requested";
const CURRENT: &str = "current";

/// The order to rebuild a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The damage that was found, or who has asked.
    pub reason: String,
    /// Whether an operator has asked for the rebuild.
    pub is_requested: bool,
    /// Whether the store is known to lack writes, even if it passes its own checks.
    pub is_outdated: bool,
}

fn path(directory: &Path) -> PathBuf {
    StoreDirectory { directory }.live().join("rebuild")
}

impl Order {
    /// The order for the store in `directory`. A torn file trusts the store least.
    #[must_use]
    pub fn read(directory: &Path) -> Option<Self> {
        let bytes = fs::read(path(directory)).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let (flags, reason) = text.split_once('\n').unwrap_or_default();
        let has = |flag| flags.split(' ').any(|word| word == flag);
        Some(Self { reason: reason.trim_end().to_owned(), is_requested: has(REQUESTED), is_outdated: !has(CURRENT) })
    }

    /// Removes the order of the store in `directory`.
    ///
    /// # Errors
    /// If the file can't be removed.
    pub fn withdraw(directory: &Path) -> io::Result<()> {
        fs::remove_file(path(directory))
    }

    /// Stores this order for the store in `directory`, which may be open or missing.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let home = StoreDirectory { directory };
        let live = home.live();
        if !live.exists() && home.replaced().exists() {
            return Err(io::Error::other("a copy to another engine was interrupted; start the node once"));
        }
        files::make_directories(&live)?;
        let cause = if self.is_requested { REQUESTED } else { "automatic" };
        let age = if self.is_outdated { "outdated" } else { CURRENT };
        let mut file = File::create(path(directory))?;
        file.write_all(format!("{cause} {age}\n{}\n", self.reason).as_bytes())?;
        file.sync_all()?;
        files::sync_directory(&live)
    }
}
