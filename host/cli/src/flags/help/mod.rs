//! What makes the commands easy to find and to remember: aliases, examples, groups and tips.

pub(super) mod aliases;
pub(super) mod examples;
pub(super) mod groups;
pub(super) mod tips;
