//! Rewrites `:authority` headers that hold a list of addresses. h2 would reject them with PROTOCOL_ERROR, and has no
//! setting to allow them.
//!
//! Clients built on gRPC core (Python, C++, Ruby, PHP) send such a list when they are given several nodes.
//! [`AuthorityFilter`] edits the bytes before h2 reads them: `10.0.0.1:7400,10.0.0.2:7400` becomes
//! `10.0.0.1:7400-10-0-0-2-7400`. Older clients send `%2C` for the comma. The node itself does not use the header.
//!
//! The length stays the same, so the framing and the HPACK tables stay valid. Huffman-coded values are left alone,
//! because gRPC core does not Huffman-code this header.

/// The length of an HTTP/2 frame header. The constants below describe its layout (RFC 9113, section 4.1).
const HEAD_BYTES: usize = 9;
const KIND: usize = 3;
const FLAGS: usize = 4;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The name of the `:authority` header, and its index in the HPACK static table (RFC 7541, appendix A).
const NAME: &[u8] = b":authority";
const NAME_INDEX: usize = 1;
/// The most value bits in the continuation bytes of an HPACK integer: three bytes of seven bits each. The HTTP/2
/// library also rejects longer integers.
const SHIFT_MAX: u32 = 21;

/// A filter for one client's HTTP/2 frames. Some gRPC clients send a list of addresses as `:authority`, which the
/// HTTP/2 library rejects. The filter makes the value valid by replacing punctuation after the first address with
/// dashes.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    head: [u8; HEAD_BYTES],
    /// How many bytes of the current HTTP/2 frame's header have arrived.
    seen: usize,
    /// Whether the next byte is the HTTP/2 frame's Pad Length field.
    padded: bool,
    /// The bytes of the frame's payload that remain before its HPACK header block.
    before: usize,
    /// The bytes of the frame's HPACK header block that remain to be parsed.
    headers: usize,
    /// The number of bytes that the parser has yet to skip: frame padding, the HTTP/2 connection preface, or a frame
    /// payload without headers.
    rest: usize,
    block: HeaderBlockParser,
}

impl AuthorityFilter {
    /// Creates the parser for an HTTP/2 connection. `preface` is the length of the connection preface, which the parser
    /// skips.
    pub(super) fn new(preface: usize) -> Self {
        Self {
            head: [0; HEAD_BYTES],
            seen: 0,
            padded: false,
            before: 0,
            headers: 0,
            rest: preface,
            block: HeaderBlockParser::default(),
        }
    }

    /// Parses the next bytes from the client, and rewrites address lists in `:authority` headers in place. `data` need
    /// not end at a frame boundary. Returns the number of calls that begin in it.
    pub(super) fn pass(&mut self, mut data: &mut [u8]) -> usize {
        let mut calls = 0;
        while !data.is_empty() {
            if self.padded {
                let padding = usize::from(take(&mut data, 1)[0]);
                self.padded = false;
                self.headers = self.headers.saturating_sub(padding);
                self.rest = padding;
            } else if self.before > 0 {
                self.before -= take(&mut data, self.before).len();
            } else if self.headers > 0 {
                let part = take(&mut data, self.headers);
                self.headers -= part.len();
                self.block.pass(part);
            } else if self.rest > 0 {
                self.rest -= take(&mut data, self.rest).len();
            } else {
                self.head[self.seen] = take(&mut data, 1)[0];
                self.seen += 1;
                if self.seen == HEAD_BYTES {
                    self.seen = 0;
                    self.open_frame();
                    calls += usize::from(self.head[KIND] == HEADERS);
                }
            }
        }
        calls
    }

    fn open_frame(&mut self) {
        let length = self.head[..KIND].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
        let flags = self.head[FLAGS];
        match self.head[KIND] {
            HEADERS => {
                self.block = HeaderBlockParser::default();
                self.padded = flags & PADDED != 0;
                self.before = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
                self.headers = length.saturating_sub(self.before + usize::from(self.padded));
            }
            CONTINUATION => self.headers = length,
            _ => self.rest = length,
        }
    }
}

/// Splits up to `bytes` bytes off the front of `data`.
fn take<'a>(data: &mut &'a mut [u8], bytes: usize) -> &'a mut [u8] {
    let all = std::mem::take(data);
    let (part, rest) = all.split_at_mut(bytes.min(all.len()));
    *data = rest;
    part
}

/// The element of the HPACK encoding that the parser expects next (RFC 7541, section 6).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum HpackElement {
    /// The first byte of an HPACK header field.
    #[default]
    Field,
    /// The parser is reading an HPACK instruction that consists of only an integer. That integer is the table index of
    /// a header, or the dynamic table's new size.
    Known,
    /// The HPACK table index of a header's name. Zero means that a literal name follows.
    NameIndex,
    NameLength,
    Name,
    ValueLength,
    Value,
    /// The header block is not valid HPACK. The parser skips the remaining bytes, which the HTTP/2 library will reject.
    Unreadable,
}

/// The state of the HPACK parser for the header block of one call.
#[derive(Debug, Default)]
struct HeaderBlockParser {
    part: HpackElement,
    /// The value of the HPACK integer that is being decoded. If the integer is a string's length, it then counts down
    /// as the string's bytes are read.
    number: usize,
    /// The shift for the next byte of a multi-byte HPACK integer, plus one. Zero means that no such integer is in
    /// progress.
    shift: u32,
    huffman: bool,
    /// Whether the header being parsed is `:authority`. While the header's name is still incomplete, this is true if
    /// the name so far is a prefix of `:authority`.
    authority: bool,
    /// Whether the parser is inside the brackets of an IPv6 address, where `%` is legal.
    bracket: bool,
    /// Whether the current `:authority` value has turned out to be a list of addresses, as some gRPC clients send. Set
    /// at the first separator.
    list: bool,
}

impl HeaderBlockParser {
    fn pass(&mut self, mut data: &mut [u8]) {
        while !data.is_empty() {
            match self.part {
                HpackElement::Unreadable => return,
                HpackElement::Name | HpackElement::Value => {
                    let text = take(&mut data, self.number);
                    if self.part == HpackElement::Name {
                        let at = NAME.len().checked_sub(self.number);
                        let expected = at.and_then(|at| NAME.get(at..at + text.len()));
                        self.authority &= expected == Some(&*text);
                    } else if self.authority && !self.huffman {
                        self.rewrite(text);
                    }
                    self.number -= text.len();
                    if self.number == 0 {
                        self.part = if self.part == HpackElement::Name {
                            HpackElement::ValueLength
                        } else {
                            HpackElement::Field
                        };
                    }
                }
                _ => self.byte(take(&mut data, 1)[0]),
            }
        }
    }

    /// Processes an HPACK byte that is not part of a string literal.
    fn byte(&mut self, byte: u8) {
        if self.shift == 0 {
            let bits = match self.part {
                HpackElement::Field => {
                    let (part, bits) = match byte {
                        0x80.. => (HpackElement::Known, 7),
                        0x40.. => (HpackElement::NameIndex, 6),
                        0x20.. => (HpackElement::Known, 5),
                        _ => (HpackElement::NameIndex, 4),
                    };
                    self.part = part;
                    bits
                }
                _ => {
                    self.huffman = byte & 0x80 != 0;
                    7
                }
            };
            let mask = (1 << bits) - 1;
            self.number = usize::from(byte) & mask;
            if self.number < mask {
                self.integer();
            } else {
                self.shift = 1;
            }
        } else {
            self.number += usize::from(byte & 0x7f) << (self.shift - 1);
            self.shift += 7;
            if byte & 0x80 == 0 {
                self.shift = 0;
                self.integer();
            } else if self.shift > SHIFT_MAX {
                self.part = HpackElement::Unreadable;
            }
        }
    }

    /// Moves the HPACK parser to its next state, once an integer (a table index or a length) is fully decoded.
    fn integer(&mut self) {
        self.part = match self.part {
            HpackElement::NameIndex if self.number == 0 => HpackElement::NameLength,
            HpackElement::NameIndex => {
                self.authority = self.number == NAME_INDEX;
                HpackElement::ValueLength
            }
            HpackElement::NameLength => {
                self.authority = !self.huffman && self.number == NAME.len();
                if self.number == 0 { HpackElement::ValueLength } else { HpackElement::Name }
            }
            HpackElement::ValueLength if self.number > 0 => {
                self.bracket = false;
                self.list = false;
                HpackElement::Value
            }
            _ => HpackElement::Field,
        };
    }

    fn rewrite(&mut self, text: &mut [u8]) {
        for byte in text {
            match *byte {
                b'[' => self.bracket = true,
                b']' => self.bracket = false,
                b',' | b'%' if !self.bracket => self.list = true,
                _ => {}
            }
            if self.list && !byte.is_ascii_alphanumeric() {
                *byte = b'-';
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng as _, SeedableRng as _};
    use rand_chacha::ChaCha8Rng;

    /// Encodes `text` as an HPACK string literal without Huffman coding, as gRPC core does. A length of 127 or more
    /// takes two bytes.
    fn string(text: &str) -> Vec<u8> {
        let length = match text.len() {
            short @ ..127 => vec![short as u8],
            long => vec![127, (long - 127) as u8],
        };
        [&length, text.as_bytes()].concat()
    }

    /// Builds the HPACK headers of a gRPC test call. `by_name` spells out the name `:authority` instead of using its
    /// table index.
    fn block(authority: &str, by_name: bool) -> Vec<u8> {
        let name = if by_name { [&[0x40][..], &string(":authority")].concat() } else { vec![0x41] };
        let path = [&[0x44][..], &string("/mks.v1.Kv/Get")].concat();
        let other = [&[0x10][..], &string("grpc-trace"), &string("a,b%2C")].concat();
        [&[0x83, 0x86, 0x3f, 0x00][..], &path, &name, &string(authority), &other].concat()
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Builds the bytes that a test client sends on one HTTP/2 connection. The same encoded headers appear in each kind
    /// of frame that can carry headers. They also appear as a request body.
    fn connection(authority: &str, by_name: bool) -> Vec<u8> {
        let block = block(authority, by_name);
        let (first, second) = block.split_at(block.len() / 2);
        let padded = [&[3, 0, 0, 0, 0, 7][..], &block, b"a,b"].concat();
        [
            b"preface".to_vec(),
            frame(4, 0, &[]),
            frame(HEADERS, 4, &block),
            frame(0, 1, &block),
            frame(HEADERS, 4 | PADDED | PRIORITY, &padded),
            frame(HEADERS, 0, first),
            frame(CONTINUATION, 4, second),
        ]
        .concat()
    }

    fn passed(bytes: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        let mut authorities = AuthorityFilter::new("preface".len());
        bytes.chunks_mut(piece_bytes).for_each(|piece| _ = authorities.pass(piece));
        bytes
    }

    #[test]
    fn a_list_of_addresses_is_rewritten_to_one_valid_authority() {
        let long = ["10.0.0.1:7400"; 10].join(",");
        for (list, name) in [
            ("10.0.0.1:7400,10.0.0.2:7400", "10.0.0.1:7400-10-0-0-2-7400"),
            ("10.0.0.1:7400%2C10.0.0.2:7400", "10.0.0.1:7400-2C10-0-0-2-7400"),
            ("[::1]:7400,[fe80::1%25eth0]:7400", "[::1]:7400--fe80--1-25eth0--7400"),
            (&*long, &*format!("10.0.0.1:7400{}", "-10-0-0-1-7400".repeat(9))),
        ] {
            for by_name in [false, true] {
                // Addresses are rewritten only in the `:authority` header. The same bytes in a request body must stay
                // unchanged.
                let mut expected = connection(name, by_name);
                let body = block(list, by_name);
                let at = "preface".len() + HEAD_BYTES + HEAD_BYTES + body.len() + HEAD_BYTES;
                expected[at..at + body.len()].copy_from_slice(&body);
                for piece_bytes in [1, 2, 7, 50, 10_000] {
                    let changed = passed(&connection(list, by_name), piece_bytes);
                    assert!(changed == expected, "{list} in pieces of {piece_bytes}");
                }
                assert!(tonic::codegen::http::uri::Authority::try_from(name).is_ok(), "{name}");
            }
        }
    }

    #[test]
    fn a_single_address_is_not_rewritten() {
        for address in
            ["localhost:7400", "10.0.0.1:7400", "[::1]:7400", "[fe80::1%25eth0]:7400", "node-1_a.example", ""]
        {
            let bytes = connection(address, true);
            assert!(passed(&bytes, 3) == bytes, "{address}");
        }
    }

    #[test]
    fn random_bytes_give_the_same_output_however_they_are_split() {
        for seed in 0..500 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut bytes = [0; 300];
            random.fill_bytes(&mut bytes);
            let headers = [&b"preface"[..], &frame(HEADERS, bytes[0], &bytes)].concat();
            for bytes in [&bytes[..], &headers] {
                assert_eq!(passed(bytes, 1 + seed as usize % 40), passed(bytes, 1_000), "seed {seed}");
            }
        }
    }
}
