//! The option `--param NAME=VALUE`, which gives a plugin its parameters.

use crate::ui::failure::Failure;
use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use mks_format::json::fit_parameters;
use mks_sandbox::parameters::{self, BYTES_MAX, Parameters};
use std::fs::File;
use std::io::Read as _;

/// A file with JSON may be larger than all parameters together, because its whitespace does not count.
const FILE_BYTES_MAX: usize = 64 * BYTES_MAX;

/// The parameters of a plugin.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ParameterArgs {
    /// Parameter of the plugin; may be repeated. NAME=@FILE reads the value from a file, and @@ is a literal @
    #[arg(long = "param", id = "param", value_name = "NAME=VALUE")]
    pairs: Vec<String>,
}

impl ParameterArgs {
    pub(crate) fn read(&self) -> Result<Parameters, Failure> {
        read_pairs(&self.pairs)
    }

    /// Binds the parameters into a component. Without any, it keeps those that it has.
    pub(super) fn bind(&self, component: Vec<u8>) -> Result<Vec<u8>, Failure> {
        if self.pairs.is_empty() {
            return Ok(component);
        }
        parameters::bind(&component, &self.read()?).map_err(|error| Failure::Usage(error.to_string()))
    }
}

/// Parses pairs of the form `NAME=VALUE` or `NAME=@FILE`.
pub(crate) fn read_pairs(pairs: &[String]) -> Result<Parameters, Failure> {
    let mut parameters = Parameters::new();
    for pair in pairs {
        let malformed = || Failure::Usage(format!("the parameter {pair:?} has no `=`; write NAME=VALUE or NAME=@FILE"));
        let (name, text) = pair.split_once('=').ok_or_else(malformed)?;
        if parameters.insert(name.trim().to_owned(), text_or_file_within(text, FILE_BYTES_MAX)?).is_some() {
            return Err(Failure::Usage(format!("the parameter {name:?} is given twice")));
        }
    }
    let parameters = fit_parameters(parameters, BYTES_MAX);
    match parameters.iter().find(|(_, value)| value.len() > BYTES_MAX) {
        None => Ok(parameters),
        Some((name, value)) => Err(Failure::Usage(format!(
            "the parameter {name:?} has {} bytes, without the whitespace of JSON. {} KiB is the limit",
            value.len(),
            BYTES_MAX >> 10
        ))),
    }
}

/// Returns the content of the file for `@FILE`, and otherwise the text. `@@` at its start is one `@`.
pub(crate) fn text_or_file(text: &str) -> Result<Bytes, Failure> {
    text_or_file_within(text, BYTES_MAX)
}

fn text_or_file_within(text: &str, bytes_max: usize) -> Result<Bytes, Failure> {
    let path = match text.strip_prefix('@') {
        Some(path) if !path.starts_with('@') => path,
        escaped => return Ok(escaped.unwrap_or(text).to_owned().into()),
    };
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut content));
    if read.with_context(|| format!("{path:?} can't be read. For a text that begins with @, write @@"))? > bytes_max {
        return Err(Failure::Usage(format!("{path:?} has more than {} KiB, which is the limit", bytes_max >> 10)));
    }
    Ok(content.into())
}
