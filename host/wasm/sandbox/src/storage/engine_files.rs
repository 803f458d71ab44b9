//! The imports of a storage engine plugin: `files` and the optional `disk`.
//!
//! They are linked by hand, so that bytes go from the plugin's memory to the kernel. Generated bindings copy them.

use crate::loader::Interface;
use crate::runtime::bindings::engine_extensions::disk;
use crate::runtime::bindings::storage_engine::files;
use crate::runtime::engine::{HostState, shorten};
use mks_logic::port::{FileError, Files};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use wasmtime::component::{Linker, LinkerInstance, WasmList};
use wasmtime::{AsContext as _, Result, StoreContextMut};

/// The file interface that a storage engine imports.
pub(crate) const FILES: Interface = Interface("my-key-store:storage-engine/files@0.1.0");
/// The optional interface for writes inside files, and for syncs in the background.
pub(crate) const DISK: Interface = Interface("my-key-store:engine-extensions/disk@0.1.0");
/// After this many warnings of an engine, the log gets one each time that their number has doubled.
const WARNINGS_LOGGED: u64 = 64;

type Caller<'a> = StoreContextMut<'a, HostState>;

pub(super) fn link(linker: &mut Linker<HostState>) -> Result<()> {
    link_files(&mut linker.instance(FILES.0)?)?;
    link_disk(&mut linker.instance(DISK.0)?)
}

fn link_files(import: &mut LinkerInstance<'_, HostState>) -> Result<()> {
    import.func_wrap("names", |caller, ()| answer(directory(&caller)?.names(), caller))?;
    import.func_wrap("create", |caller, (name,): (String,)| answer(directory(&caller)?.create(&name), caller))?;
    import.func_wrap("length", |caller, (name,): (String,)| answer(directory(&caller)?.length(&name), caller))?;
    import.func_wrap("read", |caller, (name, offset, length): (String, u64, u32)| {
        answer(directory(&caller)?.read(&name, offset, length), caller)
    })?;
    import.func_wrap("append", |caller, (name, bytes): (String, WasmList<u8>)| {
        answer(directory(&caller)?.append(&name, bytes.as_le_slice(caller.as_context())), caller)
    })?;
    import.func_wrap("cut", |caller, (name, length): (String, u64)| {
        answer(directory(&caller)?.cut(&name, length), caller)
    })?;
    import.func_wrap("rename", |caller, (name, to): (String, String)| {
        answer(directory(&caller)?.rename(&name, &to), caller)
    })?;
    import.func_wrap("remove", |caller, (name,): (String,)| answer(directory(&caller)?.remove(&name), caller))?;
    import.func_wrap("sync", |caller, (name,): (String,)| answer(directory(&caller)?.sync(&name), caller))?;
    import.func_wrap("sync-names", |caller, ()| answer(directory(&caller)?.sync_names(), caller))
}

fn link_disk(import: &mut LinkerInstance<'_, HostState>) -> Result<()> {
    import.func_wrap(
        "write-at",
        |caller, (name, offset, bytes, is_background): (String, u64, WasmList<u8>, bool)| {
            let bytes = bytes.as_le_slice(caller.as_context());
            let (written,) = answer(directory(&caller)?.write_at(&name, offset, bytes, is_background), caller)?;
            Ok((written.map_err(disk_error),))
        },
    )?;
    import.func_wrap("sync-later", |caller, ()| directory(&caller).map(Files::sync_later))?;
    import.func_wrap("sync-ticket", |caller, ()| Ok((directory(&caller)?.sync_ticket(),)))?;
    import.func_wrap("synced", |caller, ()| Ok((directory(&caller)?.synced(),)))?;
    import.func_wrap("prefetch", |caller, (name, offset, length): (String, u64, u32)| {
        directory(&caller).map(|files| files.prefetch(&name, offset, length))
    })?;
    let warnings = AtomicU64::new(0);
    import.func_wrap("warn", move |_, (text,): (String,)| {
        let warnings = warnings.fetch_add(1, Relaxed) + 1;
        if warnings <= WARNINGS_LOGGED || warnings.is_power_of_two() {
            tracing::warn!(warnings, "the storage engine reports: {}", shorten(text));
        }
        Ok(())
    })
}

/// Returns the storage engine's directory. Traps if the plugin accesses files before `open`.
fn directory<'a>(caller: &'a Caller<'_>) -> Result<&'a dyn Files> {
    caller.data().files.as_deref().ok_or_else(|| wasmtime::format_err!("it uses files before `open`"))
}

/// Converts the outcome of a file operation into the result of an import. An invalid name traps.
fn answer<T>(outcome: Result<T, FileError>, mut caller: Caller<'_>) -> Result<(Result<T, files::Error>,)> {
    let error = match outcome {
        Ok(done) => return Ok((Ok(done),)),
        Err(FileError::NotFound) => files::Error::NotFound,
        Err(FileError::Exists) => files::Error::Exists,
        Err(FileError::Full) => files::Error::Full,
        Err(FileError::Failed) => files::Error::Failed,
        Err(FileError::BadName) => wasmtime::bail!("it uses a file name that is not allowed"),
    };
    caller.data_mut().was_disk_full |= error == files::Error::Full;
    Ok((Err(error),))
}

const fn disk_error(error: files::Error) -> disk::Error {
    match error {
        files::Error::NotFound => disk::Error::NotFound,
        files::Error::Full => disk::Error::Full,
        files::Error::Exists | files::Error::Failed => disk::Error::Failed,
    }
}
