//! Backup repositories, in a folder or in S3. docs/design/backup-format.md describes their files.
//!
//! A [`Target`] says where a [`Repository`] is. [`Repository::create`] backs up a [`BackupSource`]. A restore reads a
//! [`Manifest`], and then the [`Repository::records`] of each [`Piece`] of a keyspace.
//!
//! All futures are `Send`, and may be dropped at any time. They hash, compress and encrypt on other threads.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

mod error;
mod system;
mod target;
mod format;
mod store;
mod files;
mod repository;
mod object;
mod verify;
mod delete;
mod create;

#[cfg(test)]
mod tests;

pub use create::Created;
pub use create::segment::Segmented;
pub use create::source::{BackupSource, CreateOptions, OnProgress, Progress, Segment, SnapshotCall, SourceError};
pub use delete::Deleted;
pub use delete::holds::{Hold, Holder};
pub use delete::retention::Retention;
pub use error::{Error, ErrorKind};
pub use format::catalog::{Catalog, Definition, PluginInfo, StoredDurability, StoredKind, StoredRole, Validators};
pub use format::codec::FORMAT;
pub use format::layout::{LATEST, ObjectId};
pub use format::manifest::{
    Lacking, Manifest, Object, Pages, Patched, Patching, Piece, StoredKeyspace, StoredPlugin, StoredRun, Summary,
    Totals,
};
pub use repository::{Listing, Repository, Unfinished};
pub use target::{Credentials, Target};
pub use verify::share::Checked;
pub use verify::{Affected, Damage, Verified};

/// Fails to compile if the node could not spawn one of the futures.
#[expect(dead_code, reason = "only the compiler needs it")]
fn futures_are_send(
    target: &Target,
    repository: &Repository,
    source: &impl BackupSource,
    manifest: &Manifest,
    piece: &Piece,
) {
    fn send(_: impl Future + Send) {}
    send(Repository::open(target, None));
    send(Repository::open_for_create(target, None));
    send(repository.create(source, &CreateOptions::default()));
    send(repository.manifest(LATEST));
    send(repository.verify(LATEST, true, |_, _| ()));
    send(repository.records(piece));
    send(repository.plugin(&manifest.plugins[0]));
    send(repository.delete(LATEST));
    send(repository.prune(0, LATEST, Retention::default(), &[]));
    send(repository.check_share(0, 1.0));
}
