//! What the nodes must agree on: epochs, the ring, feature levels, keyspaces, rights and validators.

pub(super) mod epochs;
pub(super) mod forks;
pub(super) mod levels;
pub(super) mod copies;
pub(super) mod drops;
pub(super) mod replaced;
pub(super) mod rights;
pub(super) mod validators;
