//! The file that tells the next start to rebuild a store. It has a line of flags, and then the reason.

use crate::directory::StoreDirectory;
use crate::files;
use mks_logic::salvage::order::Order;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

const REQUESTED: &str = "requested";
const CURRENT: &str = "current";

fn path(directory: &Path) -> PathBuf {
    StoreDirectory { directory }.live().join("rebuild")
}

/// The order for the store in `directory`. A torn or unreadable file trusts the store least.
#[must_use]
pub fn read(directory: &Path) -> Option<Order> {
    let bytes = path(directory).is_file().then(|| fs::read(path(directory)).unwrap_or_default())?;
    let text = String::from_utf8_lossy(&bytes);
    let (flags, reason) = text.split_once('\n').unwrap_or_default();
    let has = |flag| flags.split(' ').any(|word| word == flag);
    Some(Order { reason: reason.trim_end().to_owned(), is_requested: has(REQUESTED), is_outdated: !has(CURRENT) })
}

/// Removes the order of the store in `directory`.
///
/// # Errors
/// If the file can't be removed.
pub fn withdraw(directory: &Path) -> io::Result<()> {
    fs::remove_file(path(directory))
}

/// Stores `order` for the store in `directory`, which may be open or missing.
///
/// # Errors
/// If the file can't be written.
pub fn write(order: &Order, directory: &Path) -> io::Result<()> {
    let home = StoreDirectory { directory };
    let live = home.live();
    if !live.exists() && home.replaced().exists() {
        return Err(io::Error::other("a copy to another engine was interrupted; start the node once"));
    }
    files::make_directories(&live)?;
    let cause = if order.is_requested { REQUESTED } else { "automatic" };
    let age = if order.is_outdated { "outdated" } else { CURRENT };
    let mut file = File::create(path(directory))?;
    file.write_all(format!("{cause} {age}\n{}\n", order.reason).as_bytes())?;
    file.sync_all()?;
    files::sync_directory(&live)
}
