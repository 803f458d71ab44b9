//! A canonical binary encoding for data type states. Each value has exactly one encoding, so equal states have equal
//! bytes.
//!
//! ```
//! use mks_guest_sdk::codec::{Reader, Writer};
//!
//! let mut writer = Writer::default();
//! writer.number(300).bytes(b"milk");
//! let bytes = writer.finish();
//!
//! let mut reader = Reader::new(&bytes);
//! assert_eq!((reader.number()?, reader.bytes()?), (300, &b"milk"[..]));
//! reader.end()?;
//! # Ok::<(), mks_guest_sdk::codec::Malformed>(())
//! ```

use core::fmt;

/// A decoding error, with a description of the problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Malformed(pub &'static str);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl core::error::Error for Malformed {}

impl From<Malformed> for String {
    fn from(malformed: Malformed) -> Self {
        malformed.0.into()
    }
}

/// Encodes values into a byte buffer.
#[derive(Clone, Debug, Default)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// Appends one byte.
    pub fn byte(&mut self, byte: u8) -> &mut Self {
        self.0.push(byte);
        self
    }

    /// Appends an unsigned LEB128 varint: seven bits per byte, least significant first.
    pub fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.0.push(0x80 | (number & 0x7F) as u8);
            number >>= 7;
        }
        self.0.push(number as u8);
        self
    }

    /// Appends bytes, prefixed with their length as a varint.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends bytes without a length prefix. The reader must know the length.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Decodes values from a byte slice, in the order in which a [`Writer`] appended them.
#[derive(Clone, Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// If the input has ended.
    pub fn byte(&mut self) -> Result<u8, Malformed> {
        self.raw(1).map(|bytes| bytes[0])
    }

    /// Reads a varint written by [`Writer::number`].
    ///
    /// # Errors
    /// If the input ends early, the number exceeds 64 bits, or the encoding is longer than necessary.
    pub fn number(&mut self) -> Result<u64, Malformed> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7F);
            if (bits << shift) >> shift != bits {
                return Err(Malformed("a number beyond 64 bits"));
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                let is_least = byte != 0 || shift == 0;
                return if is_least { Ok(number) } else { Err(Malformed("a number in more bytes than it needs")) };
            }
        }
        Err(Malformed("a number beyond 64 bits"))
    }

    /// Reads length-prefixed bytes written by [`Writer::bytes`].
    ///
    /// # Errors
    /// If the length prefix is malformed or exceeds the remaining input.
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(self.number()?).map_err(|_| Malformed("a length beyond the end"))?;
        self.raw(length)
    }

    /// Reads a length-prefixed UTF-8 string written by [`Writer::bytes`].
    ///
    /// # Errors
    /// If [`Self::bytes`] fails, or the bytes are not valid UTF-8.
    pub fn text(&mut self) -> Result<&'a str, Malformed> {
        core::str::from_utf8(self.bytes()?).map_err(|_| Malformed("a text that is no UTF-8"))
    }

    /// Reads exactly `length` bytes written by [`Writer::raw`].
    ///
    /// # Errors
    /// If fewer than `length` bytes remain.
    pub fn raw(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(Malformed("it ends too early"))?;
        self.0 = rest;
        Ok(bytes)
    }

    /// Returns true if all input has been read.
    #[must_use]
    pub const fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that all input has been read.
    ///
    /// # Errors
    /// If unread bytes remain.
    pub const fn end(&self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed("bytes after the end")) }
    }
}

/// Appends `text` as a JSON string.
pub fn push_json(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            control if (control as u32) < 0x20 => {
                let digit = |nibble: u32| char::from_digit(nibble, 16).unwrap_or('0');
                out.push_str("\\u00");
                out.extend([digit(control as u32 >> 4), digit(control as u32 & 0xF)]);
            }
            other => out.push(other),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        for number in [0, 1, 127, 128, 300, 1 << 35, u64::MAX] {
            let mut writer = Writer::default();
            writer.number(number).byte(7).bytes(b"xyz");
            let bytes = writer.finish();
            let mut reader = Reader::new(&bytes);
            let read = (reader.number(), reader.byte(), reader.text());
            assert_eq!(read, (Ok(number), Ok(7), Ok("xyz")));
            assert!(reader.is_at_end() && reader.end().is_ok());
        }
    }

    #[test]
    fn only_the_canonical_encoding_of_a_number_is_accepted() {
        let numbers: [&[u8]; 4] = [&[0x80, 0], &[0xFF, 0x80, 0], &[0xFF; 10], &[0x80]];
        for bytes in numbers {
            assert!(Reader::new(bytes).number().is_err(), "{bytes:?}");
        }
        let most = [0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1];
        assert_eq!(Reader::new(&most).number(), Ok(u64::MAX));
    }

    #[test]
    fn truncated_input_invalid_utf8_and_trailing_bytes_are_malformed() {
        assert!(Reader::new(&[5, 1, 2]).bytes().is_err());
        assert!(Reader::new(&[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1, 0]).bytes().is_err());
        assert!(Reader::new(&[2, 0xC3, 0x28]).text().is_err());
        assert!(Reader::new(&[0]).end().is_err());
    }

    #[test]
    fn json_strings_are_escaped() {
        let mut out = String::new();
        push_json(&mut out, "a\"\\\n\u{1}\u{e4}");
        assert_eq!(out, "\"a\\\"\\\\\\n\\u0001\u{e4}\"");
    }
}
