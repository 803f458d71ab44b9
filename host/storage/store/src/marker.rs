//! The marker: a file of `name = value` lines that records the format, engine, adapters and memtable size of a store.
//!
//! A marker that differs from the configuration starts a migration, so a misread one would spoil every record. Its
//! first line is therefore a checksum of the others, and a second file repeats it. A marker of release 0.3.0 or earlier
//! has neither. It is accepted only if it is exactly the text that such a release writes.

use crate::adapters::stack::{FORMAT, FORMAT_ADAPTED, FORMAT_COMPONENT, FORMAT_SEPARATED, Stack};
use crate::error::OpenError;
use crate::files;
use crate::options::{Engine, Options};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

const FILES: [&str; 2] = ["marker", "marker.copy"];
const CHECKSUM: &str = "checksum = ";
/// Prefix of a plugin engine's name.
const COMPONENT: &str = "component ";

#[derive(Debug)]
pub(crate) struct StoreMarker {
    pub(crate) stack: Stack,
    memtable_bytes: u64,
}

fn with_checksum(body: &str) -> String {
    format!("{CHECKSUM}{:016x}\n{body}", xxh3_64(body.as_bytes()))
}

/// The lines after the checksum, if they match it.
fn checked_body(text: &str) -> Option<&str> {
    text.split_once('\n').map(|(_, body)| body).filter(|body| with_checksum(body) == text)
}

fn lines(body: &str) -> BTreeMap<&str, &str> {
    body.lines().filter_map(|line| line.split_once(" = ")).collect()
}

fn read_text(path: &Path) -> io::Result<String> {
    fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

impl StoreMarker {
    pub(crate) const fn new(stack: Stack, memtable_bytes: u64) -> Self {
        Self { stack, memtable_bytes }
    }

    /// Returns `options` with the engine, the memtable size and the value separation that the store was created with.
    pub(crate) fn override_options(&self, options: &Options) -> Options {
        let Stack { engine, value_separation_bytes: fixed, .. } = self.stack;
        let value_separation_bytes = if engine == Engine::Fjall { fixed } else { options.value_separation_bytes };
        Options { engine, memtable_bytes: self.memtable_bytes, value_separation_bytes, ..options.clone() }
    }

    /// Writes each of the two files in `store` that is missing or has another text.
    pub(crate) fn write(&self, store: &Path) -> io::Result<()> {
        let text = with_checksum(&self.body());
        let is_outdated = |name: &&str| read_text(&store.join(name)).ok().is_none_or(|found| found != text);
        for name in FILES.into_iter().filter(is_outdated) {
            let new = store.join("marker.new");
            let mut file = File::create(&new)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(new, store.join(name))?;
            files::sync_directory(store)?;
        }
        Ok(())
    }

    /// Restores a damaged file, or adds the checksum. Call it once the store has opened, which confirms the marker.
    pub(crate) fn repair(&self, store: &Path) {
        if let Err(error) = self.write(store) {
            tracing::warn!(%error, "the store's marker can't be rewritten; the node will try again at its next start");
        }
    }

    /// Reads the marker of `store`. Errors name `directory`.
    pub(crate) fn read(directory: &Path, store: &Path) -> Result<Self, OpenError> {
        let corrupt = |why: String| OpenError::Corrupt { directory: directory.to_owned(), why };
        let [first, copy] = FILES.map(|name| read_text(&store.join(name)));
        let checked = [&first, &copy].map(|text| text.as_deref().ok().and_then(checked_body));
        let body = match (checked, &first) {
            ([Some(body), _], _) => body,
            ([None, Some(body)], _) => {
                tracing::warn!("the marker in {} is damaged, so its copy is used; check the disk", store.display());
                body
            }
            (_, Ok(text)) => text,
            (_, Err(e)) if e.kind() == io::ErrorKind::NotFound => {
                return Err(corrupt("its marker file is missing".into()));
            }
            (_, Err(e)) if mks_sectors::is_unreadable(e) => {
                return Err(corrupt(format!("its marker file has an unreadable sector: {e}")));
            }
            (_, Err(e)) => return Err(OpenError::Io { directory: directory.to_owned(), why: e.to_string() }),
        };
        let format = lines(body).get("format").and_then(|format| format.parse().ok());
        if let Some(found) = format.filter(|found| *found > FORMAT_SEPARATED && !body.starts_with(CHECKSUM)) {
            return Err(OpenError::FutureFormat { directory: directory.to_owned(), found });
        }
        let marker = Self::parse(body).filter(|marker| marker.body() == body);
        marker.ok_or_else(|| corrupt(format!("its marker file can't be read: {body:?}")))
    }

    fn body(&self) -> String {
        let Self { stack: Stack { engine, value_separation_bytes, forms }, memtable_bytes } = self;
        let (format, kind) = match engine {
            Engine::Component(_) => (FORMAT_COMPONENT, COMPONENT),
            _ if *value_separation_bytes > 0 => (FORMAT_SEPARATED, ""),
            _ if forms.is_empty() => (FORMAT, ""),
            _ => (FORMAT_ADAPTED, ""),
        };
        let mut text = format!("format = {format}\nengine = {kind}{engine}\nmemtable_bytes = {memtable_bytes}\n");
        if format == FORMAT_SEPARATED {
            text += &format!("value_separation_bytes = {value_separation_bytes}\n");
        }
        for (i, form) in forms.iter().enumerate() {
            text += &format!("adapter_{} = {form}\n", i + 1);
        }
        text
    }

    fn parse(body: &str) -> Option<Self> {
        let lines = lines(body);
        let name = lines.get("engine")?;
        let engine = match name.strip_prefix(COMPONENT) {
            Some(name) => Engine::component(name).ok()?,
            // The in-memory engine never writes files.
            None => name.parse().ok().filter(|engine| *engine != Engine::Memory)?,
        };
        let value_separation_bytes = lines.get("value_separation_bytes").map_or(Ok(0), |bytes| bytes.parse()).ok()?;
        let form = |i| lines.get(format!("adapter_{i}").as_str()).map(|form| (*form).to_owned());
        let stack = Stack { engine, value_separation_bytes, forms: (1..).map_while(form).collect() };
        Some(Self::new(stack, lines.get("memtable_bytes")?.parse().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str =
        "format = 2\nengine = fjall\nmemtable_bytes = 4096\nadapter_1 = compress\nadapter_2 = encrypt\n";

    /// Reads a store that has `text` as its only marker.
    fn read(text: &[u8]) -> Result<StoreMarker, OpenError> {
        let store = tempfile::tempdir().unwrap();
        fs::write(store.path().join("marker"), text).unwrap();
        StoreMarker::read(store.path(), store.path())
    }

    fn flips(text: &str) -> impl Iterator<Item = Vec<u8>> {
        (0..8 * text.len()).map(|bit| {
            let mut bytes = text.as_bytes().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        })
    }

    #[test]
    fn each_flipped_bit_and_each_cut_is_reported_as_damage() {
        let text = with_checksum(RELEASED);
        assert_eq!(read(text.as_bytes()).unwrap().body(), RELEASED);
        for damaged in flips(&text).chain((0..text.len()).map(|end| text.as_bytes()[..end].to_vec())) {
            let outcome = read(&damaged);
            assert!(matches!(outcome, Err(OpenError::Corrupt { .. })), "{}: {outcome:?}", damaged.escape_ascii());
        }
    }

    #[test]
    fn no_flipped_bit_hides_an_adapter_of_a_released_marker() {
        assert_eq!(*read(RELEASED.as_bytes()).unwrap().stack.forms, ["compress", "encrypt"]);
        for marker in flips(RELEASED).filter_map(|damaged| read(&damaged).ok()) {
            // A store with a misspelled adapter is refused, because nothing reads that form.
            assert!(marker.stack.forms.len() == 2 || marker.stack.forms[0] != "compress", "{marker:?}");
        }
    }

    #[test]
    fn either_file_restores_the_other() {
        let (store, text) = (tempfile::tempdir().unwrap(), with_checksum(RELEASED));
        read(RELEASED.as_bytes()).unwrap().write(store.path()).unwrap();
        for name in FILES {
            fs::write(store.path().join(name), text.replace("adapter_2", "adapter_3")).unwrap();
            StoreMarker::read(store.path(), store.path()).unwrap().repair(store.path());
            assert_eq!(read_text(&store.path().join(name)).unwrap(), text);
        }
    }
}
