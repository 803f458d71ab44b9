//! Loads or generates the sample values with which `mks plugin check` and `mks plugin bench` test a plugin, and
//! stores them in a component for `mks plugin build`.

use crate::format::json_lines;
use crate::ui::failure::Failure;
use crate::ui::output::remark;
use crate::ui::units;
use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use mks_sandbox::check::{Random, samples};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

/// The maximum total size of the values.
const BYTES_MAX: usize = 256 << 20;
/// The members of a line of `mks export`.
const EXPORTED_NAMES: [&str; 4] = ["key", "sort", "value", "expires_ms"];
/// The number of values that `--size` generates.
const GENERATED_COUNT: u64 = 8;
/// Where `mks plugin build` looks for samples in a plugin's directory. All nodes and backups get these files, so
/// their names are none that a project might use for something else.
const DEFAULT_PATHS: [&str; 2] = ["mks-samples", "mks-samples.jsonl"];

/// The source of the sample values. With neither option, the check uses those in the component, or generates some.
#[derive(Clone, Debug, Args)]
pub(super) struct Samples {
    /// Values to test with, or operations of a data type: JSON lines as for `mks batch`, or a folder with one in each
    /// file [default: the samples in the component]
    #[arg(long, value_name = "PATH")]
    values: Option<PathBuf>,
    /// Test with random values of this size: 2000, 64KB, 1MB
    #[arg(long, value_name = "SIZE", value_parser = units::size, conflicts_with = "values")]
    size: Option<usize>,
}

impl Samples {
    /// Reads or generates the values. Returns an empty list if neither option is set.
    fn read(&self) -> Result<Vec<Vec<u8>>, Failure> {
        if let Some(bytes) = self.size {
            return Ok((1..=GENERATED_COUNT).map(|seed| text(seed, bytes)).collect());
        }
        Ok(self.values.as_deref().map(of_path).transpose()?.unwrap_or_default())
    }

    /// Reads or generates the values. If neither option is set, returns the samples in `component`.
    pub(super) fn or_embedded(&self, component: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
        let given = self.read()?;
        Ok(if given.is_empty() { samples::embedded(component).map_err(anyhow::Error::from)? } else { given })
    }

    /// Reads the values for a schema. A file may also have the JSON values themselves: one after the other, or in one
    /// array.
    pub(super) fn documents(&self) -> Result<Vec<Vec<u8>>, Failure> {
        let Some(file) = self.values.as_deref().filter(|path| !path.is_dir()) else { return self.read() };
        let mut content = Vec::new();
        let read = std::fs::File::open(file).and_then(|open| open.take(BYTES_MAX as u64 + 1).read_to_end(&mut content));
        let documents = read.map_err(anyhow::Error::from).and_then(|bytes| remaining_after(BYTES_MAX, bytes));
        let documents = documents.and_then(|_| documents_of(&mks_format::text::decode(&content)?));
        Ok(documents.with_context(|| format!("the values in {} can't be used", file.display()))?)
    }

    /// These options as command line flags, each after a space.
    pub(super) fn line(&self) -> String {
        let values = self.values.iter().map(|path| format!(" --values {path:?}"));
        values.chain(self.size.map(|bytes| format!(" --size {bytes}"))).collect()
    }
}

/// The samples that `mks plugin build` stores in a component.
#[derive(Clone, Debug, Args)]
pub(super) struct BuildSamples {
    /// Values or operations to store in the component, for the law check of every node; up to 256 KiB. JSON lines as
    /// for `mks batch`, or a folder with one in each file [default: mks-samples/ or mks-samples.jsonl in the plugin's
    /// directory, or else those of the previous build]
    #[arg(long, value_name = "PATH")]
    values: Option<PathBuf>,
}

impl BuildSamples {
    /// Reads the samples of `--values`, so that a mistake in them shows before a long compilation.
    pub(super) fn read(&self) -> anyhow::Result<Option<Vec<Vec<u8>>>> {
        self.values.as_deref().map(for_component).transpose()
    }
}

/// Stores samples in a new component, and returns how many it has. Without `given` ones, it takes those in `directory`,
/// or else those of an earlier build in one of the files `previous`.
pub(super) fn embed(
    carries_samples: bool,
    component: &mut Vec<u8>,
    given: Option<Vec<Vec<u8>>>,
    directory: &Path,
    previous: [&Path; 2],
) -> Result<usize, Failure> {
    let values = match (carries_samples, given) {
        (false, None) => None,
        (false, Some(_)) => {
            let what =
                "only resolvers and data types carry samples. Nothing was written; give --values to `mks plugin check`";
            return Err(Failure::Usage(what.to_owned()));
        }
        (true, Some(given)) => Some(given),
        (true, None) => of_directory(directory)?.or_else(|| previous.into_iter().find_map(of_previous_build)),
    };
    let Some(values) = values else { return Ok(0) };
    samples::embed(component, &values).map_err(anyhow::Error::from)?;
    Ok(values.len())
}

fn of_directory(directory: &Path) -> anyhow::Result<Option<Vec<Vec<u8>>>> {
    let mut found = DEFAULT_PATHS.iter().map(|name| directory.join(name)).filter(|path| path.exists());
    let Some(path) = found.next() else { return Ok(None) };
    ensure!(
        found.next().is_none(),
        "the plugin has both mks-samples/ and mks-samples.jsonl. Nothing was written; choose one with --values"
    );
    remark(&format!("taking samples from {}", path.display()));
    for_component(&path).map(Some)
}

fn of_previous_build(file: &Path) -> Option<Vec<Vec<u8>>> {
    let component = file.is_file().then(|| std::fs::read(file))?.ok()?;
    let values = samples::embedded(&component).ok().filter(|values| !values.is_empty())?;
    remark(&format!(
        "keeping the samples of {}; replace them with --values, or delete that file to drop them",
        file.display()
    ));
    Some(values)
}

fn for_component(path: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let values = of_path(path)?;
    samples::check_size(&values).with_context(|| {
        let bytes: usize = values.iter().map(Vec::len).sum();
        format!("nothing was written, as the values in {} have {bytes} bytes", path.display())
    })?;
    Ok(values)
}

fn of_path(path: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let values = if path.is_dir() { of_folder(path) } else { of_lines(path) };
    let values = values.with_context(|| format!("the values in {} can't be used", path.display()))?;
    ensure!(!values.is_empty(), "{} has no values", path.display());
    Ok(values)
}

/// Generates `bytes` random letters and digits.
fn text(seed: u64, bytes: usize) -> Vec<u8> {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    let mut random = Random::new(seed);
    (0..bytes).map(|_| random.pick(LETTERS).copied().unwrap_or(b'a')).collect()
}

fn documents_of(text: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut all: Vec<&RawValue> = serde_json::Deserializer::from_str(text).into_iter().collect::<Result<_, _>>()?;
    if let [only] = all[..] {
        all = serde_json::from_str(only.get()).unwrap_or(all);
    }
    ensure!(!all.is_empty(), "it has no values");
    let is_exported = |line: &&RawValue| {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(line.get()).unwrap_or_default();
        let names = || members.keys().map(|name| name.trim_end_matches("_base64"));
        names().any(|name| name == "value") && names().all(|name| EXPORTED_NAMES.contains(&name))
    };
    if !all.iter().all(is_exported) {
        return Ok(all.iter().map(|document| document.get().into()).collect());
    }
    let value = |line: &&RawValue| {
        Ok(json_lines::value(line.get()).map_err(|error| anyhow!(error))?.unwrap_or_default().into())
    };
    all.iter().map(value).collect()
}

fn of_folder(folder: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let entries = std::fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    let is_hidden = |file: &Path| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
    let files = entries.into_iter().map(|entry| entry.path()).filter(|file| file.is_file() && !is_hidden(file));
    let mut files: Vec<PathBuf> = files.collect();
    // The order of directory entries differs between machines, but a seed must always select the same values.
    files.sort();
    let mut values = Vec::new();
    let mut remaining = BYTES_MAX;
    for file in files {
        let mut value = Vec::new();
        let read = std::fs::File::open(&file).and_then(|open| open.take(remaining as u64 + 1).read_to_end(&mut value));
        read.with_context(|| file.display().to_string())?;
        remaining = remaining_after(remaining, value.len())?;
        values.push(value);
    }
    Ok(values)
}

fn of_lines(file: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut input = BufReader::new(std::fs::File::open(file)?);
    let mut values = Vec::new();
    let mut remaining = BYTES_MAX;
    let mut text = String::new();
    let mut skipped = 0_u64;
    let mut first_skipped = None;
    for line in 1_u64.. {
        text.clear();
        let at = || format!("line {line}");
        if input.by_ref().take(json_lines::LINE_BYTES_MAX).read_line(&mut text).with_context(at)? == 0 {
            break;
        }
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            continue;
        }
        if let Some(value) = json_lines::value(text).map_err(|error| anyhow!(error)).with_context(at)? {
            remaining = remaining_after(remaining, value.len())?;
            values.push(value.into());
        } else {
            skipped += 1;
            first_skipped.get_or_insert(line);
        }
    }
    // Such a line may be a delete for `mks batch`, or a mistake.
    if let Some(first) = first_skipped {
        remark(&format!(
            r#"{}: skipped {} without a value, first line {first}. Write a sample as {{"value": "TEXT"}}"#,
            file.display(),
            units::counted(skipped, "line")
        ));
    }
    Ok(values)
}

fn remaining_after(remaining: usize, bytes: usize) -> anyhow::Result<usize> {
    ensure!(
        bytes <= remaining,
        "all values together have more than {} MiB; give fewer or smaller ones",
        BYTES_MAX >> 20
    );
    Ok(remaining - bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
        Samples { values: Some(path.to_owned()), size: None }.read()
    }

    #[test]
    fn values_are_read_from_json_lines_with_bom_crlf_and_blank_lines() {
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join("values.jsonl");
        let lines =
            "\u{feff}{\"put\": \"a\", \"value\": \"grün\"}\r\n\r\n{\"delete\": \"a\"}\n{\"value_base64\": \"AAEC\"}";
        std::fs::write(&file, lines).expect("writable");
        assert_eq!(samples(&file).expect("values"), ["grün".as_bytes(), &[0, 1, 2]]);
        std::fs::write(&file, "{\"value\": \"a\"}\n{\"value\": ").expect("writable");
        assert!(samples(&file).expect_err("not JSON").to_string().contains("values.jsonl can't be used: line 2: "));
        std::fs::write(&file, "\n").expect("writable");
        assert!(samples(&file).expect_err("empty").to_string().contains("has no values"));
    }

    #[test]
    fn a_folder_has_one_value_in_each_file() {
        let home = tempfile::tempdir().expect("a directory");
        for (name, value) in [("b.json", "2"), ("a.json", "1"), (".DS_Store", "x")] {
            std::fs::write(home.path().join(name), value).expect("writable");
        }
        std::fs::create_dir(home.path().join("more")).expect("writable");
        assert_eq!(samples(home.path()).expect("values"), [b"1", b"2"]);
    }

    #[test]
    fn generated_values_are_distinct_and_deterministic() {
        let made = Samples { values: None, size: Some(1_000) };
        let values = made.read().expect("values");
        assert!(values.iter().all(|value| value.len() == 1_000) && values[0] != values[1]);
        assert_eq!((values, made.line()), (made.read().expect("values"), " --size 1000".to_owned()));
    }
}
