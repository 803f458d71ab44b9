//! Errors from opening a store.

use crate::adapters::stack::{FORMAT_SEPARATED, Stack};
use crate::options::{BUILT, Engine};
use std::path::{Path, PathBuf};

/// Why a store can't be opened. The stored data is unchanged. An interrupted creation or migration restarts at the next
/// attempt.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// This binary was built without the requested engine.
    #[error(
        "this binary was built without the engine {0} (it has: {built}). Build it with `cargo build --release \
         --features {0}`, or choose another engine",
        built = BUILT.iter().map(|engine| engine.name()).collect::<Vec<_>>().join(", ")
    )]
    NotBuilt(Engine),
    /// The data belongs to a plugin engine, and the configuration does not name that plugin.
    #[error("{} has data of the storage engine {engine}, a component that is not part of this binary. Name its file in \
        storage.adapter, or in storage.previous_adapters to copy the data to another engine", directory.display())]
    NoComponent { directory: PathBuf, engine: Engine },
    /// The directory is already open, in another process or in this one.
    #[error("{} is in use by {}; stop that process, or give this node another directory", directory.display(),
        process.map_or("another process".into(), |id| format!("process {id}")))]
    Locked {
        directory: PathBuf,
        /// The id of the process that holds the lock, if known.
        process: Option<u32>,
    },
    /// The store can't be migrated, because this binary lacks the engine that wrote the store.
    #[error("{} has data of {found}, an engine that is not part of this binary, so the data can't be copied to \
             {asked}. Start a binary that has both (`cargo build --release --features rocksdb`), or go back to {found}",
        directory.display())]
    WrongEngine {
        directory: PathBuf,
        /// The storage engine and the value encodings (such as compression) of the existing data.
        found: Stack,
        /// The storage engine and the value encodings (such as compression) that the configuration asks for.
        asked: Stack,
    },
    /// The stored values are encoded (encrypted, for example) in a format that no configured plugin can decode.
    #[error("{} has data of {found}, and no configured adapter can read the format `{form}`, so the data can't be \
             copied to {asked}. Name the old adapter and its secrets in storage.previous_adapters, and start again; or \
             set storage.adapter back",
        directory.display())]
    NoReader {
        directory: PathBuf,
        /// The storage engine and the value encodings (such as compression) of the existing data.
        found: Box<Stack>,
        /// The storage engine and the value encodings (such as compression) that the configuration asks for.
        asked: Stack,
        /// The name of the stored values' encoding, for which no decoding plugin is configured.
        form: String,
    },
    /// The disk has too little free space to copy the store to another engine.
    #[error("the disk has no space to copy {} from {found} to {asked}: the copy needs {needed} bytes and a reserve of \
        {reserve} bytes, and {free} bytes are free. Nothing was copied; free some space, or go back to {found}",
        directory.display())]
    NoSpaceToSwap {
        directory: PathBuf,
        /// The storage engine and the value encodings (such as compression) of the existing data.
        found: Box<Stack>,
        /// The storage engine and the value encodings (such as compression) that the configuration asks for.
        asked: Stack,
        /// Size of the existing store on disk, bytes.
        needed: u64,
        /// Bytes that must remain free on the disk after the store is copied.
        reserve: u64,
        /// Free space on the disk, bytes.
        free: u64,
    },
    /// The disk has too little free space for a new store beside the damaged one.
    #[error("a rebuild needs space for a copy of the readable data in {}: {needed} bytes, but only {free} bytes are \
             free",
        directory.display())]
    NoSpaceToRebuild {
        directory: PathBuf,
        /// The size of the damaged store and the reserve, bytes.
        needed: u64,
        /// Free space on the disk, bytes.
        free: u64,
    },
    /// An engine that keeps its keys in memory can't open the store, or can't take a copy of it.
    #[error("the storage engine has too little memory for the keys in {}: {why}. The data is unchanged. Raise \
        node.memory_bytes_max or the limit of the container", directory.display())]
    NoMemory { directory: PathBuf, why: String },
    /// The migration of the store to another engine was interrupted.
    #[error("the copy of {} from {found} to {asked} was interrupted; {found} still has all data",
        directory.display())]
    SwapStopped {
        directory: PathBuf,
        /// The storage engine and the value encodings (such as compression) of the existing data.
        found: Stack,
        /// The storage engine and the value encodings (such as compression) that the configuration asks for.
        asked: Stack,
    },
    /// The directory was written by a newer release.
    #[error("{} has format {found}, and this release knows up to {FORMAT_SEPARATED}; start the newer release",
        directory.display())]
    FutureFormat {
        directory: PathBuf,
        /// The format version that the store's directory was written in.
        found: u32,
    },
    /// Files are missing, truncated or corrupt.
    #[error("{} is damaged: {why}", directory.display())]
    Corrupt { directory: PathBuf, why: String },
    /// The directory contains no shadow store (a copy of the data on a second engine).
    #[error("{} has no shadow engine. Name one in storage.shadow, start the node, and stop it when `mks status` says \
        that the shadow follows",
        directory.display())]
    NoShadow { directory: PathBuf },
    /// The shadow store has missed writes of the primary store, so a comparison would be meaningless.
    #[error("the shadow engine in {} lacks some of the store's data: it was not filled yet, had stopped, or the node \
        was killed. Start the node with storage.shadow, and stop it when `mks status` says that the shadow follows",
        directory.display())]
    ShadowNotInSync { directory: PathBuf },
    /// An I/O operation failed.
    #[error("{} can't be opened: {why}", directory.display())]
    Io { directory: PathBuf, why: String },
}

/// The error for an engine that is not built in or not configured. Its message explains how to get the engine.
pub(crate) fn missing_engine(directory: &Path, engine: Engine) -> OpenError {
    match engine {
        Engine::Component(_) => OpenError::NoComponent { directory: directory.to_owned(), engine },
        native => OpenError::NotBuilt(native),
    }
}
