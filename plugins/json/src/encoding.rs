//! The stored form of a document. All numbers are varints, and each list starts with its length.
//!
//! ```text
//! document   the byte 1, [node, incarnation, counter] for what it has seen, [timestamp] in ascending order, field
//! timestamp  time, node, incarnation, counter
//! field      [position of the timestamp, content], [name, field]
//! content    the byte 0 and JSON text, the byte 1 for an object, or the byte 2 for a removal
//! ```
//!
//! The writes of one operation share their timestamp, so a field takes about 5 bytes beside its name and value.

use crate::document::Document;
use crate::field::{Content, Field, Seen, Timestamp};
use crate::text::{DEPTH_MAX, is_leaf};
use mks_guest_sdk::codec::{Malformed, Reader, Writer};
use mks_guest_sdk::data_type::State;
use std::collections::BTreeSet;

const FORMAT: u8 = 1;

impl State for Document {
    fn join(&mut self, other: Self) {
        self.merge(other);
    }

    fn write(&self, out: &mut Writer) {
        out.byte(FORMAT).number(self.seen.0.len() as u64);
        for ((node, incarnation), counter) in &self.seen.0 {
            out.number(*node).number(*incarnation).number(*counter);
        }
        let mut timestamps = BTreeSet::new();
        self.root.for_each_write(&mut |timestamp, _| _ = timestamps.insert(timestamp));
        out.number(timestamps.len() as u64);
        for Timestamp { time, actor: (node, incarnation), counter } in &timestamps {
            out.number(*time).number(*node).number(*incarnation).number(*counter);
        }
        write_field(out, &self.root, &Vec::from_iter(timestamps));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        if reader.byte()? != FORMAT {
            return Err(Malformed("no state of the data type json"));
        }
        let mut seen = Seen::default();
        for _ in 0..reader.number()? {
            seen.0.insert((reader.number()?, reader.number()?), reader.number()?);
        }
        let mut timestamps = Vec::new();
        for _ in 0..reader.number()? {
            let (time, actor) = (reader.number()?, (reader.number()?, reader.number()?));
            timestamps.push(Timestamp { time, actor, counter: reader.number()? });
        }
        if !timestamps.iter().all(|timestamp| seen.covers(*timestamp)) {
            return Err(Malformed("a write that the document has not seen"));
        }
        Ok(Self { seen, root: read_field(reader, &timestamps, 0)? })
    }
}

fn write_field(out: &mut Writer, field: &Field, timestamps: &[Timestamp]) {
    out.number(field.writes.len() as u64);
    for (timestamp, content) in &field.writes {
        out.number(timestamps.partition_point(|other| other < timestamp) as u64);
        match content {
            Content::Value(json) => out.byte(0).bytes(json.as_bytes()),
            Content::Object => out.byte(1),
            Content::Removal => out.byte(2),
        };
    }
    out.number(field.members.len() as u64);
    for (name, member) in &field.members {
        out.bytes(name.as_bytes());
        write_field(out, member, timestamps);
    }
}

fn read_field(reader: &mut Reader<'_>, timestamps: &[Timestamp], depth: usize) -> Result<Field, Malformed> {
    let count = reader.number()?;
    let mut field = Field { writes: Vec::with_capacity(count.min(2) as usize), ..Field::default() };
    for _ in 0..count {
        let timestamp = usize::try_from(reader.number()?).ok().and_then(|position| timestamps.get(position));
        let is_next = |timestamp: &&Timestamp| field.writes.last().is_none_or(|(last, _)| last < timestamp);
        let timestamp = *timestamp.filter(is_next).ok_or(Malformed("a write without a timestamp, or out of order"))?;
        field.writes.push((timestamp, read_content(reader)?));
    }
    for _ in 0..reader.number()? {
        if depth == DEPTH_MAX {
            return Err(Malformed("too many levels of objects"));
        }
        let (name, member) = (reader.text()?, read_field(reader, timestamps, depth + 1)?);
        if member.is_empty() {
            return Err(Malformed("a field without a write"));
        }
        field.members.insert(name.into(), member);
    }
    Ok(field)
}

fn read_content(reader: &mut Reader<'_>) -> Result<Content, Malformed> {
    match reader.byte()? {
        0 => {
            let json = Some(reader.text()?).filter(|json| is_leaf(json));
            Ok(Content::Value(json.ok_or(Malformed("a value that is no JSON"))?.into()))
        }
        1 => Ok(Content::Object),
        2 => Ok(Content::Removal),
        _ => Err(Malformed("neither a value, an object nor a removal")),
    }
}
