//! Turns the bytes of a file into text, as editors and PowerShell save it.

use encoding_rs::{Encoding, UTF_8};
use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

/// Decodes UTF-8, or UTF-16 with a byte order mark. The text does not have the mark.
///
/// # Errors
/// If the bytes are invalid in that encoding, or have a zero, as UTF-16 without its mark has.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark_bytes..]);
    text.filter(|text| !text.contains('\0')).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "the file is not in UTF-8, nor in UTF-16 with a byte order mark")
    })
}

/// Reads a file, and applies [`decode`].
///
/// # Errors
/// If the file can't be read or decoded.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&fs::read(path)?)?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_names_the_encoding_and_invalid_bytes_are_refused() {
        for bytes in [&b"\xc3\xbc"[..], b"\xef\xbb\xbf\xc3\xbc", b"\xff\xfe\xfc\0", b"\xfe\xff\0\xfc"] {
            assert_eq!(decode(bytes).unwrap(), "ü");
        }
        for bytes in [&b"\xfc"[..], b"a\0b\0", b"\xff\xfe\xfc", b"\xff\xfe\0\xd8"] {
            assert!(decode(bytes).unwrap_err().to_string().contains("not in UTF-8"));
        }
    }
}
