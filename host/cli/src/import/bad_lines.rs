//! The file of `--skip-bad`: lines that can't be read, and those that a validator refuses.

use super::SHOWN_MAX;
use super::options::{Format, Options, TitleRow};
use super::repeats::KEYS_MAX;
use crate::export;
use crate::ui::output::{Output, remark};
use crate::ui::terminal::excerpt;
use anyhow::Context as _;
use mks_proto::v1::Key;
use std::cell::Cell;
use std::collections::HashSet;
use std::fs::File;
use std::hash::BuildHasher as _;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// A line whose puts are in flight. It has one for each sibling.
pub(super) struct SentLine {
    pub(super) number: u64,
    /// Empty without `--skip-bad`.
    pub(super) text: Vec<u8>,
    has_written_put: Cell<bool>,
    has_refused_put: Cell<bool>,
}

impl SentLine {
    pub(super) const fn new(number: u64, text: Vec<u8>) -> Self {
        Self { number, text, has_written_put: Cell::new(false), has_refused_put: Cell::new(false) }
    }
}

pub(super) struct BadLines {
    file: File,
    /// The result of [`file_start`], until it is written.
    start: Vec<u8>,
    prints_problems: bool,
    pub(super) count: u64,
    /// The line numbers and reasons of the first bad lines.
    pub(super) examples: Vec<(u64, String)>,
    /// The hashes of the refused keys, up to [`KEYS_MAX`].
    refused_keys: HashSet<u64>,
    /// Whether a refused line has a sibling that was written, or a later line of its key was written.
    pub(super) overlaps_written: bool,
}

impl BadLines {
    pub(super) fn create(path: &Path, format: Format, start: Vec<u8>, output: &Output) -> anyhow::Result<Self> {
        anyhow::ensure!(
            path.as_os_str() != "-" && export::may_hold_lines(path, format.is_table()),
            "--skip-bad copies lines as they are, and {} names no file of their format. Choose a name such as bad.txt",
            path.display()
        );
        let file = File::options().write(true).create_new(true).mode(0o600).open(path).with_context(|| {
            format!("can't create {} for bad lines. Choose a file that does not exist yet", path.display())
        })?;
        Ok(Self {
            file,
            start,
            prints_problems: !output.is_json(),
            count: 0,
            examples: Vec::new(),
            refused_keys: HashSet::new(),
            overlaps_written: false,
        })
    }

    pub(super) fn add(&mut self, line: u64, text: &[u8], reason: &str) -> anyhow::Result<()> {
        self.count += 1;
        if self.examples.len() < SHOWN_MAX {
            self.examples.push((line, reason.to_owned()));
            if self.prints_problems {
                remark(&problem_text(line, text, reason));
            }
        }
        let bytes = [&std::mem::take(&mut self.start)[..], text, b"\n"].concat();
        self.file.write_all(&bytes).context("can't write the file of bad lines")
    }

    /// Adds the line of a put that a validator has refused, unless a sibling has added it.
    pub(super) fn note_refused(&mut self, line: &SentLine, key: &Key, reason: &str) -> anyhow::Result<()> {
        if self.refused_keys.len() < KEYS_MAX {
            self.refused_keys.insert(self.refused_keys.hasher().hash_one(key));
        }
        self.overlaps_written |= line.has_written_put.get();
        if line.has_refused_put.replace(true) { Ok(()) } else { self.add(line.number, &line.text, reason) }
    }

    pub(super) fn note_written(&mut self, line: &SentLine, key: &Key) {
        line.has_written_put.set(true);
        self.overlaps_written |= self.refused_keys.contains(&self.refused_keys.hasher().hash_one(key));
    }
}

/// What precedes the bad lines, so that the options of the input fit their file too.
pub(super) fn file_start(title: &[u8], options: &Options) -> Vec<u8> {
    // The lines were converted to UTF-8, and a byte order mark overrides `--encoding`.
    let mark = if options.encoding.is_some_and(|encoding| encoding != encoding_rs::UTF_8) { "\u{feff}" } else { "" };
    let lines_above = if let Some(TitleRow::Line(line)) = options.title_row { line - 1 } else { 0 };
    [mark.as_bytes(), &b"\n".repeat(lines_above), title].concat()
}

pub(super) fn problem_text(line: u64, text: &[u8], reason: &str) -> String {
    format!("line {line}: {reason}\n  {}", excerpt(text))
}
