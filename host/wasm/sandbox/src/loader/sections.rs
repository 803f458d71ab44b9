//! Reads the sections of the outermost component, and appends custom ones.

use wasmparser::{BinaryReader, BinaryReaderError, ComponentExportSectionReader};

const CUSTOM_SECTION_ID: u8 = 0;
const EXPORT_SECTION_ID: u8 = 11;
/// The size of the magic number and the version with which a component begins.
pub(crate) const HEADER_BYTES: usize = 8;

/// A custom section.
pub(crate) struct Section<'a> {
    /// Where the section begins in the component, with its header.
    pub(crate) start: usize,
    pub(crate) is_last: bool,
    pub(crate) content: BinaryReader<'a>,
}

/// Finds the last custom section with this name.
pub(crate) fn find<'a>(component: &'a [u8], name: &str) -> Result<Option<Section<'a>>, BinaryReaderError> {
    let mut sections = BinaryReader::new(component, 0);
    sections.read_bytes(HEADER_BYTES)?;
    let mut found = None;
    while !sections.eof() {
        let start = sections.current_position();
        let id = sections.read_u8()?;
        let mut content = sections.read_reader()?;
        if id == CUSTOM_SECTION_ID && content.read_unlimited_string()? == name {
            found = Some(Section { start, is_last: sections.eof(), content });
        }
    }
    Ok(found)
}

/// The names of the exports.
pub(crate) fn exports(component: &[u8]) -> Result<Vec<&str>, BinaryReaderError> {
    let mut sections = BinaryReader::new(component, 0);
    sections.read_bytes(HEADER_BYTES)?;
    let mut names = Vec::new();
    while !sections.eof() {
        if let (EXPORT_SECTION_ID, content) = (sections.read_u8()?, sections.read_reader()?) {
            for export in ComponentExportSectionReader::new(content)? {
                names.push(export?.name.name);
            }
        }
    }
    Ok(names)
}

pub(crate) fn append(component: &mut Vec<u8>, name: &str, content: &[u8]) {
    let mut section = Vec::new();
    push_sized(&mut section, name.as_bytes());
    section.extend(content);
    component.push(CUSTOM_SECTION_ID);
    push_sized(component, &section);
}

/// Appends the length of `bytes` in LEB128, and then the bytes.
pub(crate) fn push_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    out.push(length.to_le_bytes()[0]);
    out.extend(bytes);
}
