//! The file of `--skip-bad`: lines that can't be read, and those that a validator refuses.

use super::SHOWN_MAX;
use super::options::Format;
use crate::export;
use crate::ui::output::{Output, remark};
use crate::ui::terminal::excerpt;
use anyhow::Context as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

pub(super) struct BadLines {
    file: File,
    /// The title row of a table, until it is written.
    title: Vec<u8>,
    prints_problems: bool,
    pub(super) count: u64,
}

impl BadLines {
    pub(super) fn create(path: &Path, format: Format, title: Vec<u8>, output: &Output) -> anyhow::Result<Self> {
        anyhow::ensure!(
            path.as_os_str() != "-" && export::may_hold_lines(path, format.is_table()),
            "--skip-bad copies lines as they are, and {} names no file of their format. Choose a name such as bad.txt",
            path.display()
        );
        let file = File::create_new(path).with_context(|| {
            format!("can't create {} for bad lines. Choose a file that does not exist yet", path.display())
        })?;
        Ok(Self { file, title, prints_problems: !output.is_json(), count: 0 })
    }

    pub(super) fn add(&mut self, line: u64, text: &[u8], reason: &str) -> anyhow::Result<()> {
        self.count += 1;
        if self.prints_problems && self.count <= SHOWN_MAX as u64 {
            remark(&problem_text(line, text, reason));
        }
        let bytes = [&std::mem::take(&mut self.title)[..], text, b"\n"].concat();
        self.file.write_all(&bytes).context("can't write the file of bad lines")
    }
}

pub(super) fn problem_text(line: u64, text: &[u8], reason: &str) -> String {
    format!("line {line}: {reason}\n  {}", excerpt(text))
}
