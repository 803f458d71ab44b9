//! What makes the commands easy to find and to remember: aliases, examples and groups.

pub(super) mod aliases;
pub(super) mod examples;
pub(super) mod groups;
