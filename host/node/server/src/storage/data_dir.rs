//! Opens a data directory: for its owner only, and for one process at a time.

use anyhow::{Context as _, bail};
use rustix::fs::{Access, Mode, access};
use rustix::process::{geteuid, umask};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

const LOCK: &str = "lock";
const ROOT: u32 = 0;
/// The permission bits of the group and of other users.
const SHARED_BITS: u32 = 0o077;
/// What a data directory has that may hold values, parameters of plugins, or the hashes of passwords.
const PRIVATE_ENTRIES: [&str; 5] = ["store", "plugins", "member", "member.copy", "vote"];

/// Locks the data directory exclusively, and makes its content private. The lock is released when the process exits,
/// even by a crash. A missing directory is created.
///
/// Engines create their own files, so this sets the umask of the process. A command that runs other programs must not
/// call it.
///
/// # Errors
/// If the directory belongs to another user, is in use, or can't be written.
pub fn lock(data_dir: &Path) -> anyhow::Result<File> {
    umask(Mode::RWXG | Mode::RWXO);
    let made = DirBuilder::new().recursive(true).mode(0o700).create(data_dir);
    made.with_context(|| format!("can't create the data directory {}", data_dir.display()))?;
    check_owner(data_dir)?;
    let path = data_dir.join(LOCK);
    let file = File::create(&path).with_context(|| format!("can't open {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(fs::TryLockError::WouldBlock) => bail!(
            "the data directory {} is in use by another process; stop that process, or give this node a directory of \
             its own",
            data_dir.display()
        ),
        Err(fs::TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("can't lock {}", path.display()));
        }
    }
    // The directory itself keeps its mode, because it may be a shared volume, or even /tmp.
    for path in PRIVATE_ENTRIES.map(|name| data_dir.join(name)) {
        if let Err(error) = make_private(&path) {
            tracing::warn!(%error, "other users may be able to read {0}; run: chmod go-rwx {0}", path.display());
        }
    }
    Ok(file)
}

/// Refuses a user whose files the owner could not open. Root would also run native code from the plugin cache.
///
/// The owner is the user who has opened the directory first. A volume of Kubernetes belongs to root, who shares it with
/// the user of the pod through a group.
///
/// # Errors
/// If the directory belongs to another user, or can't be read.
pub fn check_owner(data_dir: &Path) -> anyhow::Result<()> {
    let shown = data_dir.display();
    let directory = fs::metadata(data_dir).with_context(|| format!("can't read the data directory {shown}"))?;
    let may_write = |path: &Path| access(path, Access::WRITE_OK).is_ok();
    let lock = data_dir.join(LOCK);
    let (owner, is_shared) = match fs::metadata(&lock) {
        Ok(found) => (found.uid(), directory.uid() == ROOT && may_write(&lock)),
        Err(_) => (directory.uid(), may_write(data_dir)),
    };
    let caller = geteuid().as_raw();
    if caller == owner || is_shared && caller != ROOT {
        return Ok(());
    }
    if caller == directory.uid() && caller != ROOT {
        bail!(
            "{} belongs to the user {}, who has opened this data directory before. Nothing was changed; take its files \
             back with: sudo chown -R {caller} {shown}",
            lock.display(),
            user_name(owner),
        );
    }
    bail!(
        "the data directory {shown} belongs to the user {owner}, and this command runs as {name}. Nothing was changed. \
         Run it with `sudo -u {owner}`, or make this user the owner of the directory: chown -R {caller} {shown}",
        owner = user_name(owner),
        name = user_name(caller),
    )
}

/// The name of a local user. For any other user, the number in the form that `sudo -u` takes.
fn user_name(id: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let (name, number) = (fields.next()?, fields.nth(1)?);
        (number.parse() == Ok(id)).then_some(name)
    });
    name.map_or_else(|| format!("'#{id}'"), str::to_owned)
}

/// Takes all access from the group and from other users, if `path` exists.
fn make_private(path: &Path) -> io::Result<()> {
    match fs::metadata(path).map(|found| found.mode()) {
        Ok(mode) if mode & SHARED_BITS != 0 => fs::set_permissions(path, Permissions::from_mode(mode & !SHARED_BITS)),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
