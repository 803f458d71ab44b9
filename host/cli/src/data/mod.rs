//! The commands that read and write keys.

pub(crate) mod args;
pub(crate) mod filter_args;
pub(crate) mod put_get;
pub(crate) mod delete;
pub(crate) mod touch;
pub(crate) mod lock;
pub(crate) mod typed;
pub(crate) mod batch;
pub(crate) mod txn;
pub(crate) mod list;
pub(crate) mod watch;
