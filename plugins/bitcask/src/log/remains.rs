//! Reads what is left of a damaged log, for a node that copies it into a new store. No file changes.

use super::Log;
use super::name::Name;
use super::reader::Reader;
use super::segments::{Segment, Segments};
use crate::entry::{Kind, Pointer, Salt};
use mks_guest_sdk::engine::{Change, Failure, Files};
use std::collections::BTreeMap;
use std::rc::Rc;

impl Log {
    /// Applies each valid entry of each segment, whether its batch is complete or not. The log must get no writes.
    pub(crate) fn remains(
        files: &Rc<dyn Files>,
        apply: &mut dyn FnMut(Change<'_>, Pointer) -> Result<(), Failure>,
    ) -> Result<Self, Failure> {
        let mut found = BTreeMap::new();
        for name in files.names()?.iter().filter_map(|name| Name::parse(name)) {
            if let Name::Segment(number, salt) | Name::Deletes(number, salt) = name {
                found.entry(number).or_insert_with(|| Segment { file: name.to_string(), ..Segment::new(number, salt) });
            }
        }
        for segment in found.values() {
            let mut reader = Reader::new(files, segment, 0)?;
            while let Some(head) = reader.next_valid_head()?.filter(|head| head.kind != Kind::End) {
                let pointer = head.pointer(reader.position);
                reader.entry(head, false)?.change().map_or(Ok(()), |change| apply(change, pointer))?;
                reader.skip(head);
            }
        }
        let (Some(first), Some(last)) = (found.keys().next().copied(), found.keys().next_back().copied()) else {
            return Err(Failure::Damaged("no segment is left".into()));
        };
        let list =
            (first..=last).map(|number| found.remove(&number).unwrap_or_else(|| Segment::new(number, Salt::NONE)));
        Ok(Self::new(Rc::clone(files), Segments::new(list.collect()), None, 0))
    }
}
