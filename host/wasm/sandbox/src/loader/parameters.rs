//! Binds parameters into a component, and reads them back.
//!
//! They are the last section of the outermost component, so the plugin's hash covers them. The section has the pairs
//! in the order of their names. Each name and each value is its length in LEB128, and then its bytes.

use super::sections::{self, Section};
use bytes::Bytes;
use std::collections::BTreeMap;
use wasmparser::{BinaryReader, BinaryReaderError};

/// The size limit of all names and values together, in bytes.
pub const BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 64;
const SECTION: &str = "my-key-store:parameters/1";

/// The values of parameters, by their names.
pub type Parameters = BTreeMap<String, Bytes>;

/// Why parameters can't be bound or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParametersError {
    #[error("the parameters have {0} bytes together, and the limit is {BYTES_MAX}")]
    TooLarge(usize),
    #[error("a parameter can't be named {0:?}: use 1 to {NAME_BYTES_MAX} of a-z, 0-9, '.', '_' and '-'")]
    BadName(String),
    #[error("the parameters in the component are damaged; install the original plugin with its parameters again")]
    Damaged,
}

/// Returns `component` with these parameters, instead of any that it has.
///
/// # Errors
/// If a name is invalid, or the parameters exceed [`BYTES_MAX`].
pub fn bind(component: &[u8], parameters: &Parameters) -> Result<Vec<u8>, ParametersError> {
    check(parameters)?;
    let mut bound = split(component)?.0.to_vec();
    let mut content = Vec::new();
    for (name, value) in parameters {
        sections::push_sized(&mut content, name.as_bytes());
        sections::push_sized(&mut content, value);
    }
    if !parameters.is_empty() {
        sections::append(&mut bound, SECTION, &content);
    }
    Ok(bound)
}

/// Splits a component into its code and its parameters. Bytes that are no component count as code.
///
/// # Errors
/// If the section is malformed, or is not the last one.
pub fn split(component: &[u8]) -> Result<(&[u8], Parameters), ParametersError> {
    let Ok(Some(Section { start, is_last, content })) = sections::find(component, SECTION) else {
        return Ok((component, Parameters::new()));
    };
    let parameters = (is_last && content.bytes_remaining() <= 4 * BYTES_MAX).then(|| decode(content).ok()).flatten();
    let parameters = parameters.filter(|parameters| !parameters.is_empty()).ok_or(ParametersError::Damaged)?;
    check(&parameters).map(|()| (&component[..start], parameters))
}

fn decode(mut content: BinaryReader<'_>) -> Result<Parameters, BinaryReaderError> {
    let mut parameters = Parameters::new();
    while !content.eof() {
        let name = content.read_unlimited_string()?.to_owned();
        let length = content.read_var_u32()?;
        parameters.insert(name, Bytes::copy_from_slice(content.read_bytes(length as usize)?));
    }
    Ok(parameters)
}

fn check(parameters: &Parameters) -> Result<(), ParametersError> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
    let is_name = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    if let Some(name) = parameters.keys().find(|name| !is_name(name)) {
        return Err(ParametersError::BadName(name.chars().take(2 * NAME_BYTES_MAX).collect()));
    }
    let bytes = size(parameters);
    if bytes <= BYTES_MAX { Ok(()) } else { Err(ParametersError::TooLarge(bytes)) }
}

pub(crate) fn size(parameters: &Parameters) -> usize {
    parameters.iter().map(|(name, value)| name.len() + value.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: &[u8] = b"\0asm\x0d\0\x01\0";

    fn of(pairs: &[(&str, &str)]) -> Parameters {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), Bytes::copy_from_slice(value.as_bytes()))).collect()
    }

    #[test]
    fn the_stored_format_stays_as_it_is() {
        let stored = [EMPTY, b"\0\x26\x19my-key-store:parameters/1\x01a\0\x05field\x02/v"].concat();
        let parameters = of(&[("field", "/v"), ("a", "")]);
        assert_eq!(bind(EMPTY, &parameters).unwrap(), stored);
        assert_eq!(split(&stored).unwrap(), (EMPTY, parameters));
    }

    #[test]
    fn binding_replaces_earlier_parameters() {
        let first = bind(EMPTY, &of(&[("a", "1"), ("b", "2")])).unwrap();
        assert_eq!(bind(&first, &of(&[("a", "3")])), bind(EMPTY, &of(&[("a", "3")])));
        assert_eq!(bind(&first, &Parameters::new()).unwrap(), EMPTY);
    }

    #[test]
    fn bad_names_large_values_and_a_misplaced_section_are_refused() {
        assert_eq!(bind(EMPTY, &of(&[("Field", "")])), Err(ParametersError::BadName("Field".into())));
        assert!(bind(EMPTY, &of(&[("a", &"x".repeat(BYTES_MAX - 1))])).is_ok());
        assert_eq!(bind(EMPTY, &of(&[("a", &"x".repeat(BYTES_MAX))])), Err(ParametersError::TooLarge(BYTES_MAX + 1)));
        let mut followed = bind(EMPTY, &of(&[("a", "1")])).unwrap();
        sections::append(&mut followed, "other", b"");
        assert_eq!(split(&followed), Err(ParametersError::Damaged));
    }
}
