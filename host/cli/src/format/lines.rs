//! The lines of a text file. One ends with a line feed, a carriage return, or both.

use std::io::{self, BufRead};

pub(crate) const fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Follows the line number in a text that arrives in pieces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LineCounter {
    pub(crate) number: u64,
    previous: u8,
}

impl LineCounter {
    pub(crate) const fn at(number: u64) -> Self {
        Self { number, previous: 0 }
    }

    pub(crate) fn pass(&mut self, byte: u8) {
        self.number += u64::from(is_line_end(byte) && [self.previous, byte] != *b"\r\n");
        self.previous = byte;
    }
}

/// Reads one line, with its end. It is empty at the end of the input.
pub(crate) fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while !line.last().copied().is_some_and(is_line_end) {
        let buffer = input.fill_buf()?;
        let length = buffer.iter().copied().position(is_line_end).map_or(buffer.len(), |end| end + 1);
        if length == 0 {
            break;
        }
        line.extend_from_slice(&buffer[..length]);
        input.consume(length);
    }
    if line.ends_with(b"\r") && input.fill_buf()?.starts_with(b"\n") {
        line.push(b'\n');
        input.consume(1);
    }
    Ok(line)
}
