//! What the user sees and types: results, errors, progress and units.

pub(crate) mod terminal;
pub(crate) mod failure;
pub(crate) mod output;
pub(crate) mod units;
pub(crate) mod follow;
pub(crate) mod warning;
pub(crate) mod manuals;
