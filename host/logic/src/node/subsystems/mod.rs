//! The parts of a node that have their own state and their own timers.
//!
//! A subsystem's fields are private. For each call it borrows a [`NodeContext`], and the *neighbors* that it
//! works with. It names the subsystems that are declared before it directly, and reaches later ones through a trait.

mod agenda;
mod budget;
pub(crate) mod comparison;
pub(crate) mod scrub;
pub(crate) mod moves;
pub(crate) mod tombstone_gc;
pub(crate) mod acceptor;
pub(crate) mod local_store;
pub(crate) mod hints;
pub(crate) mod anti_entropy;
pub(crate) mod proposer;

use super::shared::context::NodeContext;
use super::shared::view::NodeView;
use crate::model::time::MonoUs;

/// How a node wakes a subsystem, and tells it of a new cluster state.
pub(crate) trait Subsystem {
    /// The other parts of the node that this subsystem works with.
    type Neighbors<'a>: ?Sized;
    /// What this subsystem reads of other parts to tell which of its tasks can start.
    type Preconditions<'a>;

    /// When [`Self::tick`] must run next, if at all.
    fn next_wake(&self, view: &NodeView, preconditions: Self::Preconditions<'_>) -> Option<MonoUs>;

    /// Runs all tasks that are due. An early call is harmless.
    fn tick(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>);

    /// Adapts to a new cluster state, which the view in `cx` already shows.
    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>);
}
