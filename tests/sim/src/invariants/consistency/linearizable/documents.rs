//! Checks that a linearizable keyspace never shows a document that its validator refuses.

use crate::history::{RegisterEvent, ShownState};
use crate::invariants::{Invariant, Verdict};
use crate::mocks::inspectors::is_valid_document;
use crate::sim_state::SimState;

#[derive(Debug, Default)]
pub(crate) struct ValidDocuments;

impl Invariant for ValidDocuments {
    fn name(&self) -> &'static str {
        "documents"
    }

    /// Gets, views and failed conditions show a document. An empty list is an absent key.
    fn register_replied(&mut self, sim: &SimState, event: &RegisterEvent) -> Verdict {
        match &event.seen {
            Some(ShownState::List(document)) if sim.plan.has_documents() && !document.is_empty() => {
                sim.count_checks(1);
                let is_valid = is_valid_document(document.iter().copied());
                if is_valid { Ok(()) } else { Err(format!("{event:?} shows an invalid document")) }
            }
            _ => Ok(()),
        }
    }
}
