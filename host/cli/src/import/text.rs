//! Decodes an input file to UTF-8. Handles gzip, byte order marks, UTF-16 and legacy encodings.

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use flate2::read::MultiGzDecoder;
use std::io::{self, BufRead as _, BufReader, Cursor, Read};

pub(super) const BUFFER_BYTES: usize = 64 << 10;
/// Replaces bytes that are invalid in the file's encoding. This byte is invalid UTF-8, so its line is reported as bad.
const MALFORMED: u8 = 0xff;

/// The error for a line with invalid bytes.
pub(super) const NOT_TEXT: &str =
    "is not valid text. Name the encoding of the file, for example: --encoding windows-1252";

/// The starts of files that would otherwise pass as a table, each with advice for the user.
const NO_TEXT: [(&[u8], &str); 2] = [
    (b"$ion_1_0", "in Amazon Ion. Export the table as DynamoDB JSON"),
    (b"PK\x03\x04", "a ZIP archive or a workbook. Unpack it, or save the sheet as CSV"),
];

pub(super) type Raw = Box<dyn Read + Send>;
/// UTF-8 without a byte order mark.
pub(super) type Text = BufReader<Raw>;

/// Returns a file's decoded text and a description of its encoding. A byte order mark overrides `encoding`.
pub(super) fn open(input: Raw, encoding: Option<&'static Encoding>) -> anyhow::Result<(Text, String)> {
    let (mut start, mut rest) = split_start(input).context("can't read the file")?;
    let is_gzip = start.starts_with(&[0x1f, 0x8b]);
    if is_gzip {
        let unpacked = MultiGzDecoder::new(Cursor::new(start).chain(rest));
        (start, rest) = split_start(Box::new(unpacked)).context("can't unpack the file")?;
    }
    if let Some((_, kind)) = NO_TEXT.iter().find(|(mark, _)| start.starts_with(mark)) {
        bail!("the file is {kind}");
    }
    let is_named = encoding.is_some();
    let (encoding, mark_bytes) = Encoding::for_bom(&start).unwrap_or((encoding.unwrap_or(UTF_8), 0));
    let mut text: Raw = Box::new(Cursor::new(start.split_off(mark_bytes)).chain(rest));
    if encoding != UTF_8 {
        let decoder = encoding.new_decoder_without_bom_handling();
        text = Box::new(Utf8Reader { input: buffered(text), decoder, text: Cursor::default(), has_ended: false });
    }
    let mut text = buffered(text);
    let start = text.fill_buf().context("can't read the file")?.trim_ascii_start();
    ensure!(!start.starts_with(b"```"), "the file begins with a Markdown fence. Remove the lines that begin with ```");
    // Zero bytes are valid UTF-8, so UTF-16 without a mark would be stored with them. Later lines may be binary data.
    let mut first_line = start.iter().take_while(|byte| **byte != b'\n');
    ensure!(
        is_named || !first_line.any(|byte| *byte == 0),
        "the first line has zero bytes, so the file is binary, or in UTF-16 without a byte order mark. Save it as \
         UTF-8, or name its encoding, for example: --encoding utf-16le"
    );
    Ok((text, format!("{}{}", encoding.name(), if is_gzip { ", gzip" } else { "" })))
}

/// Decodes base64 of either alphabet, with or without padding and line breaks.
pub(super) fn decode_base64(text: &[u8]) -> Result<Bytes, base64::DecodeError> {
    let text: Vec<u8> = text.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect();
    let unpadded = text.strip_suffix(b"==").or_else(|| text.strip_suffix(b"=")).unwrap_or(&text);
    let engine = if text.iter().any(|byte| b"-_".contains(byte)) { URL_SAFE_NO_PAD } else { STANDARD_NO_PAD };
    engine.decode(unpadded).map(Bytes::from)
}

pub(super) fn buffered(input: Raw) -> Text {
    BufReader::with_capacity(BUFFER_BYTES, input)
}

/// Reads at least four bytes, unless the file is shorter. Returns the bytes read and the remaining input.
fn split_start(mut input: Raw) -> io::Result<(Vec<u8>, Raw)> {
    let mut start = vec![0; BUFFER_BYTES];
    let mut length = 0;
    while length < 4 {
        match input.read(&mut start[length..])? {
            0 => break,
            read => length += read,
        }
    }
    start.truncate(length);
    Ok((start, input))
}

/// A reader that converts its input to UTF-8. `encoding_rs_io` would turn invalid bytes into U+FFFD, and the import
/// would store that.
struct Utf8Reader {
    input: Text,
    decoder: Decoder,
    text: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Read for Utf8Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty() && !self.has_ended {
            let bytes = self.input.fill_buf()?;
            self.has_ended = bytes.is_empty();
            let mut text = vec![0; BUFFER_BYTES];
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, &mut text, self.has_ended);
            self.input.consume(read);
            text.truncate(written);
            text.extend(matches!(result, DecoderResult::Malformed(..)).then_some(MALFORMED));
            self.text = Cursor::new(text);
        }
        self.text.read(buffer)
    }
}
