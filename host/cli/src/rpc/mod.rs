//! What the commands add to their calls to nodes: credentials, retries and the name of the author.

pub(crate) mod credentials;
pub(crate) mod retry;
pub(crate) mod author;
pub(crate) mod admin;
