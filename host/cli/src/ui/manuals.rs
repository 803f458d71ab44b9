//! `mks completions` and `mks man`: generate shell completions and man pages from the clap definition.

use super::failure::Failure;
use super::output::Output;
use anyhow::Context as _;
use clap::Command;
use clap_complete::Shell;
use std::path::Path;

pub(crate) fn completions(mut command: Command, shell: Shell, output: &Output) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "mks", &mut script);
    output.raw(&script)
}

pub(crate) fn man_pages(command: Command, directory: &Path) -> Result<(), Failure> {
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    Ok(written.with_context(|| format!("can't write the man pages to {}", directory.display()))?)
}
