//! The open views, and the segments and memory that they hold.

use crate::entry::Position;
use crate::index::Index;
use crate::log::{Segment, State};
use mks_guest_sdk::engine::Failure;
use std::cell::{Ref, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

/// A snapshot of all tables. It keeps the segments that it refers to.
#[derive(Debug)]
pub struct View(Rc<Snapshot>);

#[derive(Debug)]
struct Snapshot {
    /// `None` if the view has expired.
    index: RefCell<Option<Index>>,
    /// The end of the log when the view was opened.
    end: Position,
}

impl View {
    pub(crate) fn index(&self) -> Result<Ref<'_, Index>, Failure> {
        let expired = "a snapshot was closed, because later writes needed its memory. No data is lost. Try again, or \
                       give the node more memory";
        Ref::filter_map(self.0.index.borrow(), Option::as_ref).map_err(|_| Failure::Refused(expired.into()))
    }
}

/// The views that have not expired, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Views(VecDeque<Weak<Snapshot>>);

impl Views {
    pub(crate) fn open(&mut self, index: &Index, end: Position) -> View {
        let snapshot = Rc::new(Snapshot { index: RefCell::new(Some(index.clone())), end });
        self.0.retain(|view| view.strong_count() > 0);
        self.0.push_back(Rc::downgrade(&snapshot));
        View(snapshot)
    }

    /// Whether `segment` is cleaned, and a view may still point into it.
    pub(crate) fn read(&self, segment: &Segment) -> bool {
        let State::Cleaned { since, .. } = segment.state else { return false };
        self.0.iter().filter_map(Weak::upgrade).any(|view| segment.number <= view.end.segment && view.end < since)
    }

    /// Expires the oldest views until they and `index` fit into `limit` bytes.
    pub(crate) fn shrink_to(&mut self, index: &Index, limit: u64) {
        while index.bytes_with_views() > limit {
            let Some(oldest) = self.0.pop_front() else { return };
            if let Some(oldest) = oldest.upgrade() {
                oldest.index.take();
            }
        }
    }
}
