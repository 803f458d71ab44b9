//! Reads a component from a file, a pipe or standard input.

use crate::ui::failure::Failure;
use crate::ui::units;
use anyhow::{Context as _, anyhow};
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

/// An upper bound on the size of a component, whatever a node's limit is.
const BYTES_MAX: u64 = 64 << 20;

pub(super) fn is_stdin(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// What messages call the file.
pub(super) fn name(file: &Path) -> String {
    if is_stdin(file) { "stdin".to_owned() } else { file.display().to_string() }
}

/// Reads `file`, or standard input for `-`.
pub(super) fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let name = name(file);
    let unreadable = || format!("{name} can't be read");
    let input: Box<dyn Read> = match is_stdin(file) {
        true if io::stdin().is_terminal() => {
            return Err(Failure::Usage("stdin is a terminal; pipe a component into it, or name a file".to_owned()));
        }
        true => Box::new(io::stdin()),
        false => Box::new(File::open(file).with_context(unreadable)?),
    };
    let mut bytes = Vec::new();
    // A pipe or a device has no length that could be checked first.
    if input.take(BYTES_MAX + 1).read_to_end(&mut bytes).with_context(unreadable)? as u64 > BYTES_MAX {
        let length = std::fs::metadata(file).map(|found| found.len()).ok().filter(|length| *length > BYTES_MAX);
        let large = length.map_or_else(|| format!("more than {}", units::bytes(BYTES_MAX)), units::bytes);
        return Err(Failure::Usage(format!(
            "{name} has {large}, too much for a component; name the file that `mks plugin build` wrote"
        )));
    }
    if bytes.is_empty() && is_stdin(file) {
        let advice = "Check the command that writes to the pipe, and give `-` only once";
        return Err(anyhow!("stdin is empty, so nothing was done. {advice}").into());
    }
    Ok(bytes)
}

/// Parses the value of `--blake3`.
pub(super) fn parse_hash(text: &str) -> Result<blake3::Hash, &'static str> {
    blake3::Hash::from_hex(text.trim()).map_err(|_| "a BLAKE3 hash has 64 hex digits, as `b3sum --no-names` prints it")
}

/// Fails unless the `bytes` from `file` have the hash `expected`.
pub(super) fn check_hash(file: &Path, bytes: &[u8], expected: blake3::Hash) -> anyhow::Result<()> {
    let found = blake3::hash(bytes);
    anyhow::ensure!(
        found == expected,
        "the {} bytes of {} have the BLAKE3 hash {found}, not {expected}. Nothing was sent; check where they come from",
        bytes.len(),
        name(file)
    );
    Ok(())
}
