//! The sample values or operations that a component carries for the law check.
//!
//! They are in a custom section of the outermost component, so the plugin's hash covers them. Each sample is its length
//! as a little-endian `u32`, then its bytes. If there are several such sections, the last one counts.

use crate::loader::sections;
use wasmparser::BinaryReaderError;

/// The size limit of all samples of a component together, in bytes.
const BYTES_MAX: usize = 256 << 10;
/// The most samples in a component.
const COUNT_MAX: usize = 1 << 16;
const SECTION: &str = "my-key-store:samples/1";

/// Why samples can't be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum SamplesError {
    /// The samples exceed a limit.
    #[error("a component holds up to {COUNT_MAX} samples of {} KiB together; use fewer or smaller ones", BYTES_MAX >> 10)]
    TooLarge,
    /// The custom section can't be decoded.
    #[error("the samples in the component are damaged; build it again")]
    Damaged(#[from] BinaryReaderError),
}

/// Appends `samples` to a component.
///
/// # Errors
/// If they exceed the limits. The component is unchanged.
pub fn embed(component: &mut Vec<u8>, samples: &[Vec<u8>]) -> Result<(), SamplesError> {
    check_size(samples)?;
    let mut section = Vec::new();
    for sample in samples {
        section.extend(u32::try_from(sample.len()).map_err(|_| SamplesError::TooLarge)?.to_le_bytes());
        section.extend(sample);
    }
    sections::append(component, SECTION, &section);
    Ok(())
}

/// Returns the samples of a component. The list is empty if it has none.
///
/// # Errors
/// If the section is malformed, or exceeds the limits.
pub fn embedded(component: &[u8]) -> Result<Vec<Vec<u8>>, SamplesError> {
    let Some(mut found) = sections::find(component, SECTION)?.map(|section| section.content) else {
        return Ok(Vec::new());
    };
    let mut samples = Vec::new();
    while !found.eof() && samples.len() <= COUNT_MAX {
        let length = found.read_u32()?;
        samples.push(found.read_bytes(length as usize)?.to_vec());
    }
    check_size(&samples).map(|()| samples)
}

/// Returns a component as it was before [`embed`]. Its native code is the same with any samples.
#[must_use]
pub fn stripped(component: &[u8]) -> &[u8] {
    let mut section = Vec::new();
    let is_encoded = embedded(component).and_then(|samples| embed(&mut section, &samples)).is_ok();
    if is_encoded { component.strip_suffix(&section[..]).unwrap_or(component) } else { component }
}

/// Checks that a component can hold `samples`.
///
/// # Errors
/// If they exceed the limits.
pub fn check_size(samples: &[Vec<u8>]) -> Result<(), SamplesError> {
    let fits = samples.len() <= COUNT_MAX && samples.iter().map(Vec::len).sum::<usize>() <= BYTES_MAX;
    if fits { Ok(()) } else { Err(SamplesError::TooLarge) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loader::sections::HEADER_BYTES;

    /// An empty component with two samples. Installed plugins have this format, so it must stay readable.
    const FIXTURE: &[u8] = b"\0asm\x0d\0\x01\0\0\x21\x16my-key-store:samples/1\x02\0\0\0\0\xff\0\0\0\0";

    #[test]
    fn the_format_of_the_section_is_stable() {
        let samples = [vec![0, 0xff], Vec::new()];
        let mut component = FIXTURE[..HEADER_BYTES].to_vec();
        assert!(embedded(&component).unwrap().is_empty());
        embed(&mut component, &samples).unwrap();
        assert_eq!(component, FIXTURE);
        assert_eq!(embedded(FIXTURE).unwrap(), samples);
    }

    #[test]
    fn samples_up_to_the_limits_replace_earlier_ones() {
        let mut component = FIXTURE.to_vec();
        let most = vec![vec![7; BYTES_MAX / COUNT_MAX]; COUNT_MAX];
        embed(&mut component, &most).unwrap();
        assert!(embed(&mut component, &[vec![0; BYTES_MAX + 1]]).is_err());
        assert!(embed(&mut component, &vec![Vec::new(); COUNT_MAX + 1]).is_err());
        assert!(embedded(&component).unwrap() == most);
        assert_eq!(stripped(&component), FIXTURE);
    }

    #[test]
    fn a_truncated_section_or_a_wrong_length_is_an_error() {
        for end in HEADER_BYTES + 1..FIXTURE.len() {
            assert!(embedded(&FIXTURE[..end]).is_err(), "{end}");
        }
        assert!(embedded(&[&FIXTURE[..FIXTURE.len() - 1], &[0xff]].concat()).is_err());
    }
}
