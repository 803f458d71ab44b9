//! The names of the log's files.

use crate::entry::{Position, Salt};
use std::fmt;

/// A file of the log. Each variant starts with the number of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Name {
    Segment(u32, Salt),
    /// The deletes of a cleaned segment. It takes the segment's place in the log.
    Deletes(u32, Salt),
    /// A file of deletes that may be incomplete.
    NewDeletes(u32),
    /// A cleaned segment's file, which waits to be reused.
    Spare(u32),
    /// An empty file. It names the first segment and, from format 2 on, a position up to which the log is durable.
    Marker(u32, Option<Position>),
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (stem, extension) = text.split_once('.')?;
        let mut fields = stem.split('-');
        let number = fields.next()?.parse().ok()?;
        let salt = |field: &str| u64::from_str_radix(field, 16).ok().map(Salt);
        let name = match (extension, fields.next(), fields.next()) {
            ("log", ..) => Self::Segment(number, Salt::NONE),
            ("seg", Some(field), _) => Self::Segment(number, salt(field)?),
            ("del", Some(field), _) => Self::Deletes(number, salt(field)?),
            ("new", ..) => Self::NewDeletes(number),
            ("spare", ..) => Self::Spare(number),
            ("first", ..) => Self::Marker(number, None),
            ("synced", Some(segment), Some(at)) => {
                Self::Marker(number, Some(Position { segment: segment.parse().ok()?, at: at.parse().ok()? }))
            }
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Segment(number, Salt::NONE) => write!(f, "{number:010}.log"),
            Self::Segment(number, Salt(salt)) => write!(f, "{number:010}-{salt:016x}.seg"),
            Self::Deletes(number, Salt(salt)) => write!(f, "{number:010}-{salt:016x}.del"),
            Self::NewDeletes(number) => write!(f, "{number:010}.new"),
            Self::Spare(number) => write!(f, "{number:010}.spare"),
            Self::Marker(first, None) => write!(f, "{first:010}.first"),
            Self::Marker(first, Some(Position { segment, at })) => {
                write!(f, "{first:010}-{segment:010}-{at:010}.synced")
            }
        }
    }
}
